//! Some variables of a session, all as they were at one moment. They are not checked against any access rule yet.

use std::sync::Arc;

use snakepit_machine::{
    ListItems, ListKey, Rows, RowsExt as _, SessionRow, VariableRow, incomplete,
};
use snakepit_storage::{StateStore, StateView};

use super::predictor::{Tails, Wanted};
use crate::failure::Failure;
use crate::replica::Replica;

/// Maximum size of the values that are sent with one call, in bytes.
const BYTES_MAX: u64 = 64 << 10;
/// Maximum number of variables of a session that is sent as a whole.
const SMALL_SESSION_MAX: u64 = 32;
/// Maximum number of items of a list that is sent. Each item is a row, and the tool may need only the last ones.
const ITEMS_MAX: u64 = 64;
/// The same for a tool that is known to read so many of the last items.
const TAIL_ITEMS_MAX: u64 = 256;

/// A variable with the items of its list, if these have rows of their own.
#[derive(Debug)]
pub(crate) struct WholeVariable {
    pub(crate) row: Arc<VariableRow>,
    pub(crate) items: Option<ListItems>,
}

#[derive(Debug)]
pub(crate) struct Moment {
    pub(crate) session: Arc<SessionRow>,
    pub(crate) variables: Vec<WholeVariable>,
    /// Lists with only their last items.
    pub(crate) tails: Vec<WholeVariable>,
    pub(crate) missing: Vec<String>,
    wanted_tails: Tails,
    bytes: u64,
}

impl Moment {
    /// Reads the rows of this node. `None` if the session cannot be read: then the tool asks, and gets the error.
    pub(crate) async fn take(replica: &Replica, session_id: &str, wanted: Wanted) -> Option<Self> {
        let names = || wanted.names.iter().map(String::as_str);
        if let Some(moment) = Self::in_memory(&replica.state, session_id, names(), &wanted.tails)
            && !(wanted.is_unsure && moment.could_be_complete())
        {
            return Some(moment);
        }
        let id = session_id.to_owned();
        let read =
            move |state: &StateStore| Ok(state.with_view(|view| Self::in_view(view, &id, &wanted)));
        Box::pin(replica.read_blocking(read)).await.ok()?.ok()?
    }

    /// Whether the session has other variables, and is small enough to send them too.
    fn could_be_complete(&self) -> bool {
        let known = (self.variables.len() + self.tails.len()) as u64;
        (known + 1..=SMALL_SESSION_MAX).contains(&self.session.variables)
    }

    /// The same variables as they are now, without waiting for the disk. `None` if that is not possible.
    pub(crate) fn renewed(self: Arc<Self>, state: &StateStore) -> Option<Arc<Self>> {
        if self.is_current(&state.cached_rows()) {
            return Some(self);
        }
        let existing = self.variables.iter().chain(&self.tails);
        let existing = existing.map(|variable| &variable.row.name);
        let names = existing.chain(&self.missing).map(String::as_str);
        Self::in_memory(state, &self.session.id, names, &self.wanted_tails).map(Arc::new)
    }

    /// Each change of a session raises its revision, in the same write.
    fn is_current(&self, rows: &impl Rows) -> bool {
        let mark = |session: &SessionRow| (session.created_ms, session.revision);
        matches!(rows.session(&self.session.id), Ok(Some(now)) if mark(&now) == mark(&self.session))
    }

    /// Fails if a row is not in memory, or if the session changes again and again during the reads.
    fn in_memory<'a>(
        state: &StateStore,
        session_id: &str,
        names: impl Iterator<Item = &'a str> + Clone,
        tails: &Tails,
    ) -> Option<Self> {
        let rows = state.cached_rows();
        for _ in 0..3 {
            let moment = Self::read(&rows, session_id, names.clone(), tails).ok()??;
            if moment.is_current(&rows) {
                return Some(moment);
            }
        }
        None
    }

    fn in_view(
        view: &StateView<'_>,
        session_id: &str,
        wanted: &Wanted,
    ) -> Result<Option<Self>, Failure> {
        let names = wanted.names.iter().map(String::as_str);
        let Some(mut moment) = Self::read(view, session_id, names, &wanted.tails)? else {
            return Ok(None);
        };
        if wanted.is_unsure && moment.could_be_complete() {
            for row in view.find_variables(session_id, "*", "")? {
                let row = Arc::new(row?);
                if !wanted.names.contains(&row.name) {
                    moment.add(view, row)?;
                }
            }
        }
        Ok(Some(moment))
    }

    fn read<'a>(
        rows: &impl Rows,
        session_id: &str,
        names: impl Iterator<Item = &'a str>,
        tails: &Tails,
    ) -> Result<Option<Self>, Failure> {
        let is_usable = |session: &Arc<SessionRow>| incomplete::import_id(session).is_none();
        let Some(session) = rows.session(session_id)?.filter(is_usable) else {
            return Ok(None);
        };
        let mut moment = Self {
            session,
            variables: Vec::new(),
            tails: Vec::new(),
            missing: Vec::new(),
            wanted_tails: tails.clone(),
            bytes: 0,
        };
        for name in names {
            match rows.variable(session_id, name)? {
                Some(row) if row.name == name => moment.add(rows, row)?,
                // The tool has used the id of the variable.
                Some(_) => {}
                None => moment.missing.push(name.to_owned()),
            }
        }
        Ok(Some(moment))
    }

    /// Adds a variable, if it fits.
    fn add(&mut self, rows: &impl Rows, row: Arc<VariableRow>) -> Result<(), Failure> {
        let left = BYTES_MAX - self.bytes;
        let key = ListKey {
            session_id: &self.session.id,
            name: &row.name,
        };
        let tail = self.wanted_tails.get(&row.name).copied().map(u64::from);
        let tail = tail.filter(|count| *count <= TAIL_ITEMS_MAX);
        let mut is_whole = true;
        let items = match (row.value.list_span(), tail) {
            (Some(span), Some(count)) => {
                is_whole = span.length() <= count;
                let skip = span.length().saturating_sub(count);
                Some(key.items(rows, span, skip, count, left + 1)?)
            }
            (Some(span), _) if span.length() > ITEMS_MAX || span.is_larger_than(left) => {
                return Ok(());
            }
            (Some(span), _) => Some(key.items(rows, span, 0, u64::MAX, left + 1)?),
            (None, _) => None,
        };
        let bytes = items
            .as_ref()
            .map_or(row.value.size_bytes(), ListItems::bytes);
        if bytes <= left {
            self.bytes += bytes;
            let sent = if is_whole {
                &mut self.variables
            } else {
                &mut self.tails
            };
            sent.push(WholeVariable { row, items });
        }
        Ok(())
    }
}
