//! A sorted map of bytes that spills to a temporary database when it outgrows its memory.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Once, OnceLock};
use std::{io, iter};

use rocksdb::{IteratorMode, ReadOptions};

use super::packed::{Bytes, PackedMap};
use super::scratch::{Scratch, default_parents};
use crate::temporary::{KEPT_FREE_BYTES, free_bytes};

const MEMORY_BYTES_MAX: usize = 64 << 20;

/// A key and its value. Those in memory are borrowed.
pub(super) type Entry<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>);

/// Like a logger, this belongs to the process.
static FALLBACK_NOTES: OnceLock<fn(&str)> = OnceLock::new();

/// Call `notes` the first time that a replay of this process can't use the disk. By default, each one logs a warning.
pub fn on_memory_fallback(notes: fn(&str)) {
    let _ = FALLBACK_NOTES.set(notes);
}

fn report_fallback(error: &io::Error) {
    static FIRST: Once = Once::new();
    let note = format!(
        "the replay continues in memory, because it cannot write temporary files: {error}; to use less memory, set TMPDIR to a disk with more space"
    );
    match FALLBACK_NOTES.get() {
        Some(notes) => FIRST.call_once(|| notes(&note)),
        None => tracing::warn!("{note}"),
    }
}

#[derive(Debug)]
pub(crate) struct SpillMap {
    /// The changes since the last spill. A deletion hides an entry on the disk.
    memory: PackedMap,
    memory_bytes_max: usize,
    parents: Vec<PathBuf>,
    kept_free_bytes: u64,
    disk: Option<Scratch>,
}

impl Default for SpillMap {
    fn default() -> Self {
        Self::with_memory(MEMORY_BYTES_MAX)
    }
}

impl SpillMap {
    /// An empty map that spills into the usual places for temporary files.
    pub(crate) fn with_memory(bytes_max: usize) -> Self {
        Self::new(bytes_max, default_parents())
    }

    /// An empty map that spills into the first of `parents` that is writable and has room.
    pub(super) fn new(memory_bytes_max: usize, parents: Vec<PathBuf>) -> Self {
        Self {
            memory: PackedMap::default(),
            memory_bytes_max,
            parents,
            kept_free_bytes: KEPT_FREE_BYTES,
            disk: None,
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Cow<'_, [u8]>>> {
        match (self.memory.get(key), &self.disk) {
            (Some((_, value)), _) => Ok(value.map(Cow::from)),
            (None, Some(disk)) => Ok(disk.db.get(key).map_err(read_error)?.map(Cow::from)),
            (None, None) => Ok(None),
        }
    }

    /// The entries in a range, in order.
    pub(super) fn range(&self, range: Range<Bytes>) -> impl Iterator<Item = io::Result<Entry<'_>>> {
        let stored = self.on_disk(range.clone());
        let changes = self.memory.starting_at(&range.start);
        overlay(
            changes.take_while(move |(key, _)| **key < *range.end),
            stored,
        )
    }

