//! Finds the oldest write that a wait for a variable hasn't consumed, even if the variable was deleted since.

use std::cell::Cell;

use snakepit_machine::{
    EarlierSignals, Event, JobRow, JobRows as _, OpenWait, Payload, RowsExt as _, Value,
};
use snakepit_proto::session::StepResult;
use snakepit_storage::{StateStore, StateView};

use crate::failure::Failure;
use crate::messages::convert::ViewContext;
use crate::messages::readable::Readable;
use crate::replica::events::{decode_event, event_at};
use crate::replica::last_rules::LatestAccessRules;
use crate::replica::versions::{self, Version};

/// Limits on one read of events.
const READ_EVENTS: usize = 256;
const READ_BYTES: usize = 4 << 20;

/// The search for one wait's signal.
pub(super) struct SignalSearch<'a> {
    pub state: &'a StateStore,
    pub rows: &'a StateView<'a>,
    pub view: &'a ViewContext,
    pub job: &'a JobRow,
    pub wait: &'a OpenWait,
    /// Whether the job is a cron job or the run of a schedule.
    pub is_run: bool,
    /// If set, the search skips the writes that were consumed before this position.
    pub first_submit: Option<u64>,
    /// Whether it has skipped such a write.
    pub has_skipped: Cell<bool>,
}

