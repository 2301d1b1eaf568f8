//! Applies log entries to the state, with a cache of recently used rows.

use std::io;
use std::sync::{Arc, RwLockWriteGuard};

use rocksdb::WriteBatch;
use snakepit_machine::{Outcome, Row, RowKey, Rows, RowsExt as _};

use super::cache::{ReadThrough, RowCache};
use super::db::StateDb;
use super::past::{self, PendingPoint};
use super::rows::UndecodedRows;
use super::{StateStore, commit, job_index};
use crate::codec::StoredEvent;
use crate::error::rows_error;
use crate::fold::{self, Effects};
use crate::head::StateSummary;
use crate::job_changes::watched_rows;
use crate::records::ApplyEntry;
use crate::sync::{lock, try_lock, write};

/// State that is kept from one apply to the next.
#[derive(Debug, Default)]
pub(super) struct ApplyContext {
    /// Session points that must be written before the next entry is applied.
    pending_points: Vec<PendingPoint>,
}

impl ApplyContext {
    /// Must be called when a snapshot has replaced the rows.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Write the pending points. Returns false if this would have to wait and `may_wait` is false.
    fn write_points(&mut self, db: &StateDb, may_wait: bool) -> io::Result<bool> {
        while let Some(point) = self.pending_points.last() {
            if !point.write(db, may_wait)? {
                return Ok(false);
            }
            self.pending_points.pop();
        }
        Ok(true)
    }
}

impl StateStore {
    /// Apply entries. This may read from disk, and it waits while RocksDB delays writes.
    pub(super) fn apply_blocking(&self, entries: &[ApplyEntry]) -> io::Result<Vec<Vec<Outcome>>> {
        let mut context = lock(&self.shared.apply);
        let db = self.db();
        context.write_points(&db, true)?;
        let mut cache = write(db.cache());
        let rows = ReadThrough::new(&mut cache, &*db);
        let effects = fold::compute_effects(&rows, &self.summary(), entries)?;
        db.write(batch(&db, &rows, &effects)?, true)?;
        let outcomes = self.publish(&mut context, cache, &db, effects)?;
        context.write_points(&db, true)?;
        Ok(outcomes)
    }

    /// Apply entries if the lock is free, all rows are in memory, and RocksDB does not delay writes. Otherwise
    /// nothing is applied, and the result is `None`.
    pub(super) fn apply_nonblocking(
        &self,
        entries: &[ApplyEntry],
    ) -> io::Result<Option<Vec<Vec<Outcome>>>> {
        let Some(mut context) = try_lock(&self.shared.apply) else {
            return Ok(None);
        };
        let db = self.db();
        if !context.write_points(&db, false)? {
            return Ok(None);
        }
        // Readers hold this lock only for work in memory.
        let mut cache = write(db.cache());
        let in_memory = UndecodedRows::new(Arc::clone(&db));
        let rows = ReadThrough::new(&mut cache, &in_memory);
        let effects = match fold::compute_effects(&rows, &self.summary(), entries) {
            Err(_) if in_memory.missed() => return Ok(None),
            effects => effects?,
        };
        // Clearing a prefix reads the rows under it, possibly from disk.
        if !effects.changes.cleared.is_empty() {
            return Ok(None);
        }
        let batch = match batch(&db, &rows, &effects) {
            Err(_) if in_memory.missed() => return Ok(None),
            batch => batch?,
        };
        if !db.write(batch, false)? {
            return Ok(None);
        }
        self.publish(&mut context, cache, &db, effects).map(Some)
    }

    /// Add the stored events of another log, which must continue this one, and apply them to the rows.
    ///
    /// # Errors
    ///
    /// `InvalidData` if an event does not continue the log or cannot be applied. Then nothing is written.
    pub fn load(&self, events: Vec<StoredEvent>) -> io::Result<()> {
        let mut context = lock(&self.shared.apply);
        let db = self.db();
        context.write_points(&db, true)?;
        let mut cache = write(db.cache());
        let rows = ReadThrough::new(&mut cache, &*db);
        let effects = fold::replay_events(&rows, &self.summary(), events)?;
        db.write(batch(&db, &rows, &effects)?, true)?;
        self.publish(&mut context, cache, &db, effects)?;
        context.write_points(&db, true)?;
        Ok(())
    }

