//! The Raft log in RocksDB.
//!
//! Callers change the log in memory and queue the change. The writer thread writes all queued changes and syncs once
//! (`writer.rs`). Reads include queued changes: new entries come from memory, older ones from disk.

mod columns;
mod live_wal;
mod mark;
mod queue;
mod read;
mod recover;
mod writer;

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;

use rocksdb::DB;

use self::live_wal::LiveWal;
pub(crate) use self::mark::SyncMark;
use self::queue::{Change, LogState};
pub(crate) use self::read::StoppedLog;
use crate::error::invalid_input;
use crate::identity::DataDir;
use crate::records::{EntryId, LogEntry, VoteRecord};
use crate::rocks;
use crate::sync::lock;
use crate::traits::{Flushed, LogStorage, wait_for_flush};

/// Size of the queued payloads at which callers have to wait, in bytes.
const QUEUE_BYTES_MAX: usize = 256 << 20;
/// Number of queued writes at which callers have to wait.
const QUEUE_WRITES_MAX: usize = 65_536;
/// Bytes after which a batch is complete, so that the time of a flush does not grow with the queue.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// Bytes of flushed entries that stay in memory for replication and for applying. More would not help, because an
/// entry is used soon or not at all. Memory that is reused quickly also stays mapped, and partly in the processor's
/// cache.
const TAIL_BYTES_MAX: usize = 16 << 20;
/// The same for a log without writes.
const IDLE_TAIL_BYTES_MAX: usize = 1 << 20;
/// Memory that an entry uses besides its payload, in bytes; a high estimate.
const ENTRY_OVERHEAD_BYTES: usize = 96;
/// Maximum number of entries that are deleted one by one. A longer range is deleted with one range tombstone.
const DELETE_ONE_BY_ONE_MAX: u64 = 64;

/// Shared by the callers and the writer thread.
struct Shared {
    db: DB,
    state: Mutex<LogState>,
    work_available: Condvar,
}

impl Shared {
    /// Read the state of the log in an open instance.
    fn new(db: DB) -> io::Result<Self> {
        Ok(Self {
            state: Mutex::new(recover::recover(&db)?),
            db,
            work_available: Condvar::new(),
        })
    }

    /// Tell the writer about queued work. A busy writer finds it by itself, which saves a system call.
    fn wake_writer(&self, mut state: MutexGuard<'_, LogState>) {
        let is_idle = std::mem::take(&mut state.is_writer_idle);
        // Otherwise the writer would wake up only to wait for this lock.
        drop(state);
        if is_idle {
            self.work_available.notify_one();
        }
    }
}

/// The Raft log of one node. Dropping it flushes queued writes. Callbacks run on the writer thread and must not
/// block. If a method returns an error, its callback is not called.
pub struct LogStore {
    shared: Arc<Shared>,
    writer: Option<JoinHandle<()>>,
    live_wal: Mutex<LiveWal>,
}

impl LogStore {
    /// Open the log in a data directory, or create it. This accepts the log as it is, and resets its sync mark, so a node must
    /// call [`loss::check`](crate::loss::check) first.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the log is damaged, `Unsupported` if this build does not support its format.
    pub fn open(data: &Path) -> io::Result<Self> {
        let data = DataDir::new(data);
        let path = data.raft();
        crate::identity::make_dir(&path)?;
        let db = columns::open(&path)?;
        if !recover::has_format(&db)? {
            recover::write_format(&db)?;
        }
        let shared = Arc::new(Shared::new(db)?);
        let mark = SyncMark::create(&data, shared.db.latest_sequence_number())?;
        let writer_shared = Arc::clone(&shared);
        let writer = std::thread::Builder::new()
            .name("raft-log-writer".into())
            .spawn(move || writer::run(&writer_shared, mark))?;
        Ok(Self {
            shared,
            writer: Some(writer),
            live_wal: Mutex::new(LiveWal::new(&path)),
        })
    }

    /// Write all queued changes to tables, so that the log needs no WAL until its next write.
    pub fn flush(&self) -> io::Result<()> {
        wait_for_flush(|flushed| self.append(Vec::new(), flushed))?;
        columns::flush(&self.shared.db)
    }

    /// What has happened to the WAL, if it was deleted or truncated. Its writes are then only in memory, until [`Self::flush`]
    /// saves them and starts a new WAL.
    pub fn wal_damage(&self) -> io::Result<Option<String>> {
        lock(&self.live_wal).damage(&self.shared.db)
    }

