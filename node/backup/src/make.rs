//! Makes a backup: copies the events and the keys of a running cluster, and tells the cluster about it.

use std::io::{BufRead as _, BufReader};
use std::path::Path;

use snakepit_client::{Client, ClientError};
use snakepit_evidence::bases::RemoteBase;
use snakepit_evidence::notes::Progress;
use snakepit_evidence::{Error, Notes, Result, tell};
use snakepit_machine::wording::without_hint;
use snakepit_storage::backup::Folder;
use snakepit_storage::base::Base;
use snakepit_storage::file_store::Store;

use crate::events::Copied;
use crate::source::Original;
use crate::{events, keys};

/// Copy the new events to `dir`, which may be the URL of a bucket, and the keys to `key_dir`. `config` is the settings file of the node that has the keys.
pub async fn back_up(
    client: Client,
    dir: &Path,
    key_dir: Option<&Path>,
    config: Option<&Path>,
    rereads_all: bool,
    notes: Notes,
) -> Result<Copied> {
    if key_dir.is_some_and(snakepit_bucket::is_url) {
        return Err(Error::usage(
            "keys cannot go to a bucket, because its old versions would undo erasures",
        )
        .hint("pass a directory to --keys"));
    }
    let settings = key_dir.map(|_| keys::settings(config)).transpose()?;
    let store = snakepit_bucket::open_for_command(dir).map_err(Error::usage)?;
    let folder = tokio::task::spawn_blocking(move || Folder::read(&store));
    let folder = folder
        .await
        .map_err(Error::failed)?
        .map_err(Error::failed)?;
    let mut source = Original::open(client).await?;
    let is_first = folder.latest().is_none();
    let status = &source.status;
    let may_have_lost = status
        .missing
        .is_some_and(|missing| missing.lost_segments > 0)
        || (status.dropped_position > 0 && !status.dropping_problem.is_empty());
    // A folder without a manifest may still have the events of another cluster.
    if is_first
        && may_have_lost
        && folder.foundings().is_empty()
        && let Some(lost) = copy_base(&source.client, folder.store().clone(), notes).await?
    {
        tell!(
            notes,
            "warning: the cluster has lost events, so this backup begins with a base of its current data, and lacks the events up to {}\nhint: keep your earlier backups; if the events come back, back up to a new directory",
            lost.0
        );
        // The backup must not end before its base.
        source = Original::open(source.client).await?;
        source.lost = Some(lost);
    }
    if is_first && source.status.backup_position > 0 {
        let dir = dir.display();
        tell!(
            notes,
            "warning: {dir} has no backup yet, although the cluster has been backed up before\nhint: check that its disk or share is mounted"
        );
    }
    if !snakepit_bucket::is_url(dir) {
        warn_without_parent(dir, notes);
    }
    if let Some(keys) = key_dir {
        warn_without_parent(keys, notes);
        warn_about_keys(keys, dir, is_first, notes);
    }
    let (mut copied, folder) = events::copy(&source, folder, rereads_all, notes).await?;
    let last = copied.last.position;
    match key_dir.zip(settings) {
        Some((key_dir, settings)) => {
            let keys = keys::copy(&source, &settings, key_dir, notes).await;
            let consequence = format!("the events up to {last} were copied, but not all keys");
            let (count, newest_ms) = keys.map_err(|error| error.after(&consequence))?;
            copied.keys = Some(count);
            // The leader finds this in its archive, so that `doctor` knows which keys have no copy.
            if source.status.archive.is_some() {
                folder
                    .record_keys_copied(newest_ms)
                    .map_err(Error::failed)?;
            }
        }
        None => keys::warn_without(&source.client, notes).await?,
    }
    if let Some(reason) = &source.unconfirmed {
        return Err(Error::unavailable(format!(
            "the events up to {last} were copied, but later writes may be missing, because no quorum is responding: {}",
            without_hint(reason)
        ))
        .hint("start the other nodes, and run the command again"));
    }
    let logged = source.client.log_backup(last).await;
    if let Err(error) = &logged {
        tell!(
            notes,
            "warning: the backup is complete, but `snakepit cluster status` does not show it: {}",
            error.message()
        );
    }
    copied.is_logged = logged.is_ok();
    Ok(copied)
}

/// Copy a base of the current state if events are lost. Returns the position and the chain hash of the last of these.
async fn copy_base(client: &Client, store: Store, notes: Notes) -> Result<Option<(u64, [u8; 32])>> {
    let mut input = match client.read_base("").await {
        // The node has an earlier release.
        Err(ClientError::Other(_)) => return Ok(None),
        parts => BufReader::new(RemoteBase::new(parts?)),
    };
    let work = tokio::task::spawn_blocking(move || {
        let mut progress = Progress::new(notes);
        match input.fill_buf()?.is_empty() {
            true => Ok(None),
            false => Base::receive(&store, input, &mut |bytes| progress.base(bytes)),
        }
    });
    work.await.map_err(Error::failed)?.map_err(Error::failed)
}

fn warn_about_keys(keys: &Path, dir: &Path, is_first: bool, notes: Notes) {
    let absolute = |path| std::path::absolute(path).unwrap_or_default();
    let shown = keys.display();
    if absolute(keys).starts_with(absolute(dir)) {
        tell!(
            notes,
            "warning: {shown} is inside the backup, so any copy of the backup can decrypt sealed values, even erased ones"
        );
    }
    if !is_first && !keys.exists() {
        tell!(
            notes,
            "warning: {shown} does not exist, although there are earlier backups\nhint: check that its disk or share is mounted"
        );
    }
}

/// A missing parent is the usual sign of a share that is not mounted.
fn warn_without_parent(dir: &Path, notes: Notes) {
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent.filter(|parent| !parent.exists()) {
        let parent = parent.display();
        tell!(
            notes,
            "warning: {parent} does not exist and will be created\nhint: check that its disk or share is mounted"
        );
    }
}
