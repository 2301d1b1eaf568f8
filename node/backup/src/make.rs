//! Makes a backup: copies the events and the keys of a running cluster, and tells the cluster about it.

use std::io::{BufRead as _, BufReader};
use std::path::Path;

use snakepit_bucket::{has_events, is_url, real_path};
use snakepit_client::Client;
use snakepit_evidence::bases::RemoteBase;
use snakepit_evidence::source::{blocking, data_dirs};
use snakepit_local::Layout;
use snakepit_machine::wording::without_hint;
use snakepit_proto::cluster::LogBackupRequest;
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Kind, Notes, Result, failed, tell};
use snakepit_storage::DataDir;
use snakepit_storage::backup::{BackupRequest, Folder, IndexName, Takeover};
use snakepit_storage::base::Base;
use snakepit_storage::file_store::{Store, is_outage};

use crate::events::{Copied, Failure};
use crate::source::Original;
use crate::{events, keys};

/// What to back up, and where.
#[derive(Debug)]
pub struct BackupPlan<'a> {
    /// The folder for the events, or the URL of a bucket.
    pub dir: &'a Path,
    /// The folder for the keys.
    pub keys: Option<&'a Path>,
    /// The settings file of the node that has the keys.
    pub config: Option<&'a Path>,
    /// Whether to read all old files again.
    pub rereads_all: bool,
    /// Whether to continue a backup that another history of the cluster is writing.
    pub takes_over: bool,
    /// Whether to accept the loss of the events that can't be repaired.
    pub accepts_loss: bool,
}

impl BackupPlan<'_> {
    /// Copy the new events and the keys. A failure of one doesn't keep the other from being copied.
    pub async fn run(&self, client: Client, notes: Notes) -> Result<Copied> {
        if self.keys.is_some_and(is_url) {
            return Err(Error::usage(
                "keys cannot go to a bucket, because its old versions would undo erasures",
            )
            .hint("pass a directory to --keys"));
        }
        let settings = self.keys.map(|_| keys::settings(self.config)).transpose()?;
        let store = snakepit_bucket::open_for_command(self.dir).map_err(Error::usage)?;
        let folder = match check_parent(self.dir) {
            Ok(()) => read(&store).await,
            Err(error) => Err(error),
        };
        let mut source = Original::open(client).await?;
        if !source.history.removals.is_empty() {
            let dir = self.dir.to_owned();
            blocking(move || snakepit_bucket::check_not_nested(&dir)).await?;
            self.keys
                .into_iter()
                .chain([self.dir])
                .try_for_each(check_outside_clusters)?;
        }
        let is_archive = folder.as_ref().is_ok_and(|it| is_archive(it, &source));
        let events = match folder {
            Ok(folder) => self.copy_events(&mut source, folder, notes).await,
            Err(error) => Err(Failure::Unchecked(error)),
        };
        let is_owner = !matches!(events, Err(Failure::Unchecked(_)));
        let events = match events {
            Ok(copied) => Ok(copied),
            Err(Failure::Refused(error)) => return Err(error),
            Err(Failure::Unchecked(error) | Failure::Lost(error) | Failure::Other(error)) => {
                Err(error)
            }
        };
        let keys = match self.keys.zip(settings) {
            Some((dir, _)) if real_path(dir).starts_with(real_path(self.dir)) => Err(failed!(
                "{} is inside the backup, so any copy of the backup could decrypt sealed values, even erased ones",
                dir.display()
            )
            .hint("move that directory elsewhere, and pass its new path to --keys")),
            Some((dir, settings)) => match check_parent(dir) {
                Ok(()) => keys::copy(&source, &settings, dir, is_owner, notes).await.map(Some),
                Err(error) => Err(error),
            },
            None => Ok(None),
        };
        let mut report = LogBackupRequest {
            keys_copied_ms: keys.iter().flatten().next().map_or(0, |keys| keys.1),
            is_second: !is_archive,
            ..LogBackupRequest::default()
        };
        let mut copied = match events {
            Ok(copied) => copied,
            Err(error) => {
                match keys {
                    Ok(Some(_)) if is_owner => tell!(notes, "the keys were backed up"),
                    Ok(Some(_)) => tell!(
                        notes,
                        "new keys were copied, but erased ones were not destroyed"
                    ),
                    Ok(None) => {}
                    Err(error) => error.tell("error", notes),
                }
                if report.keys_copied_ms > 0 && source.unconfirmed.is_none() {
                    let _ = source.client.log_backup(report).await;
                }
                return Err(error);
            }
        };
        report.position = copied.last.position;
        let saved = format!("the events up to {} were copied", report.position);
        let keys = keys.map_err(|error| error.context(&format!("{saved}, but not all keys")))?;
        copied.keys = keys.map(|keys| keys.0);
        // Every leader finds this in its archive, even if the node that gets the report is gone.
        if keys.is_some() && source.status.archive.is_some() {
            let time_ms = report.keys_copied_ms;
            blocking(move || Folder::record_keys_copied(&store, time_ms)).await?;
        }
        if let Some(reason) = &source.unconfirmed {
            return Err(Error::unavailable(format!(
                "{saved}, but later writes may be missing, because no quorum is responding: {}",
                without_hint(reason)
            ))
            .hint("start the other nodes, and run the command again"));
        }
        let logged = source.client.log_backup(report).await;
        if let Err(error) = &logged {
            tell!(
                notes,
                "warning: the backup is complete, but `snakepit cluster status` does not show it: {}",
                error.message()
            );
        }
        copied.is_logged = logged.is_ok();
        if self.keys.is_none() {
            let checked = keys::check_copied(&source).await;
            checked.map_err(|error| {
                error.context(&format!("{saved}, but the backup is not enough"))
            })?;
        }
        Ok(copied)
    }

    /// Copy the events. If the cluster has lost some that the folder lacks, start over with a base.
    async fn copy_events(
        &self,
        source: &mut Original,
        folder: Folder,
        notes: Notes,
    ) -> Result<Copied, Failure> {
        let (store, is_first) = (folder.store().clone(), folder.latest().is_none());
        self.warn_about_places(source, is_first, notes);
        let accepts_through = match self.accepts_loss {
            true => source
                .last_acceptable(notes)
                .await
                .map_err(Failure::Unchecked)?,
            false => 0,
        };
        let request = |source: &Original, lost| {
            let request = BackupRequest {
                size: source.end.size,
                time: source.time.clone(),
                rereads_all: self.rereads_all,
                accepts_through,
                lost,
            };
            match self.takes_over {
                true => (request, Takeover::Forced),
                false => (request, Takeover::IfAbandoned),
            }
        };
        let cause = match events::copy(source, folder, request(source, None), notes).await {
            Err(Failure::Lost(cause)) => cause,
            result => return result,
        };
        let lost = match copy_base(&source.client, store.clone(), notes).await {
            Ok(Some(lost)) => lost,
            Err(error) if error.kind == Kind::Unavailable => return Err(Failure::Other(error)),
            _ => return Err(Failure::Other(cause)),
        };
        let folder = read(&store).await.map_err(Failure::Other)?;
        // The backup must not end before its base.
        let reopened = Original::open(source.client.clone()).await;
        *source = reopened.map_err(Failure::Other)?;
        let copied = events::copy(source, folder, request(source, Some(lost)), notes).await?;
        // A new folder is the remedy for missing events. Anywhere else, the loss is news.
        let is_damaged = source
            .status
            .lost_events
            .iter()
            .any(|it| it.is_damaged && !it.is_accepted);
        match self.accepts_loss || (is_first && !is_damaged) {
            true => Ok(copied),
            false => Err(Failure::Other(failed!(
                "the live data and the events after {} were copied, but some earlier ones were not: {}",
                lost.0,
                cause.message
            ).hint("see `snakepit doctor`"))),
        }
    }

    /// Warn about a new directory, which may be a second backup, or a sign of a share that is not mounted.
    fn warn_about_places(&self, source: &Original, is_first: bool, notes: Notes) {
        if is_first && source.status.backup_position > 0 {
            let dir = self.dir.display();
            tell!(
                notes,
                "warning: {dir} has no backup yet, although the cluster has been backed up before\nhint: check that its disk or share is mounted"
            );
        }
        if let Some(keys) = self.keys.filter(|keys| !is_first && !keys.exists()) {
            let keys = keys.display();
            tell!(
                notes,
                "warning: {keys} does not exist, although there are earlier backups\nhint: check that its disk or share is mounted"
            );
        }
    }
}

