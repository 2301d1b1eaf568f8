//! Queues the calls of a contended session. Once a tool has had a conflict, its calls wait for each other instead of
//! wasting runs.
//!
//! Each node queues the calls that it accepted, and the nodes take turns through `leases`. A queue runs in batches,
//! each either a single call or a `pipeline`. It only decides when a call runs: the call still commits and records
//! itself. If a queue closes or a wait times out, the call simply runs unqueued.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_pool::ToolCall;
use snakepit_proto::bridge::ExecuteToolResponse;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::Transactions;
use super::flow_control::{FlowControl, RunReport};
use super::pipeline::{PipelinedCall, STALL_TIMEOUT};
use crate::locks::Locked as _;
use crate::tasks;

/// The maximum number of queues on a node.
const QUEUES_MAX: usize = 1_024;
/// A slower tool would hold up the others, so it isn't queued.
const QUEUED_RUN_TIME_MAX: Duration = Duration::from_millis(50);
/// How long an empty queue stays open, since callers often come straight back.
const IDLE_LINGER: Duration = Duration::from_millis(100);
/// How long a node keeps starting batches before it lets other nodes have the lease.
const LEASE_SLICE: Duration = Duration::from_millis(10);
/// How long a call without a deadline waits in the queue. This is generous, because a call that leaves the queue causes
/// conflicts for the rest.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A queued call.
#[derive(Debug)]
struct Waiter {
    /// When the call first arrived. It keeps this position across reruns.
    since: Instant,
    tool: String,
    /// The local pool in which the call can be pipelined, if any.
    pipeline_pool: Option<String>,
    start: oneshot::Sender<QueuePermit>,
}

/// Permission to run in the current batch. The batch ends when all its permits are released or dropped.
#[derive(Debug)]
pub(crate) struct QueuePermit {
    /// A log index that includes the commits of all earlier batches, or 0 if it is unknown.
    pub(crate) index: u64,
    pub(super) pipelined: Option<PipelinedCall>,
    /// Filled in during the run, and sent to the queue on release.
    pub(crate) report: RunReport,
    reports: mpsc::Sender<RunReport>,
}

impl QueuePermit {
    pub(crate) fn release(mut self, has_failed: bool) {
        self.report.has_failed = has_failed;
        // The channel has capacity for one report per permit.
        let _ = self.reports.try_send(self.report);
    }
}

/// A queued call's claim to a future permit.
#[derive(Debug)]
pub(super) struct Ticket(oneshot::Receiver<QueuePermit>);

impl Ticket {
    /// Waits for the permit. `None` if the wait times out or the queue is closed.
    pub(super) async fn permit(self, call: &ToolCall) -> Option<QueuePermit> {
        let default_deadline = || Instant::now() + WAIT_MAX;
        let deadline = call.deadline.map_or_else(default_deadline, Into::into);
        timeout_at(deadline, self.0).await.ok()?.ok()
    }
}

#[derive(Debug, Default)]
struct SessionQueue {
    waiters: VecDeque<Waiter>,
    /// The tools that have had conflicts. Calls of other tools bypass the queue.
    tools: BTreeSet<String>,
    arrived: Arc<Notify>,
}

/// This node's queues, by session.
#[derive(Debug, Default)]
pub(crate) struct SessionQueues(Mutex<HashMap<String, SessionQueue>>);

impl SessionQueues {
    /// Whether calls of this tool in this session are currently queued.
    pub(crate) fn is_queued(&self, call: &ToolCall) -> bool {
        let has_tool = |queue: &SessionQueue| queue.tools.contains(call.tool());
        self.0.locked().get(call.session_id()).is_some_and(has_tool)
    }

    /// Lets new calls of this tool bypass the session's queue.
    pub(crate) fn stop_queueing(&self, call: &ToolCall) {
        if let Some(queue) = self.0.locked().get_mut(call.session_id()) {
            queue.tools.remove(call.tool());
        }
    }

