//! Opens one file of a backup, and checks it against its manifest.

use std::io;

use sha2::{Digest as _, Sha256};
use snakepit_proto::hex;

use super::manifest::Manifest;
use super::{unreadable, unusable};
use crate::codec::StoredEvent;
use crate::file_store::{ReadAt, Store};
use crate::segment::SegmentFile;

/// Size of one read for a checksum, in bytes.
const DIGEST_READ_BYTES: u64 = 256 << 10;

/// Open the file of a manifest. Its events are checked against the hash chain when they are read.
pub(super) fn open(store: &Store, manifest: &Manifest) -> io::Result<SegmentFile> {
    open_after(store, manifest, |_| Ok(()))
}

/// Open the file of a manifest, and check all its bytes.
pub(super) fn open_checked(store: &Store, manifest: &Manifest) -> io::Result<SegmentFile> {
    open_after(store, manifest, |handle| {
        let (mut sha256, mut offset, mut part) = (Sha256::new(), 0, Vec::new());
        while offset < manifest.bytes {
            part.resize(DIGEST_READ_BYTES.min(manifest.bytes - offset) as usize, 0);
            handle.read_range(&mut part, offset)?;
            sha256.update(&part);
            offset += part.len() as u64;
        }
        match hex(&sha256.finalize()) == manifest.sha256 {
            true => Ok(()),
            false => Err(io::Error::other("its content has changed")),
        }
    })
}

fn open_after(
    store: &Store,
    manifest: &Manifest,
    check: impl FnOnce(&dyn ReadAt) -> io::Result<()>,
) -> io::Result<SegmentFile> {
    let path = store.locate(&manifest.file);
    let open = || {
        let handle = store.open(&manifest.file, manifest.bytes)?;
        check(&*handle)?;
        SegmentFile::new(path.clone(), handle, manifest.bytes)
    };
    let file = open().map_err(unreadable(&path))?;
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

/// Whether a file has all events of a manifest. It may have more.
pub(super) fn covers(file: &SegmentFile, manifest: &Manifest) -> bool {
    let (first, last) = file.range();
    let is_same = |event: &StoredEvent| hex(&event.hash) == manifest.chain_hash;
    let has_end = || file.events(manifest.position, 1, 0);
    first <= manifest.first
        && manifest.position <= last
        && has_end().is_ok_and(|events| events.iter().any(is_same))
}

/// Time of an event, milliseconds since 1970.
pub(super) fn event_ms(stored: &StoredEvent) -> io::Result<u64> {
    let event = snakepit_proto::events::decode(&stored.bytes).map_err(|error| {
        let message = format!("event {}: {error}", stored.position);
        io::Error::new(io::ErrorKind::InvalidData, message)
    })?;
    Ok(event.time_ms)
}
