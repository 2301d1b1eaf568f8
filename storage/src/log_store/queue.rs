//! The state of the log, and the queue of the writer thread.

use std::collections::VecDeque;
use std::io;

use super::{BATCH_BYTES_MAX, ENTRY_OVERHEAD_BYTES, QUEUE_BYTES_MAX, QUEUE_WRITES_MAX};
use crate::records::{EntryId, LogEntry, VoteRecord};
use crate::traits::Flushed;

/// One change of the log on disk.
#[derive(Debug)]
pub(super) enum Change {
    Append(Vec<LogEntry>),
    /// Remove the entries above `after`, up to `last`, the last entry of the log.
    Truncate {
        after: Option<u64>,
        last: u64,
    },
    /// Remove the entries up to and including `through`. `first` is the lowest index that can exist.
    Purge {
        first: u64,
        through: EntryId,
    },
    Vote(VoteRecord),
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Self::Append(entries) => entries
                .iter()
                .map(|entry| entry.payload.len() + ENTRY_OVERHEAD_BYTES)
                .sum(),
            Self::Truncate { .. } | Self::Purge { .. } | Self::Vote(_) => ENTRY_OVERHEAD_BYTES,
        }
    }
}

/// A queued change. Without a change, only the callback is called, after all earlier writes.
pub(super) struct Write {
    pub change: Option<Change>,
    pub callback: Flushed,
    bytes: usize,
}

/// The log as callers see it, and the queue.
#[derive(Default)]
pub(super) struct LogState {
    pub purged: Option<EntryId>,
    pub last: Option<EntryId>,
    /// Lowest index that can exist on disk.
    pub first: u64,
    pub vote: Option<VoteRecord>,
    pub committed: Option<EntryId>,
    /// Whether the commit mark has changed since it was last written.
    pub committed_dirty: bool,
    pub tail: Tail,
    /// Number of truncations. A read compares it to detect that the log was truncated meanwhile.
    pub truncations: u64,
    pub closing: bool,
    /// Whether the writer thread waits for work, and nobody has woken it.
    pub is_writer_idle: bool,
    queue: VecDeque<Write>,
    queue_bytes: usize,
    /// Number of the last write that was queued.
    pub writes: u64,
}

/// Writes that go to disk together.
pub(super) struct Batch {
    pub writes: Vec<Write>,
    /// Number of the last write in the batch.
    pub last_write: u64,
    /// The commit mark, if it has to be written.
    pub committed: Option<Option<EntryId>>,
}

impl LogState {
    /// Queue a write and return its number. Fails if the log is closed.
    pub(super) fn push(&mut self, change: Option<Change>, callback: Flushed) -> io::Result<u64> {
        if self.closing {
            return Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the raft log is closed",
            ));
        }
        let bytes = change.as_ref().map_or(0, Change::bytes);
        self.queue_bytes += bytes;
        self.writes += 1;
        self.queue.push_back(Write {
            change,
            callback,
            bytes,
        });
        Ok(self.writes)
    }

    /// Whether callers may queue more. The last write may exceed the limits.
    pub(super) fn has_room(&self) -> bool {
        self.closing || (self.queue.len() < QUEUE_WRITES_MAX && self.queue_bytes < QUEUE_BYTES_MAX)
    }

    pub(super) fn has_work(&self) -> bool {
        !self.queue.is_empty() || (self.closing && self.committed_dirty)
    }

    /// Take the next batch: all queued writes, up to [`BATCH_BYTES_MAX`].
    pub(super) fn take(&mut self) -> Batch {
        let mut writes = Vec::with_capacity(self.queue.len());
        let mut bytes = 0;
        while bytes < BATCH_BYTES_MAX
            && let Some(write) = self.queue.pop_front()
        {
            bytes += write.bytes;
            writes.push(write);
        }
        self.queue_bytes -= bytes;
        // The commit mark may name an entry that is still queued, so it is written with the last queued write.
        let is_drained = self.queue.is_empty();
        let committed =
            (is_drained && std::mem::take(&mut self.committed_dirty)).then_some(self.committed);
        Batch {
            last_write: self.writes - self.queue.len() as u64,
            writes,
            committed,
        }
    }
}

/// Consecutive entries, each with the number of its write.
#[derive(Debug, Default)]
pub(super) struct Tail {
    entries: VecDeque<(u64, LogEntry)>,
    bytes: usize,
}

impl Tail {
    /// Index of the oldest entry in memory.
    pub(super) fn first(&self) -> Option<u64> {
        self.entries.front().map(|(_, entry)| entry.id.index)
    }

    pub(super) fn push(&mut self, write: u64, entry: LogEntry) {
        self.bytes += memory_bytes(&entry);
        self.entries.push_back((write, entry));
    }

    /// Drop the entries above an index, or all entries if it is `None`.
    pub(super) fn truncate_after(&mut self, last: Option<u64>) {
        while let Some((_, entry)) = self.entries.back()
            && last.is_none_or(|last| entry.id.index > last)
        {
            self.bytes -= memory_bytes(entry);
            self.entries.pop_back();
        }
    }

    /// Drop the entries up to and including an index.
    pub(super) fn purge(&mut self, last: u64) {
        while let Some((_, entry)) = self.entries.front()
            && entry.id.index <= last
        {
            self.bytes -= memory_bytes(entry);
            self.entries.pop_front();
        }
    }

    /// Drop the oldest flushed entries while the entries have more than `bytes_max` bytes.
    pub(super) fn evict(&mut self, flushed_write: u64, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some((write, entry)) = self.entries.front()
            && *write <= flushed_write
        {
            self.bytes -= memory_bytes(entry);
            self.entries.pop_front();
        }
    }

    pub(super) fn get(&self, index: u64) -> Option<&LogEntry> {
        let offset = index.checked_sub(self.first()?)?;
        self.entries
            .get(usize::try_from(offset).ok()?)
            .map(|(_, entry)| entry)
    }
}

fn memory_bytes(entry: &LogEntry) -> usize {
    entry.payload.len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_mark_is_written_after_its_entry() {
        let mut state = LogState::default();
        for index in 1..=2 {
            let entry = LogEntry {
                id: EntryId { term: 1, index },
                payload: vec![0; BATCH_BYTES_MAX].into(),
            };
            let change = Some(Change::Append(vec![entry]));
            state.push(change, Box::new(|_| {})).unwrap();
        }
        state.committed = Some(EntryId { term: 1, index: 2 });
        state.committed_dirty = true;
        assert_eq!(state.take().committed, None, "entry 2 is not on disk yet");
        assert_eq!(state.take().committed, Some(state.committed));
    }
}
