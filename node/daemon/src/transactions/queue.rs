//! The line of a busy session. After a conflict, the calls of the tool wait for each other instead of running in vain.
//!
//! Each node has its own line for the calls that it has accepted, and the nodes take `turns`. A line runs in rounds. A round
//! is one call, or a `chain` of calls. The line decides only when a call runs: the call itself commits and records, as always.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_pool::ToolCall;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::SessionQueues;
use super::pace::{Pace, Report};
use super::pipeline::{Link, PATIENCE};
use crate::locks::Locked as _;

/// Maximum number of lines on a node.
const LINES_MAX: usize = 1_024;
/// A tool that runs longer would hold up the others, so it does not use the line.
pub(super) const SLOW: Duration = Duration::from_millis(50);
/// An empty line ends after this time. Callers often come back at once.
const LINGER: Duration = Duration::from_millis(100);
/// After this time, the other nodes get their turn before the next round.
const TURN_TIME: Duration = Duration::from_millis(10);
/// After this time, a call without a deadline leaves the line. It is long, because such a call then disturbs the others.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A call that waits.
#[derive(Debug)]
struct Waiter {
    /// When it came for the first time.
    since: Instant,
    tool: String,
    /// The pool on this node in which it can be a link of a chain.
    chain_pool: Option<String>,
    start: oneshot::Sender<Place>,
}

/// The place of a call in a round. The round ends when all its places are dropped.
#[derive(Debug)]
pub(super) struct Place {
    /// Rows at this log index have the commits of earlier rounds. 0 if it is unknown.
    pub(super) index: u64,
    pub(super) link: Option<Link>,
    reports: mpsc::Sender<Report>,
}

impl Place {
    pub(super) fn leave(self, report: Report) {
        // There is room for one report of each place.
        let _ = self.reports.try_send(report);
    }
}

/// The way of a call to its place.
#[derive(Debug)]
pub(super) struct Waiting(oneshot::Receiver<Place>);

impl Waiting {
    /// `None` if the call has left the line, or the line has ended.
    pub(super) async fn place(self, call: &ToolCall) -> Option<Place> {
        let deadline = call
            .deadline
            .map_or_else(|| Instant::now() + WAIT_MAX, Into::into);
        timeout_at(deadline, self.0).await.ok()?.ok()
    }
}

#[derive(Debug, Default)]
struct Line {
    waiters: VecDeque<Waiter>,
    /// The tools that have had conflicts. Calls of others run side by side.
    tools: BTreeSet<String>,
    arrived: Arc<Notify>,
}

/// The lines of this node, by session.
#[derive(Debug, Default)]
pub(crate) struct Lines(Mutex<HashMap<String, Line>>);

impl Lines {
    /// Whether new calls like this one wait in a line.
    pub(crate) fn is_open_for(&self, call: &ToolCall) -> bool {
        let has_tool = |line: &Line| line.tools.contains(call.tool());
        self.0.locked().get(call.session_id()).is_some_and(has_tool)
    }

    /// New calls like this one no longer wait.
    pub(crate) fn release_tool(&self, call: &ToolCall) {
        if let Some(line) = self.0.locked().get_mut(call.session_id()) {
            line.tools.remove(call.tool());
        }
    }

    fn has_waiters(&self, session_id: &str) -> bool {
        let has_waiters = |line: &Line| !line.waiters.is_empty();
        self.0.locked().get(session_id).is_some_and(has_waiters)
    }

    /// The pool in which the first call could begin a chain.
    fn first_pool(&self, session_id: &str) -> Option<String> {
        self.0
            .locked()
            .get(session_id)?
            .waiters
            .front()?
            .chain_pool
            .clone()
    }

    /// Takes the first call, and those behind it that can be in one chain with it.
    fn take(&self, session_id: &str, count_max: usize) -> Vec<Waiter> {
        let mut lines = self.0.locked();
        let Some(line) = lines.get_mut(session_id) else {
            return Vec::new();
        };
        line.waiters.retain(|waiter| !waiter.start.is_closed());
        let Some(first) = line.waiters.front() else {
            return Vec::new();
        };
        let pool = &first.chain_pool;
        let fits = |waiter: &&Waiter| pool.is_some() && waiter.chain_pool == *pool;
        let count = line.waiters.iter().take(count_max).take_while(fits).count();
        line.waiters.drain(..count.max(1)).collect()
    }
}

/// Ends a line when it is dropped. Calls that still wait then run side by side.
struct OpenLine {
    queues: Arc<SessionQueues>,
    session_id: String,
    arrived: Arc<Notify>,
    pace: Pace,
}

impl Drop for OpenLine {
    fn drop(&mut self) {
        self.queues.lines.0.locked().remove(&self.session_id);
    }
}

