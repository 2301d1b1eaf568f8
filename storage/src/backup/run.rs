//! Copies the events of a cluster to a folder, and checks them against its checkpoints. Both `snakepit backup` and the
//! leader's uploads write through this.

use std::io::{self, ErrorKind};

use snakepit_machine::{Event, Payload, stored};
use snakepit_proto::hex;

use super::file::event_ms;
use super::{BackupRun, BackupWriter, Folder, Loss, Manifest};
use crate::codec::StoredEvent;
use crate::lineage::restores_before;
use crate::replay::decode;
use crate::tree::{Frontier, Hash, STORED_LEVELS};

/// Events in the order of their positions.
pub type Events<'a> = Box<dyn Iterator<Item = io::Result<StoredEvent>> + 'a>;

/// The cluster whose events are copied. Its methods fail with `NotFound` if they need old events that it can't read.
pub trait Original {
    /// The chain hash of an event.
    fn hash_at(&self, position: u64) -> io::Result<Vec<u8>>;
    /// The root of the tree of the first `size` events, and its signed checkpoint, which is empty without a signing key.
    fn checkpoint(&self, size: u64) -> io::Result<(Vec<u8>, String)>;
    /// The root of the tree of the first `size` events. At multiples of 256, it is known even if those events are lost.
    fn root(&self, size: u64) -> io::Result<Vec<u8>> {
        Ok(self.checkpoint(size)?.0)
    }
    /// The events from one position to another, including both.
    fn events(&self, from: u64, to: u64) -> Events<'_>;
    /// Milliseconds since 1970 as a [`Manifest::time`].
    fn time(&self, time_ms: u64) -> String;
    /// The peaks of the tree of the first `size` events.
    fn peaks(&self, size: u64) -> io::Result<Vec<Hash>>;
    /// The dropped events that it knows to be lost.
    fn lost(&self) -> Vec<Loss> {
        Vec::new()
    }
    /// The last event up to `to` that it can't read, after a read from `from` on has failed.
    fn end_of_loss(&self, _from: u64, to: u64) -> io::Result<u64> {
        Ok(to)
    }
    /// Whether the cluster that wrote a manifest is known to be serving requests.
    fn is_running(&self, _manifest: &Manifest) -> bool {
        false
    }
    /// The last restore among its `size` events, if there is one, and it can be read.
    fn last_restore(&self, size: u64) -> io::Result<Option<stored::ClusterRestored>> {
        let read = |position| match self.events(position, position).next().transpose() {
            Err(error) if is_unreadable(&error) => Ok(None),
            stored => Ok::<_, io::Error>(stored?.as_ref().map(decode).transpose()?),
        };
        let restores = |event: &Event| restores_before(event.raft_index);
        let Some(mut first) = read(size)?.filter(|last| restores(last) > 0) else {
            return Ok(None);
        };
        let mut low = 0;
        while low + 1 < first.position {
            let middle = low.midpoint(first.position);
            match read(middle)?.filter(|event| restores(event) == restores(&first)) {
                Some(event) => first = event,
                None => low = middle,
            }
        }
        Ok(match first.payload {
            Payload::ClusterRestored(body) => Some(body),
            _ => None,
        })
    }
}

