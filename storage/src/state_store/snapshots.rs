//! Takes snapshots of the state, and replaces the state with a received snapshot.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{StateStore, read_only};
use crate::error::invalid_input;
use crate::records::SnapshotRef;
use crate::snapshot::{self, OtherSnapshots};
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
            checkpoint = snapshots.folder.checkpoint(&self.db(), &id)?;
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

    /// `on_step` is called after each step; a test can return an error to simulate a crash.
    pub(crate) fn install(
        &self,
        staged: &Path,
        older_snapshot: OlderSnapshot,
        on_step: &mut dyn FnMut(snapshot::InstallStep) -> io::Result<()>,
    ) -> io::Result<SnapshotRef> {
        let mut snapshots = lock(&self.shared.snapshots);
        let snapshots = snapshots.as_mut().ok_or_else(read_only)?;
        let state = self.shared.data.state();
        let segments = self.db().segments().clone();
        let prepared = snapshot::prepare(staged, &state, &snapshots.generation, segments, on_step)?;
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
        on_step(snapshot::InstallStep::Switched)?;
        snapshots.folder.adopt(staged, prepared.manifest, on_step)
    }
}
