//! Reads segment files.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use snakepit_machine::SegmentRow;
use snakepit_proto::files::file_error;

use crate::codec::segment::{self, BLOCK_BYTES_MAX, Block, Index, TRAILER_BYTES};
use crate::codec::{self, StoredEvent};
use crate::error::damaged;
use crate::file_store::{ReadAt, Store};
use crate::sync::lock;

/// An open segment file. Events are checked against the hash chain when they are read.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    /// Its path or URL, for errors.
    path: String,
    handle: Box<dyn ReadAt>,
    index: Index,
    /// The last block that was read, because neighbouring events are often read next.
    last_block: Mutex<Option<(usize, Arc<[StoredEvent]>)>>,
}

impl SegmentFile {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let handle = File::open(path).map_err(file_error("open", path))?;
        let bytes = handle.metadata()?.len();
        Self::new(path.display().to_string(), Box::new(handle), bytes)
    }

    /// Open a file of a known size in a store.
    pub(crate) fn open_in(store: &Store, name: &str, bytes: u64) -> io::Result<Self> {
        let path = store.locate(name);
        let handle = store.open(name, bytes);
        let handle = handle.map_err(file_error("open", Path::new(&path)))?;
        Self::new(path, handle, bytes)
    }

    /// Read the index of an open file of this size, which may be in a bucket.
    pub(crate) fn new(path: String, handle: Box<dyn ReadAt>, bytes: u64) -> io::Result<Self> {
        let with_path = |error: io::Error| {
            let message = format!("{path} cannot be read: {error}");
            io::Error::new(error.kind(), message)
        };
        let index = read_index(&*handle, bytes).map_err(with_path)?;
        Ok(Self {
            path,
            handle,
            index,
            last_block: Mutex::default(),
        })
    }

    /// Positions of its first and its last event.
    pub(crate) fn range(&self) -> (u64, u64) {
        (self.index.first, self.index.last)
    }

    pub(crate) fn id(&self) -> SegmentId {
        let Index {
            first, last, hash, ..
        } = self.index;
        SegmentId { first, last, hash }
    }

    /// Chain hash before the first event, and chain hash of the last event.
    pub(crate) fn hashes(&self) -> ([u8; 32], [u8; 32]) {
        (self.index.blocks[0].previous, self.index.hash)
    }

    /// Read at most `limit` events from a position on, until they have `bytes_max` bytes, but at least one.
    pub(crate) fn events(
        &self,
        position: u64,
        limit: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEvent>> {
        let mut events = Vec::new();
        let mut bytes = 0;
        let first_block = self
            .index
            .blocks
            .partition_point(|block| block.first <= position)
            .saturating_sub(1);
        for index in first_block..self.index.blocks.len() {
            let block = self.block(index)?;
            for event in block.iter().filter(|event| event.position >= position) {
                if events.len() >= limit || (bytes >= bytes_max && !events.is_empty()) {
                    return Ok(events);
                }
                bytes += event.bytes.len();
                events.push(event.clone());
            }
            if events.len() >= limit || bytes >= bytes_max {
                break;
            }
        }
        Ok(events)
    }

    /// All events, in order. Their chain ends with the hash in [`Self::id`], which therefore proves them.
    pub(crate) fn iter(&self) -> impl Iterator<Item = io::Result<StoredEvent>> {
        (0..self.index.blocks.len()).flat_map(|index| {
            let (events, error) = match self.read_block(index) {
                Ok(events) => (events, None),
                Err(error) => (Vec::new(), Some(Err(error))),
            };
            events.into_iter().map(Ok).chain(error)
        })
    }

    /// Read all events, and return the last one.
    pub(crate) fn check(&self) -> io::Result<Option<StoredEvent>> {
        self.iter().try_fold(None, |_, event| event.map(Some))
    }

    /// An event of the block that was read last. This reads nothing.
    pub(crate) fn cached_event(&self, position: u64) -> Option<StoredEvent> {
        let (_, block) = lock(&self.last_block).clone()?;
        let index = position.checked_sub(block.first()?.position)?;
        block.get(usize::try_from(index).ok()?).cloned()
    }

    fn block(&self, index: usize) -> io::Result<Arc<[StoredEvent]>> {
        if let Some((cached_index, block)) = &*lock(&self.last_block)
            && *cached_index == index
        {
            return Ok(block.clone());
        }
        let block: Arc<[StoredEvent]> = self.read_block(index)?.into();
        *lock(&self.last_block) = Some((index, block.clone()));
        Ok(block)
    }

    /// Read a block and check that its chain leads to the next block.
    fn read_block(&self, index: usize) -> io::Result<Vec<StoredEvent>> {
        let block = &self.index.blocks[index];
        let bytes = self.decompress(block)?;
        let (next, next_hash) = match self.index.blocks.get(index + 1) {
            Some(next) => (next.first, next.previous),
            None => (self.index.last + 1, self.index.hash),
        };
        let events = segment::events(&bytes, block.first, &block.previous)?;
        let last = events.last().map(|last| (last.position + 1, last.hash));
        if last != Some((next, next_hash)) {
            return Err(damaged(format_args!(
                "{} is damaged: its events from position {} on do not match the hash chain",
                self.path, block.first
            )));
        }
        Ok(events)
    }

    fn decompress(&self, block: &Block) -> io::Result<Vec<u8>> {
        let mut compressed = vec![0; block.bytes as usize];
        self.handle
            .read_range(&mut compressed, block.offset)
            .map_err(file_error("read", Path::new(&self.path)))?;
        let bound = zstd::bulk::Decompressor::upper_bound(&compressed)
            .unwrap_or(BLOCK_BYTES_MAX)
            .min(BLOCK_BYTES_MAX);
        zstd::bulk::decompress(&compressed, bound).map_err(|error| {
            damaged(format_args!(
                "{} is damaged at byte {}: {error}",
                self.path, block.offset
            ))
        })
    }
}

