//! `snakepit backup`: backs up the events and keys of a running cluster, and lists and rehearses backups.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::process::{Pid, setpriority_process};
use serde_json::json;
use snakepit_backup::{BackupPlan, restore};
use snakepit_report::format::{counted, without_fraction};
use snakepit_storage::backup::{Folder, Manifest};
use snakepit_storage::{Backup, History};

use crate::input::signals::interrupted;
use crate::output::{Cell, Column, Tone, print_note};
use crate::{Context, Error, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Backup directory or s3:// URL for this cluster. Backups are incremental: each run adds the new events
    dir: PathBuf,
    /// Directory in which to back up the keys of sealed sessions and the checkpoint signing key. Keys of erased
    /// subjects are destroyed there too
    #[arg(long, value_name = "DIR")]
    keys: Option<PathBuf>,
    /// Settings file of a node on this machine, used to locate the keys [default: /etc/snakepit/node.toml]
    #[arg(long, value_name = "FILE", requires = "keys")]
    config: Option<PathBuf>,
    /// Verify all existing backup files and repair damaged ones [default: each run verifies the next 1 GiB or one
    /// seventh of them, whichever is more]
    #[arg(long)]
    reread_all: bool,
    /// Continue the backup from this cluster, although a clone, a restored cluster or this cluster's later state has
    /// written to it. That writer is locked out, and its backups stay
    #[arg(long, conflicts_with_all = ["list", "rehearse"])]
    take_over: bool,
    /// Give up the old events that neither the backup nor the cluster has, so that nodes resume dropping
    #[arg(long, conflicts_with_all = ["list", "rehearse"])]
    accept_loss: bool,
    /// List the backups in the directory instead of making one
    #[arg(long, conflicts_with_all = ["keys", "reread_all", "rehearse"])]
    list: bool,
    /// Test-restore the latest backup in a temporary directory instead of making one. Fail if sealed sessions need a
    /// key that --keys doesn't have
    #[arg(long, conflicts_with_all = ["config", "reread_all"])]
    rehearse: bool,
}

/// The `nice` value of a backup.
const PRIORITY: i32 = 15;

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    if args.list {
        return list(context, &args.dir);
    }
    lower_priority();
    if args.rehearse {
        return rehearse(context, &args).await;
    }
    tokio::select! {
        result = back_up(context, &args) => result,
        // The unfinished file is deleted when the run is dropped.
        () = interrupted() => Err(failed!("the backup was stopped before it was complete").hint("run it again")),
    }
}

/// Give nodes on this machine priority for CPU time.
fn lower_priority() {
    // Priorities are per thread, and new threads inherit them.
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten();
    for thread in threads.flatten() {
        let id = thread.file_name().to_string_lossy().parse().ok();
        if let Some(id) = id.and_then(Pid::from_raw) {
            let _ = setpriority_process(Some(id), PRIORITY);
        }
    }
}

async fn back_up(context: &Context, args: &Args) -> Result {
    let plan = BackupPlan {
        dir: &args.dir,
        keys: args.keys.as_deref(),
        config: args.config.as_deref(),
        rereads_all: args.reread_all,
        takes_over: args.take_over,
        accepts_loss: args.accept_loss,
    };
    let copied = plan.run(context.client()?, print_note).await?;
    let (first, last, dir) = (copied.first, copied.last.position, args.dir.display());
    let sentence = match first > last {
        true => format!("there are no new events; the backup in {dir} ends with event {last}"),
        false => format!("events {first} to {last} were copied to {dir}"),
    };
    let json = json!({
        "manifest": copied.manifest,
        "time": copied.last.time,
        "first": first,
        "last": last,
        "lost": copied.lost,
        "bytes": copied.bytes,
        "keys": copied.keys,
        "reread": copied.reread,
        "repaired": copied.repaired,
        "history": copied.history,
        "logged": copied.is_logged,
    });
    context.done(&sentence, &json)
}

async fn rehearse(context: &Context, args: &Args) -> Result {
    let rehearsal = restore::rehearse(&args.dir, args.keys.as_deref(), interrupted(), print_note);
    let (manifest, restored) = rehearsal.await?;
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
    });
    context.done(&sentence, &json)
}

/// A row of `--list`.
struct Listed {
    manifest: Manifest,
    history: Option<History>,
    is_latest: bool,
    /// Whether all its files exist and have the right sizes.
    is_complete: bool,
}

const COLUMNS: &[Column<Listed>] = &[
    ("time", "time", |b| {
        Cell::text(without_fraction(&b.manifest.time)).with_json(b.manifest.time.as_str())
    }),
    ("events", "last", |b| Cell::number(b.manifest.position)),
    ("history", "history", |b| {
        let id = b.history.as_ref().map(History::id);
        id.map_or_else(Cell::none, Cell::text)
    }),
    ("state", "state", |b| match (b.is_latest, b.is_complete) {
        (true, true) => Cell::toned("latest", Tone::Good),
        (true, false) => Cell::toned("latest, lacks a file", Tone::Bad),
        (false, true) => Cell::text("earlier"),
        (false, false) => Cell::toned("lacks a file", Tone::Bad),
    }),
    ("manifest", "manifest", |b| Cell::text(&b.manifest.name)),
    ("", "latest", |b| Cell::json(b.is_latest)),
    ("", "complete", |b| Cell::json(b.is_complete)),
    ("", "cluster_id", |b| Cell::text(&b.manifest.cluster_id)),
    ("", "bytes", |b| Cell::json(b.manifest.bytes)),
];

fn list(context: &Context, dir: &Path) -> Result {
    let store = snakepit_bucket::open_for_command(dir).map_err(Error::usage)?;
    let folder = Arc::new(Folder::read(&store).map_err(Error::failed)?);
    let (manifests, complete) = (folder.in_order(), folder.complete());
    let Some(latest) = manifests.last() else {
        return Err(failed!("{} has no complete backup", dir.display()));
    };
    let open = |manifest: &Manifest| Backup::with(folder.clone(), manifest.clone());
    let history = |manifest: &Manifest| open(manifest).ok()?.history().ok();
    let listed = manifests.iter().map(|&manifest| Listed {
        manifest: manifest.clone(),
        history: manifest.history.clone().or_else(|| history(manifest)),
        is_latest: manifest == *latest,
        is_complete: complete.contains(&*manifest.name),
    });
    context.table(COLUMNS, &listed.collect::<Vec<_>>())?;
    let backup = open(latest).map_err(Error::failed)?;
    for problem in backup.left_out() {
        note!("not in the latest backup: {problem}");
    }
    Ok(())
}
