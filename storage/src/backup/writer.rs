//! Writes a file with events, and its manifest.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use snakepit_proto::files::{file_error, sync_if_supported};
use snakepit_proto::hex;

use super::file::{check_file, event_ms};
use super::manifest::{FORMAT_VERSION, Manifest, chain_after, log_head};
use crate::codec::meta::ChainMeta;
use crate::error::invalid_input;
use crate::history::History;
use crate::segment::SegmentWriter;
use crate::state_store::LogHead;
use crate::stored_event::StoredEvent;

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
    /// The signed checkpoint of all events so far; empty if the cluster has no signing key.
    pub checkpoint: String,
    /// See [`Manifest::sequence`].
    pub sequence: u64,
    /// See [`Manifest::history`].
    pub history: Option<History>,
    /// See [`Manifest::nodes`].
    pub nodes: Vec<String>,
    /// See [`Manifest::reread`].
    pub reread: u64,
}

/// Writes the next file of a backup. If it is dropped before [`Self::finish`], it deletes the file.
pub struct BackupWriter<'a> {
    dir: &'a Path,
    before: Option<&'a Manifest>,
    /// Part of the names of the file and its manifest, so that two runs never use the same names.
    id: String,
    segment: SegmentWriter<NewFile>,
    chain: ChainMeta,
}

impl<'a> BackupWriter<'a> {
    /// Begin a file with the events after a manifest, or with the first event of the log.
    ///
    /// # Errors
    ///
    /// If the file cannot be created.
    pub fn create(dir: &'a Path, before: Option<&'a Manifest>) -> io::Result<Self> {
        let chain = chain_after(before)?;
        let mut folder = DirBuilder::new();
        let created = folder.recursive(true).mode(0o700).create(dir);
        created.map_err(file_error("create folder", dir))?;
        let id = random_id();
        let first = chain.position + 1;
        let file = NewFile::create(dir.join(format!("events-{first}-{id}.segment")))?;
        Ok(Self {
            dir,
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

    /// The tree and the hash chain of all events so far.
    pub fn head(&self) -> LogHead {
        log_head(&self.chain)
    }

    /// Complete the file, read it again, and write its manifest. Without any error, both are on the disk.
    ///
    /// # Errors
    ///
    /// If something cannot be written, or is different when it is read again.
    pub fn finish(self, origin: BackupRun) -> io::Result<Manifest> {
        let head = self.head();
        let mut file = self.segment.end()?;
        file.sync()?;
        let (dir, before) = (self.dir, self.before);
        // A clock may go back. Earlier releases sort manifests by their names.
        let earliest = before.map_or("", |before| before.time.as_str());
        let time = origin.time.as_str().max(earliest).to_owned();
        let position = head.size;
        let mut manifest = Manifest {
            name: manifest_name(&time, position, &self.id),
            format_version: FORMAT_VERSION,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: origin.cluster_id,
            time,
            position,
            last_event_ms: 0,
            chain_hash: hex(&head.chain_hash),
            root: hex(&head.root),
            peaks: head.peaks.iter().map(|peak| hex(peak)).collect(),
            checkpoint: origin.checkpoint,
            first: before.map_or(0, |before| before.position) + 1,
            file: file.name(),
            bytes: file.bytes,
            sha256: hex(&file.sha256.clone().finalize()),
            previous: before.map(|before| before.name.clone()),
            previous_hash: hex(&chain_after(before)?.hash),
            sequence: origin.sequence,
            history: origin.history,
            nodes: origin.nodes,
            reread: origin.reread,
        };
        if let Some(last) = check_file(dir, &manifest)? {
            manifest.last_event_ms = event_ms(&last)?;
        }
        manifest.write(dir)?;
        file.is_complete = true;
        sync_if_supported(dir)?;
        Ok(manifest)
    }

    /// End a run that has no new events: write another manifest for the last file, so that this backup is the latest one.
    ///
    /// # Errors
    ///
    /// If it cannot be written.
    pub fn repeat(dir: &Path, last: &Manifest, origin: BackupRun) -> io::Result<Manifest> {
        let time = origin.time.max(last.time.clone());
        let manifest = Manifest {
            name: manifest_name(&time, last.position, &random_id()),
            time,
            sequence: origin.sequence,
            history: origin.history,
            nodes: origin.nodes,
            reread: origin.reread,
            ..last.clone()
        };
        manifest.write(dir)?;
        sync_if_supported(dir)?;
        Ok(manifest)
    }
}

fn random_id() -> String {
    uuid::Uuid::new_v4().simple().to_string()[..8].to_owned()
}

fn manifest_name(time: &str, position: u64, id: &str) -> String {
    let seconds = time.split(['.', 'Z']).next().unwrap_or_default();
    format!("{}Z-{position}-{id}.json", seconds.replace(':', "-"))
}

/// A new file, which is deleted if it is dropped before it has a manifest.
struct NewFile {
    path: PathBuf,
    out: BufWriter<File>,
    sha256: Sha256,
    bytes: u64,
    is_complete: bool,
}

impl NewFile {
    fn create(path: PathBuf) -> io::Result<Self> {
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(0o600).open(&path);
        Ok(Self {
            out: BufWriter::new(file.map_err(file_error("create", &path))?),
            path,
            sha256: Sha256::new(),
            bytes: 0,
            is_complete: false,
        })
    }

    fn name(&self) -> String {
        let name = self.path.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    fn sync(&mut self) -> io::Result<()> {
        self.flush()?;
        let synced = self.out.get_ref().sync_all();
        synced.map_err(file_error("write", &self.path))
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes);
        let written = written.map_err(|error| file_error("write", &self.path)(error))?;
        self.sha256.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.out.flush();
        flushed.map_err(|error| file_error("write", &self.path)(error))
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_complete {
            let _ = fs::remove_file(&self.path);
        }
    }
}
