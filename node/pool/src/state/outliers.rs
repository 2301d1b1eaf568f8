//! Outlier detection: keeps a tool's work away from a worker in which it keeps raising.
//!
//! Such a worker fails quickly, so it is always free and would get almost everything. But exceptions may also come from bad
//! inputs or a broken tool. So a *failing* worker is *ejected* only in favour of one that isn't failing, on any node. It gets
//! probes with exponential backoff, and its first success clears it. It is never killed.
//!
//! The other workers may be stuck in long work. So until their successes have confirmed the difference, calls wait for them
//! only briefly. Jobs can wait.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use snakepit_proto::peer::ToolHealth;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::worker as worker_proto;

use crate::call::{CallResult, Elsewhere};
use crate::connection::WorkerKey;
use crate::state::worker::Streak;
use crate::state::{State, Ticket, Worker};

/// A worker is failing after this many consecutive exceptions of a tool. Where bad inputs are common, streaks end by
/// themselves, and it takes twice the longest of those.
const EXCEPTIONS_MIN: u32 = 5;
const EXCEPTIONS_MAX: u32 = 20;
/// The most successes elsewhere between two probes, so that an ejected worker gets one call in twenty. As many confirm it.
const PROBE_SUCCESSES: u64 = 19;
/// The time between two probes doubles from the first to the second, in case the other workers don't take the work.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(10);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(300);

impl Streak {
    fn add_successes(&mut self, count: u64, now: Instant) {
        if count > 0 {
            self.successes += count;
            self.evidence_at = now;
        }
    }

    fn is_probe_due(&self, now: Instant) -> bool {
        let (successes, time) = self.last_call;
        let backoff = 2_u32.saturating_pow(self.exceptions - self.threshold);
        let interval = PROBE_INTERVAL_MAX.min(PROBE_INTERVAL_MIN * backoff);
        self.successes >= successes + successes.clamp(1, PROBE_SUCCESSES) || now >= time + interval
    }
}

impl Worker {
    pub(super) fn failing_streak(&self, tool: &str) -> Option<&Streak> {
        let streak = self.streaks.get(tool);
        streak.filter(|streak| streak.exceptions >= streak.threshold)
    }
}

/// Whether a tool has workers in which it isn't failing.
#[derive(Clone, Copy, Default)]
pub(super) struct Alternatives<'a> {
    tool: &'a str,
    exist: bool,
    /// How long work may wait for their next success. None if it is a job, or they have a free slot.
    wait_max: Option<Duration>,
}

impl Alternatives<'_> {
    /// Leave a call with a short timeout enough time to run in a worker that is in doubt.
    pub(super) fn within_timeout_of(mut self, ticket: &Ticket) -> Self {
        if let Some(wait) = self.wait_max.as_mut().filter(|_| self.exist) {
            *wait = (*wait).min(ticket.deadline.saturating_duration_since(ticket.admitted) / 2);
        }
        self
    }

    /// Whether they get the work instead of this worker.
    pub(super) fn eject(&self, worker: &Worker, now: Instant) -> bool {
        self.exist
            && worker.failing_streak(self.tool).is_some_and(|streak| {
                let is_in_doubt = streak.successes < PROBE_SUCCESSES
                    && self
                        .wait_max
                        .is_some_and(|wait| now >= streak.evidence_at + wait);
                // A job that is being claimed will be the probe.
                let takes_probe = streak.is_probe_due(now) && worker.reserved == 0;
                !is_in_doubt && !takes_probe
            })
    }
}

/// What a worker is chosen for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Job,
    Call,
    /// A call that can't go to another node any more.
    LocalCall,
}

impl Ticket {
    pub(super) fn work(&self) -> Work {
        if self.is_job() {
            Work::Job
        } else if self.call.refuse_if_busy || (self.call.may_move && !self.is_stream()) {
            Work::Call
        } else {
            Work::LocalCall
        }
    }
}

