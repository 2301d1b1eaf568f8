//! Reads entries: recent ones from memory, older ones from disk.

use std::io;
use std::ops::RangeInclusive;

use rocksdb::{Direction, IteratorMode, ReadOptions};

use super::queue::LogState;
use super::{Shared, columns};
use crate::codec::{keys, log_entry};
use crate::error::{damaged, rocksdb_error};
use crate::identity::DataDir;
use crate::records::{EntryId, LogEntry, VoteRecord};
use crate::sync::lock;

/// How often an entry may be missing on disk, because the log was truncated or purged during the read.
const GAPS_MAX: usize = 8;

pub(super) fn entries(
    shared: &Shared,
    range: RangeInclusive<u64>,
    bytes_max: usize,
) -> io::Result<Vec<LogEntry>> {
    let mut buffer = EntryBuffer {
        entries: Vec::new(),
        bytes: 0,
        bytes_max,
    };
    let mut truncations = None;
    let mut missing = 0;
    let mut gaps = 0;
    while gaps < GAPS_MAX {
        let disk_range = {
            let state = lock(&shared.state);
            let truncated = truncations.is_some_and(|previous| previous != state.truncations);
            if truncated && !buffer.entries.is_empty() {
                return Ok(buffer.entries);
            }
            truncations = Some(state.truncations);
            match buffer.read_from_memory(&state, &range) {
                Some(disk_range) => disk_range,
                None => return Ok(buffer.entries),
            }
        };
        if let Some(index) = read_from_disk(shared, disk_range, &mut buffer)? {
            missing = index;
            gaps += 1;
        }
    }
    Err(damaged(format_args!(
        "entry {missing} is missing from the raft log"
    )))
}

struct EntryBuffer {
    entries: Vec<LogEntry>,
    bytes: usize,
    bytes_max: usize,
}

impl EntryBuffer {
    fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max && !self.entries.is_empty()
    }

    fn push(&mut self, entry: LogEntry) {
        self.bytes += entry.payload.len();
        self.entries.push(entry);
    }

    /// Add the next entries of a range if they are in memory. Returns the range that must be read from disk first, or
    /// `None` if the result is complete.
    fn read_from_memory(
        &mut self,
        state: &LogState,
        range: &RangeInclusive<u64>,
    ) -> Option<RangeInclusive<u64>> {
        let start = match self.entries.last() {
            Some(entry) => entry.id.index.saturating_add(1),
            None => (*range.start()).max(state.first),
        };
        let end = (*range.end()).min(state.last?.index);
        // If the next entry was purged after the previous one was read, there is none to add.
        if start < state.first || start > end || state.last == state.purged || self.is_full() {
            return None;
        }
        let first_in_memory = state.tail.first().unwrap_or(u64::MAX);
        if start < first_in_memory {
            return Some(start..=end.min(first_in_memory - 1));
        }
        for index in start..=end {
            match state.tail.get(index) {
                Some(entry) if !self.is_full() => self.push(entry.clone()),
                _ => break,
            }
        }
        None
    }
}

/// Read a range from disk. Returns the index of the first missing entry.
fn read_from_disk(
    shared: &Shared,
    range: RangeInclusive<u64>,
    buffer: &mut EntryBuffer,
) -> io::Result<Option<u64>> {
    let column = columns::handle(&shared.db, columns::LOG)?;
    let mut options = ReadOptions::default();
    if let Some(end) = range.end().checked_add(1) {
        options.set_iterate_upper_bound(keys::number(end));
    }
    let start = keys::number(*range.start());
    let mode = IteratorMode::From(&start, Direction::Forward);
    let mut items = shared.db.iterator_cf_opt(column, options, mode);
    for index in range {
        if buffer.is_full() {
            return Ok(None);
        }
        let Some(item) = items.next() else {
            return Ok(Some(index));
        };
        let (key, value) = item.map_err(rocksdb_error("read the raft log"))?;
        if keys::decode_number("log entry", &key)? != index {
            return Ok(Some(index));
        }
        buffer.push(log_entry::decode(index, &value)?);
    }
    Ok(None)
}

/// Maximum size of the entries that are read at once, in bytes.
const READ_BYTES: usize = 8 << 20;

/// The Raft log of a stopped node, opened read-only.
pub(crate) struct StoppedLog(Shared);

impl StoppedLog {
    /// Open the log in a data directory. The caller has the lock of the directory.
    pub(crate) fn open(data: &DataDir) -> io::Result<Self> {
        Shared::new(columns::open_read_only(&data.raft())?).map(Self)
    }

    /// Open what is left of a log that has lost writes. It may have gaps.
    pub(crate) fn salvage(data: &DataDir) -> io::Result<Self> {
        Shared::new(columns::salvage(&data.raft())?).map(Self)
    }

    /// The last entry.
    pub(crate) fn last(&self) -> Option<EntryId> {
        lock(&self.0.state).last
    }

    pub(crate) fn vote(&self) -> Option<VoteRecord> {
        lock(&self.0.state).vote
    }

    /// The last entry that is known to be committed.
    pub(crate) fn committed(&self) -> Option<EntryId> {
        let state = lock(&self.0.state);
        state.committed.max(state.purged)
    }

    /// The entry at an index. If that was purged, the last purged entry.
    pub(crate) fn entry_near(&self, index: u64) -> Option<EntryId> {
        let purged = lock(&self.0.state).purged;
        let stored = || Some(entries(&self.0, index..=index, 0).ok()?.first()?.id);
        purged.filter(|id| id.index >= index).or_else(stored)
    }

    /// Read the next entries after an applied one. Empty if there are none, or if those of this log were never committed:
    /// then the applied entry has replaced the one with its index. A gap fails a whole batch, so a log that `may_have_gaps`
    /// is read entry by entry.
    pub(crate) fn after(
        &self,
        applied: Option<EntryId>,
        may_have_gaps: bool,
    ) -> io::Result<Vec<LogEntry>> {
        let first = match applied {
            None => 0,
            Some(applied) => {
                let same_index = entries(&self.0, applied.index..=applied.index, 0)?;
                if same_index.first().is_some_and(|entry| entry.id != applied) {
                    return Ok(Vec::new());
                }
                applied.index.saturating_add(1)
            }
        };
        let bytes_max = if may_have_gaps { 0 } else { READ_BYTES };
        let entries = entries(&self.0, first..=u64::MAX, bytes_max)?;
        match entries.first() {
            Some(next) if next.id.index != first => Err(damaged(format_args!(
                "entry {first} is missing from the raft log"
            ))),
            _ => Ok(entries),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries 1 to 5 were read from disk. Then the log was purged up to entry 20.
    #[test]
    fn a_purge_ends_the_result() {
        let id = |index| EntryId { term: 1, index };
        let mut buffer = EntryBuffer {
            entries: Vec::new(),
            bytes: 0,
            bytes_max: 1_000,
        };
        let mut state = LogState::default();
        (state.first, state.last) = (1, Some(id(30)));
        assert_eq!(buffer.read_from_memory(&state, &(1..=30)), Some(1..=30));
        for index in 1..=5 {
            buffer.push(LogEntry {
                id: id(index),
                payload: Default::default(),
            });
        }
        assert_eq!(buffer.read_from_memory(&state, &(1..=30)), Some(6..=30));
        (state.first, state.purged) = (21, Some(id(20)));
        assert_eq!(buffer.read_from_memory(&state, &(1..=30)), None);
        assert_eq!(buffer.entries.len(), 5);
    }
}
