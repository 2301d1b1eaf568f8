//! Writes a file with events, and its manifest.

use std::io::{self, Write};

use sha2::{Digest as _, Sha256};
use snakepit_proto::hex;

use super::file::{event_ms, open_checked};
use super::manifest::{Manifest, chain_after, format_version, log_head};
use crate::codec::StoredEvent;
use crate::codec::meta::ChainMeta;
use crate::error::invalid_input;
use crate::file_store::{NewFile, Store, is_outage};
use crate::lineage::History;
use crate::segment::SegmentWriter;
use crate::state_store::LogHead;
use crate::tree::Frontier;

/// Maximum number of events in a file.
const FILE_EVENTS_MAX: u64 = 1_000_000;
/// Size in bytes after which a file gets no more events.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// Where the events come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupRun {
    /// Id of the cluster.
    pub cluster_id: String,
    /// The moment of the backup in UTC, for example `2026-12-22T02:00:07.120Z`.
    pub time: String,
    /// The signed checkpoint of all events so far; empty without a signing key, or if the tree needs lost events.
    pub checkpoint: String,
    /// See [`Manifest::sequence`].
    pub sequence: u64,
    /// See [`Manifest::history`].
    pub history: Option<History>,
    /// See [`Manifest::nodes`].
    pub nodes: Vec<String>,
    /// See [`Manifest::reread`].
    pub reread: u64,
    /// See [`Manifest::interval_s`].
    pub interval_s: u64,
    /// See [`Manifest::is_tail`].
    pub is_tail: bool,
}

/// Writes the next file of a backup. If it is dropped before [`Self::finish`], it deletes the file.
pub struct BackupWriter<'a> {
    store: Store,
    before: Option<&'a Manifest>,
    /// Part of the names of the file and its manifest, so that two runs never use the same names.
    id: String,
    segment: SegmentWriter<Digested>,
    chain: ChainMeta,
}

impl<'a> BackupWriter<'a> {
    /// Begin a file with the events after a manifest, or with the first event of the log.
    ///
    /// # Errors
    ///
    /// If the file cannot be created.
    pub fn create(store: &Store, before: Option<&'a Manifest>) -> io::Result<Self> {
        let chain = chain_after(before)?;
        let id = random_id();
        let first = chain.position + 1;
        let file = Digested {
            out: store.create(&file_name(first, &id))?,
            sha256: Sha256::new(),
            bytes: 0,
        };
        Ok(Self {
            store: store.clone(),
            before,
            id,
            segment: SegmentWriter::new(file, first, chain.hash)?,
            chain,
        })
    }

    /// Add the next event.
    ///
    /// # Errors
    ///
    /// If it does not continue the hash chain, or cannot be written.
    pub fn push(&mut self, event: &StoredEvent) -> io::Result<()> {
        let next = self.chain.position + 1;
        self.segment.push(&event.bytes)?;
        if event.position != next || event.hash != self.segment.hash() {
            return Err(invalid_input(format_args!(
                "event {} does not continue the hash chain after event {}; hint: run `snakepit log verify`",
                event.position, self.chain.position
            )));
        }
        self.chain.push(event, |_, _| {});
        Ok(())
    }

    /// Whether the file is large enough, so that further events need another one.
    pub fn is_full(&self) -> bool {
        let events = self.chain.position - self.before.map_or(0, |before| before.position);
        events >= FILE_EVENTS_MAX || self.segment.bytes() >= FILE_BYTES_MAX
    }

    /// Position of the last event so far.
    pub(super) fn position(&self) -> u64 {
        self.chain.position
    }

    /// Set the tree of all events so far, if earlier ones are lost.
    pub(super) fn replace_tree(&mut self, tree: Frontier) -> io::Result<()> {
        if tree.size() != self.chain.position {
            return Err(io::Error::other(
                "the copied events do not match the cluster's Merkle tree",
            ));
        }
        self.chain.tree = tree;
        Ok(())
    }

    /// Size of the file so far.
    pub(super) fn bytes(&self) -> u64 {
        self.segment.bytes()
    }

    /// The tree and the hash chain of all events so far.
    pub fn head(&self) -> LogHead {
        log_head(&self.chain)
    }

    /// Complete the file, read it again, and write its manifest. Without any error, both are durable.
    ///
    /// # Errors
    ///
    /// If something cannot be written, or is different when it is read again.
    pub fn finish(self, origin: BackupRun) -> io::Result<Manifest> {
        let head = self.head();
        let file = self.segment.end()?;
        let (store, before) = (&self.store, self.before);
        let first = before.map_or(0, |before| before.position) + 1;
        // A clock may go back. Earlier releases sort manifests by their names.
        let earliest = before.map_or("", |before| before.time.as_str());
        let time = origin.time.as_str().max(earliest).to_owned();
        let position = head.size;
        let mut manifest = Manifest {
            name: manifest_name(&time, position, &self.id),
            format_version: format_version(origin.history.as_ref()),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: origin.cluster_id,
            time,
            position,
            last_event_ms: 0,
            chain_hash: hex(&head.chain_hash),
            root: hex(&head.root),
            peaks: head.peaks.iter().map(|peak| hex(peak)).collect(),
            checkpoint: origin.checkpoint,
            first,
            file: file_name(first, &self.id),
            bytes: file.bytes,
            sha256: hex(&file.sha256.finalize()),
            previous: before
                .map(|before| before.name.clone())
                .filter(|name| !name.is_empty()),
            previous_hash: hex(&chain_after(before)?.hash),
            sequence: origin.sequence,
            history: origin.history,
            nodes: origin.nodes,
            reread: origin.reread,
            interval_s: origin.interval_s,
            is_tail: origin.is_tail,
        };
        file.out.finish()?;
        let discard = |_: &io::Error| drop(store.delete(&file_name(first, &self.id)));
        let last = open_checked(store, &manifest).and_then(|file| file.check());
        let last = last.inspect_err(discard)?;
        manifest.last_event_ms = last.as_ref().map_or(Ok(0), event_ms).inspect_err(discard)?;
        match manifest.write(store) {
            Ok(()) => Ok(manifest),
            // The manifest may have arrived, and then it needs the file.
            Err(error) if is_outage(&error) => Err(error),
            Err(error) => Err(error).inspect_err(discard),
        }
    }

    /// End a run that has no new events: write another manifest for the last file, so that this backup is the latest one.
    ///
    /// # Errors
    ///
    /// If it cannot be written.
    pub fn repeat(store: &Store, last: &Manifest, origin: BackupRun) -> io::Result<Manifest> {
        let time = origin.time.max(last.time.clone());
        let manifest = Manifest {
            name: manifest_name(&time, last.position, &random_id()),
            time,
            sequence: origin.sequence,
            history: origin.history,
            nodes: origin.nodes,
            reread: origin.reread,
            interval_s: origin.interval_s,
            ..last.clone()
        };
        manifest.write(store)?;
        Ok(manifest)
    }
}

fn random_id() -> String {
    uuid::Uuid::new_v4().simple().to_string()[..8].to_owned()
}

fn file_name(first: u64, id: &str) -> String {
    format!("events-{first}-{id}.segment")
}

fn manifest_name(time: &str, position: u64, id: &str) -> String {
    let seconds = time.split(['.', 'Z']).next().unwrap_or_default();
    format!("{}Z-{position}-{id}.json", seconds.replace(':', "-"))
}

/// A new file, with the size and the checksum of what was written to it.
struct Digested {
    out: Box<dyn NewFile>,
    sha256: Sha256,
    bytes: u64,
}

impl Write for Digested {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.sha256.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