    fn has_waiters(&self, session_id: &str) -> bool {
        let has_waiters = |queue: &SessionQueue| !queue.waiters.is_empty();
        self.0.locked().get(session_id).is_some_and(has_waiters)
    }

    /// The pool in which the first queued call could start a pipeline.
    fn first_pool(&self, session_id: &str) -> Option<String> {
        let queues = self.0.locked();
        queues
            .get(session_id)?
            .waiters
            .front()?
            .pipeline_pool
            .clone()
    }

    /// Dequeues the first call, and the following ones that can share its pipeline.
    fn take_batch(&self, session_id: &str, count_max: usize) -> Vec<Waiter> {
        let mut queues = self.0.locked();
        let Some(queue) = queues.get_mut(session_id) else {
            return Vec::new();
        };
        queue.waiters.retain(|waiter| !waiter.start.is_closed());
        let Some(first) = queue.waiters.front() else {
            return Vec::new();
        };
        let pool = &first.pipeline_pool;
        let fits = |waiter: &&Waiter| pool.is_some() && waiter.pipeline_pool == *pool;
        let count = queue
            .waiters
            .iter()
            .take(count_max)
            .take_while(fits)
            .count();
        queue.waiters.drain(..count.max(1)).collect()
    }
}

/// The task that drives one queue. Dropping it closes the queue, and any remaining calls run concurrently.
struct QueueTask {
    transactions: Arc<Transactions>,
    session_id: String,
    arrived: Arc<Notify>,
    flow: FlowControl,
}

impl Drop for QueueTask {
    fn drop(&mut self) {
        self.transactions.queues.0.locked().remove(&self.session_id);
    }
}

impl Transactions {
    /// Starts queueing the calls of this tool in this session.
    pub(crate) fn open_queue(self: &Arc<Self>, call: &ToolCall) {
        drop(self.enqueue(call, Instant::now()));
    }

    /// Waits in the session's queue for a job's turn. Jobs are never pipelined. `None` if the queue is closed first.
    pub(crate) async fn wait_in_queue(self: &Arc<Self>, call: &ToolCall) -> Option<QueuePermit> {
        self.enqueue(call, Instant::now())?.permit(call).await
    }

    /// Inserts a call into its session's queue, ordered by `since`, and opens the queue if necessary. `None` if the
    /// node has too many queues.
    pub(super) fn enqueue(self: &Arc<Self>, call: &ToolCall, since: Instant) -> Option<Ticket> {
        let (start, permit) = oneshot::channel();
        let waiter = Waiter {
            since,
            tool: call.tool().to_owned(),
            pipeline_pool: self.pipeline_pool(call),
            start,
        };
        let mut queues = self.queues.0.locked();
        let is_new = !queues.contains_key(call.session_id());
        if is_new && queues.len() == QUEUES_MAX {
            return None;
        }
        let queue = queues.entry(call.session_id().to_owned()).or_default();
        if !queue.tools.contains(call.tool()) {
            queue.tools.insert(call.tool().to_owned());
        }
        let insert_at = queue.waiters.partition_point(|other| other.since <= since);
        queue.waiters.insert(insert_at, waiter);
        let arrived = queue.arrived.clone();
        drop(queues);
        arrived.notify_one();
        if is_new {
            let queue = QueueTask {
                transactions: self.clone(),
                session_id: call.session_id().to_owned(),
                arrived,
                flow: FlowControl::default(),
            };
            tasks::spawn(queue.run());
        }
        Some(Ticket(permit))
    }
}

