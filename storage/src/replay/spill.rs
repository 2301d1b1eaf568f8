//! A sorted map of bytes that spills to a temporary database when it outgrows its memory.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::{io, iter};

use rocksdb::{IteratorMode, ReadOptions};

use super::scratch::{Scratch, default_parents};

const MEMORY_BYTES_MAX: usize = 64 << 20;
/// Estimated memory of an entry besides its key and value.
const ENTRY_BYTES: usize = 96;

pub(super) type Bytes = Box<[u8]>;

#[derive(Debug)]
pub(super) struct SpillMap {
    /// The changes since the last spill. `None` hides an entry on the disk.
    memory: BTreeMap<Bytes, Option<Bytes>>,
    memory_bytes: usize,
    memory_bytes_max: usize,
    parents: Vec<PathBuf>,
    disk: Option<Scratch>,
}

impl Default for SpillMap {
    fn default() -> Self {
        Self::new(MEMORY_BYTES_MAX, default_parents())
    }
}

impl SpillMap {
    /// An empty map that spills into the first of `parents` that is writable.
    pub(super) fn new(memory_bytes_max: usize, parents: Vec<PathBuf>) -> Self {
        Self {
            memory: BTreeMap::new(),
            memory_bytes: 0,
            memory_bytes_max,
            parents,
            disk: None,
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match (self.memory.get(key), &self.disk) {
            (Some(value), _) => Ok(value.clone()),
            (None, Some(disk)) => Ok(disk.db.get(key).map_err(read_error)?.map(Bytes::from)),
            (None, None) => Ok(None),
        }
    }

    /// The entries in a range, in order.
    pub(super) fn range(
        &self,
        range: Range<Bytes>,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> {
        let stored = self.disk.as_ref().map(|disk| {
            let mut options = ReadOptions::default();
            options.set_iterate_range(range.start.to_vec()..range.end.to_vec());
            disk.db.iterator_opt(IteratorMode::Start, options)
        });
        let stored = stored.into_iter().flatten();
        let changes = self.memory.range(range);
        overlay(
            changes.map(|(key, value)| (key.clone(), value.clone())),
            stored.map(|entry| entry.map_err(read_error)),
        )
    }

    /// Write an entry, or delete it.
    pub(super) fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        let key_bytes = key.len();
        let size = |value: &Option<Bytes>| {
            ENTRY_BYTES + key_bytes + value.as_deref().map_or(0, <[u8]>::len)
        };
        let may_be_stored = |disk: &Scratch| disk.db.key_may_exist(&key);
        let replaced = if value.is_some() || self.disk.as_ref().is_some_and(may_be_stored) {
            self.memory_bytes += size(&value);
            self.memory.insert(key, value)
        } else {
            self.memory.remove(&key)
        };
        self.memory_bytes -= replaced.as_ref().map_or(0, size);
        if self.memory_bytes > self.memory_bytes_max && self.spill().is_err() {
            // Nothing is lost, and a machine whose disk is full or read-only may well have enough memory.
            self.memory_bytes_max = usize::MAX;
        }
    }

    pub(super) fn clear(&mut self, range: Range<Bytes>) -> io::Result<()> {
        let keys = self.range(range).map(|entry| Ok(entry?.0));
        for key in keys.collect::<io::Result<Vec<_>>>()? {
            self.set(key, None);
        }
        Ok(())
    }

    fn spill(&mut self) -> io::Result<()> {
        if self.disk.is_none() {
            let mut parents = self.parents.iter();
            self.disk = parents.find_map(|parent| Scratch::create(parent).ok());
        }
        let disk = self.disk.as_ref().ok_or(io::ErrorKind::NotFound)?;
        disk.ingest(&self.memory).map_err(io::Error::other)?;
        self.memory.clear();
        self.memory_bytes = 0;
        Ok(())
    }
}

/// Apply sorted changes to sorted entries. A change without a value deletes its entry.
pub(super) fn overlay(
    changes: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    entries: impl Iterator<Item = io::Result<(Bytes, Bytes)>>,
) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> {
    let (mut changes, mut entries) = (changes.peekable(), entries.peekable());
    iter::from_fn(move || {
        loop {
            let order = match (changes.peek(), entries.peek()) {
                (None, _) | (_, Some(Err(_))) => Ordering::Greater,
                (Some(_), None) => Ordering::Less,
                (Some((changed, _)), Some(Ok((key, _)))) => changed.cmp(key),
            };
            match order {
                Ordering::Greater => return entries.next(),
                Ordering::Equal => drop(entries.next()),
                Ordering::Less => {}
            }
            if let (key, Some(value)) = changes.next()? {
                return Some(Ok((key, value)));
            }
        }
    })
}

fn read_error(error: rocksdb::Error) -> io::Error {
    io::Error::other(format!(
        "cannot read the replay's temporary files: {error}; hint: set TMPDIR to another disk, and try again"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_the_disk_is_untouched_below_the_bound() {
        let parent = tempfile::tempdir().unwrap();
        let parents = vec![parent.path().join("missing"), parent.path().to_owned()];
        let mut map = SpillMap::new(100 * (ENTRY_BYTES + 8), parents);
        for number in 0..1_000_u32 {
            let bytes = Bytes::from(number.to_be_bytes());
            map.set(bytes.clone(), Some(bytes));
            assert!(map.memory.len() <= 100);
            assert_eq!(map.disk.is_some(), number >= 100);
        }
        assert_eq!(map.range([0].into()..[1].into()).flatten().count(), 1_000);
    }
}