    fn on_disk(&self, range: Range<Bytes>) -> impl Iterator<Item = io::Result<Entry<'_>>> {
        let entries = self.disk.as_ref().map(|disk| {
            let mut options = ReadOptions::default();
            options.set_iterate_range(range);
            disk.db.iterator_opt(IteratorMode::Start, options)
        });
        entries.into_iter().flatten().map(|entry| {
            let (key, value) = entry.map_err(read_error)?;
            Ok((key.into_vec().into(), value.into_vec().into()))
        })
    }

    /// Write an entry, or delete it.
    pub(crate) fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let may_be_stored = |disk: &Scratch| disk.db.key_may_exist(key);
        if value.is_some() || self.disk.as_ref().is_some_and(may_be_stored) {
            self.insert(key, value);
        } else {
            self.memory.remove(key);
        }
    }

    pub(super) fn clear(&mut self, range: Range<Bytes>) -> io::Result<()> {
        let on_disk = self.on_disk(range.clone());
        let on_disk = on_disk.map(|entry| Ok(entry?.0.into_owned()));
        let on_disk = on_disk.collect::<io::Result<Vec<_>>>()?;
        let in_memory = self.memory.starting_at(&range.start);
        let in_memory = in_memory.map_while(|(key, _)| (*key < *range.end).then(|| key.to_vec()));
        for key in in_memory.collect::<Vec<_>>() {
            self.memory.remove(&key);
        }
        for key in on_disk {
            self.insert(&key, None);
        }
        Ok(())
    }

    fn insert(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.memory.insert(key, value);
        if self.memory.bytes() > self.memory_bytes_max
            && let Err(error) = self.spill()
        {
            // Nothing is lost, and a machine whose disk is full or read-only may well have enough memory.
            self.memory_bytes_max = usize::MAX;
            report_fallback(&error);
        }
    }

    fn spill(&mut self) -> io::Result<()> {
        if self.disk.is_none() {
            self.disk = Some(self.create_scratch()?);
        }
        let disk = self.disk.as_ref().ok_or(io::ErrorKind::NotFound)?;
        self.check_room(disk.path(), disk.bytes())?;
        disk.ingest(&self.memory).map_err(io::Error::other)?;
        self.memory = PackedMap::default();
        Ok(())
    }

    fn create_scratch(&self) -> io::Result<Scratch> {
        let mut problems = Vec::new();
        for parent in &self.parents {
            // This comes before the check, because it deletes the files of interrupted replays.
            let scratch = Scratch::create(parent)
                .map_err(|error| io::Error::other(format!("{}: {error}", parent.display())));
            match scratch.and_then(|scratch| self.check_room(parent, 0).map(|()| scratch)) {
                Ok(scratch) => return Ok(scratch),
                Err(error) => problems.push(error.to_string()),
            }
        }
        Err(io::Error::other(problems.join(", and ")))
    }

    /// Fail unless the disk has room for the entries in memory, and for a compaction that copies everything.
    fn check_room(&self, dir: &Path, stored_bytes: u64) -> io::Result<()> {
        let needed =
            (stored_bytes + 2 * self.memory.bytes() as u64).saturating_add(self.kept_free_bytes);
        let free = free_bytes(dir);
        if free >= needed {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{} has only {} MiB free, which a node on this disk may need",
            dir.display(),
            free >> 20
        )))
    }
}

/// Apply sorted changes to sorted entries. A change without a value deletes its entry.
pub(super) fn overlay<'a, B: Into<Cow<'a, [u8]>> + AsRef<[u8]>>(
    changes: impl Iterator<Item = (B, Option<B>)>,
    entries: impl Iterator<Item = io::Result<Entry<'a>>>,
) -> impl Iterator<Item = io::Result<Entry<'a>>> {
    let (mut changes, mut entries) = (changes.peekable(), entries.peekable());
    iter::from_fn(move || {
        loop {
            let order = match (changes.peek(), entries.peek()) {
                (None, _) | (_, Some(Err(_))) => Ordering::Greater,
                (Some(_), None) => Ordering::Less,
                (Some((changed, _)), Some(Ok((key, _)))) => changed.as_ref().cmp(key),
            };
            match order {
                Ordering::Greater => return entries.next(),
                Ordering::Equal => drop(entries.next()),
                Ordering::Less => {}
            }
            if let (key, Some(value)) = changes.next()? {
                return Some(Ok((key.into(), value.into())));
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

    /// An entry of this size has its own page.
    const VALUE: &[u8] = &[0; 10_000];
    const ROOM_FOR_NINE: usize = 10 * VALUE.len();

    #[test]
    fn memory_is_bounded_and_the_disk_is_untouched_below_the_bound() {
        let parent = tempfile::tempdir().unwrap();
        let parents = vec![parent.path().join("missing"), parent.path().to_owned()];
        let mut map = SpillMap::new(ROOM_FOR_NINE, parents);
        map.kept_free_bytes = 0;
        for number in 0..100_u32 {
            map.set(&number.to_be_bytes(), Some(VALUE));
            assert!(map.memory.starting_at(&[]).count() <= 9);
            assert_eq!(map.disk.is_some(), number >= 9);
        }
        assert_eq!(map.range([0].into()..[1].into()).flatten().count(), 100);
    }

    #[test]
    fn each_spill_leaves_the_reserve_free() {
        // The disk is short of space from the start, or only after some spills.
        for short_from in [0, 50_u32] {
            let parent = tempfile::tempdir().unwrap();
            let parents = vec![parent.path().to_owned()];
            let mut map = SpillMap::new(ROOM_FOR_NINE, parents);
            for number in 0..100_u32 {
                map.kept_free_bytes = if number < short_from { 0 } else { u64::MAX };
                map.set(&number.to_be_bytes(), Some(VALUE));
            }
            let in_memory = map.memory.starting_at(&[]).count();
            assert_eq!(in_memory, 100 - short_from as usize);
            assert_eq!(map.range([0].into()..[1].into()).flatten().count(), 100);
            let directories = std::fs::read_dir(parent.path()).unwrap().count();
            assert_eq!(directories, usize::from(short_from > 0));
        }
    }
}
