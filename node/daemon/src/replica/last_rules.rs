//! Finds a variable's most recent access rules. They also protect its earlier values, even after the variable or its
//! session is gone.

use std::collections::{BTreeMap, BTreeSet};

use snakepit_machine::{MemoryRows, Payload, RowsExt as _, VariableRow};
use snakepit_storage::StateStore;

use crate::failure::Failure;
use crate::replica::events::decode_event;

/// Limits on one read of events.
const READ_EVENTS: usize = 256;
const READ_BYTES: usize = 4 << 20;

/// A variable as of a past event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PastVariable<'a> {
    pub id: &'a str,
    pub name: &'a str,
    /// Its access rules at that time.
    pub rules: &'a str,
    /// The event's position.
    pub position: u64,
}

impl<'a> PastVariable<'a> {
    /// Describes the variable in `row` as of the event at `position`.
    pub fn from_row(row: &'a VariableRow, position: u64) -> Self {
        Self {
            id: &row.id,
            name: &row.name,
            rules: &row.access_json,
            position,
        }
    }
}

/// Looks up the latest rules of one session's variables. Lookups must be in position order, so that each event is read
/// at most once.
#[derive(Debug, Default)]
pub(crate) struct LatestAccessRules {
    session_id: String,
    /// The rows just before the session ended. Loaded on demand.
    final_rows: Option<MemoryRows>,
    /// The position of the last event read.
    read_position: u64,
    /// The latest rules and the deletions in the events read so far, by variable id.
    rules: BTreeMap<String, String>,
    deleted: BTreeSet<String>,
    /// The position of the last session deletion or expiry in the events read so far.
    ended_at: u64,
}

impl LatestAccessRules {
    pub fn new(session_id: &str) -> Self {
        Self {
            session_id: session_id.to_owned(),
            ..Self::default()
        }
    }

    /// Returns a variable's current rules, or the rules that it had when it was deleted.
    pub fn lookup(
        &mut self,
        state: &StateStore,
        variable: PastVariable<'_>,
    ) -> Result<String, Failure> {
        if let Some(rules) = self.find_in_final_rows(state, variable)? {
            return Ok(rules);
        }
        if self.read_position < variable.position {
            self.read_position = variable.position;
            self.rules.clear();
            self.deleted.clear();
        }
        while !self.deleted.contains(variable.id) && self.ended_at <= variable.position {
            if !self.read_next_batch(state)? {
                break;
            }
        }
        let rules = self.rules.get(variable.id).map(String::as_str);
        Ok(rules.unwrap_or(variable.rules).to_owned())
    }

    /// The fast path: looks for the variable in the session's current or final rows. Most variables live as long as
    /// their session, so this usually avoids searching events.
    fn find_in_final_rows(
        &mut self,
        state: &StateStore,
        variable: PastVariable<'_>,
    ) -> Result<Option<String>, Failure> {
        let (rows, session_id) = (state.rows(), &self.session_id);
        let mut row = rows.variable_named(session_id, variable.name)?;
        if row.is_none() && rows.session(session_id)?.is_none() {
            if self.final_rows.is_none() {
                // Watches ask about recent events, and must not wait for a replay of archived ones.
                if (1..variable.position).contains(&state.last_moved()?) {
                    return Ok(None);
                }
                let end = state
                    .last_session_event(session_id)?
                    .map_or(0, |event| event.position);
                self.final_rows = Some(state.session_at(session_id, end.saturating_sub(1))?.rows);
            }
            if let Some(rows) = &self.final_rows {
                row = rows.variable_named(session_id, variable.name)?;
            }
        }
        let row = row.filter(|row| row.id == variable.id);
        Ok(row.map(|row| row.access_json.clone()))
    }

    /// Reads the next batch of events. Returns `false` if there are none.
    fn read_next_batch(&mut self, state: &StateStore) -> Result<bool, Failure> {
        let batch = state.session_events(
            &self.session_id,
            self.read_position + 1,
            READ_EVENTS,
            READ_BYTES,
        )?;
        for event in &batch {
            self.read_position = event.position;
            match decode_event(event)?.payload {
                Payload::VariableRegistered(body) => {
                    drop(self.rules.insert(body.id, body.access_json))
                }
                Payload::VariableAccessSet(body) => {
                    drop(self.rules.insert(body.id, body.access_json))
                }
                Payload::VariableDeleted(body) => {
                    self.deleted.insert(body.id);
                }
                Payload::SessionDeleted(_) | Payload::SessionExpired(_) => {
                    self.ended_at = event.position
                }
                _ => {}
            }
        }
        Ok(!batch.is_empty())
    }
}
