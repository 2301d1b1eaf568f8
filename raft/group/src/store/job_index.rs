//! What a node remembers of the rows of jobs. RocksDB scans over deleted keys, and these rows are deleted all the time. So
//! the node follows their changes instead of searching them. Waiting and ready jobs are only on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_machine::{AttemptRow, JobRow, Row, RowKey};
use snakepit_storage::StateStorage;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::job_usage::{ClusterUsage, PoolId, Usage};
use super::job_watch::JobWatchers;
use crate::runtime::{self, Instant, lock};

/// Maximum number of changes of queues that wait for the finder. With more, it reads the queues again.
const QUEUE_CHANGES_MAX: usize = 65_536;
/// How long the row of an attempt may outlast the answer to its end. A follower applies the end later.
const END_LAG_MAX: Duration = Duration::from_secs(1);

/// The place of a job among the timers or in a queue: its time or position, its session, and its name.
pub(crate) type Place = (u64, String, String);

/// The first of all places with this time or position.
pub(crate) fn first_place(number: u64) -> Place {
    (number, String::new(), String::new())
}

/// The row of a job that has not ended.
pub(crate) fn open_job(
    store: &impl StateStorage,
    session_id: &str,
    name: &str,
) -> io::Result<Option<Arc<JobRow>>> {
    let key = RowKey::Job(session_id.to_owned(), name.to_owned());
    Ok(match store.row(&key)? {
        Some(Row::Job(job)) => Some(job),
        _ => None,
    })
}

/// An attempt that has not ended.
#[derive(Clone, Debug)]
pub(crate) struct OpenAttempt {
    pub(crate) call_id: String,
    pub(crate) row: Arc<AttemptRow>,
}

/// Follows the rows of jobs in a store.
#[derive(Debug)]
pub(crate) struct JobIndex {
    known: Mutex<Known>,
    changes: watch::Sender<()>,
    has_timers: Notify,
    pub(crate) watchers: JobWatchers,
}

#[derive(Debug, Default)]
struct Known {
    /// The attempts of all nodes, by call id. The slots of the cluster limit their number.
    attempts: BTreeMap<String, Arc<AttemptRow>>,
    usage: ClusterUsage,
    /// The tools that have ready jobs.
    ready_tools: BTreeSet<String>,
    /// The slots that eager starts have taken since the finder last asked, by node and pool.
    taken_slots: BTreeMap<(u64, String), u32>,
    /// The attempts that this process claims or runs, by call id.
    held: BTreeMap<String, Held>,
    /// No timer comes before this.
    timers_from: Place,
    /// The changed rows of queues, and whether each exists. `None` if they are not collected.
    queue_changes: Option<Vec<(RowKey, bool)>>,
}

#[derive(Debug)]
struct Held {
    ended: CancellationToken,
    stopped: CancellationToken,
    lease_end: Instant,
    released: Option<Instant>,
}

impl Known {
    fn end_attempt(&mut self, call_id: &str) {
        self.attempts.remove(call_id);
        self.usage.remove(call_id);
        if let Some(held) = self.held.get(call_id) {
            held.ended.cancel();
            if held.released.is_some() {
                self.held.remove(call_id);
            }
        }
    }

    /// Follow the row of a job whose attempt, if it has one, was already added.
    fn update_job(&mut self, job: &JobRow) {
        let Some(call_id) = job.attempt_id() else {
            return;
        };
        if let Some(attempt) = self.attempts.get(call_id) {
            self.usage.add(call_id, attempt, job);
        }
        if let Some(held) = self.held.get(call_id).filter(|_| job.is_stopped()) {
            held.stopped.cancel();
        }
    }

    fn attempts_from<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = OpenAttempt> + 'a {
        let following = self.attempts.range(prefix.to_owned()..);
        following
            .take_while(move |(call_id, _)| call_id.starts_with(prefix))
            .map(|(call_id, row)| OpenAttempt {
                call_id: call_id.clone(),
                row: row.clone(),
            })
    }
}

impl JobIndex {
    /// Follow a store that applies no entries at the moment.
    pub(crate) fn follow(store: &impl StateStorage) -> io::Result<Arc<Self>> {
        let index = Arc::new(Self {
            known: Mutex::default(),
            changes: watch::Sender::new(()),
            has_timers: Notify::new(),
            watchers: JobWatchers::default(),
        });
        index.reload(store)?;
        let listener = index.clone();
        store.on_job_rows(Box::new(move |rows| listener.record(rows)));
        Ok(index)
    }

