//! Writes the JSON lines of an export, and resumes after an interruption.

use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, BufWriter, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use snakepit_client::{GetCheckpointResponse, StoredEvent};
use snakepit_machine::Event;
use snakepit_proto::{events, hex};
use snakepit_report::{Error, Result, failed};
use snakepit_storage::tree::{Frontier, Hash, leaf_hash};

use super::form::{Form, Line};
use crate::source::decode;

/// Decode an event that must be exported completely.
///
/// # Errors
///
/// If a newer release wrote the event, with fields that this one does not know.
pub fn decode_whole(stored: &StoredEvent) -> Result<Event> {
    events::check_whole(&stored.event)
        .map_err(|error| failed!("event {}: {error}", stored.position))?;
    decode(stored)
}

/// Appends events to a file, and computes the hashes for its manifest.
pub(crate) struct ExportWriter {
    path: PathBuf,
    form: Form,
    with_values: bool,
    /// Origin of the log.
    origin: String,
    out: BufWriter<File>,
    sha256: Sha256,
    bytes: u64,
    /// Position of the last event in the file; one less than the first position if there is none.
    pub last: u64,
    /// The chain hash at `last`.
    pub chain_hash: Vec<u8>,
    tree: Frontier,
}

impl ExportWriter {
    /// Create the file, or continue an interrupted export after its last complete line. `before` is the head of the
    /// tree of the events before `first`.
    ///
    /// # Errors
    ///
    /// If the file contains anything except an export that starts at `first`, or cannot be read or written.
    pub(super) fn open(
        path: &Path,
        form: Form,
        with_values: bool,
        origin: &str,
        first: u64,
        before: &GetCheckpointResponse,
    ) -> Result<Self> {
        let cannot = |action: &'static str| Error::file(action, path);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let file = options.open(path).map_err(cannot("open"))?;
        let size = file.metadata().map_err(cannot("read"))?.len();
        let mut existing = BufReader::new(file.try_clone().map_err(cannot("read"))?);
        let peaks = before.peaks.iter();
        let peaks = peaks.filter_map(|peak| peak.as_ref().try_into().ok());
        let tree = Frontier::of(first - 1, peaks.collect());
        let mut writer = Self {
            path: path.to_owned(),
            form,
            // A table gets its values when it is packed.
            with_values: with_values && form != Form::Parquet,
            origin: origin.to_owned(),
            out: BufWriter::new(file),
            sha256: Sha256::new(),
            bytes: 0,
            last: first - 1,
            chain_hash: before.chain_hash.to_vec(),
            tree: tree.ok_or_else(|| {
                failed!("the tree head is invalid: its frontier does not match its size")
            })?,
        };
        loop {
            let mut line = Vec::new();
            let read = existing.read_until(b'\n', &mut line);
            read.map_err(cannot("read"))?;
            match form.parse_line(&line) {
                Some((_, Some(shows_values))) if shows_values != writer.with_values => {
                    let option = if shows_values { "with" } else { "without" };
                    return Err(Error::usage(format!(
                        "{} was begun {option} --values; hint: continue it in the same way, or use a different file",
                        path.display()
                    )));
                }
                Some((stored, _)) if stored.position == writer.last + 1 => {
                    writer.count(&line, &stored)
                }
                _ => break,
            }
        }
        if writer.last < first && size > 0 {
            return Err(Error::usage(format!(
                "{} is not an export that starts at event {first}; hint: use a different file, or remove this one",
                path.display()
            )));
        }
        Ok(writer)
    }

    /// Remove what follows the last complete line. Until this is called, the file is unchanged.
    pub(super) fn truncate(&mut self) -> Result {
        let file = self.out.get_mut();
        file.set_len(self.bytes)
            .map_err(Error::file("truncate", &self.path))?;
        file.seek(SeekFrom::End(0))
            .map_err(Error::file("write", &self.path))?;
        Ok(())
    }

    /// Append the next event.
    ///
    /// # Errors
    ///
    /// If it is not the next one, cannot be shown in full by this release, or cannot be written.
    pub(super) fn append(&mut self, stored: &StoredEvent) -> Result {
        let (next, position) = (self.last + 1, stored.position);
        if position != next {
            return Err(failed!("event {next} is missing: the node sent {position}"));
        }
        let line = Line {
            form: self.form,
            with_values: self.with_values,
            origin: &self.origin,
            event: &decode_whole(stored)?,
            stored,
        };
        let mut line = serde_json::to_vec(&line).map_err(Error::failed)?;
        line.push(b'\n');
        let written = self.out.write_all(&line);
        written.map_err(Error::file("write", &self.path))?;
        self.count(&line, stored);
        Ok(())
    }

    /// Include a line in the size and the hashes for the manifest.
    fn count(&mut self, line: &[u8], stored: &StoredEvent) {
        self.sha256.update(line);
        self.bytes += line.len() as u64;
        self.last = stored.position;
        self.chain_hash = stored.hash.to_vec();
        self.tree.push(leaf_hash(&stored.event), |_, _| {});
    }

    /// Sync the file to disk. Returns its size in bytes and its SHA-256.
    ///
    /// # Errors
    ///
    /// If its events do not give the root and the hash of `head`, or the file cannot be written.
    pub(super) fn finish(self, head: &GetCheckpointResponse) -> Result<(u64, Hash)> {
        let file = self.out.into_inner().map_err(|error| error.into_error());
        file.and_then(|file| file.sync_all())
            .map_err(Error::file("write", &self.path))?;
        let root = self.tree.root();
        if self.last != head.size || root[..] != head.root[..] || self.chain_hash != head.chain_hash
        {
            let (size, root) = (head.size, hex(&root));
            return Err(failed!(
                "the exported events do not match the tree of {size} events; their root is {root}"
            )
            .hint("the node is damaged, or the file was changed; run `snakepit log verify`"));
        }
        Ok((self.bytes, self.sha256.finalize().into()))
    }
}
