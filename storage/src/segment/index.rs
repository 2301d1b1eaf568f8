//! Index files. They find the events of a session or a call in a segment that is only in an archive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write as _};

use snakepit_proto::hex;

use super::SegmentFile;
use crate::codec::StoredEvent;
use crate::codec::segment::BLOCK_BYTES_MAX;
use crate::codec::segment_index::{
    self as format, CALL, DIRECTORY, Entries, IndexBlock, IndexHead, Outline, POINT, POINTS,
    PREAMBLE_BYTES, SESSION,
};
use crate::codec::session_point::POINT_EVENTS;
use crate::file_store::{Listing, ReadAt, Store, is_outage};
use crate::{codec, replay};

/// The points of a session, by their positions.
pub type Points = BTreeMap<u64, Vec<u8>>;

/// The name of an index file: `events-<first>-<id>.<last>-<bytes>-<digest>.index`. It follows from the content, so a file
/// is never replaced by a different one, and a listing shows whether it is complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexName {
    /// The whole name.
    pub name: String,
    /// Name of its segment.
    pub segment: String,
    /// Position of the first event of the segment.
    pub first: u64,
    /// Position of the last one.
    pub last: u64,
    /// Size of the index file.
    pub bytes: u64,
    digest: String,
}

impl IndexName {
    /// The complete index files whose segments exist, by their last events.
    pub fn all(files: &Listing) -> Vec<Self> {
        let mut all: Vec<_> = files.keys().filter_map(|name| Self::parse(name)).collect();
        all.retain(|one| files[&one.name].bytes == one.bytes && files.contains_key(&one.segment));
        all.sort_by_key(|one| one.last);
        all
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (stem, rest) = name.strip_suffix(".index")?.rsplit_once('.')?;
        let (first, _) = stem.strip_prefix("events-")?.split_once('-')?;
        let mut parts = rest.split('-');
        Some(Self {
            name: name.to_owned(),
            segment: format!("{stem}.segment"),
            first: first.parse().ok().filter(|first| *first > 0)?,
            last: parts.next()?.parse().ok()?,
            bytes: parts.next()?.parse().ok()?,
            digest: parts.next()?.to_owned(),
        })
    }

    /// Read the index and its segment, and check that they match.
    ///
    /// # Errors
    ///
    /// `InvalidData` if one of them is damaged; those of the store.
    pub fn check(&self, store: &Store) -> io::Result<()> {
        IndexFile::open(store, self)?.check(store)
    }
}

/// The entries that follow from the events of a segment, which are all but the points.
pub(crate) struct IndexContent {
    outline: Outline,
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The sessions that are long enough to have points.
    long: BTreeSet<String>,
}

impl IndexContent {
    /// `previous` is the chain hash before the events.
    pub(crate) fn of(
        previous: [u8; 32],
        events: impl Iterator<Item = io::Result<StoredEvent>>,
    ) -> io::Result<Self> {
        let mut outline = Outline {
            previous,
            ..Outline::default()
        };
        let mut positions: BTreeMap<Vec<u8>, Vec<u64>> = BTreeMap::new();
        let mut long = BTreeSet::new();
        for stored in events {
            let stored = stored?;
            let event = replay::decode(&stored)?;
            if outline.first == 0 {
                outline.first = stored.position;
            }
            (outline.last, outline.hash) = (stored.position, stored.hash);
            (outline.time_ms, outline.raft_index) = (event.time_ms, event.raft_index);
            let calls = event.payload.calls().into_iter();
            let calls = calls.map(|call| format::key(CALL, call.id));
            for key in calls.chain([format::key(SESSION, &event.session_id)]) {
                let own = positions.entry(key).or_default();
                // An event may name a call twice.
                if own.last() != Some(&stored.position) {
                    own.push(stored.position);
                }
            }
            long.extend((event.revision >= POINT_EVENTS).then_some(event.session_id));
        }
        let (mut entries, mut directory) = (BTreeMap::new(), Vec::new());
        for (key, own) in positions {
            match format::call_ms(&key) {
                Some(ms) => {
                    let (earliest, latest) = outline.calls_ms.unwrap_or((ms, ms));
                    outline.calls_ms = Some((earliest.min(ms), latest.max(ms)));
                }
                None => directory.extend(format::short_hash(&key)),
            }
            entries.insert(key, format::encode_positions(outline.first, &own));
        }
        entries.insert(vec![DIRECTORY], directory);
        Ok(Self {
            outline,
            entries,
            long,
        })
    }

