//! Stores the cluster's lineage beside the rows, because the events that define it may be in segments that this node lacks.

use std::io;

use snakepit_machine::Removal;

use super::db::StateDb;
use super::{StateStore, columns, events};
use crate::codec::meta::HISTORY_KEY;
use crate::error::rocksdb_error;
use crate::lineage::History;

impl StateStore {
    /// The history of the events; `None` while there are none. It never changes afterwards, so a restore must not call
    /// this before its last event.
    ///
    /// # Errors
    ///
    /// `NotFound` while a segment is missing that an earlier release has written.
    pub fn history(&self) -> io::Result<Option<&History>> {
        let known = &self.shared.history;
        if known.get().is_none() && self.head().position > 0 {
            let db = self.db();
            let Some(history) = read(&db, self.head().position)? else {
                return Ok(None);
            };
            if self.shared.read_only_lock.is_none() {
                let bytes = serde_json::to_vec(&history)?;
                let written = db
                    .raw()
                    .put_cf(db.column(columns::META)?, HISTORY_KEY, bytes);
                written.map_err(rocksdb_error("write the history"))?;
            }
            known.get_or_init(|| history);
        }
        Ok(known.get())
    }

    /// The removals of old events, the oldest first.
    pub fn removals(&self) -> io::Result<&[Removal]> {
        match self.history() {
            Ok(history) => Ok(history.map_or(&[], |history| &history.removals)),
            // The missing segment is older than stored histories, and a removal would have rewritten it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(&[]),
            Err(error) => Err(error),
        }
    }

    /// Whether the last event was written by a restore.
    pub(super) fn ends_with_restore(&self) -> io::Result<bool> {
        let beginnings = self.history()?.map(|history| &history.beginnings[..]);
        let Some([_founding, .., restore]) = beginnings else {
            return Ok(false);
        };
        let last = super::past::decode(&self.event(self.head().position)?)?;
        // A restore writes two log entries: the membership, and the first commands.
        Ok(last.raft_index <= restore.index + 1)
    }
}

/// The history of a state with `count` events.
pub(crate) fn read(db: &StateDb, count: u64) -> io::Result<Option<History>> {
    let stored = db.meta(HISTORY_KEY)?;
    match stored.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
        Some(history) => Ok(Some(history)),
        None => History::of(count, |position| events::read_one(db, position)),
    }
}
