//! Decides whether a worker may take new work, and otherwise says why.
//!
//! The choice of a worker, the pool's load, its reports to other nodes, its requests for jobs and `worker ls` all derive from
//! [`State::standing`]. So if a pool reports a free slot, a new call starts at once. Doubts about a worker's health only make it
//! a last resort, which gets the work that no better worker has a free slot for.

use std::time::{Duration, Instant};

use crate::call::Obstacle;
use crate::state::{State, Ticket, Worker};

/// How long work may wait for busy workers after their last success, while a failing worker is idle.
const EVIDENCE_LIFETIME: Duration = Duration::from_secs(5);
/// The same for a job that has failed before. Otherwise, a broken worker would use up the retries of a whole backlog of slow jobs.
const EVIDENCE_LIFETIME_FOR_RETRIES: Duration = Duration::from_secs(3_600);

/// Whether a worker may take some work, apart from having a free slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Usable,
    LastResort(Obstacle),
    Unusable(Obstacle),
}

impl Standing {
    /// What keeps work from starting there, even in a free slot. An unresponsive worker only gets calls for lack of any other.
    pub(crate) fn obstacle(self) -> Option<Obstacle> {
        match self {
            Self::Unusable(obstacle)
            | Self::LastResort(obstacle @ (Obstacle::Silent | Obstacle::Blocked)) => Some(obstacle),
            Self::Usable | Self::LastResort(_) => None,
        }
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

/// Some work, and the alternatives that it has to each worker.
pub(super) struct Need<'a> {
    pub(super) tool: &'a str,
    work: Work,
    /// The only version that may run it; 0 for any.
    version: u64,
    /// If no worker has a call's tool, any may answer that.
    needs_tool: bool,
    /// How long it may wait for busy workers after their last success.
    patience: Duration,
    /// Whether any worker, here or elsewhere, would start it in a free slot.
    has_responsive: bool,
    /// Whether the tool isn't failing in one of those.
    pub(super) has_healthy: bool,
    /// Whether a call can move to such a worker on another node right now. The leader arranges that for jobs.
    can_move: bool,
    now: Instant,
}

impl Worker {
    /// Its standing for any work.
    pub(crate) fn standing(&self, now: Instant) -> Standing {
        // The order to kill stays, even if the cancelled call ends a moment later.
        if self.draining || self.connection.kill_reason.initialized() {
            Standing::Unusable(Obstacle::Draining)
        } else if self.reconnecting {
            Standing::Unusable(Obstacle::Reconnecting)
        } else if self.is_taken {
            Standing::Unusable(Obstacle::Isolating)
        } else if self.is_silent() {
            Standing::Unusable(Obstacle::Silent)
        } else if self.is_emptying(now) {
            Standing::Unusable(Obstacle::Emptying)
        // The quarantine worker is expected to crash.
        } else if self.tainted(now) && !self.is_quarantine {
            Standing::LastResort(Obstacle::Tainted)
        } else {
            Standing::Usable
        }
    }

    /// Whether a call that no other worker may run can be sent now.
    pub(super) fn takes_bound_call(&self, now: Instant) -> bool {
        let obstacle = self.standing(now).obstacle();
        self.free() > 0 && matches!(obstacle, None | Some(Obstacle::Silent))
    }

