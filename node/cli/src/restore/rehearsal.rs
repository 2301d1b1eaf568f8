//! `snakepit backup --rehearse`: restores a backup into a temporary directory, and deletes it again.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use snakepit_storage::NodeAddress;
use snakepit_storage::restore::{self, FirstNode, Purpose, RestoreOptions, RestoreSource, Step};

use super::{Progress, keys, signing_key, warn_left_out};
use crate::backup::keys::SIGNING_KEY;
use crate::log::source::open_backup;
use crate::output::{counted, interrupted, without_fraction};
use crate::{CliError, Context, Result, failed, note};

const REPAIR: &str =
    "check the name of the folder; if the cluster still runs, `snakepit backup --keys` repairs it";

pub(crate) async fn rehearse(context: &Context, path: &Path, keys: Option<&Path>) -> Result {
    let backup = open_backup(path)?;
    warn_left_out(&backup);
    if let Some(name) = backup.damaged_later().next().filter(|_| path.is_dir()) {
        return Err(
            failed!("{name} is damaged, and may be the manifest of the latest backup")
                .hint("run `snakepit backup`; if it succeeds, you can delete this file"),
        );
    }
    let manifest = backup.manifest().clone();
    let source = RestoreSource::Backup(backup);
    let options = RestoreOptions {
        purpose: Purpose::Copy,
        erased: keys::erased(keys, &source)?,
        ..RestoreOptions::default()
    };
    let dir = tempfile::tempdir().map_err(CliError::file(
        "create a directory in",
        &std::env::temp_dir(),
    ))?;
    let node = FirstNode {
        dir: dir.path().join("data"),
        cluster_id: manifest.cluster_id.clone(),
        id: 1,
        address: NodeAddress::default(),
        machine_version: *snakepit_machine::VERSIONS.end(),
    };
    let folder = keys.map(Path::to_owned);
    let has_signed = |keys: &Path| signing_key::has_signed(&keys.join(SIGNING_KEY), &source);
    let is_unsigned = keys.and_then(has_signed) == Some(false);
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    let mut work = tokio::task::spawn_blocking(move || {
        let (mut progress, mut missing) = (Progress::new(source.position()), 0);
        let restored = restore::restore(&source, &node, options, &mut |step, state| {
            match step {
                _ if stopped.load(Ordering::Relaxed) => {
                    return Err(std::io::Error::other("the rehearsal was stopped"));
                }
                Step::Loaded(position) => progress.show(position),
                // The keys stay where they are, because nobody would overwrite these copies.
                Step::Recorded => missing = keys::find_all(folder.as_slice(), state, |_| Ok(()))?,
                _ => {}
            }
            Ok(())
        });
        restored.map(|restored| (restored, missing))
    });
    let result = tokio::select! {
        result = &mut work => result,
        () = interrupted() => {
            stop.store(true, Ordering::Relaxed);
            work.await
        }
    };
    let (restored, missing) = result
        .map_err(CliError::failed)?
        .map_err(CliError::failed)?;
    if missing > 0 {
        let problem = format!(
            "the sealed values of {} cannot be read",
            counted(missing, "subject")
        );
        match keys {
            Some(keys) => {
                return Err(
                    failed!("{problem}, because {} lacks their keys", keys.display()).hint(REPAIR),
                );
            }
            None => note!("warning: {problem} without keys\nhint: name their folder with --keys"),
        }
    }
    if let Some(key) = keys
        .map(|keys| keys.join(SIGNING_KEY))
        .filter(|_| is_unsigned)
    {
        return Err(failed!(
            "{} is missing, or has not signed this backup",
            key.display()
        )
        .hint(REPAIR));
    }
    let sentence = format!(
        "the backup of {} can be restored: {}, {}",
        without_fraction(&manifest.time),
        counted(restored.events, "event"),
        counted(restored.sessions, "session")
    );
    let json = json!({
        "manifest": manifest.name,
        "time": manifest.time,
        "events": restored.events,
        "sessions": restored.sessions,
        "missing_keys": missing,
    });
    context.done(&sentence, &json)
}