    /// Make the written effects visible to readers.
    fn publish(
        &self,
        context: &mut ApplyContext,
        mut cache: RwLockWriteGuard<'_, RowCache>,
        db: &StateDb,
        effects: Effects,
    ) -> io::Result<Vec<Vec<Outcome>>> {
        context.pending_points = past::pending_points(&effects);
        self.shared.configs.remove_ended(&effects.changes);
        let nodes = match effects.changes.rows.get(&RowKey::Nodes) {
            Some(Some(Row::Nodes(row))) => Some(row.clone()),
            Some(_) => None,
            None => self.summary().nodes.clone(),
        };
        db.hints().note_deadlines(&effects.changes);
        let job_rows = watched_rows(&effects.changes);
        cache.write(effects.changes);
        let row = if effects.events.is_empty() {
            self.summary().row.clone()
        } else {
            let rows = ReadThrough::new(&mut cache, db);
            rows.head().map_err(rows_error)?
        };
        *write(&self.shared.summary) = Arc::new(StateSummary {
            applied: effects.applied,
            chain: effects.chain,
            row,
            nodes,
        });
        drop(cache);
        self.shared.job_ends.add(effects.job_ends);
        self.shared.job_listener.tell(&job_rows);
        Ok(effects.outcomes)
    }
}

/// The whole write of an apply. `rows` are those before it.
fn batch(db: &StateDb, rows: &impl Rows, effects: &Effects) -> io::Result<WriteBatch> {
    let mut batch = commit::batch(db, effects)?;
    job_index::update(db, rows, &mut batch, effects)?;
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use rocksdb::IteratorMode;
    use snakepit_machine::{Body, Command, CreateSession, Limits, Origin, Proposal, TouchSession};

    use super::super::columns;
    use super::*;
    use crate::records::{EntryId, EntryPayload};

    fn entry(index: u64, body: Body) -> ApplyEntry {
        let proposal = Proposal {
            // Touches are far enough apart for each of them to create an event.
            time_ms: 1_000 * index,
            version: 1,
            limits: Limits::default(),
            commands: vec![Command {
                origin: Origin::default(),
                body,
            }],
        };
        ApplyEntry {
            id: EntryId { term: 1, index },
            payload: EntryPayload::Proposal(proposal),
        }
    }

    fn points(state: &StateStore) -> Vec<Box<[u8]>> {
        let db = state.db();
        let family = db.column(columns::SESSION_POINTS).unwrap();
        let items = db.raw().iterator_cf(family, IteratorMode::Start);
        items.map(|item| item.unwrap().0).collect()
    }

    /// Both ways of applying entries write the same session points.
    #[test]
    fn applying_without_waiting_writes_session_points() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [blocking, nonblocking] =
            [&dirs[0], &dirs[1]].map(|dir| StateStore::open(dir.path()).unwrap());
        let session_id = "s".to_owned();
        let create = Body::CreateSession(CreateSession {
            session_id: session_id.clone(),
            metadata: Default::default(),
            ttl_ms: 5_000,
            config: Default::default(),
            subject: String::new(),
        });
        let touch = Body::TouchSession(TouchSession { session_id });
        let bodies = std::iter::once(create).chain(std::iter::repeat_n(touch, 519));
        for (index, body) in (1..).zip(bodies) {
            let entry = [entry(index, body)];
            let outcomes = blocking.apply_blocking(&entry).unwrap();
            assert_eq!(
                nonblocking.apply_nonblocking(&entry).unwrap(),
                Some(outcomes)
            );
        }
        assert_eq!(blocking.head().position, 520);
        assert_eq!(points(&blocking).len(), 2);
        assert_eq!(points(&nonblocking), points(&blocking));
    }
}
