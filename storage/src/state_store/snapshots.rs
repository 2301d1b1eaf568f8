//! Takes snapshots of the state, and replaces the state with a received snapshot.
//!
//! Installing is atomic. The new state is created and opened in its own folder, and renaming one small file makes it
//! current. After a crash before that, the old state is still current, and the received files are kept for a retry.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use snakepit_proto::files::{file_error, sync};

use super::db::StateDb;
use super::generation::Generation;
use super::{Snapshots, StateStore, events, read_only};
use crate::error::{damaged, invalid_input};
use crate::head::StateSummary;
use crate::identity::make_dir;
use crate::records::SnapshotRef;
use crate::replay::decode;
use crate::segment::SegmentFolder;
use crate::snapshot::{self, InstallStep, OtherSnapshots, SnapshotManifest, link_or_copy, verify};
use crate::sync::{lock, write};

/// Whether a snapshot may replace a later state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OlderSnapshot {
    Refuse,
    Accept,
}

impl StateStore {
    /// Take a snapshot, unless the current one has this state and may stay.
    pub(super) fn take_snapshot(&self, others: OtherSnapshots) -> io::Result<SnapshotRef> {
        let mut snapshots = lock(&self.shared.snapshots);
        let snapshots = snapshots.as_mut().ok_or_else(read_only)?;
        // Flush most of the memory before taking the lock, so that applying waits for little more than hard links.
        self.db().flush()?;
        let id;
        let summary;
        let checkpoint;
        {
            let _apply_lock = lock(&self.shared.apply);
            summary = self.summary();
            let current = snapshots.folder.current();
            if others == OtherSnapshots::KeepLast
                && let Some(current) = current.filter(|current| current.state == summary.applied)
            {
                return Ok(current);
            }
            id = snapshot::new_id(summary.applied.last);
            checkpoint = snapshots.folder.checkpoint(self.db().raw(), &id)?;
        }
        snapshots.folder.finish(checkpoint, &id, &summary, others)
    }

    /// Free the disk space of deleted rows and archived events. This takes a new snapshot, and deletes all others. If
    /// another node is receiving one of them, it continues with the new one.
    pub fn free_space(&self) -> io::Result<SnapshotRef> {
        self.release_pins()?;
        self.db().rewrite_deleted()?;
        self.take_snapshot(OtherSnapshots::Delete)
    }

    /// Replace a wrong state with a received snapshot, even an older one. Later entries are applied again from the
    /// Raft log, which must contain them; nothing else may be applied meanwhile. The wrong state stays on disk as the
    /// generation `set_aside` in `state/current.json`, and its snapshots are deleted.
    pub fn replace(&self, staged: &Path) -> io::Result<SnapshotRef> {
        self.install(staged, OlderSnapshot::Accept, &mut |_| Ok(()))
    }

    /// See [`crate::StateStorage::event_missing_from`]. This compares entries instead of hashes, because a snapshot may replace a
    /// damaged state that comes from the same entries.
    pub(super) fn compare_with_snapshot(&self, staged: &Path) -> io::Result<Option<u64>> {
        let (own, manifest) = (self.head(), SnapshotManifest::read(staged)?);
        if own.position == 0 || manifest.last <= own.applied {
            return Ok(None);
        }
        if manifest.position == 0 {
            return Ok(Some(own.position));
        }
        let segments = SegmentFolder::open_read_only(&self.shared.data.archive());
        let snapshot = StateDb::open_read_only(staged, Arc::new(segments))?;
        let entry_of = |db: &StateDb, position: u64| {
            let event = events::read(db, position, 1, 0)?.pop();
            let event = event.filter(|event| event.position == position);
            let missing = || damaged(format_args!("event {position} is missing"));
            decode(&event.ok_or_else(missing)?).map(|event| (event.raft_term, event.raft_index))
        };
        // Look for an event of the same entry, or a later one of its term. A wrong state has it at another position.
        let (term, index) = entry_of(&self.db(), own.position)?;
        let mut position = own.position.min(manifest.position);
        while position < manifest.position && entry_of(&snapshot, position)? < (term, index) {
            position += 1;
        }
        while position > 1 && entry_of(&snapshot, position)?.0 > term {
            position -= 1;
        }
        let has_entry = ((term, index)..(term + 1, 0)).contains(&entry_of(&snapshot, position)?);
        Ok((!has_entry).then_some(own.position))
    }

