//! Finds the job that keeps crashing a worker which it shares with other work.
//!
//! When a worker dies, nobody knows which of its calls caused it. Jobs that had been lost before become suspects, and are
//! split in half: a worker runs at most half of them, and the others go to another worker or to one extra worker. After the
//! next crash, the half that was hit is split again. The last suspect runs alone in the extra worker, and only there do its
//! losses count towards its limit. So 100 long jobs keep running in parallel, and about seven crashes find the guilty one.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::state::{State, Ticket, Worker};

/// Maximum number of suspects. Those that end on other nodes are never removed, so beyond it the pool forgets all.
const SUSPECTS_MAX: usize = 4_096;
/// How long the extra worker stays after a suspect last asked for it. This covers the first backoffs of a lost job.
const LINGER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Quarantine {
    /// [`Ticket::group_max`] of each suspect, by job id.
    suspects: HashMap<String, usize>,
    /// When a suspect last needed the extra worker.
    wanted_at: Option<Instant>,
}

impl Quarantine {
    pub(super) fn group_max(&self, ticket: &Ticket) -> Option<usize> {
        self.suspects.get(&ticket.job()?.description.id).copied()
    }

    /// A job has run without killing its worker.
    pub(super) fn acquit(&mut self, ticket: &Ticket) {
        if let Some(job) = ticket.job() {
            self.suspects.remove(&job.description.id);
        }
    }

    /// A worker has died while it may have been running these calls.
    pub(super) fn record_crash(&mut self, calls: &[&Ticket]) {
        let jobs = calls
            .iter()
            .filter_map(|ticket| Some((ticket.job()?, ticket.group_max)));
        let mut jobs: Vec<_> = jobs.filter(|(job, _)| job.terms.was_lost).collect();
        if calls.len() > 1 {
            jobs.iter().for_each(|(job, _)| job.excuse_loss());
        }
        // The smallest group is the most suspect one.
        let smallest = jobs.iter().filter_map(|(_, group_max)| *group_max).min();
        jobs.retain(|(_, group_max)| *group_max == smallest);
        if self.suspects.len() > SUSPECTS_MAX {
            self.suspects.clear();
        }
        let group_max = match jobs.len() {
            1 => 0,
            count => count.div_ceil(2),
        };
        for (job, _) in jobs {
            self.suspects.insert(job.description.id.clone(), group_max);
        }
    }
}

impl State {
    /// Whether a job may run beside the calls that a worker has.
    pub(super) fn may_join(&self, worker: &Worker, ticket: &Ticket) -> bool {
        match ticket.group_max {
            None => !worker.is_quarantine,
            // Suspects are not prefetched, so they have such a worker to themselves.
            Some(_) if worker.slots == 1 => true,
            // If the extra worker cannot start, the job must not wait forever.
            Some(0) => {
                worker.running.is_empty() && (worker.is_quarantine || self.start_failure.is_some())
            }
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
        let is_suitable = |worker: &Worker| worker.is_ready() && self.may_join(worker, ticket);
        let has_place = self.workers.iter().any(is_suitable);
        if self.settings.slots > 1 && !self.regular().any(is_suitable) {
            self.quarantine.wanted_at = Some(now);
        }
        has_place
    }

    /// Whether the pool should run its extra worker.
    pub(crate) fn needs_quarantine(&self, now: Instant) -> bool {
        let is_wanted = self
            .quarantine
            .wanted_at
            .is_some_and(|time| now < time + LINGER);
        let is_busy = |worker: &Worker| worker.is_quarantine && !worker.running.is_empty();
        self.settings.size > 0 && !self.draining && (is_wanted || self.workers.iter().any(is_busy))
    }
}
