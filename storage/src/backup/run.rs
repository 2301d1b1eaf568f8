//! Copies the events of a cluster to a folder, checks them against its checkpoints, and repairs earlier files. Both
//! `snakepit backup` and the leader's uploads write through this.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use snakepit_machine::wording::without_hint;
use snakepit_proto::hex;

use super::file::event_ms;
use super::{BackupRun, BackupWriter, Folder, Manifest, Rereading};
use crate::replay::decode;
use crate::stored_event::StoredEvent;
use crate::tree::{Frontier, Hash};

/// Events in the order of their positions.
pub type Events<'a> = Box<dyn Iterator<Item = io::Result<StoredEvent>> + 'a>;

/// The cluster whose events are copied.
pub trait Original {
    /// The chain hash of an event.
    fn hash_at(&self, position: u64) -> io::Result<Vec<u8>>;
    /// The root of the tree of the first `size` events, and its signed checkpoint, which is empty without a signing key.
    fn checkpoint(&self, size: u64) -> io::Result<(Vec<u8>, String)>;
    /// The events from one position to another, including both.
    fn events(&self, from: u64, to: u64) -> Events<'_>;
    /// Milliseconds since 1970 as a [`Manifest::time`].
    fn time(&self, time_ms: u64) -> String;
}

/// One run of a backup.
pub struct Run<'a> {
    /// The source of the events.
    pub original: &'a dyn Original,
    /// It must have been read before the end of the run was chosen. So a run with a higher number has later events.
    pub folder: &'a mut Folder,
    /// What all manifests of the run say: the cluster, its history and its nodes.
    pub origin: BackupRun,
    /// Size of the new files.
    pub bytes: u64,
}

