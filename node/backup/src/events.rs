//! Copies events, checks them against the checkpoints of the cluster, and repairs earlier files.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::StreamExt as _;
use snakepit_evidence::format::time;
use snakepit_evidence::source::for_replay;
use snakepit_evidence::{Error, Notes, Result, failed, tell};
use snakepit_machine::wording::without_hint;
use snakepit_proto::hex;
use snakepit_storage::backup::{BackupRun, BackupWriter, Folder, Manifest, Rereading};

use crate::source::Original;

/// Each run rereads at least this many bytes of old files, and enough to read all of them in this many runs.
const REREAD_BYTES: u64 = 1 << 30;
const REREAD_RUNS: u64 = 7;

/// What a run has done.
#[derive(Default)]
pub struct Copied {
    /// Position of the first new event. It is above the last one if there were none.
    pub first: u64,
    /// The last manifest of the backup.
    pub last: Manifest,
    /// Size of the new files in bytes.
    pub bytes: u64,
    /// Number of old files that were read again.
    pub reread: usize,
    /// Number of old files that were repaired.
    pub repaired: usize,
    /// Number of subjects whose keys are copied; `None` without a folder for keys.
    pub keys: Option<usize>,
    /// The id of the cluster's history.
    pub history: String,
    /// Whether the cluster has recorded this backup.
    pub is_logged: bool,
}

/// One run of a backup.
pub(super) struct Run<'a> {
    source: &'a Original,
    dir: &'a Path,
    folder: Folder,
    copied: Copied,
    notes: Notes,
}

impl<'a> Run<'a> {
    /// `folder` must have been read before the source was opened. So a run with a higher number has later events.
    pub fn new(source: &'a Original, dir: &'a Path, folder: Folder, notes: Notes) -> Self {
        let copied = Copied::default();
        Self {
            source,
            dir,
            folder,
            copied,
            notes,
        }
    }

    /// Repair the folder, and copy the events that it does not have. A file gets its manifest when it is complete, so an
    /// interrupted run continues there.
    pub async fn copy(mut self, rereads_all: bool) -> Result<Copied> {
        let size = self.source.end.size;
        let common = self.last_common(size).await?;
        self.check_owner(common.is_some())?;
        let latest = self.folder.latest().map(|latest| &latest.chain_hash);
        let is_latest = latest == common.as_ref().map(|common| &common.chain_hash);
        if let Some(reason) = self.source.unconfirmed.as_ref().filter(|_| !is_latest) {
            return Err(Error::unavailable(format!(
                "nothing was copied, because the node is missing events from the latest backup and no quorum is responding: {}",
                without_hint(reason)
            )));
        }
        let mut rereading = Rereading::default();
        if let Some(common) = &common {
            self.repair(common, &mut rereading).await?;
            let runs = if rereads_all { 1 } else { REREAD_RUNS };
            rereading = self.folder.plan_rereading(common, REREAD_BYTES, runs);
            self.repair(common, &mut rereading).await?;
        }
        let origin = BackupRun {
            time: self.source.time.clone(),
            checkpoint: self.source.end.note.clone(),
            sequence: self.folder.next_sequence(),
            reread: rereading.next,
            ..self.origin()
        };
        self.copied.first = common.as_ref().map_or(0, |common| common.position) + 1;
        self.copied.history = self.source.history().id().to_owned();
        self.copied.reread = rereading.files;
        self.copied.last = match common {
            Some(common) if common.position == size && is_latest => common,
            Some(common) if common.position == size => {
                BackupWriter::repeat(self.dir, &common, origin).map_err(cannot_write)?
            }
            common => self.copy_files(common, size, Some(origin), true).await?,
        };
        Ok(self.copied)
    }

    /// Refuse a folder whose latest backup would become that of the wrong cluster.
    fn check_owner(&self, has_common_events: bool) -> Result {
        let (dir, cluster_id) = (self.dir.display(), &self.source.status.cluster_id);
        let latest = self.folder.latest();
        if let Some(latest) = latest.filter(|latest| latest.cluster_id != *cluster_id) {
            return Err(Error::usage(format!(
                "{dir} has backups of cluster {}, not of {cluster_id}; hint: use a separate directory for each cluster",
                latest.cluster_id
            )));
        }
        let foundings = self.folder.foundings();
        let is_related = has_common_events || foundings.contains(&self.source.founding);
        if (latest.is_some() || !foundings.is_empty()) && !is_related {
            return Err(Error::usage(format!(
                "{dir} has backups of another cluster with the id {cluster_id}: the two have no event in common; hint: if you recreated this cluster after losing it, `snakepit restore` recovers the old one; otherwise use a new directory"
            )));
        }
        let own = self.source.history();
        let line = latest.map(|latest| latest.history.as_ref().map(|history| &history.line));
        if own.is_copy && line.is_some_and(|line| line != Some(&own.line)) {
            return Err(Error::usage(format!(
                "this cluster is a test copy, and {dir} has backups of another cluster; hint: use a new directory"
            )));
        }
        if line.flatten().is_some_and(|line| *line != own.line) {
            tell!(
                self.notes,
                "warning: the last backup in {dir} is of another history, which this cluster has not replaced; the new backup now counts as the latest"
            );
        }
        let own = own.ranked();
        match self
            .folder
            .histories()
            .find(|other| other.ranked().replaces(&own))
        {
            None => Ok(()),
            Some(other) => Err(Error::usage(format!(
                "{dir} has backups of history {}, a restored cluster that has replaced this one; hint: stop these old nodes; if the restore was a mistake, use a new directory",
                other.id()
            ))),
        }
    }

