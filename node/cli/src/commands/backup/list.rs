//! `snakepit backup --list`: shows the backups of a folder.

use std::path::Path;
use std::sync::Arc;

use snakepit_report::format::without_fraction;
use snakepit_storage::backup::{Folder, Manifest};
use snakepit_storage::{Backup, History};

use crate::output::{Cell, Column, Tone};
use crate::{Context, Error, Result, failed, note};

/// A backup that can be named in other commands.
struct Listed {
    manifest: Manifest,
    history: Option<History>,
    is_latest: bool,
    /// Whether all its files are there, with the right sizes.
    is_complete: bool,
}

const COLUMNS: &[Column<Listed>] = &[
    ("time", "time", |b| {
        Cell::text(without_fraction(&b.manifest.time)).with_json(b.manifest.time.as_str())
    }),
    ("events", "last", |b| Cell::number(b.manifest.position)),
    ("history", "history", |b| {
        b.history
            .as_ref()
            .map_or_else(Cell::none, |history| Cell::text(history.id()))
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

pub(super) fn run(context: &Context, dir: &Path) -> Result {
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
