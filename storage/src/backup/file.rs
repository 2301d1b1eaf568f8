//! Opens one file of a backup, and checks it against its manifest.

use std::fs;
use std::io;
use std::path::Path;

use snakepit_proto::hex;

use super::manifest::Manifest;
use super::{unreadable, unusable};
use crate::file_digest;
use crate::segment::SegmentFile;
use crate::state_store::events::{READ_BYTES, READ_EVENTS};
use crate::stored_event::StoredEvent;

pub(super) fn check_size(dir: &Path, manifest: &Manifest) -> io::Result<()> {
    let path = dir.join(&manifest.file);
    let file = fs::metadata(&path).map_err(unreadable(&path))?;
    let (bytes, expected) = (file.len(), manifest.bytes);
    if bytes != expected {
        let reason = format_args!("it has {bytes} bytes instead of {expected}");
        return Err(unusable(&path, reason));
    }
    Ok(())
}

/// Open the file of a manifest. Its events are checked against the hash chain when they are read.
pub(super) fn open(dir: &Path, manifest: &Manifest) -> io::Result<SegmentFile> {
    let path = dir.join(&manifest.file);
    let file = SegmentFile::open(&path).map_err(unreadable(&path))?;
    let ((first, last), (previous, hash)) = (file.range(), file.hashes());
    let ends = (
        (first.saturating_sub(1), hex(&previous)),
        (last, hex(&hash)),
    );
    if ends != (manifest.start(), manifest.end()) {
        return Err(unusable(&path, "its events do not match the manifests"));
    }
    Ok(file)
}

/// Open the file of a manifest, and check all its bytes.
pub(super) fn open_checked(dir: &Path, manifest: &Manifest) -> io::Result<SegmentFile> {
    let path = dir.join(&manifest.file);
    let (_, sha256) = file_digest(&path).map_err(unreadable(&path))?;
    if hex(&sha256) != manifest.sha256 {
        return Err(unusable(&path, "its content has changed"));
    }
    open(dir, manifest)
}

/// Read all events of a new file, and return the last one.
pub(super) fn check_file(dir: &Path, manifest: &Manifest) -> io::Result<Option<StoredEvent>> {
    let file = open_checked(dir, manifest)?;
    let mut last: Option<StoredEvent> = None;
    loop {
        let next = last
            .as_ref()
            .map_or(manifest.first, |last| last.position + 1);
        match file.events(next, READ_EVENTS, READ_BYTES)?.pop() {
            Some(event) => last = Some(event),
            None => return Ok(last),
        }
    }
}

/// Time of an event, milliseconds since 1970.
pub(super) fn event_ms(stored: &StoredEvent) -> io::Result<u64> {
    let event = snakepit_proto::events::decode(&stored.bytes).map_err(|error| {
        let message = format!("event {}: {error}", stored.position);
        io::Error::new(io::ErrorKind::InvalidData, message)
    })?;
    Ok(event.time_ms)
}
