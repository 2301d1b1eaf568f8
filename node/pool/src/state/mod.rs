//! The calls and workers of one pool. Decides which worker gets which call.
//!
//! This is plain data behind the pool's lock, without IO, tasks or clocks: callers pass `now`. [`State::effects`]
//! collects what must follow outside the lock, such as answers to callers.
//!
//! `workers`: workers join and leave. `admission`: calls come in and get a worker. `results`: what workers send.
//! `jobs`: what is different for attempts of jobs.

mod admission;
mod cancelled;
pub(crate) mod circuit;
mod jobs;
mod results;
mod ticket;
mod worker;
mod workers;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_proto::bridge::ToolSpec;

use self::circuit::{Circuit, Phase};
pub(crate) use self::ticket::{Effects, ResultSender, Ticket, split_token};
pub(crate) use self::worker::{ToolSet, Worker};
use crate::settings::PoolSettings;
use crate::stream::connection::WorkerKey;

/// The key of a call, unique on this node. Later calls have higher keys.
pub(crate) type CallKey = u64;

/// Maximum average duration of a quick tool. Calls of quick tools may wait at a busy worker.
const QUICK_US_MAX: f32 = 1_000.0;
/// The assumed duration of a tool that has not run yet.
const AVERAGE_US_DEFAULT: f32 = 10_000.0;
/// The weight of the latest run in the moving average of durations.
const NEWEST_WEIGHT: f32 = 0.125;
/// Maximum number of chains whose worker is known. The links of a chain arrive together.
const CHAINS_MAX: usize = 64;
/// A worker without a result for this long loses the calls that wait there.
pub(crate) const STALL: Duration = Duration::from_millis(20);

struct Tool {
    spec: ToolSpec,
    average_us: f32,
}

/// The state of a call when it was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CancelResult {
    Ended,
    /// The call was not sent yet and will not run.
    Unsent,
    /// The call is at a worker, which gets a cancel message.
    Running,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) settings: Arc<PoolSettings>,
    /// Waiting calls, by the id of the worker to which they are bound. Empty: any worker.
    waiting: HashMap<String, BTreeMap<CallKey, Ticket>>,
    /// Waiting attempts of jobs. They do not count as queued, because a new call may still find a free slot.
    waiting_jobs: BTreeMap<CallKey, Ticket>,
    pub(crate) workers: Vec<Worker>,
    tools: HashMap<String, Tool>,
    circuits: HashMap<String, Circuit>,
    /// The latest chains with their workers, the newest first.
    chains: VecDeque<(u64, WorkerKey)>,
    /// Whether a worker has ever been ready, so that the pool's tools are known.
    pub(crate) started: bool,
    /// Why new workers are unlikely to start soon.
    start_failure: Option<String>,
    /// Whether some workers cannot run some calls, for example while new code or settings are rolled out.
    workers_differ: bool,
    /// When the heartbeats of the workers were last checked.
    heartbeats_checked_at: Option<Instant>,
    draining: bool,
    /// What must follow the latest changes, without the lock.
    pub(crate) effects: Effects,
}

impl State {
    pub(crate) fn new(settings: Arc<PoolSettings>) -> Self {
        Self {
            settings,
            ..Self::default()
        }
    }

    pub(crate) fn has_call(&self, call_id: &str) -> bool {
        self.calls()
            .any(|(_, ticket)| ticket.call.call_id == call_id)
    }

    /// All calls that wait or run, each with the id of its worker if it has one.
    pub(crate) fn calls(&self) -> impl Iterator<Item = (&str, &Ticket)> {
        let waiting = self.waiting.values().flat_map(BTreeMap::values);
        let waiting = waiting.chain(self.waiting_jobs.values());
        let held = self.workers.iter().flat_map(|worker| {
            let calls = worker.running.values();
            calls.map(|held| (worker.id.as_str(), &held.ticket))
        });
        waiting.map(|ticket| ("", ticket)).chain(held)
    }

    pub(crate) fn queued(&self) -> usize {
        self.waiting.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn running(&self) -> usize {
        self.workers.iter().map(Worker::running).sum()
    }

    pub(crate) fn free(&self) -> usize {
        self.workers.iter().map(Worker::free).sum()
    }

    pub(crate) fn slots(&self) -> usize {
        self.workers.iter().map(|worker| worker.slots).sum()
    }

    /// The workers that accept calls, even if they are busy.
    pub(crate) fn ready(&self) -> impl Iterator<Item = &Worker> {
        let is_ready = |worker: &&Worker| !worker.draining && !worker.reconnecting;
        self.workers.iter().filter(is_ready)
    }

    pub(crate) fn offers(&self, tool: &str) -> bool {
        self.tools.contains_key(tool)
    }

    /// The description of a tool.
    pub(crate) fn spec(&self, tool: &str) -> Option<&ToolSpec> {
        self.tools.get(tool).map(|tool| &tool.spec)
    }

    pub(crate) fn specs(&self) -> impl Iterator<Item = &ToolSpec> {
        self.tools.values().map(|tool| &tool.spec)
    }

    /// The tools whose circuit is open.
    pub(crate) fn open_circuits(&self, now: Instant) -> impl Iterator<Item = &String> {
        let phase = move |circuit: &Circuit| circuit.phase_at(&self.settings, now);
        let open = self.circuits.iter();
        open.filter_map(move |(tool, circuit)| (phase(circuit) == Phase::Open).then_some(tool))
    }

    /// Circuits that are open or half open, by tool.
    pub(crate) fn circuits(&self) -> impl Iterator<Item = (&String, &Circuit)> {
        let circuits = self.circuits.iter();
        circuits.filter(|(_, circuit)| circuit.is_tripped())
    }
}

#[cfg(test)]
mod tests;