impl SignalSearch<'_> {
    /// The first signal after the position `consumed`.
    pub(super) fn first_after(&self, consumed: u64) -> Result<Option<Version>, Failure> {
        let after = match self.is_run {
            false => consumed,
            // Each run has a new journal, and must not consume the signals of earlier runs again.
            true => consumed.max(self.state.position_at(self.job.due_ms.saturating_sub(1))?),
        };
        let earlier = self.first_between(after, self.wait.position)?;
        // Since then, the state machine has watched the variable. So a long wait doesn't cause a long search.
        match (earlier, self.wait.fired) {
            (None, fired @ 1..) => self.first_between(after.max(fired - 1), u64::MAX),
            (earlier, _) => Ok(earlier),
        }
    }

    pub(super) fn value(&self, version: &Version) -> Result<StepResult, Failure> {
        let encoded = version.encode_value(self.readable(version)?)?;
        Ok(StepResult {
            value: Some(encoded.any),
            binary_value: encoded.payload.into(),
        })
    }

    /// Searches only the variable that has the name now.
    pub(super) fn first_of_variable(
        &self,
        after: u64,
        last: u64,
    ) -> Result<Option<Version>, Failure> {
        let (session_id, variable) = (&*self.job.session_id, &*self.wait.variable);
        let Some(row) = self.rows.variable_named(session_id, variable)? else {
            return Ok(None);
        };
        let earlier = EarlierSignals {
            session_id,
            variable,
            before: self.first_submit.unwrap_or(0),
        };
        let start = match (self.first_submit, &*self.wait.by) {
            (Some(_), [by]) => earlier.skip(self.rows, by, after)?,
            _ => after,
        };
        let first = versions::first_after(self.state, &row, start)?;
        if start > after && first > 1 {
            self.has_skipped.set(true);
        }
        for number in first..=row.version {
            let version = versions::find(self.state, &row, number)?;
            if version.event.position > last {
                break;
            }
            if !self.is_signal(&version)? {
                continue;
            }
            if !earlier.contains(self.rows, version.event.position)? {
                return Ok(Some(version));
            }
            self.has_skipped.set(true);
        }
        Ok(None)
    }

    fn first_between(&self, after: u64, last: u64) -> Result<Option<Version>, Failure> {
        let id = &self.job.session_id;
        let found = self.first_of_variable(after, last)?;
        // The versions of a deleted variable are only in the session's events.
        let last = found
            .as_ref()
            .map_or(last, |version| version.event.position - 1);
        let last = last.min(self.rows.last_deletion(id)?.unwrap_or(0));
        let after = after.max(self.job.submitted);
        // A session's first journal entry counts as a deletion too, which alone must not make a wait need old events.
        if after >= last || (after < self.state.last_moved()? && !self.has_deleted_versions()?) {
            return Ok(found);
        }
        let deleted = self.find_write(after, last, |event| match Version::from_event(event) {
            Some(version) if self.is_signal(&version)? => Ok(Some(version)),
            _ => Ok(None),
        })?;
        Ok(deleted.or(found))
    }

    /// Like [`find_first`], but may skip events that neither write nor delete the variable, so that it needs only pins.
    fn find_write<T>(
        &self,
        after: u64,
        last: u64,
        mut select: impl FnMut(Event) -> Result<Option<T>, Failure>,
    ) -> Result<Option<T>, Failure> {
        let id = &self.job.session_id;
        let (positions, known) = self.state.known_writes(id, &self.wait.variable, after)?;
        for position in positions.into_iter().take_while(|it| *it <= last) {
            if let Some(found) = select(event_at(self.state, position)?)? {
                return Ok(Some(found));
            }
        }
        find_first(self.state, id, known, last, select)
    }

    /// Whether the session has ever deleted a variable. Each of its updates has created one version.
    fn has_deleted_versions(&self) -> Result<bool, Failure> {
        let id = &self.job.session_id;
        let mut versions = 0;
        for variable in self.rows.find_variables(id, "*", "")? {
            versions += variable?.version;
        }
        Ok(self
            .rows
            .session(id)?
            .is_none_or(|session| session.updates != versions))
    }

    fn is_signal(&self, version: &Version) -> Result<bool, Failure> {
        let event = &version.event;
        if version.name != self.wait.variable || !self.wait.accepts(&event.principal.name) {
            return Ok(false);
        }
        // Rollbacks and imports only copy what somebody else has chosen. No job is submitted before an import is complete.
        let session = self.rows.session(&self.job.session_id)?;
        let may_be_imported = session.is_some_and(|session| !session.imported_from.is_empty())
            && version.number == 1
            && event.position < self.job.submitted;
        let is_copy = may_be_imported || matches!(event.payload, Payload::VariableRolledBack(_));
        if is_copy && self.wait.by != ["*"] {
            return Ok(false);
        }
        let readable = self.readable(version)?;
        Ok(match &event.payload {
            Payload::ListChanged(change) => !versions::new_items(change).is_empty(),
            _ => *readable.open(&version.value)? != Value::Null,
        })
    }

    fn readable(&self, version: &Version) -> Result<Readable<'_>, Failure> {
        let id = &self.job.session_id;
        let rules = match self.rules_at_deletion(version)? {
            Some(rules) => rules,
            None => LatestAccessRules::new(id).lookup(self.state, version.variable())?,
        };
        Ok(self
            .view
            .readable_under(id, &self.wait.variable, &[&rules])?)
    }

    /// The last access rules of a version's variable, if it was deleted.
    fn rules_at_deletion(&self, version: &Version) -> Result<Option<String>, Failure> {
        let id = &self.job.session_id;
        let row = self.rows.variable_named(id, &version.name)?;
        if row.is_some_and(|row| row.id == version.id) {
            return Ok(None);
        }
        let last = self.rows.last_deletion(id)?.unwrap_or(0);
        self.find_write(version.event.position, last, |event| {
            Ok(match event.payload {
                Payload::VariableDeleted(body) if body.id == version.id => Some(body.access_json),
                _ => None,
            })
        })
    }
}

/// Searches a session's events after the position `after`, up to `last`.
pub(super) fn find_first<T>(
    state: &StateStore,
    session_id: &str,
    mut after: u64,
    last: u64,
    mut select: impl FnMut(Event) -> Result<Option<T>, Failure>,
) -> Result<Option<T>, Failure> {
    while after < last {
        let events = state.session_events(session_id, after + 1, READ_EVENTS, READ_BYTES)?;
        after = events.last().map_or(last, |stored| stored.position);
        for stored in events.iter().take_while(|stored| stored.position <= last) {
            if let Some(found) = select(decode_event(stored)?)? {
                return Ok(Some(found));
            }
        }
    }
    Ok(None)
}
