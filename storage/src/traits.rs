//! The storage interfaces for Raft. Each has an implementation with RocksDB and one in memory. One test suite runs
//! against both.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use snakepit_machine::{JobQueue, NodesRow, Outcome, ReadyKey, Row, RowKey};
use snakepit_proto::lineage::HistoryRank;

use crate::records::{
    AppliedState, ApplyEntry, EntryId, LogEntry, NodeAddress, SnapshotRef, VoteRecord,
};
use crate::snapshot::SnapshotManifest;

/// Called once when a write is on disk or has failed.
pub type Flushed = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Start a write to the log, and wait until it is on disk.
pub(crate) fn wait_for_flush(start: impl FnOnce(Flushed) -> io::Result<()>) -> io::Result<()> {
    let (sender, receiver) = mpsc::sync_channel(1);
    start(Box::new(move |result| {
        let _ = sender.send(result);
    }))?;
    receiver.recv().map_err(io::Error::other)?
}

/// Gets the rows of open jobs, queues, timers, attempts, counts and pauses that one write has changed; `None` for deleted
/// ones. It must not call the store.
pub type JobListener = Box<dyn Fn(&[(RowKey, Option<Row>)]) + Send + Sync>;

/// The Raft log with its vote and its marks. Writes are queued in order and flushed in groups. Appended entries can
/// be read at once.
pub trait LogStorage: Send + Sync + 'static {
    /// The last purged entry and the last entry. They are the same if all entries are purged.
    fn bounds(&self) -> io::Result<(Option<EntryId>, Option<EntryId>)>;
    /// Whether the write queue has room. If not, the caller must wait.
    fn has_room(&self) -> bool;
    /// Queue consecutive entries. `callback` is called when they are on disk.
    fn append(&self, entries: Vec<LogEntry>, callback: Flushed) -> io::Result<()>;
    /// Queue the removal of all entries after `last`, or of all entries if `last` is `None`.
    fn truncate_after(&self, last: Option<EntryId>, callback: Flushed) -> io::Result<()>;
    /// Queue the removal of all entries up to and including `last`.
    fn purge(&self, last: EntryId, callback: Flushed) -> io::Result<()>;
    /// Queue the vote.
    fn save_vote(&self, vote: VoteRecord, callback: Flushed) -> io::Result<()>;
    /// The last saved vote.
    fn vote(&self) -> io::Result<Option<VoteRecord>>;
    /// Save the commit mark, the last committed entry. It is written with the next flush.
    fn save_committed(&self, committed: Option<EntryId>) -> io::Result<()>;
    /// The last saved commit mark.
    fn committed(&self) -> io::Result<Option<EntryId>>;
    /// Read entries from the start of a range until they have `bytes_max` bytes, but at least one if there is any.
    fn entries(&self, range: RangeInclusive<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>>;
}

