//! What a large pool does so that one tool's backlog leaves room for other work.
//!
//! A tool leaves one slot free for every 19 that its jobs hold. So a single backlog gets 95% of the slots, several backlogs
//! still leave some, and the last slots go to the tools that hold the fewest. The pool also measures how far its workers lag,
//! by which the job runner paces its claims.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::job::SLOT_SHARES;
use crate::state::worker::HeldCall;
use crate::state::{State, Worker};

/// A tool with this many slots never takes the last one, so that a second backlog doesn't use up the reserve of the first.
const SEVERAL_SLOTS: u32 = 4;
/// Pacing always allows this many jobs of a tool per worker, which keep it busy while most of them wait for commits.
const FLOOR_PER_WORKER: u32 = 8;
/// A job that ran this many times longer than it waited reports no lag, because its wait was long ago.
const STALE_FACTOR: u32 = 100;
/// How long the lag counts without a new result.
const LAG_LIFETIME: Duration = Duration::from_secs(2);

/// The moving average of the time that jobs spend in a worker before and after their function.
#[derive(Default)]
pub(super) struct WorkerLag(Option<(Duration, Instant)>);

impl WorkerLag {
    pub(super) fn get(&self, now: Instant) -> Duration {
        let recent = self.0.filter(|(_, time)| now < *time + LAG_LIFETIME);
        recent.map_or(Duration::ZERO, |(lag, _)| lag)
    }

    pub(super) fn record(&mut self, held: &HeldCall, ran: Duration, now: Instant) {
        // Quick jobs wait in a worker on purpose, and some failures report no duration.
        if !held.ticket.is_job() || held.quick || ran.is_zero() {
            return;
        }
        let mut lag = now
            .saturating_duration_since(held.assigned)
            .saturating_sub(ran);
        if ran > lag * STALE_FACTOR {
            lag = Duration::ZERO;
        }
        self.0 = Some(((self.get(now) * 3 + lag) / 4, now));
    }
}

impl State {
    /// External workers share their slots among all nodes, so one node cannot keep any free.
    fn limits_backlogs(&self) -> bool {
        let slots: usize = self.ready().map(|worker| worker.slots).sum();
        self.settings.backlog_reserve(slots as u32) > 0
            && !self.workers.iter().any(Worker::is_external)
    }

    /// The shares that pacing must allow each tool. None if the pool isn't paced.
    pub(super) fn pacing_floor(&self) -> Option<u32> {
        let workers = self.ready().count().max(2) as u32;
        self.limits_backlogs()
            .then_some(workers * FLOOR_PER_WORKER * SLOT_SHARES)
    }

    /// How much of the `free` shares a tool may take, for the tools that have jobs and may not take all.
    pub(super) fn large_tools(
        &self,
        taken: &BTreeMap<&str, u32>,
        free: u32,
    ) -> BTreeMap<String, u32> {
        let mut rooms = BTreeMap::new();
        if self.limits_backlogs() {
            for (tool, held) in taken {
                // The slots that no other tool holds, including the one for calls.
                let reserve = self
                    .settings
                    .backlog_reserve((held + free) / SLOT_SHARES + 1);
                let reserve = reserve.max(u32::from(*held >= SEVERAL_SLOTS * SLOT_SHARES));
                if reserve > 0 {
                    rooms.insert(
                        (*tool).to_owned(),
                        free.saturating_sub(reserve * SLOT_SHARES),
                    );
                }
            }
        }
        rooms
    }

    /// Whether the only free slots are those that a tool must leave to others.
    pub(super) fn is_at_reserve(&self, tool: &str, now: Instant) -> bool {
        // Counting the jobs of each tool takes a while, and only matters in a pool that is nearly full.
        let slots = self.offered_job_slots(now);
        self.job_count() + self.settings.backlog_reserve(slots as u32 + 1) as usize >= slots
            && self.limits_backlogs()
            && self
                .job_capacity(now)
                .is_some_and(|it| it.large_tools.get(tool) == Some(&0))
    }
}