    /// Begin again, because a snapshot has replaced the rows.
    pub(crate) fn reload(&self, store: &impl StateStorage) -> io::Result<()> {
        let (mut attempts, mut jobs) = (BTreeMap::new(), Vec::new());
        for (call_id, ..) in store.attempts()? {
            if let Some(Row::Attempt(row)) = store.row(&RowKey::Attempt(call_id.clone()))? {
                jobs.extend(open_job(store, &row.session_id, &row.name)?);
                attempts.insert(call_id, row);
            }
        }
        let ready_tools = store.tools_with_ready_jobs()?;
        let has_jobs = !attempts.is_empty() || !ready_tools.is_empty();
        let mut known = lock(&self.known);
        known.ready_tools = ready_tools.into_iter().collect();
        for call_id in Vec::from_iter(known.attempts.keys().cloned()) {
            if !attempts.contains_key(&call_id) {
                known.end_attempt(&call_id);
            }
        }
        known.attempts = attempts;
        for job in &jobs {
            known.update_job(job);
        }
        (known.timers_from, known.queue_changes) = (first_place(0), None);
        drop(known);
        self.watchers.wake_all();
        self.has_timers.notify_one();
        if has_jobs {
            self.changes.send_replace(());
        }
        Ok(())
    }

    fn record(&self, rows: &[(RowKey, Option<Row>)]) {
        let (mut known, mut has_changed) = (lock(&self.known), false);
        for (key, row) in rows {
            has_changed |= matches!(key, RowKey::Ready(_) | RowKey::Attempt(_) | RowKey::Pauses);
            match (key, row) {
                (RowKey::Attempt(call_id), Some(Row::Attempt(row))) => {
                    known.attempts.insert(call_id.clone(), row.clone());
                }
                (RowKey::Attempt(call_id), _) => known.end_attempt(call_id),
                (RowKey::ToolJobs(tool), Some(Row::ToolJobs(jobs))) if jobs.ready > 0 => {
                    known.ready_tools.insert(tool.clone());
                }
                (RowKey::ToolJobs(tool), _) => _ = known.ready_tools.remove(tool),
                (RowKey::JobTimer(time_ms, ..), Some(_)) if *time_ms <= known.timers_from.0 => {
                    known.timers_from = first_place(*time_ms);
                    self.has_timers.notify_one();
                }
                (RowKey::Ready(..), _) => match &mut known.queue_changes {
                    Some(changes) if changes.len() < QUEUE_CHANGES_MAX => {
                        changes.push((key.clone(), row.is_some()));
                    }
                    changes => *changes = None,
                },
                _ => {}
            }
        }
        for (key, row) in rows {
            if let (RowKey::Job(..), Some(Row::Job(job))) = (key, row) {
                known.update_job(job);
            }
        }
        drop(known);
        self.watchers.wake(rows.iter().map(|(key, _)| key));
        if has_changed {
            self.changes.send_replace(());
        }
    }

    pub(crate) fn has_ready_jobs(&self) -> bool {
        !lock(&self.known).ready_tools.is_empty()
    }

    pub(crate) fn has_ready_jobs_of(&self, tool: &str) -> bool {
        lock(&self.known).ready_tools.contains(tool)
    }

    /// Whether this process claims or runs more jobs than any of these nodes runs.
    pub(crate) fn is_busier_than_any(&self, nodes: &[u64]) -> bool {
        let known = lock(&self.known);
        let load = |node: &u64| -> usize {
            let pools = known.usage.pools.iter().filter(|(pool, _)| pool.0 == *node);
            pools.map(|(_, usage)| usage.jobs() as usize).sum()
        };
        nodes.iter().any(|node| known.held.len() > load(node))
    }

    /// The jobs that a pool has claimed.
    pub(crate) fn usage(&self, pool: &PoolId) -> Usage {
        let usage = lock(&self.known).usage.pools.get(pool).cloned();
        usage.unwrap_or_default()
    }

    /// On the leader: note that a pool uses a slot for an eager start, so its pending request for jobs has less room.
    pub(crate) fn record_taken_slot(&self, node: u64, pool: &str) {
        let slots = &mut lock(&self.known).taken_slots;
        *slots.entry((node, pool.to_owned())).or_default() += 1;
    }