/// The replicated state: events and rows. Entries are applied in log order.
pub trait StateStorage: Send + Sync + 'static {
    /// The last applied entry and the membership.
    fn applied(&self) -> io::Result<AppliedState>;
    /// Time of the last event, milliseconds since 1970; 0 if there is none.
    fn time_ms(&self) -> u64;
    /// The nodes that the cluster shall have, without disk access; `None` before the first
    /// [`ChangeNodes`](snakepit_machine::ChangeNodes).
    fn nodes(&self) -> Option<Arc<NodesRow>>;

    /// The place of the history in its line; `None` while it is unknown.
    fn history_rank(&self) -> Option<HistoryRank> {
        None
    }
    /// Whether the last event was written by a restore. This may read from disk.
    fn is_newly_restored(&self) -> io::Result<bool> {
        Ok(false)
    }
    /// The members of the Raft group at their latest recorded addresses. A node that has moved keeps its old address in
    /// the membership.
    fn member_addresses(&self) -> io::Result<BTreeMap<u64, NodeAddress>> {
        let mut members = self.applied()?.membership.nodes;
        if let Some(row) = self.nodes() {
            for (id, member) in &mut members {
                if let Some(node) = row.known(*id) {
                    *member = node.into();
                }
            }
        }
        Ok(members)
    }
    /// Ids of sessions and of global programs whose deadline is at or before `now_ms`, the earliest first, at most
    /// `limit` each, and fewer sessions if they are large.
    fn due(&self, now_ms: u64, limit: usize) -> io::Result<(Vec<String>, Vec<String>)>;
    /// A row of the latest state.
    fn row(&self, key: &RowKey) -> io::Result<Option<Row>>;
    /// The first `limit` rows in a range of the latest state. Its ends must be keys from [`RowKey::Ready`] to
    /// [`RowKey::Pauses`]. RocksDB steps over each deleted key up to the last of these rows, so keep the range small.
    fn job_index(&self, range: Range<RowKey>, limit: usize) -> io::Result<Vec<(RowKey, Row)>>;
    /// Replace the listener. It is called after each write that concerns it, but not after a snapshot was installed.
    fn on_job_rows(&self, listener: JobListener);

    /// The first jobs in a range of a queue, each as its [`ReadyKey::order`], session and name.
    fn ready_jobs(
        &self,
        queue: &JobQueue,
        range: Range<(u64, String, String)>,
        limit: usize,
    ) -> io::Result<Vec<(u64, String, String)>> {
        let key = |(order, session_id, name)| {
            RowKey::Ready(Box::new(ReadyKey {
                queue: queue.clone(),
                order,
                session_id,
                name,
            }))
        };
        let rows = self.job_index(key(range.start)..key(range.end), limit)?;
        let jobs = rows.into_iter().filter_map(|(key, _)| match key {
            RowKey::Ready(key) => Some((key.order, key.session_id, key.name)),
            _ => None,
        });
        Ok(jobs.collect())
    }
    /// The first queue of a tool and a pool that has jobs, and whose principal comes after `after`: its principal, and the
    /// order of its first job.
    fn next_queue(
        &self,
        tool: &str,
        pool: &str,
        after: Option<&str>,
    ) -> io::Result<Option<(String, u64)>> {
        let start = queue_start(tool, pool, &after.map(successor).unwrap_or_default());
        let end = queue_start(tool, &successor(pool), "");
        Ok(match self.job_index(start..end, 1)?.pop() {
            Some((RowKey::Ready(key), _)) => Some((key.queue.principal, key.order)),
            _ => None,
        })
    }
    /// The first pool after `after` that ready jobs of a tool name, and their number, up to `limit`.
    fn next_named_pool(
        &self,
        tool: &str,
        after: &str,
        limit: usize,
    ) -> io::Result<Option<(String, usize)>> {
        let start = queue_start(tool, &successor(after), "");
        let end = queue_start(&successor(tool), "", "");
        let Some((RowKey::Ready(first), _)) = self.job_index(start..end, 1)?.pop() else {
            return Ok(None);
        };
        let pool = first.queue.pool.clone();
        let jobs = RowKey::Ready(first)..queue_start(tool, &successor(&pool), "");
        Ok(Some((pool, self.job_index(jobs, limit)?.len())))
    }
    /// The tools that have ready jobs. This reads one row for each tool with open jobs, and no queue.
    fn tools_with_ready_jobs(&self) -> io::Result<Vec<String>> {
        let rows = self.job_index(RowKey::ToolJobs(String::new())..RowKey::Pauses, usize::MAX)?;
        let tools = rows.into_iter().filter_map(|row| match row {
            (RowKey::ToolJobs(tool), Row::ToolJobs(jobs)) if jobs.ready > 0 => Some(tool),
            _ => None,
        });
        Ok(tools.collect())
    }
    /// The first timers from `from` on that end at or before `until_ms`: time, session and name.
    fn job_timers(
        &self,
        from: &(u64, String, String),
        until_ms: u64,
        limit: usize,
    ) -> io::Result<Vec<(u64, String, String)>> {
        let start = RowKey::JobTimer(from.0, from.1.clone(), from.2.clone());
        let end = match until_ms.checked_add(1) {
            Some(later_ms) => RowKey::JobTimer(later_ms, String::new(), String::new()),
            None => RowKey::Attempt(String::new()),
        };
        let rows = self.job_index(start..end, limit)?.into_iter();
        let timers = rows.filter_map(|(key, _)| match key {
            RowKey::JobTimer(time_ms, session_id, name) => Some((time_ms, session_id, name)),
            _ => None,
        });
        Ok(timers.collect())
    }
    /// All running attempts: call id, session and name. This steps over the keys of recently ended ones, so it is slow.
    fn attempts(&self) -> io::Result<Vec<(String, String, String)>> {
        let all = RowKey::Attempt(String::new())..RowKey::ToolJobs(String::new());
        let rows = self.job_index(all, usize::MAX)?.into_iter();
        let attempts = rows.filter_map(|row| match row {
            (RowKey::Attempt(call_id), Row::Attempt(job)) => {
                Some((call_id, job.session_id.clone(), job.name.clone()))
            }
            _ => None,
        });
        Ok(attempts.collect())
    }

    /// Apply entries in order, in one atomic write. Returns one list of outcomes per entry.
    fn apply(&self, entries: Vec<ApplyEntry>) -> io::Result<Vec<Vec<Outcome>>>;
    /// Like [`Self::apply`], but returns `None` and changes nothing if it would have to wait for a disk or a lock.
    fn try_apply(&self, entries: &[ApplyEntry]) -> io::Result<Option<Vec<Vec<Outcome>>>>;
    /// Create a durable snapshot of the current state, and delete older ones.
    fn build_snapshot(&self) -> io::Result<SnapshotRef>;
    /// The latest complete snapshot.
    fn current_snapshot(&self) -> io::Result<Option<SnapshotRef>>;
    /// Reuse files that were received for other snapshots and are identical in this one. [`Self::staging`] deletes
    /// the rest.
    fn reuse_received(&self, manifest: &SnapshotManifest) -> io::Result<()>;
    /// Create a folder for receiving a snapshot, on the file system of the state. Files of an interrupted transfer
    /// are kept, so that it can continue.
    fn staging(&self, snapshot_id: &str) -> io::Result<PathBuf>;
    /// The position of an event of this state that a later snapshot, in a received folder, has replaced or lacks. `None` if
    /// there is none, or the events can't be compared.
    fn event_missing_from(&self, _staged: &Path) -> Option<u64> {
        None
    }
    /// Check a received folder against its manifest, and replace the state with it.
    fn install_snapshot(&self, staged: &Path) -> io::Result<SnapshotRef>;
}

/// The lowest key of a queue.
fn queue_start(tool: &str, pool: &str, principal: &str) -> RowKey {
    RowKey::Ready(Box::new(ReadyKey {
        queue: JobQueue {
            tool: tool.to_owned(),
            pool: pool.to_owned(),
            principal: principal.to_owned(),
        },
        ..ReadyKey::default()
    }))
}

/// The first text that comes after another one.
pub(crate) fn successor(text: &str) -> String {
    format!("{text}\0")
}
