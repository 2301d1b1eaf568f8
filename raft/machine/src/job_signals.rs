//! Remembers which writes jobs have consumed with `wait_for`, so that later jobs can skip them without reading events.
//!
//! Each consumed write has a row, and links to the previous one that a wait with the same glob has consumed. A wait takes
//! the oldest write first, so one row in that chain stands for all earlier writes that match the glob. The run of a
//! schedule skips what was written before its due time, so its writes are in no chain.

use std::collections::BTreeMap;

use crate::rows::read;
use crate::{
    ConsumedSignal, Event, JobRow, JobRows as _, Row, RowKey, RowPrefix, Rows, RowsError, RowsMut,
    SCHEDULES_PREFIX,
};

/// Maximum number of chains for one variable. Without its chain, a wait only takes longer to find the same write.
const CHAINS_MAX: usize = 16;

/// The writes of a variable that were consumed before a job's first submit.
#[derive(Clone, Copy, Debug)]
pub struct EarlierSignals<'a> {
    /// The variable's session.
    pub session_id: &'a str,
    /// The variable's name.
    pub variable: &'a str,
    /// Position of the first submit.
    pub before: u64,
}

impl EarlierSignals<'_> {
    /// Whether the write at this position is one of them.
    pub fn contains(&self, rows: &dyn Rows, write: u64) -> Result<bool, RowsError> {
        let signal = self.consumed(rows, write)?;
        Ok(signal.is_some_and(|signal| signal.position < self.before))
    }

    /// A position, at least `after`, up to which a wait with the glob `by` can skip all writes. It reads a row for each write
    /// after `after` that was consumed since the first submit.
    pub fn skip(&self, rows: &dyn Rows, by: &str, mut after: u64) -> Result<u64, RowsError> {
        let heads = self.heads(rows)?;
        for mut write in [by, "*"].iter().filter_map(|by| heads.get(*by).copied()) {
            while write > after
                && let Some(signal) = self.consumed(rows, write)?
            {
                match signal.position < self.before {
                    true => after = write,
                    false => write = signal.previous,
                }
            }
        }
        Ok(after)
    }

    fn consumed(&self, rows: &dyn Rows, write: u64) -> Result<Option<ConsumedSignal>, RowsError> {
        Ok(read!(rows, ConsumedSignal, self.key(write)))
    }

    fn heads(&self, rows: &dyn Rows) -> Result<BTreeMap<String, u64>, RowsError> {
        Ok(read!(rows, SignalHeads, self.key(0)).unwrap_or_default())
    }

    fn key(&self, write: u64) -> RowKey {
        RowKey::ConsumedSignal(self.session_id.into(), self.variable.into(), write)
    }
}

/// Whether a job is a cron job, or may be the run of a declared schedule.
pub(crate) fn may_be_run(job: &JobRow) -> bool {
    !job.cron.is_empty() || job.session_id.starts_with(SCHEDULES_PREFIX)
}

/// Deletes the rows of a deleted variable. No job needs them, because a wait only finds those of its writes that came after
/// the job's submit.
pub(crate) fn forget_consumptions(
    rows: &mut dyn RowsMut,
    session_id: &str,
    variable: &str,
) -> Result<(), RowsError> {
    let heads = RowKey::ConsumedSignal(session_id.into(), variable.into(), 0);
    if rows.keeps_jobs() && rows.get(&heads)?.is_some() {
        rows.clear(RowPrefix::VariableSignals(
            session_id.into(),
            variable.into(),
        ));
    }
    Ok(())
}

/// The event ends a wait with the glob `by`, by consuming the write at this position. `is_run` is [`may_be_run`].
pub(crate) fn record_consumption(
    rows: &mut dyn RowsMut,
    event: &Event,
    (variable, by): (&str, &str),
    write: u64,
    is_run: bool,
) -> Result<(), RowsError> {
    let (session_id, position) = (&*event.session_id, event.position);
    let earlier = EarlierSignals {
        session_id,
        variable,
        before: position,
    };
    if !(1..position).contains(&write)
        || earlier.contains(rows, write)?
        || rows
            .get(&RowKey::Variable(session_id.into(), variable.into()))?
            .is_none()
    {
        return Ok(());
    }
    let mut heads = earlier.heads(rows)?;
    let previous = heads.get(by).copied().unwrap_or(0);
    let signal = ConsumedSignal { position, previous };
    rows.put(earlier.key(write), Row::ConsumedSignal(signal));
    if !is_run {
        heads.insert(by.to_owned(), previous.max(write));
    }
    if heads.len() > CHAINS_MAX {
        let oldest = heads.values().min().copied();
        heads.retain(|_, write| Some(*write) != oldest);
    }
    rows.put(earlier.key(0), Row::SignalHeads(heads));
    // Only a session with this row is searched for consumed signals when it ends.
    if rows.last_deletion(session_id)?.is_none() {
        let key = RowKey::LastDeletion(session_id.to_owned());
        rows.put(key, Row::LastDeletion(position));
    }
    Ok(())
}
