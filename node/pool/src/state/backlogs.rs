//! What a large pool measures, so that the scheduler can limit its backlogs.

use std::time::{Duration, Instant};

use snakepit_proto::capacity::{BACKLOG_RESERVE_RATIO, LargePool};

use crate::kind::PoolKind;
use crate::state::State;
use crate::state::worker::HeldCall;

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
    /// The workers of an offer share their slots among all nodes, so one node cannot keep any free.
    pub(super) fn limits_backlogs(&self) -> bool {
        let slots: usize = self.ready().map(|worker| worker.slots).sum();
        self.settings.limits_backlogs(slots as u32) && self.kind != PoolKind::Offer
    }

    /// None if the pool doesn't limit backlogs.
    pub(super) fn large_pool(&self, slots: u32, now: Instant) -> Option<LargePool> {
        self.limits_backlogs().then(|| LargePool {
            slots,
            workers: self.ready().count() as u32,
            worker_lag: self.worker_lag.get(now),
        })
    }

    /// Whether jobs have no free slots, except for those that a backlog leaves to others.
    pub(super) fn is_short_of_job_slots(&self, now: Instant) -> bool {
        let (slots, jobs) = (self.offered_job_slots(0, now), self.job_count());
        let reserve = 1 + (jobs / (BACKLOG_RESERVE_RATIO as usize - 1)).max(1);
        !self.has_slot_for_job() || (self.limits_backlogs() && jobs + reserve >= slots)
    }
}
