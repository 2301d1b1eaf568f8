//! Lists the writes and deletions of a session's variables among the events that have left the state. No row leads to
//! the versions of a deleted variable, and pins alone can't show that there were none.
//!
//! A list only states facts about the log. So it stays true if an older release ignores it, or releases its pins.

use std::collections::BTreeMap;
use std::io;

use rocksdb::{Direction, IteratorMode};
use serde::{Deserialize, Serialize};
use snakepit_machine::Payload;

use super::{VERSION_BYTES_MAX, VERSIONS_MAX};
use crate::codec::meta::WRITES_PREFIX;
use crate::error::rocksdb_error;
use crate::state_store::db::StateDb;
use crate::state_store::past::decode;
use crate::state_store::{StateStore, StateView, columns, events};

/// Maximum number of variables in a list.
const VARIABLES_MAX: usize = 1_024;
/// Maximum number of events that are read at once.
const READ_EVENTS: usize = 256;

/// The writes and deletions in one session after the position `after`, up to `last`. It is stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SessionWrites {
    after: u64,
    last: u64,
    variables: BTreeMap<String, VariableWrites>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct VariableWrites {
    /// The events up to this position have exceeded the limits, and are left out.
    after: u64,
    /// The position and the size in bytes of each event, in order.
    events: Vec<(u64, usize)>,
}

impl VariableWrites {
    fn bytes(&self) -> usize {
        self.events.iter().map(|(_, bytes)| bytes).sum()
    }

    fn push(&mut self, position: u64, bytes: usize) {
        // A deletion comes on top of the versions.
        while self.events.len() > VERSIONS_MAX
            || (self.events.len() > 1 && self.bytes() >= VERSION_BYTES_MAX)
        {
            self.after = self.events.remove(0).0;
        }
        self.events.push((position, bytes));
    }
}

impl SessionWrites {
    fn empty_at(position: u64) -> Self {
        Self {
            after: position,
            last: position,
            variables: BTreeMap::new(),
        }
    }

    pub(super) fn covers_events(&self) -> bool {
        self.after < self.last
    }

    /// For each variable, the size of its events in bytes, and their positions.
    pub(super) fn by_variable(&self) -> impl Iterator<Item = (usize, Vec<u64>)> {
        self.variables.values().map(|writes| {
            let positions = writes.events.iter().map(|(position, _)| *position);
            (writes.bytes(), Vec::from_iter(positions))
        })
    }

    /// Forget the events up to `after`, and add those up to `last`.
    pub(super) fn advance(&mut self, db: &StateDb, session_id: &str, after: u64, last: u64) {
        let start = after.max(db.dropped());
        if self.last < start {
            *self = Self::empty_at(start);
        }
        // A missing segment must not stop archiving.
        if self.read_up_to(db, session_id, last).is_err() {
            *self = Self::empty_at(last);
        }
        self.after = self.after.max(after);
        let newest = |writes: &VariableWrites| writes.events.last().map_or(0, |event| event.0);
        let mut positions = Vec::from_iter(self.variables.values().map(newest));
        positions.sort_unstable();
        if let Some(position) = positions.iter().rev().nth(VARIABLES_MAX) {
            self.after = self.after.max(*position);
        }
        let after = self.after;
        self.variables.retain(|_, writes| {
            writes.events.retain(|(position, _)| *position > after);
            !writes.events.is_empty()
        });
    }

    fn read_up_to(&mut self, db: &StateDb, session_id: &str, last: u64) -> io::Result<()> {
        while self.last < last {
            let batch = events::read_index(
                db,
                columns::EVENT_BY_SESSION,
                session_id,
                (self.last + 1, Direction::Forward),
                READ_EVENTS,
                events::READ_BYTES,
            )?;
            for stored in batch.iter().take_while(|stored| stored.position <= last) {
                let name = match decode(stored)?.payload {
                    Payload::VariableRegistered(body) => body.name,
                    Payload::VariableSet(body) => body.name,
                    Payload::VariableRolledBack(body) => body.name,
                    Payload::ListChanged(body) => body.name,
                    Payload::VariableDeleted(body) => body.name,
                    _ => continue,
                };
                let writes = self.variables.entry(name).or_default();
                writes.push(stored.position, stored.bytes.len());
            }
            self.last = batch.last().map_or(last, |it| it.position.min(last));
        }
        Ok(())
    }
}

pub(super) fn key(session_id: &str) -> Vec<u8> {
    [WRITES_PREFIX, session_id.as_bytes()].concat()
}

/// A session's stored list, or one that covers no events.
pub(super) fn read(db: &StateDb, session_id: &str) -> io::Result<SessionWrites> {
    match db.meta(&key(session_id))? {
        Some(bytes) => Ok(serde_json::from_slice(&bytes)?),
        None => Ok(SessionWrites::default()),
    }
}

impl StateView<'_> {
    /// The ids of the sessions that have a stored list.
    pub(super) fn sessions_with_writes(&self) -> io::Result<Vec<String>> {
        let (db, options) = self.reader();
        let mode = IteratorMode::From(WRITES_PREFIX, Direction::Forward);
        let family = db.column(columns::META)?;
        let mut ids = Vec::new();
        for item in db.raw().iterator_cf_opt(family, options, mode) {
            let (key, _) = item.map_err(rocksdb_error("read the state's marks"))?;
            let Some(id) = key.strip_prefix(WRITES_PREFIX) else {
                break;
            };
            ids.push(String::from_utf8_lossy(id).into_owned());
        }
        Ok(ids)
    }
}

impl StateStore {
    /// The positions of a variable's writes and deletions after a position, as far as they are known without a search,
    /// and the position up to which they are complete. That is at least `after`.
    pub fn known_writes(
        &self,
        session_id: &str,
        name: &str,
        after: u64,
    ) -> io::Result<(Vec<u64>, u64)> {
        let mut session = read(&self.db(), session_id)?;
        let variable = session.variables.remove(name).unwrap_or_default();
        if after < session.after.max(variable.after) {
            return Ok((Vec::new(), after));
        }
        let positions = variable.events.into_iter().map(|(position, _)| position);
        let positions = positions.filter(|position| *position > after);
        Ok((positions.collect(), session.last.max(after)))
    }
}
