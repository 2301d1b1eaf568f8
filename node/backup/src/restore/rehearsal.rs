//! Restores a backup into a temporary directory, and deletes it again.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use snakepit_evidence::source::warn_left_out;
use snakepit_report::format::counted;
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::NodeAddress;
use snakepit_storage::backup::Manifest;
use snakepit_storage::restore::{
    self, FirstNode, Purpose, RestoreOptions, RestoreSource, Restored, Step,
};
use snakepit_storage::temporary::SpaceLimit;

use super::{keys, progress};
use crate::keys::SIGNING_KEY;

/// Limits of one read.
const READ_EVENTS: usize = 4_096;
const READ_BYTES: usize = 8 << 20;

/// Time for an interrupted rehearsal to stop writing to its directory.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

const REPAIR: &str = "check the directory's path; if the cluster is still running, `snakepit backup --keys` repairs it";

/// Check that a backup can be restored, unless `interrupted` ends first.
pub async fn rehearse(
    path: &Path,
    keys: Option<&Path>,
    interrupted: impl Future<Output = ()>,
    notes: Notes,
) -> Result<(Manifest, Restored)> {
    let backup = snakepit_bucket::open_backup(path).map_err(Error::failed)?;
    warn_left_out(&backup, notes);
    let is_latest = backup.folder().latest() == Some(backup.manifest());
    let is_folder = path.is_dir() || (snakepit_bucket::is_url(path) && is_latest);
    if let Some(name) = backup.damaged_later().next().filter(|_| is_folder) {
        return Err(
            failed!("{name} is damaged, and may be the manifest of the latest backup")
                .hint("run `snakepit backup`; if it succeeds, you can delete this file"),
        );
    }
    let manifest = backup.manifest().clone();
    let source = RestoreSource::Backup(backup.clone());
    let options = RestoreOptions {
        purpose: Purpose::Copy,
        erased: keys::erased(keys, &source)?,
        leaves_events: true,
        ..RestoreOptions::default()
    };
    let folder = keys.map(Path::to_owned);
    let key = keys.map(|keys| keys.join(SIGNING_KEY));
    let wrong_key = key.filter(|key| keys::has_signed(key, &source) == Some(false));
    let work = move |node: &FirstNode, proceed: &Proceed<'_>| {
        let (mut progress, mut missing) = (progress(source.position(), notes), 0);
        let restored = restore::restore(&source, node, options, &mut |step, state| {
            proceed()?;
            match step {
                // The keys stay where they are, because nobody would overwrite these copies.
                Step::Recorded => {
                    missing = keys::find_all(folder.as_slice(), state, |_| Ok(()))?.len() as u64
                }
                step => progress(step),
            }
            Ok(())
        })?;
        // The restore has not read these events, and goes on if their files are damaged.
        let (mut next, mut progress) = (backup.first(), Progress::new(notes));
        let accepted = backup.accepted_gaps();
        while next <= restored.in_archive {
            proceed()?;
            if let Some(gap) = accepted.iter().find(|gap| next <= gap.last) {
                // The files before a gap may be unreachable, because nothing links them to later ones.
                if gap.first <= next || backup.events(next, 1, 0).is_err() {
                    next = gap.last + 1;
                    continue;
                }
            }
            let events = backup.events(next, READ_EVENTS, READ_BYTES)?;
            next = events.last().map_or(u64::MAX, |last| last.position + 1);
            progress.events("checked", next - 1, restored.in_archive);
        }
        Ok((restored, missing))
    };
    let (restored, missing) =
        on_temporary_node(manifest.cluster_id.clone(), work, interrupted).await?;
    if restored.lost > 0 {
        tell!(
            notes,
            "warning: the backup lacks old events, up to {}, so a restore begins with a base",
            restored.lost
        );
    }
    if missing > 0 {
        let problem = format!(
            "the sealed values of {} cannot be read",
            counted(missing, "subject")
        );
        return Err(match keys {
            Some(keys) => {
                failed!("{problem}, because {} lacks their keys", keys.display()).hint(REPAIR)
            }
            None => failed!("{problem} without keys").hint("pass their directory with --keys"),
        });
    }
    if let Some(key) = wrong_key {
        let key = key.display();
        return Err(failed!("{key} is missing, or did not sign this backup").hint(REPAIR));
    }
    Ok((manifest, restored))
}

/// Fails once the work has to stop: it was interrupted, or the disk is short of space.
pub(super) type Proceed<'a> = dyn Fn() -> io::Result<()> + 'a;

/// Do blocking work with a node in a temporary directory, which is deleted afterwards.
pub(super) async fn on_temporary_node<T: Send + 'static>(
    cluster_id: String,
    work: impl FnOnce(&FirstNode, &Proceed<'_>) -> io::Result<T> + Send + 'static,
    interrupted: impl Future<Output = ()>,
) -> Result<T> {
    let dir =
        tempfile::tempdir().map_err(Error::file("create a directory in", &std::env::temp_dir()))?;
    let space = SpaceLimit::of(dir.path());
    let node = FirstNode {
        dir: dir.path().join("data"),
        cluster_id,
        id: 1,
        address: NodeAddress::default(),
        machine_version: *snakepit_machine::VERSIONS.end(),
    };
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    let mut work = tokio::task::spawn_blocking(move || {
        work(&node, &|| match stopped.load(Ordering::Relaxed) {
            true => Err(io::Error::other("the rehearsal was stopped")),
            false => space.check(),
        })
    });
    let result = tokio::select! {
        result = &mut work => result,
        () = interrupted => {
            stop.store(true, Ordering::Relaxed);
            // It may be waiting for a bucket.
            let ended = tokio::time::timeout(STOP_TIMEOUT, work).await;
            ended.map_err(|_| failed!("the rehearsal was stopped"))?
        }
    };
    result.map_err(Error::failed)?.map_err(Error::failed)
}
