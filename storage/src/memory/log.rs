//! A Raft log in memory.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Mutex;

use crate::log_store::check_follows;
use crate::loss::LogLoss;
use crate::records::{EntryId, LogEntry, VoteRecord};
use crate::sync::lock;
use crate::traits::{Flushed, LogStorage};

/// A Raft log in memory. Writes are complete at once or, with a simulated disk, after [`MemoryLogStore::sync`].
#[derive(Default)]
pub struct MemoryLogStore {
    inner: Mutex<Inner>,
    has_disk: bool,
    /// The log on the simulated disk, which remains after a power failure.
    durable: Mutex<Inner>,
    /// Callbacks of the writes since the last sync.
    callbacks: Mutex<Vec<Flushed>>,
    /// The durable log at its last purge, when RocksDB would have flushed it to tables.
    flushed: Mutex<Inner>,
    /// The sync mark.
    mark: Mutex<u64>,
}

#[derive(Clone, Default)]
struct Inner {
    entries: BTreeMap<u64, LogEntry>,
    purged: Option<EntryId>,
    vote: Option<VoteRecord>,
    committed: Option<EntryId>,
    /// Stands for RocksDB's sequence number.
    syncs: u64,
}

impl Inner {
    fn last(&self) -> Option<EntryId> {
        self.entries
            .last_key_value()
            .map(|(_, entry)| entry.id)
            .or(self.purged)
    }
}

impl MemoryLogStore {
    /// An empty log.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty log with a simulated disk.
    pub fn with_disk() -> Self {
        Self {
            has_disk: true,
            ..Self::default()
        }
    }

    /// Make all writes durable and call their callbacks.
    pub fn sync(&self) {
        let callbacks = std::mem::take(&mut *lock(&self.callbacks));
        if !callbacks.is_empty() {
            lock(&self.inner).syncs += 1;
            let log = lock(&self.inner).clone();
            if log.purged != lock(&self.flushed).purged {
                *lock(&self.flushed) = log.clone();
            }
            *lock(&self.mark) = log.syncs;
            *lock(&self.durable) = log;
            call_all(callbacks);
        }
    }

    /// Call the callbacks of all writes without making them durable. Some disks do this; tests must detect it.
    pub fn lie(&self) {
        call_all(std::mem::take(&mut *lock(&self.callbacks)));
    }

    /// The log after a power failure: everything that was synced.
    pub fn after_power_cut(&self) -> Self {
        let log = if self.has_disk {
            &self.durable
        } else {
            &self.inner
        };
        self.reopen(log)
    }

    /// The log without its WAL.
    pub fn without_wal(&self) -> Self {
        self.reopen(&self.flushed)
    }

    /// What a starting node would find.
    pub fn loss(&self) -> Option<LogLoss> {
        LogLoss::unless_reached(lock(&self.durable).syncs, *lock(&self.mark))
    }

    fn reopen(&self, log: &Mutex<Inner>) -> Self {
        let durable = lock(log).clone();
        Self {
            flushed: Mutex::new(lock(&self.flushed).clone()),
            mark: Mutex::new(*lock(&self.mark)),
            inner: Mutex::new(durable.clone()),
            has_disk: true,
            durable: Mutex::new(durable),
            callbacks: Mutex::default(),
        }
    }

    fn complete(&self, callback: Flushed) {
        if self.has_disk {
            lock(&self.callbacks).push(callback);
        } else {
            callback(Ok(()));
        }
    }
}

fn call_all(callbacks: Vec<Flushed>) {
    for callback in callbacks {
        callback(Ok(()));
    }
}

impl LogStorage for MemoryLogStore {
    fn bounds(&self) -> io::Result<(Option<EntryId>, Option<EntryId>)> {
        let inner = lock(&self.inner);
        Ok((inner.purged, inner.last()))
    }

    fn has_room(&self) -> bool {
        true
    }

    fn append(&self, entries: Vec<LogEntry>, callback: Flushed) -> io::Result<()> {
        {
            let mut inner = lock(&self.inner);
            check_follows(inner.last(), &entries)?;
            inner
                .entries
                .extend(entries.into_iter().map(|entry| (entry.id.index, entry)));
        }
        self.complete(callback);
        Ok(())
    }

    fn truncate_after(&self, last: Option<EntryId>, callback: Flushed) -> io::Result<()> {
        lock(&self.inner)
            .entries
            .retain(|index, _| last.is_some_and(|last| *index <= last.index));
        self.complete(callback);
        Ok(())
    }

    fn purge(&self, last: EntryId, callback: Flushed) -> io::Result<()> {
        {
            let mut inner = lock(&self.inner);
            if inner.purged.is_none_or(|purged| purged.index < last.index) {
                inner.entries.retain(|index, _| *index > last.index);
                inner.purged = Some(last);
            }
        }
        self.complete(callback);
        Ok(())
    }

    fn save_vote(&self, vote: VoteRecord, callback: Flushed) -> io::Result<()> {
        lock(&self.inner).vote = Some(vote);
        self.complete(callback);
        Ok(())
    }

    fn vote(&self) -> io::Result<Option<VoteRecord>> {
        Ok(lock(&self.inner).vote)
    }

    fn save_committed(&self, committed: Option<EntryId>) -> io::Result<()> {
        lock(&self.inner).committed = committed;
        Ok(())
    }

    fn committed(&self) -> io::Result<Option<EntryId>> {
        Ok(lock(&self.inner).committed)
    }

    fn entries(&self, range: RangeInclusive<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        let inner = lock(&self.inner);
        let mut entries = Vec::new();
        let mut bytes = 0;
        if range.is_empty() {
            return Ok(entries);
        }
        for entry in inner.entries.range(range).map(|(_, entry)| entry) {
            if bytes >= bytes_max && !entries.is_empty() {
                break;
            }
            bytes += entry.payload.len();
            entries.push(entry.clone());
        }
        Ok(entries)
    }
}