impl Run<'_> {
    /// Refuse a folder whose latest backup would become that of the wrong cluster, with `AlreadyExists`. Returns the last
    /// manifest whose events are among the `size` events of the cluster.
    pub fn check_owner(&self, size: u64) -> io::Result<Option<Manifest>> {
        let (dir, cluster_id) = (self.folder.store.locate(""), &self.origin.cluster_id);
        let refuse = |message| Err(io::Error::new(ErrorKind::AlreadyExists, message));
        let latest = self.folder.latest();
        if let Some(latest) = latest.filter(|latest| latest.cluster_id != *cluster_id) {
            return refuse(format!(
                "{dir} has backups of cluster {}, not of {cluster_id}; hint: use a separate directory for each cluster",
                latest.cluster_id
            ));
        }
        let own = self.origin.history.clone().unwrap_or_default();
        let common = self.last_common(size, |_| true)?;
        if common.is_none() {
            let foundings = self.folder.foundings();
            if (latest.is_some() || !foundings.is_empty()) && !foundings.contains(own.founding()) {
                return refuse(format!(
                    "{dir} has backups of another cluster with the id {cluster_id}: the two have no event in common; hint: if you recreated this cluster after losing it, `snakepit restore` recovers the old one; otherwise use a new directory"
                ));
            }
        }
        let line = latest.map(|latest| latest.history.as_ref().map(|history| &history.line));
        if own.is_copy && line.is_some_and(|line| line != Some(&own.line)) {
            return refuse(format!(
                "this cluster is a test copy, and {dir} has backups of another cluster; hint: use a new directory"
            ));
        }
        let mut histories = self.folder.histories();
        match histories.find(|other| other.ranked().replaces(&own.ranked())) {
            None => Ok(common),
            Some(other) => refuse(format!(
                "{dir} has backups of history {}, a restored cluster that has replaced this one; hint: stop these old nodes; if the restore was a mistake, use a new directory",
                other.id()
            )),
        }
    }

    /// Whether the latest backup is of a related history that this cluster has not replaced, and that may still run.
    pub fn has_rival(&self) -> bool {
        let latest = self.folder.latest().and_then(|last| last.history.as_ref());
        let both = latest.zip(self.origin.history.as_ref());
        both.is_some_and(|(other, own)| other.line != own.line)
    }

    /// The last manifest up to a position that is no tail, and whose events the cluster has too. Tails get deleted, so
    /// only tails may continue them.
    pub fn last_segment(&self, position: u64) -> io::Result<Option<Manifest>> {
        self.last_common(position, |manifest| !manifest.is_tail)
    }

    /// The last wanted manifest up to a position whose events the cluster has too. After the cluster was restored to an
    /// earlier moment, later manifests describe another history.
    pub(super) fn last_common(
        &self,
        position: u64,
        is_wanted: impl Fn(&Manifest) -> bool,
    ) -> io::Result<Option<Manifest>> {
        let mut manifests = self.folder.in_order();
        manifests.retain(|manifest| manifest.position <= position && is_wanted(manifest));
        manifests.sort_by_key(|manifest| manifest.position);
        for manifest in manifests.into_iter().rev() {
            if hex(&self.original.hash_at(manifest.position)?) == manifest.chain_hash {
                return Ok(Some(manifest.clone()));
            }
        }
        Ok(None)
    }

    /// Copy the events again whose files are missing or damaged. `repaired` is told about each.
    pub fn repair(
        &mut self,
        last: &Manifest,
        rereading: &mut Rereading,
        mut repaired: impl FnMut(&str),
    ) -> io::Result<()> {
        let mut tried = BTreeSet::new();
        while let Some(defect) = self.folder.defect(last, rereading) {
            if defect.error.kind() != ErrorKind::InvalidData {
                return Err(defect.error);
            }
            let problem = defect.error.to_string();
            let problem = without_hint(&problem);
            if !tried.insert((defect.last, defect.is_gap)) {
                let message =
                    format!("{problem}, and cannot be repaired; hint: use a new directory");
                return Err(io::Error::other(message));
            }
            let before = match defect.is_gap {
                true => self.last_segment(defect.last - 1)?,
                false => defect.before,
            };
            let copied = self.copy(before, defect.last, None, defect.is_gap);
            copied.map_err(|error| {
                let message = format!("{problem}, and cannot be repaired: {error}");
                io::Error::new(error.kind(), message)
            })?;
            repaired(&format!("{problem}; its events were copied again"));
        }
        Ok(())
    }

    /// Copy the events after a manifest, up to a position. `end` describes the last file if it ends the run. The copy of
    /// a damaged file must have the same events, so it may not be split.
    pub fn copy(
        &mut self,
        mut before: Option<Manifest>,
        to: u64,
        end: Option<&BackupRun>,
        may_split: bool,
    ) -> io::Result<Manifest> {
        loop {
            let is_full = |writer: &BackupWriter<'_>| may_split && writer.is_full();
            let (writer, mut origin) = self.fill(before.as_ref(), to, is_full)?;
            if let Some(end) = end.filter(|_| writer.position() == to) {
                let checkpoint = origin.checkpoint;
                origin = BackupRun {
                    checkpoint,
                    ..end.clone()
                };
            }
            let manifest = writer.finish(origin)?;
            self.bytes += manifest.bytes;
            self.folder.add_written(&manifest);
            if manifest.position == to {
                return Ok(manifest);
            }
            before = Some(manifest);
        }
    }

    /// Begin a backup after lost events, the last of which has this position and chain hash. Without them, the tree cannot
    /// be computed. So the caller provides it for the end of the first file.
    pub fn copy_after_loss(
        &mut self,
        (position, hash): (u64, Hash),
        tree: Frontier,
    ) -> io::Result<Manifest> {
        let peaks = vec![Hash::default(); position.count_ones() as usize];
        let unknown = Frontier::of(position, peaks).unwrap_or_default();
        let before = Manifest {
            position,
            chain_hash: hex(&hash),
            root: hex(&unknown.root()),
            peaks: unknown.peaks().iter().map(|peak| hex(peak)).collect(),
            ..Manifest::default()
        };
        let mut writer = BackupWriter::create(&self.folder.store, Some(&before))?;
        let mut origin = self.origin.clone();
        for event in self.original.events(position + 1, tree.size()) {
            let event = event?;
            origin.time = self.original.time(event_ms(&event)?);
            writer.push(&event)?;
        }
        origin.checkpoint = self.original.checkpoint(tree.size())?.1;
        writer.replace_tree(tree)?;
        let manifest = writer.finish(origin)?;
        self.bytes += manifest.bytes;
        self.folder.add_written(&manifest);
        Ok(manifest)
    }

    /// Write events to a new file, up to a position or until it is full. Also returns the origin for its manifest.
    pub(super) fn fill<'m>(
        &self,
        before: Option<&'m Manifest>,
        to: u64,
        is_full: impl Fn(&BackupWriter<'_>) -> bool,
    ) -> io::Result<(BackupWriter<'m>, BackupRun)> {
        let mut writer = BackupWriter::create(&self.folder.store, before)?;
        let mut events = self.original.events(writer.position() + 1, to);
        let mut last: Option<StoredEvent> = None;
        while writer.position() < to {
            let Some(event) = events.next().transpose()? else {
                break;
            };
            // This may be the last file that a restore finds, so it must not end with half of a request.
            if let Some(last) = last.as_ref().filter(|_| is_full(&writer))
                && decode(last)?.raft_index != decode(&event)?.raft_index
            {
                break;
            }
            writer.push(&event)?;
            last = Some(event);
        }
        let head = writer.head();
        let last = last.filter(|_| head.size == to || is_full(&writer));
        let last = last.ok_or_else(|| {
            let position = head.size;
            io::Error::other(format!(
                "the log ends at event {position}, but has {to} events"
            ))
        })?;
        let (root, checkpoint) = self.original.checkpoint(head.size)?;
        if root != head.root || self.original.hash_at(head.size)? != head.chain_hash {
            return Err(io::Error::other(
                "the copied events do not match the cluster's Merkle tree; hint: a node is damaged; run `snakepit log verify`",
            ));
        }
        let origin = BackupRun {
            time: self.original.time(event_ms(&last)?),
            checkpoint,
            ..self.origin.clone()
        };
        Ok((writer, origin))
    }
}