impl QueueTask {
    async fn run(mut self) {
        let (transactions, session_id) = (self.transactions.clone(), self.session_id.clone());
        // While this guard lives, this node applies log entries as soon as they are committed. Each batch needs that,
        // because it must see the previous batch's commits.
        let _demand = transactions.replica.group.applied_index().follow();
        while self.flow.is_useful() && self.wait_for_calls().await {
            while self.has_work() {
                let lease = transactions.renew_lease(&session_id, false).await;
                let lease = lease.unwrap_or_default();
                let (began, mut index) = (Instant::now(), lease.index);
                while self.has_work() && began.elapsed() < LEASE_SLICE {
                    match self.run_batch(index, lease.is_shared).await {
                        Some(last_commit) => index = index.max(last_commit),
                        // A call must run again, perhaps because of a writer outside the queue. Renew the lease,
                        // because the new one comes with a log index that includes that write.
                        None => break,
                    }
                }
            }
            transactions.renew_lease(&session_id, true).await;
        }
    }

    fn has_work(&self) -> bool {
        self.flow.is_useful() && self.transactions.queues.has_waiters(&self.session_id)
    }

    /// Returns false if no call arrives in time.
    async fn wait_for_calls(&self) -> bool {
        while !self.has_work() {
            if timeout(IDLE_LINGER, self.arrived.notified()).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Runs the next batch on a snapshot that includes `index`. Returns the index of its last commit, or `None` if any
    /// call must run again.
    async fn run_batch(&mut self, index: u64, is_shared: bool) -> Option<u64> {
        let (transactions, session_id) = (&self.transactions, &self.session_id);
        let prefetcher = &transactions.dispatcher.prefetcher;
        let is_applied = index > 0 && prefetcher.wait_until_applied(index).await.is_some();
        let pool = transactions.queues.first_pool(session_id);
        let may_pipeline =
            is_applied && pool.is_some_and(|pool| !transactions.is_faster_elsewhere(&pool));
        let count_max = if may_pipeline { self.flow.window() } else { 1 };
        let waiters = transactions.queues.take_batch(session_id, count_max);
        let count = waiters.len();
        let mut calls = Vec::new().into_iter();
        if let Some(pool) = waiters
            .get(1)
            .and_then(|second| second.pipeline_pool.as_ref())
        {
            let tools = waiters.iter().map(|waiter| &waiter.tool).collect();
            let pipeline = transactions.build_pipeline(session_id, pool, tools, count);
            calls = pipeline.await.into_iter();
        }
        let pipeline = calls.as_slice().first().map(PipelinedCall::pipeline_id);
        let (reports, mut report_receiver) = mpsc::channel(count.max(1));
        for waiter in waiters {
            let (pipelined, reports) = (calls.next(), reports.clone());
            let _ = waiter.start.send(QueuePermit {
                index,
                pipelined,
                report: RunReport::default(),
                reports,
            });
        }
        drop(reports);
        let mut reports = Vec::with_capacity(count);
        while let Ok(Some(report)) = timeout(STALL_TIMEOUT, report_receiver.recv()).await {
            reports.push(report);
        }
        if let Some(pipeline) = pipeline.filter(|_| !report_receiver.is_closed()) {
            tasks::spawn(recall_pipeline(
                transactions.clone(),
                pipeline,
                report_receiver,
            ));
        }
        let last_commit = reports.iter().map(|report| report.index).max();
        let has_failed = reports.iter().any(|report| report.has_failed);
        let was_contended = is_shared || count > 1 || transactions.queues.has_waiters(session_id);
        self.flow.record_batch(reports, was_contended);
        (!has_failed).then(|| last_commit.unwrap_or(0))
    }
}

/// Recalls the calls of a stalled pipeline from their worker. This repeats until all have ended, because a call that is
/// still in the pool's queue reaches the worker later.
async fn recall_pipeline(
    transactions: Arc<Transactions>,
    pipeline: u64,
    mut reports: mpsc::Receiver<RunReport>,
) {
    while !reports.is_closed() {
        transactions.catalog.pools.recall_links(pipeline);
        while let Ok(Some(_)) = timeout(STALL_TIMEOUT, reports.recv()).await {}
    }
}

/// Whether the tool that produced a response is quick enough to be queued.
pub(crate) fn is_fast_enough_to_queue(response: &ExecuteToolResponse) -> bool {
    Duration::from_micros(response.execution_time_us) <= QUEUED_RUN_TIME_MAX
}