fn read_index(handle: &dyn ReadAt, bytes: u64) -> io::Result<Index> {
    let bytes_min = segment::MAGIC.len() as u64 + TRAILER_BYTES;
    let truncated = || damaged("it is truncated");
    if bytes < bytes_min {
        return Err(truncated());
    }
    let mut magic = [0; 8];
    handle.read_range(&mut magic, 0)?;
    segment::check_magic(&magic)?;
    let mut trailer = [0; TRAILER_BYTES as usize];
    handle.read_range(&mut trailer, bytes - TRAILER_BYTES)?;
    let (offset, length) = segment::decode_trailer(&trailer)?;
    if offset.checked_add(u64::from(length)) != Some(bytes - TRAILER_BYTES) {
        return Err(truncated());
    }
    let mut encoded = vec![0; length as usize];
    handle.read_range(&mut encoded, offset)?;
    let index: Index = codec::decode(&encoded)?;
    let ordered = index
        .blocks
        .windows(2)
        .all(|pair| pair[0].first < pair[1].first && pair[0].offset < pair[1].offset);
    let in_bounds = index
        .blocks
        .iter()
        .all(|block| block.offset.saturating_add(u64::from(block.bytes)) <= offset);
    let first = index.blocks.first().map(|block| block.first);
    if !ordered || !in_bounds || first != Some(index.first) || index.last < index.first {
        return Err(damaged("its index is inconsistent"));
    }
    Ok(index)
}

/// Identifies the events of a segment. Positions are not enough, because other histories have the same ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentId {
    pub first: u64,
    pub last: u64,
    /// Chain hash of the last event.
    pub hash: [u8; 32],
}

impl From<&SegmentRow> for SegmentId {
    fn from(row: &SegmentRow) -> Self {
        Self {
            first: row.first,
            last: row.last,
            hash: row.hash.as_slice().try_into().unwrap_or_default(),
        }
    }
}
