//! Replaces the state with a received snapshot.
//!
//! The new state is created and opened in its own folder. Then one small file is renamed, which makes it the current
//! state. After an earlier crash, the old state is current, and the received files are kept for another attempt. The
//! next start deletes what is left over.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use snakepit_proto::files::{file_error, sync};

use super::files::{link_or_copy, verify};
use super::manifest::SnapshotManifest;
use crate::error::damaged;
use crate::head::StateSummary;
use crate::identity::make_dir;
use crate::segment::SegmentFolder;
use crate::state_store::db::StateDb;
use crate::state_store::generation::Generation;

/// The steps of an installation, in order. A test can stop after each step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InstallStep {
    /// The received files match the manifest.
    Verified,
    /// The received files are on disk.
    Synced,
    /// The new generation has all files.
    Linked,
    /// The new generation was opened and matches the manifest.
    Opened,
    /// The new generation is the current one.
    Switched,
    /// The received folder has become the current snapshot.
    Adopted,
}

impl InstallStep {
    #[cfg(test)]
    pub(crate) const ALL: [Self; 6] = [
        Self::Verified,
        Self::Synced,
        Self::Linked,
        Self::Opened,
        Self::Switched,
        Self::Adopted,
    ];
}

/// A new generation that is not the current one yet.
pub(crate) struct PreparedState {
    pub manifest: SnapshotManifest,
    pub generation: Generation,
    pub db: StateDb,
    pub summary: StateSummary,
}

/// Check a received folder and create a generation from it.
pub(crate) fn prepare(
    staged: &Path,
    state: &Path,
    generation: &Generation,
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

    let generation = generation.next(&manifest.id);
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

    let db = StateDb::open(&path, segments)?;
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
