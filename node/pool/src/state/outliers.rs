//! Outlier detection: keeps a tool's work away from a worker in which it keeps raising.
//!
//! Such a worker fails quickly, so it is always free and would get almost everything. But bad inputs look just the same until
//! the tool succeeds elsewhere. For each tool, a worker is in one of these states:
//!
//! | State | When | It gets |
//! |---|---|---|
//! | Healthy | Its [`Streak`] is short, or every other worker is failing too | Its share |
//! | In doubt | It is failing, without recent successes elsewhere | What the others have no free slot for, and probes |
//! | Ejected | It is failing, and the tool has just succeeded elsewhere, or often | Only probes, with exponential backoff |
//!
//! Its first success makes it healthy again. It is never killed.

use std::collections::{BTreeSet, HashMap};
use std::time::Instant;

use snakepit_proto::peer::ToolHealth;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::worker as worker_proto;

use crate::call::{CallResult, Elsewhere};
use crate::connection::WorkerKey;
use crate::state::standing::Work;
use crate::state::streak::Streak;
use crate::state::{State, Worker};

impl Worker {
    pub(super) fn failing_streak(&self, tool: &str) -> Option<&Streak> {
        self.streaks.get(tool).filter(|streak| streak.is_failing())
    }
}

impl State {
    /// All names that a wildcard adapter accepts count as one tool, because callers can invent any number.
    pub(super) fn tracked_name<'a>(&self, tool: &'a str) -> &'a str {
        if self.offers(tool) { tool } else { ANY_TOOL }
    }

    /// A worker gets a call. If it is ejected, this is its probe.
    pub(super) fn record_call(&mut self, index: usize, tool: &str, now: Instant) {
        if !self.workers[index].streaks.is_empty() {
            let tool = self.tracked_name(tool);
            if let Some(streak) = self.workers[index].streaks.get_mut(tool) {
                streak.record_call(now);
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
            let streak = worker.streaks.entry(tool.to_owned());
            let streak = streak.or_insert_with(|| Streak::new(longest, now));
            streak.exceptions = streak.exceptions.saturating_add(1);
        }
    }

    /// The tools whose last call has raised in some worker, or whose event loop is blocked there.
    pub(crate) fn troubled_tools(&self) -> BTreeSet<String> {
        let workers = self.workers.iter();
        let tools = workers.flat_map(|it| it.streaks.keys().chain(&it.blocked_tools));
        tools.cloned().collect()
    }

    /// Learn how the [troubled tools](Self::troubled_tools) fare on other nodes.
    pub(crate) fn observe(&mut self, elsewhere: HashMap<String, Elsewhere>, now: Instant) {
        for (tool, streak) in self.workers.iter_mut().flat_map(|it| &mut it.streaks) {
            if let (Some(old), Some(new)) = (self.elsewhere.get(tool), elsewhere.get(tool)) {
                streak.add_successes(new.successes.saturating_sub(old.successes), now);
            }
        }
        let previous = std::mem::replace(&mut self.elsewhere, elsewhere);
        if !previous.is_empty() || !self.elsewhere.is_empty() {
            self.recall_from_blocked(now);
            self.dispatch_waiting(now);
        }
    }

    /// What other nodes need to know about each tool, beyond [`Self::free`].
    pub(crate) fn tool_health(&self, now: Instant) -> impl Iterator<Item = ToolHealth> {
        let free = self.free(now);
        self.tools.iter().filter_map(move |(name, tool)| {
            let is_failing = |worker: &Worker| worker.failing_streak(name).is_some();
            let has_failing = self.ready().any(is_failing);
            let unusable = free - self.usable_slots(name, now).unwrap_or(0);
            (has_failing || tool.successes > 0 || unusable > 0).then(|| ToolHealth {
                tool: name.clone(),
                successes: tool.successes,
                is_failing: has_failing
                    && self.ready().filter(|it| it.offers(name)).all(is_failing),
                ejected_slots: unusable as u32,
            })
        })
    }

    /// The tools that keep raising in a worker although they succeed in others, sorted.
    pub(crate) fn failing_tools(&self, worker: &Worker, now: Instant) -> Vec<String> {
        let is_outlier = |tool: &&String| {
            let streak = worker.failing_streak(tool);
            streak.is_some_and(Streak::has_been_probed)
                && self.need(tool, Work::Call, now).has_healthy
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