    /// What a node keeps of an index: the outline of its events, and their part of the directory.
    pub(crate) fn into_directory(mut self) -> (Outline, Vec<u8>) {
        let directory = self.entries.remove(&[DIRECTORY][..]).unwrap_or_default();
        (self.outline, directory)
    }

    /// Add the points of each session, and write the file beside its segment.
    pub(crate) fn write(
        mut self,
        store: &Store,
        (segment, segment_bytes): (&str, u64),
        points_of: impl Fn(&str) -> io::Result<Points>,
    ) -> io::Result<()> {
        for id in &self.long {
            let mut positions = Vec::new();
            for (position, point) in points_of(id)? {
                positions.push(position);
                self.entries.insert(format::point_key(id, position), point);
            }
            if !positions.is_empty() {
                let positions = format::encode_positions(self.outline.first, &positions);
                self.entries.insert(format::key(POINTS, id), positions);
            }
        }
        let (stem, last) = (segment.trim_end_matches(".segment"), self.outline.last);
        let (head, blocks) = self.encode(segment_bytes)?;
        let length = u32::try_from(head.len()).map_err(io::Error::other)?;
        let bytes = [&format::MAGIC[..], &length.to_le_bytes(), &head, &blocks].concat();
        let name = format!("{stem}.{last}-{}-{}.index", bytes.len(), digest(&head));
        let mut file = match store.create(&name) {
            // An interrupted round has left a part of the same bytes. The name stays, because a node may be using it.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let size = store.list()?.get(&name).map(|file| file.bytes);
                if size == Some(bytes.len() as u64) {
                    return Ok(());
                }
                store.delete(&name)?;
                store.create(&name)?
            }
            file => file?,
        };
        file.write_all(&bytes)?;
        file.finish()
    }

    /// The head, and the blocks.
    fn encode(self, segment_bytes: u64) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let mut head = IndexHead {
            outline: self.outline,
            segment_bytes,
            blocks: Vec::new(),
        };
        let (mut all, mut rest) = (Vec::new(), self.entries.into_iter().peekable());
        while let Some((first_key, _)) = rest.peek() {
            let (first_key, mut entries, mut size) = (first_key.clone(), Entries::new(), 0);
            while let Some(entry) = rest.next_if(|_| size < format::BLOCK_BYTES) {
                size += entry.0.len() + entry.1.len();
                entries.push(entry);
            }
            let block = zstd::bulk::compress(&codec::encode(&entries)?, 0)?;
            head.blocks.push(IndexBlock {
                first_key,
                offset: all.len() as u64,
                bytes: u32::try_from(block.len()).map_err(io::Error::other)?,
                hash: blake3::hash(&block).into(),
            });
            all.extend(block);
        }
        Ok((codec::encode(&head)?, all))
    }
}

/// An open index file. Each part is checked against the digest in its name when it is read.
pub(crate) struct IndexFile {
    pub head: IndexHead,
    path: String,
    segment: String,
    handle: Box<dyn ReadAt>,
    blocks_offset: u64,
}

