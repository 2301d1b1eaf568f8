//! Implements openraft's log storage with a [`LogStorage`].

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use openraft::alias::LogIdOf;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use snakepit_storage::{EntryId, Flushed, LogStorage};
use tokio::sync::oneshot;

use crate::disk::Writes;
use crate::read::voted_term::VotedTerm;
use crate::runtime;
use crate::store::convert;
use crate::store::log_size::LogSize;
use crate::types::{Entry, LogId, TypeConfig, Vote};

/// Time between two checks whether the store accepts entries again.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum size of a read for a follower that does not continue the last one.
/// A new leader may have to search for the end of a follower's log, and commits nothing until then.
/// Each step sends entries that the follower usually has.
const PROBE_BYTES_MAX: usize = 1 << 10;

/// The access of openraft to a log store. Cheap to clone.
pub struct RaftLog<L> {
    store: Arc<L>,
    read_bytes_max: usize,
    /// The entry after the last read for a follower. openraft has a clone for each follower.
    next_read: Option<u64>,
    voted_term: VotedTerm,
    size: LogSize,
    pub(crate) writes: Writes,
}

impl<L> RaftLog<L> {
    /// Use `store`. One read for a follower returns at most `read_bytes_max` bytes, or one entry if that is larger.
    pub fn new(store: Arc<L>, read_bytes_max: usize) -> Self {
        Self {
            store,
            read_bytes_max,
            next_read: None,
            voted_term: VotedTerm::default(),
            size: LogSize::new(1 << 20),
            writes: Writes::default(),
        }
    }

    /// Report the size of the log to `size`.
    pub(crate) fn with_size(self, size: LogSize) -> Self {
        Self { size, ..self }
    }

    /// The latest term in which this node may have voted.
    pub(crate) fn voted_term(&self) -> VotedTerm {
        self.voted_term.clone()
    }
}

impl<L> Clone for RaftLog<L> {
    fn clone(&self) -> Self {
        Self {
            store: self.store.clone(),
            read_bytes_max: self.read_bytes_max,
            next_read: None,
            voted_term: self.voted_term.clone(),
            size: self.size.clone(),
            writes: self.writes.clone(),
        }
    }
}

impl<L: LogStorage> RaftLog<L> {
    fn read(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => Some(*end),
            Bound::Excluded(end) => end.checked_sub(1),
            Bound::Unbounded => Some(u64::MAX),
        };
        match end {
            Some(end) if start <= end => self
                .store
                .entries(start..=end, bytes_max)?
                .into_iter()
                .map(convert::from_log)
                .collect(),
            _ => Ok(Vec::new()),
        }
    }
}

/// Start a write and wait until it is on disk.
pub(crate) async fn wait_until_flushed(
    start_write: impl FnOnce(Flushed) -> io::Result<()>,
) -> io::Result<()> {
    let (sender, receiver) = oneshot::channel();
    start_write(Box::new(move |result| {
        let _ = sender.send(result);
    }))?;
    receiver
        .await
        .map_err(|_| io::Error::other("the log's writer has stopped"))?
}

impl<L: LogStorage> RaftLogReader<TypeConfig> for RaftLog<L> {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        self.read(range, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let bytes_max = match self.next_read == Some(start) {
            true => self.read_bytes_max,
            false => self.read_bytes_max.min(PROBE_BYTES_MAX),
        };
        let entries = self.read(start..end, bytes_max)?;
        self.next_read = entries.last().map(|last| last.log_id.index() + 1);
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let record = self.store.vote()?;
        if let Some(record) = &record {
            self.voted_term.raise(record.term);
        }
        Ok(record.map(convert::vote))
    }
}

impl<L: LogStorage> RaftLogStorage<TypeConfig> for RaftLog<L> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (purged, last) = self.store.bounds()?;
        Ok(LogState {
            last_purged_log_id: purged.map(convert::log_id),
            last_log_id: last.map(convert::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let record = convert::vote_record(vote);
        if let Some(saved) = self.store.vote()?.filter(|saved| saved.term > record.term) {
            let (term, later) = (record.term, saved.term);
            return Err(io::Error::other(format!(
                "refusing to vote in term {term} after term {later}"
            )));
        }
        // The term must be raised before other nodes learn of the vote. They do only after it is on disk.
        self.voted_term.raise(record.term);
        let _write = self.writes.start();
        wait_until_flushed(|done| self.store.save_vote(record, done)).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<TypeConfig>>) -> io::Result<()> {
        self.store
            .save_committed(committed.as_ref().map(convert::entry_id))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.store.committed()?.map(convert::log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries = entries
            .into_iter()
            .map(|entry| convert::to_log(&entry))
            .collect::<io::Result<Vec<_>>>()?;
        // Wait, because an error would stop the node although the disk may only be slow.
        while !self.store.has_room() {
            runtime::sleep(ROOM_CHECK_INTERVAL).await;
        }
        let sizes = entries.iter();
        self.size
            .add(sizes.map(|entry| (entry.id.index, entry.payload.len() as u64)));
        let (write, started) = (self.writes.start(), runtime::Instant::now());
        let flushed = move |result| {
            drop(write);
            callback.io_completed(result);
            metrics::histogram!("snakepit_raft_fsync_seconds").record(started.elapsed());
        };
        self.store.append(entries, Box::new(flushed))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let last = last.as_ref().map(convert::entry_id);
        let index = |id: Option<EntryId>| id.map(|id| id.index);
        if let Some(commit) = self.store.committed()?
            && index(last) < Some(commit.index)
        {
            return Err(io::Error::other(format!(
                "refusing to truncate {commit}, which is committed"
            )));
        }
        self.size.truncate_after(index(last));
        let _write = self.writes.start();
        wait_until_flushed(|done| self.store.truncate_after(last, done)).await
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.size.purge(last.index());
        let _write = self.writes.start();
        wait_until_flushed(|done| self.store.purge(convert::entry_id(&last), done)).await
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use snakepit_storage::{LogStore, VoteRecord};

    use super::*;

    fn vote(term: u64) -> Vote {
        convert::vote(VoteRecord {
            term,
            node_id: 2,
            committed: false,
        })
    }

    #[tokio::test]
    async fn neither_a_vote_nor_a_commit_can_be_taken_back() {
        let store = Arc::new(snakepit_storage::MemoryLogStore::new());
        let mut log = RaftLog::new(store, 1);
        log.save_vote(&vote(7)).await.unwrap();
        assert!(log.save_vote(&vote(6)).await.is_err());
        let id = |index| Some(convert::log_id(EntryId { term: 7, index }));
        log.save_committed(id(5)).await.unwrap();
        assert!(log.truncate_after(id(4)).await.is_err());
        log.truncate_after(id(5)).await.unwrap();
    }

    #[tokio::test]
    async fn the_voted_term_is_raised_before_the_vote_is_on_disk_and_survives_a_restart() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = Arc::new(LogStore::open(dir.path()).unwrap());
        let mut log = RaftLog::new(store.clone(), 1);
        let (voted_term, mut second_log) = (log.voted_term(), log.clone());
        assert_eq!(voted_term.get(), 0);
        let (first, second) = (vote(7), vote(8));
        log.save_vote(&first).await.unwrap();
        {
            let mut saving = std::pin::pin!(second_log.save_vote(&second));
            assert_eq!(voted_term.get(), 7);
            let _ = saving
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!(voted_term.get(), 8);
            saving.await.unwrap();
        }

        let mut restarted_log = RaftLog::new(store, 1);
        restarted_log.read_vote().await.unwrap();
        assert_eq!(restarted_log.voted_term().get(), 8);
    }
}