    /// The free slots in which some calls would start at once.
    pub(crate) fn usable_slots(&self, now: Instant) -> usize {
        self.standing(now).obstacle().map_or(self.free(), |_| 0)
    }
}

impl State {
    /// Work that any version may run.
    pub(super) fn need<'a>(&self, tool: &'a str, work: Work, now: Instant) -> Need<'a> {
        self.need_among(tool, work, 0, now)
    }

    pub(super) fn need_of<'a>(&self, ticket: &'a Ticket, now: Instant) -> Need<'a> {
        let call = &ticket.call;
        if let Some(job) = &call.job {
            let mut need = self.need_among(call.tool(), Work::Job, job.terms.version, now);
            if job.terms.has_failed {
                need.patience = EVIDENCE_LIFETIME_FOR_RETRIES;
            }
            return need;
        }
        let work = match call.refuse_if_busy || (call.may_move && !ticket.is_stream()) {
            true => Work::Call,
            false => Work::LocalCall,
        };
        // If its version has left, the call gets another one's answer instead of a timeout.
        let is_here = call.version != 0 && self.ready().any(|it| it.version == call.version);
        let version = if is_here { call.version } else { 0 };
        let mut need = self.need_among(call.tool(), work, version, now);
        if need.has_healthy {
            // Leave a call enough time to run in a failing worker after all.
            let timeout = ticket.deadline.min(ticket.queue_deadline);
            need.patience = need
                .patience
                .min(timeout.saturating_duration_since(ticket.admitted) / 2);
        }
        need
    }

    fn need_among<'a>(&self, tool: &'a str, work: Work, version: u64, now: Instant) -> Need<'a> {
        let mut need = Need {
            tool,
            work,
            version,
            needs_tool: work == Work::Job
                || (self.workers_differ && self.regular().any(|it| it.offers(tool))),
            patience: EVIDENCE_LIFETIME,
            has_responsive: false,
            has_healthy: false,
            can_move: false,
            now,
        };
        if !self.workers.iter().any(Worker::is_troubled) {
            return need;
        }
        let name = self.tracked_name(tool);
        // Other nodes may lack the version that a call asks for.
        let may_move = work == Work::Job || (work == Work::Call && version == 0);
        let elsewhere = self.elsewhere.get(name).filter(|_| may_move);
        let is_responsive = |it: &&Worker| self.standing(it, &need).obstacle().is_none();
        let (mut has_responsive, mut has_healthy) = (false, false);
        for worker in self.regular().filter(is_responsive) {
            has_responsive = true;
            has_healthy |= worker.failing_streak(name).is_none();
        }
        let has_remote = elsewhere.is_some_and(|it| it.has_worker);
        need.has_responsive = has_responsive || has_remote;
        need.has_healthy = has_healthy || has_remote;
        need.can_move = work == Work::Call && elsewhere.is_some_and(|it| it.has_free_slot);
        need
    }

    /// A worker's standing for some work.
    pub(super) fn standing(&self, worker: &Worker, need: &Need<'_>) -> Standing {
        let (tool, is_job) = (need.tool, need.work == Work::Job);
        // Jobs can wait, but a call's last chance is that the worker recovers before the deadline.
        let unresponsive = |obstacle| match is_job || need.has_responsive {
            true => Standing::Unusable(obstacle),
            false => Standing::LastResort(obstacle),
        };
        if (need.needs_tool && !worker.offers(tool))
            || (need.version != 0 && worker.version != need.version)
            || (is_job && worker.outdated_tools.contains(tool))
        {
            return Standing::Unusable(Obstacle::OtherCode);
        }
        let standing = match worker.standing(need.now) {
            Standing::Unusable(Obstacle::Silent) => return unresponsive(Obstacle::Silent),
            // It is empty, and asks for its suspect. `may_join` keeps other jobs out.
            Standing::Unusable(Obstacle::Emptying) if is_job && worker.awaits_suspect_of(tool) => {
                Standing::Usable
            }
            unusable @ Standing::Unusable(_) => return unusable,
            standing => standing,
        };
        if worker.is_quarantine && !is_job {
            Standing::Unusable(Obstacle::Isolating)
        } else if is_job && !self.takes_jobs(worker) {
            Standing::Unusable(Obstacle::TakesNoJobs)
        } else if worker.is_blocked(tool) {
            unresponsive(Obstacle::Blocked)
        } else if need.has_healthy
            && let Some(streak) = worker.failing_streak(self.tracked_name(tool))
            // A job that is being claimed will be the probe.
            && !(streak.is_probe_due(need.now) && worker.reserved == 0)
        {
            match need.can_move || streak.is_confirmed(need.patience, need.now) {
                true => Standing::Unusable(Obstacle::Failing),
                false => Standing::LastResort(Obstacle::Failing),
            }
        } else {
            standing
        }
    }

    /// Whether the only free slots are in workers that are ejected for a job. Waiting here, it would hold up the jobs that they
    /// may run.
    pub(super) fn has_only_ejected_slots(&self, ticket: &Ticket, now: Instant) -> bool {
        let need = self.need_of(ticket, now);
        let free = self.regular().filter(|it| it.free() > 0);
        let obstacles = Vec::from_iter(free.map(|it| self.standing(it, &need).obstacle()));
        obstacles.contains(&Some(Obstacle::Failing)) && !obstacles.contains(&None)
    }

    /// The workers that would start some work in a free slot.
    pub(super) fn usable<'a>(&'a self, need: &'a Need<'_>) -> impl Iterator<Item = &'a Worker> {
        self.regular()
            .filter(|worker| self.standing(worker, need).obstacle().is_none())
    }

    /// The free slots in which calls of a tool would start at once, or why none can start here.
    pub(crate) fn usable_slots(&self, tool: &str, now: Instant) -> Result<usize, Obstacle> {
        if self.is_circuit_open(tool, now) {
            return Err(Obstacle::CircuitOpen);
        }
        let (need, mut slots) = (self.need(tool, Work::Call, now), Err(Obstacle::NoWorkers));
        for worker in self.regular() {
            slots = match self.standing(worker, &need).obstacle() {
                None => Ok(slots.unwrap_or(0) + worker.free_for(tool)),
                Some(obstacle) => slots.or(Err(obstacle)),
            };
        }
        slots
    }
}