impl State {
    /// All names that a wildcard adapter accepts count as one tool, because callers can invent any number.
    fn tracked_name<'a>(&self, tool: &'a str) -> &'a str {
        if self.offers(tool) { tool } else { ANY_TOOL }
    }

    fn has_streaks(&self) -> bool {
        self.workers.iter().any(|worker| !worker.streaks.is_empty())
    }

    fn ready_for<'a>(&'a self, tool: &'a str) -> impl Iterator<Item = &'a Worker> {
        self.ready().filter(move |worker| worker.offers(tool))
    }

    /// The alternatives among some workers of this node, and on other nodes.
    pub(super) fn alternatives_among<'a, 'b>(
        &self,
        workers: impl Iterator<Item = &'b Worker>,
        tool: &'a str,
        work: Work,
    ) -> Alternatives<'a> {
        if !self.has_streaks() {
            return Alternatives::default();
        }
        let name = self.tracked_name(tool);
        let elsewhere = self.elsewhere.get(name).filter(|_| work != Work::LocalCall);
        let mut exist = elsewhere.is_some_and(|it| it.has_worker);
        let mut have_free_slot = elsewhere.is_some_and(|it| it.has_free_slot);
        for worker in workers.filter(|worker| worker.failing_streak(name).is_none()) {
            exist = true;
            have_free_slot |= worker.free_for(tool) > 0;
        }
        let wait_max = Duration::from_millis(self.settings.queue_timeout_ms / 2);
        Alternatives {
            tool: name,
            exist,
            wait_max: (work != Work::Job && !have_free_slot).then_some(wait_max),
        }
    }

    /// The alternatives in the whole cluster.
    pub(super) fn alternatives<'a>(&self, tool: &'a str, work: Work) -> Alternatives<'a> {
        self.alternatives_among(self.ready_for(tool), tool, work)
    }

    /// The free slots for a tool in workers that aren't ejected. None if all are, in favour of other nodes.
    pub(crate) fn usable_slots(&self, tool: &str, now: Instant) -> Option<usize> {
        let alternatives = self.alternatives(tool, Work::Call);
        let is_usable = |worker: &&Worker| !alternatives.eject(worker, now);
        let has_any = !alternatives.exist || self.ready_for(tool).any(|it| is_usable(&it));
        let usable = self.regular().filter(is_usable);
        has_any.then(|| usable.map(|worker| worker.free_for(tool)).sum())
    }

    /// A worker gets a call. If it is ejected, this is its probe.
    pub(super) fn record_call(&mut self, index: usize, tool: &str, now: Instant) {
        if !self.workers[index].streaks.is_empty() {
            let tool = self.tracked_name(tool);
            if let Some(streak) = self.workers[index].streaks.get_mut(tool) {
                streak.last_call = (streak.successes, now);
            }
        }
    }

    /// A tool has returned or raised in a worker.
    pub(super) fn record_outcome(
        &mut self,
        key: WorkerKey,
        tool: &str,
        result: &worker_proto::Result,
        now: Instant,
    ) {
        let tool = self.tracked_name(tool);
        if result.success {
            let mut ended = 0;
            for worker in self.workers.iter_mut().filter(|it| !it.streaks.is_empty()) {
                if worker.key() == key {
                    ended = worker.streaks.remove(tool).map_or(0, |it| it.exceptions);
                } else if let Some(streak) = worker.streaks.get_mut(tool) {
                    streak.add_successes(1, now);
                }
            }
            if let Some(tool) = self.tools.get_mut(tool) {
                tool.successes += 1;
                tool.longest_streak = tool.longest_streak.max(ended);
            }
            return;
        }
        let longest = self.tools.get(tool).map_or(0, |tool| tool.longest_streak);
        if let Some(worker) = self
            .worker_mut(key)
            .filter(|_| may_be_workers_fault(result))
        {
            let streak = worker.streaks.entry(tool.to_owned()).or_insert(Streak {
                exceptions: 0,
                threshold: longest
                    .saturating_mul(2)
                    .clamp(EXCEPTIONS_MIN, EXCEPTIONS_MAX),
                successes: 0,
                evidence_at: now,
                last_call: (0, now),
            });
            streak.exceptions = streak.exceptions.saturating_add(1);
            if streak.exceptions == streak.threshold {
                streak.evidence_at = now;
            }
        }
    }

    /// The tools whose last call has raised in some worker.
    pub(crate) fn raising_tools(&self) -> BTreeSet<String> {
        let tools = self.workers.iter().flat_map(|it| it.streaks.keys());
        tools.cloned().collect()
    }

    /// Learn how the [raising tools](Self::raising_tools) fare on other nodes.
    pub(crate) fn observe(&mut self, elsewhere: HashMap<String, Elsewhere>, now: Instant) {
        for (tool, streak) in self.workers.iter_mut().flat_map(|it| &mut it.streaks) {
            if let (Some(old), Some(new)) = (self.elsewhere.get(tool), elsewhere.get(tool)) {
                streak.add_successes(new.successes.saturating_sub(old.successes), now);
            }
        }
        if !std::mem::replace(&mut self.elsewhere, elsewhere).is_empty() {
            self.dispatch_waiting(now);
        }
    }

    /// What other nodes need for [`Self::observe`].
    pub(crate) fn tool_health(&self, now: Instant) -> impl Iterator<Item = ToolHealth> {
        self.tools.iter().filter_map(move |(name, tool)| {
            let is_failing = |worker: &Worker| worker.failing_streak(name).is_some();
            let has_failing = self.ready().any(is_failing);
            (has_failing || tool.successes > 0).then(|| {
                let alternatives = self.alternatives(name, Work::Call);
                let ejected = self.regular().filter(|it| alternatives.eject(it, now));
                ToolHealth {
                    tool: name.clone(),
                    successes: tool.successes,
                    is_failing: has_failing && self.ready_for(name).all(is_failing),
                    ejected_slots: ejected.map(|worker| worker.free() as u32).sum(),
                }
            })
        })
    }

    /// The tools that keep raising in a worker although they succeed in others, sorted.
    pub(crate) fn failing_tools(&self, worker: &Worker) -> Vec<String> {
        let is_outlier = |tool: &&String| {
            let streak = worker.failing_streak(tool);
            streak.is_some_and(|it| it.successes > 0) && self.alternatives(tool, Work::Call).exist
        };
        worker.streaks.keys().filter(is_outlier).cloned().collect()
    }
}

/// Suspensions, blocked workflows, conflicts and rejected arguments would be the same in any worker.
fn may_be_workers_fault(result: &worker_proto::Result) -> bool {
    let error = result.error.as_ref();
    CallResult::of_answer(result) == CallResult::Raised
        && !result.outdated
        && error.is_none_or(|error| error.suspension.is_none() && !error.rejects_arguments())
}