    /// `on_step` is called after each step; a test can return an error to simulate a crash.
    pub(crate) fn install(
        &self,
        staged: &Path,
        older_snapshot: OlderSnapshot,
        on_step: &mut dyn FnMut(InstallStep) -> io::Result<()>,
    ) -> io::Result<SnapshotRef> {
        let mut snapshots = lock(&self.shared.snapshots);
        let snapshots = snapshots.as_mut().ok_or_else(read_only)?;
        let state = self.shared.data.state();
        let segments = self.db().segments().clone();
        let prepared = prepare(staged, &state, snapshots, segments, on_step)?;
        let mut context = lock(&self.shared.apply);
        context.clear();
        let current = self.summary();
        if older_snapshot == OlderSnapshot::Refuse
            && prepared.summary.applied.last < current.applied.last
        {
            prepared.db.mark_replaced();
            return Err(invalid_input(format_args!(
                "snapshot {} is older than the state, which is at {:?}",
                prepared.manifest.id, current.applied.last
            )));
        }
        let mut generation = prepared.generation;
        if older_snapshot == OlderSnapshot::Accept {
            // Its snapshots are wrong too. Delete them first, because after a crash the newest one would be used.
            snapshots.folder.remove_all()?;
            generation.set_aside = Some(snapshots.generation.number);
        }
        generation.make_current(&state)?;
        snapshots.generation = generation;
        let old = std::mem::replace(&mut *write(&self.shared.db), Arc::new(prepared.db));
        if older_snapshot == OlderSnapshot::Refuse {
            old.mark_replaced();
        }
        *write(&self.shared.summary) = Arc::new(prepared.summary);
        self.shared.configs.clear();
        drop(old);
        if older_snapshot == OlderSnapshot::Accept {
            // Delete the generation that was set aside before.
            snapshots.generation.remove_others(&state)?;
        }
        on_step(InstallStep::Switched)?;
        snapshots.folder.adopt(staged, prepared.manifest, on_step)
    }
}

/// A new generation that is not the current one yet.
struct PreparedState {
    manifest: SnapshotManifest,
    generation: Generation,
    db: StateDb,
    summary: StateSummary,
}

/// Check a received folder and create a generation from it.
fn prepare(
    staged: &Path,
    state: &Path,
    snapshots: &Snapshots,
    segments: Arc<SegmentFolder>,
    on_step: &mut dyn FnMut(InstallStep) -> io::Result<()>,
) -> io::Result<PreparedState> {
    let manifest = SnapshotManifest::read(staged)?;
    verify(staged, &manifest)?;
    on_step(InstallStep::Verified)?;

    for entry in &manifest.files {
        sync(&staged.join(&entry.name))?;
    }
    sync(staged)?;
    on_step(InstallStep::Synced)?;

    let generation = snapshots.generation.next(&manifest.id);
    let path = generation.path(state);
    if path.exists() {
        fs::remove_dir_all(&path).map_err(file_error("remove", &path))?;
    }
    make_dir(&path)?;
    for entry in &manifest.files {
        link_or_copy(staged, &path, &entry.name)?;
    }
    sync(&path)?;
    sync(state)?;
    on_step(InstallStep::Linked)?;

    let db = StateDb::open_with_cache(&path, segments, snapshots.cache_bytes)?;
    let summary = db
        .summary()
        .and_then(|summary| check_summary(&manifest, summary));
    let summary = summary.inspect_err(|_| db.mark_replaced())?;
    on_step(InstallStep::Opened)?;
    Ok(PreparedState {
        manifest,
        generation,
        db,
        summary,
    })
}

fn check_summary(manifest: &SnapshotManifest, summary: StateSummary) -> io::Result<StateSummary> {
    let actual = SnapshotManifest::new(&manifest.id, &summary, manifest.files.clone());
    if actual == *manifest {
        return Ok(summary);
    }
    Err(damaged(format_args!(
        "snapshot {} is damaged: its manifest has {:?} at event {}, but its rows have {:?} at event {}",
        manifest.id, manifest.last, manifest.position, actual.last, actual.position
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traits::StateStorage as _;

    #[test]
    fn the_current_snapshot_is_available_while_the_next_is_built() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        let snapshot = state.build_snapshot().unwrap();
        let _building = lock(&state.shared.snapshots);
        assert_eq!(state.current_snapshot().unwrap(), Some(snapshot));
    }

    #[test]
    fn an_installed_state_keeps_the_size_of_the_block_cache() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open_with_cache(dir.path(), 48 << 20).unwrap();
        let capacity = || {
            let db = state.db();
            let column = db.columns().unwrap()[0];
            db.raw()
                .property_int_value_cf(column, "rocksdb.block-cache-capacity")
                .unwrap()
        };
        assert_eq!(capacity(), Some(48 << 20));
        let snapshot = state.build_snapshot().unwrap();
        state.install_snapshot(&snapshot.path).unwrap();
        assert_eq!(capacity(), Some(48 << 20));
    }
}