impl SessionQueues {
    /// Makes calls like this one wait in a line from now on.
    pub(crate) fn open_line(self: &Arc<Self>, call: &ToolCall) {
        drop(self.join_line(call, Instant::now()));
    }

    /// Puts a call into the line of its session, before those that came after `since`. Opens the line if necessary.
    pub(super) fn join_line(self: &Arc<Self>, call: &ToolCall, since: Instant) -> Option<Waiting> {
        let (start, place) = oneshot::channel();
        let waiter = Waiter {
            since,
            tool: call.tool().to_owned(),
            chain_pool: self.chain_pool(call),
            start,
        };
        let mut lines = self.lines.0.locked();
        let is_new = !lines.contains_key(call.session_id());
        if is_new && lines.len() == LINES_MAX {
            return None;
        }
        let line = lines.entry(call.session_id().to_owned()).or_default();
        if !line.tools.contains(call.tool()) {
            line.tools.insert(call.tool().to_owned());
        }
        let before = line.waiters.partition_point(|other| other.since <= since);
        line.waiters.insert(before, waiter);
        let arrived = line.arrived.clone();
        drop(lines);
        arrived.notify_one();
        if is_new {
            let line = OpenLine {
                queues: self.clone(),
                session_id: call.session_id().to_owned(),
                arrived,
                pace: Pace::default(),
            };
            tokio::spawn(line.run());
        }
        Some(Waiting(place))
    }
}

impl OpenLine {
    async fn run(mut self) {
        let (queues, session_id) = (self.queues.clone(), self.session_id.clone());
        // Each round needs the commits of the one before it at once.
        let _demand = queues.replica.group.applied_index().follow();
        while self.pace.is_useful() && self.wait_for_calls().await {
            while self.has_work() {
                let turn = queues.next_turn(&session_id, false).await;
                let turn = turn.unwrap_or_default();
                let (began, mut index) = (Instant::now(), turn.index);
                while self.has_work() && began.elapsed() < TURN_TIME {
                    match self.run_round(index, turn.is_shared).await {
                        Some(last_commit) => index = index.max(last_commit),
                        // The next turn has an index that covers the other writer.
                        None => break,
                    }
                }
            }
            queues.next_turn(&session_id, true).await;
        }
    }

    fn has_work(&self) -> bool {
        self.pace.is_useful() && self.queues.lines.has_waiters(&self.session_id)
    }

    /// Returns false if no call comes in time.
    async fn wait_for_calls(&self) -> bool {
        while !self.has_work() {
            if timeout(LINGER, self.arrived.notified()).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Runs the next calls on rows that have this index. Returns the index of their last commit, unless one has failed.
    async fn run_round(&mut self, index: u64, is_shared: bool) -> Option<u64> {
        let (queues, session_id) = (&self.queues, &self.session_id);
        let has_rows = index > 0 && queues.prefetcher.wait_for_rows(index).await.is_some();
        let pool = queues.lines.first_pool(session_id);
        let may_chain = has_rows && pool.is_some_and(|pool| !queues.is_quicker_elsewhere(&pool));
        let count_max = if may_chain { self.pace.links() } else { 1 };
        let waiters = queues.lines.take(session_id, count_max);
        let count = waiters.len();
        let mut links = Vec::new().into_iter();
        if let Some(pool) = waiters.get(1).and_then(|second| second.chain_pool.as_ref()) {
            let tools = waiters.iter().map(|waiter| &waiter.tool).collect();
            let chain = queues.make_chain(session_id, pool, tools, count);
            links = chain.await.into_iter();
        }
        let chain = links.as_slice().first().map(Link::chain);
        let (reports, mut received) = mpsc::channel(count.max(1));
        for waiter in waiters {
            let (link, reports) = (links.next(), reports.clone());
            let _ = waiter.start.send(Place {
                index,
                link,
                reports,
            });
        }
        drop(reports);
        let mut reports = Vec::with_capacity(count);
        while let Ok(Some(report)) = timeout(PATIENCE, received.recv()).await {
            reports.push(report);
        }
        if let Some(chain) = chain.filter(|_| !received.is_closed()) {
            tokio::spawn(dissolve(queues.clone(), chain, received));
        }
        let last_commit = reports.iter().map(|report| report.index).max();
        let has_failed = reports.iter().any(|report| report.has_failed);
        let had_rivals = is_shared || count > 1 || queues.lines.has_waiters(session_id);
        self.pace.learn(reports, had_rivals);
        (!has_failed).then(|| last_commit.unwrap_or(0))
    }
}

/// Recalls the links of a slow chain until all have ended. One that is still in the pool's queue reaches its worker later.
async fn dissolve(queues: Arc<SessionQueues>, chain: u64, mut reports: mpsc::Receiver<Report>) {
    while !reports.is_closed() {
        queues.pools.recall_links(chain);
        while let Ok(Some(_)) = timeout(PATIENCE, reports.recv()).await {}
    }
}