    /// The slots that were recorded since the last call.
    pub(crate) fn drain_taken_slots(&self) -> BTreeMap<(u64, String), u32> {
        std::mem::take(&mut lock(&self.known).taken_slots)
    }

    /// Signals each write that changes queues, attempts or pauses.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// The changes of queues since the last call; `None` if they are unknown. Later ones are collected if `collect` is set.
    pub(crate) fn take_queue_changes(&self, collect: bool) -> Option<Vec<(RowKey, bool)>> {
        let next = collect.then(Vec::new);
        std::mem::replace(&mut lock(&self.known).queue_changes, next)
    }

    /// Wait until there may be a timer. Only one task may wait.
    pub(crate) async fn until_timers(&self) {
        while lock(&self.known).timers_from.0 == u64::MAX {
            self.has_timers.notified().await;
        }
    }

    /// The place from which to search, if a timer may be due. The caller must then call [`Self::lower_timers`]. So timers
    /// that are written during the search are not missed.
    pub(crate) fn take_timers(&self, now_ms: u64) -> Option<Place> {
        let from = &mut lock(&self.known).timers_from;
        (from.0 <= now_ms).then(|| std::mem::replace(from, first_place(u64::MAX)))
    }

    /// Record that there may be timers from this place on.
    pub(crate) fn lower_timers(&self, place: Place) {
        let from = &mut lock(&self.known).timers_from;
        if place.0 < from.0 {
            *from = place;
        }
    }

    /// The attempts of all nodes.
    pub(crate) fn attempts(&self) -> Vec<OpenAttempt> {
        lock(&self.known).attempts_from("").collect()
    }

    /// Wait until there is an attempt whose call id begins with this text.
    pub(crate) async fn until_attempt(&self, prefix: &str) {
        let exists = || lock(&self.known).attempts_from(prefix).next().is_some();
        let mut changes = self.changes();
        while !exists() && changes.changed().await.is_ok() {}
    }

    /// The attempts with this prefix that this process does not hold.
    pub(crate) fn orphans(&self, prefix: &str) -> Vec<OpenAttempt> {
        let mut known = lock(&self.known);
        let is_recent = |released: Instant| released.elapsed() < END_LAG_MAX;
        known
            .held
            .retain(|_, held| held.released.is_none_or(is_recent));
        let attempts = known.attempts_from(prefix);
        attempts
            .filter(|attempt| !known.held.contains_key(&attempt.call_id))
            .collect()
    }

    /// Note an attempt before it is claimed.
    pub(crate) fn hold(self: &Arc<Self>, call_id: String, lease_end: Instant) -> Hold {
        let (ended, stopped) = (CancellationToken::new(), CancellationToken::new());
        let held = Held {
            ended: ended.clone(),
            stopped: stopped.clone(),
            lease_end,
            released: None,
        };
        lock(&self.known).held.insert(call_id.clone(), held);
        Hold {
            index: self.clone(),
            call_id,
            ended,
            stopped,
        }
    }

    /// Extend the leases that have not ended. The leader may be giving up the other attempts at this moment.
    pub(crate) fn extend_leases(&self, until: Instant) {
        let mut known = lock(&self.known);
        let now = Instant::now();
        for held in known.held.values_mut() {
            if held.lease_end > now {
                held.lease_end = held.lease_end.max(until);
            }
        }
    }
}

/// While this exists, an attempt belongs to this process.
pub(crate) struct Hold {
    index: Arc<JobIndex>,
    pub(crate) call_id: String,
    /// Cancelled when this node applies the end of the attempt.
    pub(crate) ended: CancellationToken,
    /// Cancelled when this node applies the request to stop its job.
    pub(crate) stopped: CancellationToken,
}

impl Hold {
    /// The end of the lease, if it is still to come. Until then, no leader gives up the attempt.
    pub(crate) fn lease_end(&self) -> Option<Instant> {
        let known = lock(&self.index.known);
        let end = known.held.get(&self.call_id)?.lease_end;
        (end > Instant::now()).then_some(end)
    }

    /// Wait until the lease has ended.
    pub(crate) async fn lease_over(&self) {
        while let Some(end) = self.lease_end() {
            runtime::sleep_until(end).await;
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut known = lock(&self.index.known);
        if !known.attempts.contains_key(&self.call_id) {
            known.held.remove(&self.call_id);
        } else if let Some(held) = known.held.get_mut(&self.call_id) {
            held.released = Some(Instant::now());
        }
    }
}
