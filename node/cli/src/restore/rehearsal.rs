//! `snakepit backup --rehearse`: restores a backup into a temporary directory, and deletes it again.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use snakepit_storage::NodeAddress;
use snakepit_storage::restore::{self, FirstNode, RestoreOptions, Source, Step};

use super::{Progress, keys, warn_left_out};
use crate::log::source::open_backup;
use crate::output::{counted, interrupted, without_fraction};
use crate::{CliError, Context, Result, failed, note};

pub(crate) async fn rehearse(context: &Context, path: &Path, keys: Option<&Path>) -> Result {
    let backup = open_backup(path)?;
    warn_left_out(&backup);
    let manifest = backup.manifest().clone();
    let source = Source::Backup(backup);
    let options = RestoreOptions {
        is_copy: true,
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
                return Err(failed!(
                    "{problem}, because {} lacks their keys",
                    keys.display()
                ));
            }
            None => note!("warning: {problem} without keys\nhint: name their folder with --keys"),
        }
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
