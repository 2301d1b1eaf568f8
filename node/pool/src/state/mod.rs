//! The calls and workers of one pool. Decides which worker gets which call.
//!
//! This is plain data behind the pool's lock, without IO, tasks or clocks: callers pass `now`. [`State::effects`]
//! collects what must follow outside the lock, such as answers to callers.
//!
//! Calls and jobs wait in one queue, and only this state decides who gets a slot.
//!
//! | Module | |
//! |---|---|
//! | `admission` | Accepts or rejects a call, and ends it on a timeout or a cancellation |
//! | `standing` | Whether a worker may take some work, and otherwise why not |
//! | `dispatch` | The queue, the choice of a worker, prefetch, and recalls |
//! | `first_calls` | Finds the atomic tools that gain nothing from affinity |
//! | `overload` | Starts the newest call first while callers give up in the queue |
//! | `jobs` | Reservations for jobs, and how many jobs the pool can take |
//! | `appends` | Admits the appends of workflows, and queues their answers |
//! | `backlogs` | The load of a large pool, and the lag of its workers |
//! | `slot_waits` | Takes back the slots of workflows that only wait |
//! | `quarantine` | Finds the job that keeps crashing a shared worker |
//! | `circuit` | The circuit breakers of calls |
//! | `outliers` | Keeps work away from a worker in which a tool keeps raising |
//! | `external` | The health and the retirement of workers that the node does not start |
//! | `versions` | Workers whose code differs |
//! | `workers`, `results` | Workers join and leave, and send messages |

mod admission;
mod appends;
mod backlogs;
pub(crate) mod circuit;
mod dispatch;
mod external;
mod first_calls;
mod jobs;
#[cfg(any(test, feature = "model"))]
pub(crate) mod model;
mod outliers;
mod overload;
mod pulse;
mod quarantine;
mod results;
mod slot_waits;
mod standing;
mod starvation;
mod streak;
mod ticket;
mod tool_set;
mod versions;
mod worker;
mod workers;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_proto::bridge::ToolSpec;
use tokio::sync::oneshot;

pub(crate) use self::admission::Timer;
pub(crate) use self::appends::AppendLoad;
use self::backlogs::WorkerLag;
use self::circuit::{Circuit, Circuits};
use self::jobs::Credit;
pub use self::quarantine::FIRST_EMPTYING;
pub(crate) use self::standing::Standing;
use self::starvation::Starvation;
pub use self::ticket::issuer_of_token;
pub(crate) use self::ticket::{ResultSender, Ticket, split_token};
pub use self::tool_set::is_earlier_version;
pub(crate) use self::tool_set::{DistinctSpecs, ToolSet};
pub(crate) use self::worker::Worker;
use crate::call::{CallContext, CallOutcome, CallResult, Elsewhere};
use crate::connection::{Connection, WorkerKey};
use crate::error::CallError;
use crate::kind::PoolKind;
use crate::settings::{Concurrency, PoolSettings};

/// The key of a call, unique on this node. Later calls have higher keys.
pub(crate) type CallKey = u64;
/// The first key. Lower ones are for jobs that go to the front of the queue.
pub(crate) const FIRST_KEY: CallKey = 1 << 48;

/// The assumed duration of a tool that has not run yet.
const AVERAGE_US_DEFAULT: f32 = 10_000.0;
/// The weight of the latest run in the moving average of durations.
const NEWEST_WEIGHT: f32 = 0.125;
/// Maximum number of replaced workers of one place that still finish their calls. Another one is replaced only when one
/// of them has ended.
pub(crate) const REPLACED_MAX: usize = 4;
/// The queue timeout of reservations and jobs. After it, another node can have the job.
pub(crate) const JOB_WAIT_MAX: Duration = Duration::from_millis(500);
/// A worker without a result for this long loses the calls that wait there.
pub(crate) const STALL: Duration = Duration::from_millis(20);

struct Tool {
    spec: ToolSpec,
    /// The pool's estimate of the run time.
    average_us: f32,
    /// The same for the first call of a session in a worker. Only atomic tools have one.
    first_call_us: Option<f32>,
    /// How many of its calls and jobs have succeeded here.
    successes: u64,
    /// Its most consecutive exceptions in a worker that then succeeded again.
    longest_streak: u32,
    /// Whether its latest job could be prefetched. The next one most likely has the same options.
    prefetches_jobs: bool,
    /// How long its latest job took to be claimed.
    claim_time: Duration,
    /// When the claims of its finished jobs would be over if they had been made one after another.
    claims_until: Option<Instant>,
    /// How many of those claims would have followed each other without a gap.
    overlapping_claims: usize,
    /// How many slots share the thread on which it runs.
    slots_per_thread: usize,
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
    pub(crate) kind: PoolKind,
    /// Calls, jobs and reservations that wait for any worker, oldest first.
    waiting: BTreeMap<CallKey, Ticket>,
    /// How many of them belong to jobs. These do not count as queued, because a new call may still find a free slot.
    waiting_jobs: usize,
    /// Calls that wait for the worker of their session, by its id.
    bound: HashMap<String, BTreeMap<CallKey, Ticket>>,
    /// The size of the queued calls, including those that wait for the first worker. Jobs don't count.
    pub(crate) queued_bytes: usize,
    /// Under overload: how long callers wait before they give up.
    patience: Option<Duration>,
    /// Jobs that take part of the pool's capacity without holding a slot.
    credits: HashMap<CallKey, Credit>,
    /// Whether a job has timed out behind calls, and none has got a slot since.
    jobs_are_starved: bool,
    worker_lag: WorkerLag,
    /// When a suspect job last needed the extra worker.
    quarantine_wanted_at: Option<Instant>,
    pub(crate) workers: Vec<Worker>,
    tools: HashMap<String, Tool>,
    circuits: HashMap<String, Circuits>,
    /// How the [troubled tools](Self::troubled_tools) fare on other nodes.
    elsewhere: HashMap<String, Elsewhere>,
    /// The versions that couldn't run their last job of a tool with a rate limit, each with that tool.
    rejections: BTreeSet<(u64, String)>,
    /// The latest chains with their workers, the newest first.
    chains: VecDeque<(u64, WorkerKey)>,
    /// Whether a worker has ever been ready, so that the pool's tools are known.
    pub(crate) started: bool,
    /// For a fleet: the cluster's time when a worker on any node last had these tools.
    pub(crate) tools_ms: u64,
    /// Whether the node claims no jobs now, which external workers should know.
    pub(crate) starts_no_jobs: bool,
    /// Why new workers are unlikely to start soon.
    start_failure: Option<String>,
    /// Whether some workers cannot run some calls, for example while new code or settings are rolled out.
    workers_differ: bool,
    /// Whether the workers have several versions.
    pub(crate) versions_differ: bool,
    /// When the heartbeats of the workers were last checked.
    heartbeats_checked_at: Option<Instant>,
    draining: bool,
    pub(crate) starvation: Starvation,
    /// What must follow the latest changes, without the lock.
    pub(crate) effects: Effects,
}