async fn read(store: &Store) -> Result<Folder> {
    let store = store.clone();
    blocking(move || Folder::read(&store)).await
}

/// Whether a folder is the cluster's `archive.url`. This machine may know it by another name.
fn is_archive(folder: &Folder, source: &Original) -> bool {
    // Only an archive has index files, and those of a former one end before the last dropped event.
    let indexed = IndexName::all(folder.files()).pop();
    indexed.is_some_and(|index| index.last >= source.status.dropped_position)
        || folder.latest().is_some_and(|latest| latest.interval_s > 0)
}

/// Copy a base of the current state if events are lost. Returns the position and the chain hash of the last of these.
/// The error is `Unavailable` if the node can't tell whether any are lost.
async fn copy_base(client: &Client, store: Store, notes: Notes) -> Result<Option<(u64, [u8; 32])>> {
    let mut input = BufReader::new(RemoteBase::new(client.read_base("").await?));
    let work = blocking(move || {
        let mut progress = Progress::new(notes);
        match input.fill_buf().map(<[u8]>::is_empty) {
            Err(error) if is_outage(&error) => Ok(Err(Error::unavailable(error).append_hint(
                "if the archive's directory is gone for good, create it again, empty",
            ))),
            Err(error) => Err(error),
            Ok(true) => Ok(Ok(None)),
            Ok(false) => Base::receive(&store, input, &mut |bytes| progress.base(bytes)).map(Ok),
        }
    });
    work.await?
}

/// After a removal of history, the operator deletes the directories of the old nodes with everything in them. A place that
/// has events already may be the cluster's own archive.
fn check_outside_clusters(place: &Path) -> Result {
    if is_url(place) || has_events(place).unwrap_or(false) {
        return Ok(());
    }
    let has_node = |dir: &Path| DataDir::new(dir).identity().exists();
    let is_cluster = |dir: &Path| {
        Layout::new(Some(dir)).is_ok_and(|layout| layout.record().exists())
            && data_dirs(dir).is_ok_and(|dirs| dirs.iter().any(|it| has_node(it)))
    };
    match real_path(place)
        .ancestors()
        .find(|dir| has_node(dir) || is_cluster(dir))
    {
        None => Ok(()),
        Some(dir) => Err(failed!(
            "{} is inside {}, which holds the data of nodes, and would be deleted with it",
            place.display(),
            dir.display()
        )
        .hint("choose a place beside it")),
    }
}

/// A missing parent is the usual sign of a share that is not mounted.
fn check_parent(dir: &Path) -> Result {
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    match parent.filter(|parent| !is_url(dir) && !parent.exists()) {
        Some(parent) => Err(failed!("{} does not exist", parent.display())
            .hint("check that its disk or share is mounted, or create the directory")),
        None => Ok(()),
    }
}