    /// The last manifest up to a position whose events the cluster has too. After the cluster was restored to an earlier
    /// moment, later manifests describe another history.
    async fn last_common(&self, position: u64) -> Result<Option<Manifest>> {
        let mut manifests = self.folder.in_order();
        manifests.retain(|manifest| manifest.position <= position);
        manifests.sort_by_key(|manifest| manifest.position);
        for manifest in manifests.into_iter().rev() {
            let checkpoint = self.source.client.checkpoint(manifest.position).await?;
            if hex(&checkpoint.chain_hash) == manifest.chain_hash {
                return Ok(Some(manifest.clone()));
            }
        }
        Ok(None)
    }

    /// Copy the events again whose files are missing or damaged.
    async fn repair(&mut self, last: &Manifest, rereading: &mut Rereading) -> Result {
        let mut tried = BTreeSet::new();
        while let Some(defect) = self.folder.defect(last, rereading) {
            let problem = defect.error.to_string();
            let problem = without_hint(&problem);
            if defect.error.kind() != std::io::ErrorKind::InvalidData {
                return Err(Error::failed(defect.error));
            }
            if !tried.insert((defect.last, defect.is_gap)) {
                return Err(
                    failed!("{problem}, and cannot be repaired").hint("use a new directory")
                );
            }
            let before = match defect.is_gap {
                true => self.last_common(defect.last - 1).await?,
                false => defect.before,
            };
            let copied = self
                .copy_files(before, defect.last, None, defect.is_gap)
                .await;
            copied.map_err(|error| error.after(&format!("{problem}, and cannot be repaired")))?;
            tell!(
                self.notes,
                "warning: {problem}; its events were copied again"
            );
            self.copied.repaired += 1;
        }
        Ok(())
    }

    fn origin(&self) -> BackupRun {
        let status = &self.source.status;
        let nodes = status
            .members
            .iter()
            .map(|member| member.client_address.clone());
        BackupRun {
            cluster_id: status.cluster_id.clone(),
            history: Some(self.source.history()),
            nodes: nodes.collect(),
            ..BackupRun::default()
        }
    }

    /// Copy the events after a manifest, up to a position. `end` describes the last file if it ends the run. The copy of
    /// a damaged file must have the same events, so it may not be split.
    async fn copy_files(
        &mut self,
        mut before: Option<Manifest>,
        to: u64,
        end: Option<BackupRun>,
        may_split: bool,
    ) -> Result<Manifest> {
        loop {
            let manifest = self
                .copy_file(before.as_ref(), to, end.as_ref(), may_split)
                .await?;
            self.copied.bytes += manifest.bytes;
            self.folder.add(manifest.clone());
            if manifest.position == to {
                return Ok(manifest);
            }
            before = Some(manifest);
        }
    }

    /// Copy events up to a position, or until the file is full.
    async fn copy_file(
        &self,
        before: Option<&Manifest>,
        to: u64,
        end: Option<&BackupRun>,
        may_split: bool,
    ) -> Result<Manifest> {
        let client = &self.source.client;
        let mut writer = BackupWriter::create(self.dir, before).map_err(cannot_write)?;
        let mut events = client.read_events(snakepit_client::EventQuery {
            from: writer.head().size + 1,
            to,
            ..Default::default()
        });
        let mut last = None;
        while !(may_split && writer.is_full())
            && let Some(stored) = events.next().await
        {
            let event = for_replay(stored?)?;
            writer.push(&event).map_err(cannot_write)?;
            last = Some(event);
        }
        let head = writer.head();
        let (checkpoint, origin) = match (last, end) {
            (Some(_), Some(end)) if head.size == to => (self.source.end.clone(), end.clone()),
            (Some(last), _) if head.size == to || (may_split && writer.is_full()) => {
                let event = snakepit_proto::events::decode(&last.bytes).map_err(Error::failed)?;
                let checkpoint = client.checkpoint(head.size).await?;
                let origin = BackupRun {
                    time: time(event.time_ms),
                    checkpoint: checkpoint.note.clone(),
                    ..self.origin()
                };
                (checkpoint, origin)
            }
            _ => {
                let position = head.size;
                return Err(failed!(
                    "the log ends at event {position}, but has {to} events"
                ));
            }
        };
        if head.root[..] != checkpoint.root[..] || head.chain_hash[..] != checkpoint.chain_hash[..]
        {
            return Err(
                failed!("the copied events do not match the cluster's Merkle tree")
                    .hint("a node is damaged; run `snakepit log verify`"),
            );
        }
        writer.finish(origin).map_err(cannot_write)
    }
}

fn cannot_write(error: std::io::Error) -> Error {
    Error::failed(error).hint("fix this and run the command again; it resumes where it stopped")
}
