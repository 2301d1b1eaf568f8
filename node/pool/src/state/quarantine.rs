//! Finds the job that keeps crashing a worker which it shares with other work.
//!
//! When a worker dies, nobody knows which of its calls caused it. Jobs that had been lost before become suspects, and are
//! split in half: a worker runs at most half of them, and the others go to another worker. After the next crash, the half that was
//! hit is split again. The last suspect runs alone, and only then do its losses count towards its limit. So 100 long jobs keep
//! running in parallel, and about seven crashes find the guilty one. A suspect's group is stored with its job, because its next
//! attempt may run on another node.
//!
//! A node's own pool starts one extra worker for suspects. A fleet can't, so it empties one of its workers for the last suspect.

use std::time::{Duration, Instant};

use crate::job::JobAttempt;
use crate::kind::PoolKind;
use crate::state::standing::Work;
use crate::state::worker::Emptying;
use crate::state::{State, Ticket, Worker};

/// How long the extra worker stays after a suspect last asked for it. This covers the first backoffs of a lost job.
const LINGER: Duration = Duration::from_secs(10);
/// How long a fleet's worker is emptied for a suspect at first.
pub const FIRST_EMPTYING: Duration = Duration::from_secs(300);

/// A worker has died while it may have been running these calls.
pub(super) fn record_crash(calls: &[&Ticket]) {
    let jobs = calls.iter().filter_map(|ticket| ticket.job());
    let jobs: Vec<_> = jobs.filter(|job| job.terms.was_lost).collect();
    // The smallest group is the most suspect one.
    let smallest = jobs.iter().filter_map(|job| job.terms.group_max).min();
    let halved = match jobs
        .iter()
        .filter(|it| it.terms.group_max == smallest)
        .count()
    {
        1 => 0,
        count => count.div_ceil(2),
    };
    for job in jobs {
        let group_max = match job.terms.group_max {
            own if own == smallest => Some(halved),
            own => own,
        };
        job.record_crash(calls.len() > 1, group_max);
    }
}

impl State {
    /// Whether a job may run beside the calls that a worker has.
    pub(super) fn may_join(&self, worker: &Worker, ticket: &Ticket, now: Instant) -> bool {
        match ticket.group_max {
            // If no extra worker can start, the job must not wait forever.
            Some(0) if worker.slots > 1 => {
                let has_no_extra = self.kind.is_external() || self.start_failure.is_some();
                worker.running.is_empty() && (worker.is_quarantine || has_no_extra)
            }
            None | Some(1..) if worker.is_emptying(now) => false,
            None => !worker.is_quarantine,
            // Suspects are not prefetched, so they have such a worker to themselves.
            Some(_) if worker.slots == 1 => true,
            Some(group_max) => {
                let groups = worker
                    .running
                    .values()
                    .filter_map(|held| held.ticket.group_max);
                groups.filter(|other| *other <= group_max).count() < group_max
            }
        }
    }

    /// Whether any worker could run a job when it has a free slot. If a suspect needs the extra worker, this asks for it.
    pub(super) fn has_place_for(&mut self, ticket: &Ticket, now: Instant) -> bool {
        if ticket.group_max.is_none() {
            return true;
        }
        let need = self.need_of(ticket, now);
        let is_suitable = |worker: &Worker| {
            self.standing(worker, &need).obstacle().is_none() && self.may_join(worker, ticket, now)
        };
        let has_place = self.workers.iter().any(is_suitable);
        if self.settings.slots > 1 && !self.regular().any(is_suitable) {
            self.quarantine_wanted_at = Some(now);
        }
        has_place
    }

    /// Whether the pool should run its extra worker.
    pub(crate) fn needs_quarantine(&self, now: Instant) -> bool {
        let is_wanted = self
            .quarantine_wanted_at
            .is_some_and(|time| now < time + LINGER);
        let is_busy = |worker: &Worker| worker.is_quarantine && !worker.running.is_empty();
        self.settings.size > 0 && !self.draining && (is_wanted || self.workers.iter().any(is_busy))
    }

    /// The unused slots of a fleet's workers that run a suspect alone, are being emptied for one, or drain to be restarted.
    pub(crate) fn set_aside_slots(&self, now: Instant) -> usize {
        let workers = self
            .regular()
            .filter(|it| it.is_set_aside(now) || (it.draining && it.is_retiring()));
        workers.map(Worker::free).sum()
    }

    /// Begin to empty a fleet's least busy worker for a job that must run alone, unless one is set aside already.
    ///
    /// The time for that is limited, and a worker with older work isn't chosen, because that may run for hours. The limit grows
    /// with the time that the suspect has `waited`, so that it also gets its turn among long jobs.
    pub(crate) fn empty_worker_for(
        &mut self,
        tool: &str,
        job: &JobAttempt,
        waited: Duration,
        now: Instant,
    ) {
        if self.kind != PoolKind::Fleet
            || job.terms.group_max != Some(0)
            || self.workers.iter().any(|it| it.is_set_aside(now))
        {
            return;
        }
        let limit = FIRST_EMPTYING.max(waited / 2);
        let need = self.need(tool, Work::Job, now);
        let is_eligible = |worker: &&Worker| {
            let mut calls = worker.running.values();
            worker.version == job.terms.version && calls.all(|it| now < it.assigned + limit)
        };
        let chosen = self
            .usable(&need)
            .filter(is_eligible)
            .min_by_key(|it| it.running.len());
        if let Some(worker) = chosen.map(Worker::key).and_then(|key| self.worker_mut(key)) {
            worker.emptying = Some(Emptying {
                job_id: job.id().to_owned(),
                tool: tool.to_owned(),
                until: now + limit,
            });
        }
    }

    /// The id of the job for which a worker is being emptied.
    pub(crate) fn awaited_suspect(&self, now: Instant) -> Option<&str> {
        let worker = self.workers.iter().find(|worker| worker.is_emptying(now))?;
        Some(&worker.emptying.as_ref()?.job_id)
    }

    /// That job no longer needs a worker.
    pub(crate) fn stop_emptying(&mut self, now: Instant) {
        self.workers.iter_mut().for_each(|it| it.emptying = None);
        self.dispatch_waiting(now);
    }
}