/// Whether a run has failed because its [`Original`] can't read old events.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound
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
    /// Whether the cluster has the last event of a manifest, whose position it must have reached. `None` if it can't read it.
    pub(super) fn has(&self, manifest: &Manifest) -> io::Result<Option<bool>> {
        match self.original.hash_at(manifest.position) {
            Err(error) if is_unreadable(&error) => Ok(None),
            hash => Ok(Some(hex(&hash?) == manifest.chain_hash)),
        }
    }

    /// The last manifest up to a position that is no tail, and whose events the cluster has too. Tails get deleted, so
    /// only tails may continue them.
    pub(super) fn last_segment(&self, position: u64) -> io::Result<Option<Manifest>> {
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
            if self.has(manifest)? == Some(true) {
                return Ok(Some(manifest.clone()));
            }
        }
        Ok(None)
    }

    /// Copy the events after a manifest, up to a position. `end` describes the last file if it ends the run. The copy of
    /// a damaged file must have the same events, so it may not be split.
    pub(super) fn copy(
        &mut self,
        mut before: Option<Manifest>,
        to: u64,
        end: Option<&BackupRun>,
        may_split: bool,
    ) -> io::Result<Manifest> {
        loop {
            let is_full = may_split.then_some(|writer: &BackupWriter<'_>| writer.is_full());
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

    /// Write the first file after the unreadable events from `from` on, if there are others up to `to`.
    pub(super) fn copy_after_gap(&mut self, from: u64, to: u64) -> io::Result<Manifest> {
        let mut lost = self.original.end_of_loss(from, to)?;
        // A file begins with the hash before it. If that is lost too, the next event has to provide it.
        let hash_at = |position| self.original.hash_at(position);
        if (from..to).contains(&lost) && hash_at(lost).is_err_and(|it| is_unreadable(&it)) {
            lost += 1;
        }
        if !(from..to).contains(&lost) {
            let message = format!("the events from {from} on cannot be read");
            return Err(io::Error::new(ErrorKind::NotFound, message));
        }
        let hash = hash_at(lost)?.try_into().unwrap_or_default();
        // Readers then know that a manifest is missing, and don't look for a base that begins the backup.
        self.copy_after_loss((lost, hash), to, &format!("manifest-of-event-{lost}"))
    }

    /// Write the first file after lost events, the last of which has this position and chain hash. It names `previous` as
    /// the manifest before it. Without those events the tree can't be computed, so the file ends with the first tree that
    /// the cluster can provide.
    pub(super) fn copy_after_loss(
        &mut self,
        (position, hash): (u64, Hash),
        to: u64,
        previous: &str,
    ) -> io::Result<Manifest> {
        let size = to.min(position + (1 << STORED_LEVELS));
        let tree = Frontier::of(size, self.original.peaks(size)?).unwrap_or_default();
        let peaks = vec![Hash::default(); position.count_ones() as usize];
        let unknown = Frontier::of(position, peaks).unwrap_or_default();
        let before = Manifest {
            name: previous.to_owned(),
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

    /// Write events to a new file, up to a position. With `is_full`, it also ends when that holds, or before an unreadable
    /// event. Also returns the origin for its manifest.
    pub(super) fn fill<'m>(
        &self,
        before: Option<&'m Manifest>,
        to: u64,
        is_full: Option<impl Fn(&BackupWriter<'_>) -> bool>,
    ) -> io::Result<(BackupWriter<'m>, BackupRun)> {
        let mut writer = BackupWriter::create(&self.folder.store, before)?;
        let start = writer.position();
        let mut events = self.original.events(start + 1, to);
        let mut last: Option<StoredEvent> = None;
        while writer.position() < to {
            let position = writer.position();
            let ended = || format!("the log ends at event {position}, but has {to} events");
            let event = match events.next().ok_or_else(|| io::Error::other(ended()))? {
                Err(error) if is_unreadable(&error) && is_full.is_some() && last.is_some() => break,
                event => event?,
            };
            let is_full = is_full.as_ref().is_some_and(|is_full| is_full(&writer));
            // This may be the last file that a restore finds, so it must not end with half of a request.
            if let Some(last) = last.as_ref().filter(|_| is_full)
                && decode(last)?.raft_index != decode(&event)?.raft_index
            {
                break;
            }
            writer.push(&event)?;
            last = Some(event);
        }
        let head = writer.head();
        let last = last.ok_or_else(|| io::Error::other("there are no events to copy"))?;
        let needs_earlier_events = head.size >> STORED_LEVELS << STORED_LEVELS < start;
        let (root, checkpoint) = match self.original.checkpoint(head.size) {
            // Its tree needs up to 255 earlier events, which may be lost. The chain hash still proves the copy.
            Err(error) if is_unreadable(&error) && needs_earlier_events => {
                (head.root.to_vec(), String::new())
            }
            checkpoint => checkpoint?,
        };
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