impl State {
    pub(crate) fn new(settings: Arc<PoolSettings>, kind: PoolKind) -> Self {
        Self {
            settings,
            kind,
            ..Self::default()
        }
    }

    pub(crate) fn has_call(&self, call_id: &str) -> bool {
        self.calls()
            .any(|(_, ticket)| ticket.call.call_id == call_id)
    }

    /// All calls that wait or run, each with the id of its worker if it has one.
    pub(crate) fn calls(&self) -> impl Iterator<Item = (&str, &Ticket)> {
        let bound = self.bound.values().flat_map(BTreeMap::values);
        let waiting = self.waiting.values().chain(bound);
        let held = self.workers.iter().flat_map(|worker| {
            let calls = worker.running.values();
            calls.map(|held| (worker.id.as_str(), &held.ticket))
        });
        let tickets = waiting.map(|ticket| ("", ticket)).chain(held);
        tickets.filter(|(_, ticket)| !ticket.is_reservation())
    }

    pub(crate) fn queued(&self) -> usize {
        let bound: usize = self.bound.values().map(BTreeMap::len).sum();
        bound + self.waiting.len() - self.waiting_jobs
    }

    /// Whether calls wait that more slots or threads would let start. Tools that ask for one thread get no more.
    pub(crate) fn calls_lack_slots(&self) -> bool {
        let has_threads = self.settings.concurrency == Concurrency::Thread;
        let bound = self.bound.values().flat_map(BTreeMap::values);
        let mut calls = self.waiting.values().chain(bound).filter(|it| !it.is_job());
        let is_confined = |tool| has_threads && self.ready().any(|it| it.is_single_thread(tool));
        calls.any(|ticket| !is_confined(ticket.call.tool()))
    }

    pub(crate) fn running(&self) -> usize {
        self.workers.iter().map(Worker::running).sum()
    }

    /// The free slots in which some calls would start at once.
    pub(crate) fn free(&self, now: Instant) -> usize {
        self.regular().map(|worker| worker.usable_slots(now)).sum()
    }

    pub(crate) fn slots(&self) -> usize {
        self.regular().map(|worker| worker.slots).sum()
    }

    /// All workers except the one for suspect jobs.
    fn regular(&self) -> impl Iterator<Item = &Worker> {
        self.workers.iter().filter(|worker| !worker.is_quarantine)
    }

    /// The workers that accept calls, even if they are busy.
    pub(crate) fn ready(&self) -> impl Iterator<Item = &Worker> {
        self.regular().filter(|worker| worker.is_ready())
    }

    /// How many workers are missing, unless new ones are unlikely to start.
    pub(crate) fn loading(&self) -> usize {
        match self.start_failure {
            None => self.settings.size.saturating_sub(self.ready().count()),
            Some(_) => 0,
        }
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
}

/// A call that was assigned to a worker. Only recorded if events have a subscriber.
pub(crate) struct Dispatched {
    pub(crate) queue_time: Duration,
    pub(crate) context: CallContext,
    pub(crate) correlation_id: String,
}

/// What must follow a change of the state, without the lock.
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) answers: Vec<(ResultSender, Result<CallOutcome, CallError>)>,
    /// Reservations that have got a slot.
    pub(crate) granted: Vec<oneshot::Sender<()>>,
    pub(crate) wake: Vec<Arc<Connection>>,
    pub(crate) queue_times: Vec<Duration>,
    /// From admission to answer.
    pub(crate) finished: Vec<(Duration, CallResult)>,
    pub(crate) calls_moved: u64,
    /// Tools whose circuit has changed, with the new circuit.
    pub(crate) circuit_changes: Vec<(String, Circuit)>,
    pub(crate) dispatched: Vec<Dispatched>,
}

impl Effects {
    /// Answer the callers and wake the workers. Call this without the lock.
    pub(crate) fn apply(self) {
        for (reply, answer) in self.answers {
            reply.send(answer);
        }
        for granted in self.granted {
            let _ = granted.send(());
        }
        for connection in self.wake {
            connection.wake();
        }
    }
}

#[cfg(test)]
mod tests;