impl IndexFile {
    pub(crate) fn open(store: &Store, name: &IndexName) -> io::Result<Self> {
        let path = store.locate(&name.name);
        let handle = store.open(&name.name, name.bytes);
        let handle = handle.map_err(unreadable(&path))?;
        let preamble = read(&*handle, 0, PREAMBLE_BYTES as u64, &path)?;
        let length = match preamble.split_last_chunk() {
            Some((magic, length)) if magic == format::MAGIC => u32::from_le_bytes(*length),
            _ => return Err(changed(&path)),
        };
        let length = name.bytes.min(length.into());
        let head = read(&*handle, PREAMBLE_BYTES as u64, length, &path)?;
        if digest(&head) != name.digest {
            return Err(changed(&path));
        }
        let head: IndexHead = codec::decode(&head)?;
        if (head.outline.first, head.outline.last) != (name.first, name.last) {
            return Err(changed(&path));
        }
        Ok(Self {
            head,
            path,
            segment: name.segment.clone(),
            handle,
            blocks_offset: PREAMBLE_BYTES as u64 + length,
        })
    }

    /// The value of an entry; empty if there is none.
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Vec<u8>> {
        let blocks = &self.head.blocks;
        let count = blocks.partition_point(|block| *block.first_key <= *key);
        let entries = blocks[..count].last().map(|block| self.block(block));
        let mut entries = entries.transpose()?.into_iter().flatten();
        Ok(entries.find(|entry| entry.0 == key).unwrap_or_default().1)
    }

    fn block(&self, block: &IndexBlock) -> io::Result<Entries> {
        let offset = self.blocks_offset + block.offset;
        let bytes = read(&*self.handle, offset, block.bytes.into(), &self.path)?;
        if blake3::hash(&bytes) != block.hash {
            return Err(changed(&self.path));
        }
        let bound = zstd::bulk::Decompressor::upper_bound(&bytes).unwrap_or(BLOCK_BYTES_MAX);
        let bytes = zstd::bulk::decompress(&bytes, bound.min(BLOCK_BYTES_MAX))?;
        Ok(codec::decode(&bytes)?)
    }

    /// Read all of the segment and of the index, and compare them.
    pub(crate) fn check(&self, store: &Store) -> io::Result<()> {
        let segment = SegmentFile::open_in(store, &self.segment, self.head.segment_bytes);
        let expected = segment.and_then(|file| IndexContent::of(file.hashes().0, file.iter()));
        let expected = expected.map_err(unreadable(&store.locate(&self.segment)))?;
        let mut is_equal = expected.outline == self.head.outline;
        let mut expected = expected.entries.into_iter();
        for block in &self.head.blocks {
            let mut entries = self.block(block)?;
            is_equal &= entries.first().map(|entry| &entry.0) == Some(&block.first_key);
            entries.retain(|(key, _)| !matches!(key.first(), Some(&(POINTS | POINT))));
            is_equal &= expected.by_ref().take(entries.len()).eq(entries);
        }
        match is_equal && expected.next().is_none() {
            true => Ok(()),
            false => Err(damage(&self.path, "it does not match its segment")),
        }
    }
}

fn digest(head: &[u8]) -> String {
    hex(&blake3::hash(head).as_bytes()[..16])
}

fn read(handle: &dyn ReadAt, offset: u64, length: u64, path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length as usize];
    let result = handle.read_range(&mut bytes, offset);
    result.map(|()| bytes).map_err(unreadable(path))
}

fn changed(path: &str) -> io::Error {
    damage(path, "its content has changed")
}

fn damage(path: &str, reason: &str) -> io::Error {
    let hint = match path.ends_with(".index") {
        true => {
            "check that the archive is in place; if so, delete only this index file, and the leader writes it again"
        }
        false => {
            "get it from another copy of the archive, or delete only this file, and the leader writes it again if the nodes still have its events"
        }
    };
    let message = format!("{path} is missing or damaged: {reason}; hint: {hint}");
    io::Error::new(ErrorKind::InvalidData, message)
}

fn unreadable(path: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| match error.kind() {
        _ if is_outage(&error) => error,
        // A changed byte can also look like an unknown version or an excessive length.
        ErrorKind::NotFound
        | ErrorKind::UnexpectedEof
        | ErrorKind::InvalidData
        | ErrorKind::InvalidInput
        | ErrorKind::Unsupported => damage(
            path,
            snakepit_machine::wording::without_hint(&error.to_string()),
        ),
        kind => io::Error::new(kind, format!("cannot read {path}: {error}")),
    }
}