    /// Free the memory that many writes have filled. Returns whether RocksDB had much.
    pub fn release_memory(&self) -> io::Result<bool> {
        let mut state = lock(&self.shared.state);
        // Otherwise some entries are only in memory.
        if state.is_writer_idle && !state.has_work() {
            let flushed = state.writes;
            state.tail.evict(flushed, IDLE_TAIL_BYTES_MAX);
        }
        drop(state);
        let db = &self.shared.db;
        let column = |name| columns::handle(db, name);
        rocks::flush_write_buffers(db, &[column(columns::LOG)?, column(columns::META)?])
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        lock(&self.shared.state).closing = true;
        self.shared.work_available.notify_one();
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

/// Check that entries are consecutive and follow the log, and that their terms never decrease.
pub(crate) fn check_follows(last: Option<EntryId>, entries: &[LogEntry]) -> io::Result<()> {
    let mut previous = last;
    for entry in entries {
        if let Some(previous) = previous
            && (previous.index.checked_add(1) != Some(entry.id.index)
                || entry.id.term < previous.term)
        {
            return Err(invalid_input(format_args!(
                "{} does not follow {previous}",
                entry.id
            )));
        }
        previous = Some(entry.id);
    }
    Ok(())
}

impl LogStorage for LogStore {
    fn bounds(&self) -> io::Result<(Option<EntryId>, Option<EntryId>)> {
        let state = lock(&self.shared.state);
        Ok((state.purged, state.last))
    }

    fn has_room(&self) -> bool {
        lock(&self.shared.state).has_room()
    }

    fn append(&self, entries: Vec<LogEntry>, callback: Flushed) -> io::Result<()> {
        let mut state = lock(&self.shared.state);
        check_follows(state.last, &entries)?;
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            state.push(None, callback)?;
            self.shared.wake_writer(state);
            return Ok(());
        };
        let (first, last) = (first.id.index, last.id);
        let write = state.push(Some(Change::Append(entries.clone())), callback)?;
        if state.last == state.purged {
            state.first = first;
        }
        state.last = Some(last);
        for entry in entries {
            state.tail.push(write, entry);
        }
        self.shared.wake_writer(state);
        Ok(())
    }

    fn truncate_after(&self, last: Option<EntryId>, callback: Flushed) -> io::Result<()> {
        let mut state = lock(&self.shared.state);
        let new_last = last.max(state.purged);
        let change = match state.last {
            Some(end) if new_last.is_none_or(|new_last| end.index > new_last.index) => {
                Some(Change::Truncate {
                    after: new_last.map(|new_last| new_last.index),
                    last: end.index,
                })
            }
            _ => None,
        };
        let removes_entries = change.is_some();
        state.push(change, callback)?;
        if removes_entries {
            state.truncations += 1;
            state
                .tail
                .truncate_after(new_last.map(|new_last| new_last.index));
            state.last = new_last;
        }
        self.shared.wake_writer(state);
        Ok(())
    }

    fn purge(&self, last: EntryId, callback: Flushed) -> io::Result<()> {
        let mut state = lock(&self.shared.state);
        if state
            .purged
            .is_some_and(|purged| purged.index >= last.index)
        {
            state.push(None, callback)?;
        } else {
            let first = state.first;
            state.push(
                Some(Change::Purge {
                    first,
                    through: last,
                }),
                callback,
            )?;
            state.tail.purge(last.index);
            state.purged = Some(last);
            state.first = last.index.saturating_add(1);
            if state.last.is_none_or(|end| end.index <= last.index) {
                state.last = Some(last);
            }
        }
        self.shared.wake_writer(state);
        Ok(())
    }

    fn save_vote(&self, vote: VoteRecord, callback: Flushed) -> io::Result<()> {
        let mut state = lock(&self.shared.state);
        state.push(Some(Change::Vote(vote)), callback)?;
        state.vote = Some(vote);
        self.shared.wake_writer(state);
        Ok(())
    }

    fn vote(&self) -> io::Result<Option<VoteRecord>> {
        Ok(lock(&self.shared.state).vote)
    }

    fn save_committed(&self, committed: Option<EntryId>) -> io::Result<()> {
        let mut state = lock(&self.shared.state);
        state.committed_dirty |= state.committed != committed;
        state.committed = committed;
        Ok(())
    }

    fn committed(&self) -> io::Result<Option<EntryId>> {
        Ok(lock(&self.shared.state).committed)
    }

    fn entries(&self, range: RangeInclusive<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        read::entries(&self.shared, range, bytes_max)
    }
}
