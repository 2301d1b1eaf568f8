//! `snakepit backup`: copies the events of a running cluster to a folder, and the keys of its sealed sessions to another.

mod events;
pub(super) mod key_copies;
pub(super) mod keys;
mod list;
mod source;

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, setpriority_process};
use serde_json::json;
use snakepit_storage::backup::Folder;

use self::source::Source;
use crate::output::{interrupted, without_hint};
use crate::{CliError, Context, Result, failed, note, restore};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Folder with the backups of this cluster. Each run adds the new events
    dir: PathBuf,
    /// Folder for copies of the keys of sealed sessions and of the key that signs checkpoints. The keys of erased
    /// subjects are destroyed there
    #[arg(long, value_name = "DIR")]
    keys: Option<PathBuf>,
    /// Settings file of a node on this machine, which has the keys [default: /etc/snakepit/node.toml]
    #[arg(long, value_name = "FILE", requires = "keys")]
    config: Option<PathBuf>,
    /// Reread all earlier files, and repair damaged ones [default: 1 GiB or a seventh of them, in turn]
    #[arg(long)]
    reread_all: bool,
    /// Only list the backups in the folder
    #[arg(long, conflicts_with_all = ["keys", "reread_all", "rehearse"])]
    list: bool,
    /// Only check that the latest backup can be restored, in a temporary directory. With --keys, all keys must be there
    #[arg(long, conflicts_with_all = ["config", "reread_all"])]
    rehearse: bool,
}

/// As with `nice`, the processor time is for those with a lower number first.
const PRIORITY: i32 = 15;

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    if args.list {
        return list::run(context, &args.dir);
    }
    lower_priority();
    if args.rehearse {
        return restore::rehearse(context, &args.dir, args.keys.as_deref()).await;
    }
    tokio::select! {
        result = back_up(context, &args) => result,
        // The unfinished file is deleted when the run is dropped.
        () = interrupted() => Err(failed!("the backup was stopped before it was complete").hint("run it again")),
    }
}

/// Let nodes on this machine use the processor first.
fn lower_priority() {
    // The priority belongs to each thread. New ones inherit it.
    for thread in fs::read_dir("/proc/self/task")
        .into_iter()
        .flatten()
        .flatten()
    {
        let id = thread.file_name().to_string_lossy().parse().ok();
        if let Some(id) = id.and_then(Pid::from_raw) {
            let _ = setpriority_process(Some(id), PRIORITY);
        }
    }
}

async fn back_up(context: &Context, args: &Args) -> Result {
    let settings = args
        .keys
        .as_ref()
        .map(|_| keys::settings(args.config.as_deref()));
    let settings = settings.transpose()?;
    let folder = Folder::read(&args.dir).map_err(CliError::failed)?;
    let source = Source::open(context.client()?).await?;
    let is_first = folder.latest().is_none();
    if is_first && source.status.backup_position > 0 {
        let dir = args.dir.display();
        note!(
            "warning: {dir} has no backup yet, although the cluster was backed up before\nhint: check that its disk or share is mounted"
        );
    }
    [&args.dir]
        .into_iter()
        .chain(&args.keys)
        .for_each(|dir| warn_without_parent(dir));
    if let Some(keys) = &args.keys {
        warn_about_keys(keys, &args.dir, is_first);
    }
    let copied = events::Run::new(&source, &args.dir, folder)
        .copy(args.reread_all)
        .await?;
    let last = copied.last.position;
    let keys = match (&args.keys, &settings) {
        (Some(folder), Some(settings)) => {
            let keys = keys::copy(&source, settings, folder)
                .await
                .map_err(|error| CliError {
                    message: format!(
                        "the events up to {last} were copied, but not all keys: {}",
                        error.message
                    ),
                    ..error
                });
            Some(keys?)
        }
        _ => {
            keys::warn_without(&source.client).await?;
            None
        }
    };
    if let Some(reason) = &source.unconfirmed {
        return Err(CliError::unavailable(format!(
            "the events up to {last} were copied, but later writes may be missing, because no majority of the nodes responds: {}",
            without_hint(reason)
        ))
        .hint("start the other nodes, and run the command again"));
    }
    let logged = source.client.log_backup(last).await;
    if let Err(error) = &logged {
        note!(
            "warning: the backup is complete, but `snakepit cluster status` does not show it: {}",
            error.message()
        );
    }
    let (first, dir) = (copied.first, args.dir.display());
    let sentence = match first > last {
        true => format!("there are no new events; the backup in {dir} ends with event {last}"),
        false => format!("events {first} to {last} were copied to {dir}"),
    };
    let json = json!({
        "manifest": args.dir.join(&copied.last.name),
        "time": copied.last.time,
        "first": first,
        "last": last,
        "bytes": copied.bytes,
        "keys": keys,
        "reread": copied.reread,
        "repaired": copied.repaired,
        "history": source.history().id(),
        "logged": logged.is_ok(),
    });
    context.done(&sentence, &json)
}

fn warn_about_keys(keys: &Path, dir: &Path, is_first: bool) {
    let absolute = |path| std::path::absolute(path).unwrap_or_default();
    let shown = keys.display();
    if absolute(keys).starts_with(absolute(dir)) {
        note!(
            "warning: {shown} is a part of the backup, so each copy of the backup can read sealed values, also erased ones"
        );
    }
    if !is_first && !keys.exists() {
        note!(
            "warning: {shown} does not exist, although there are earlier backups\nhint: check that its disk or share is mounted"
        );
    }
}

/// A missing parent is the usual sign of a share that is not mounted.
fn warn_without_parent(dir: &Path) {
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent.filter(|parent| !parent.exists()) {
        let parent = parent.display();
        note!(
            "warning: {parent} does not exist, and is created\nhint: check that its disk or share is mounted"
        );
    }
}
