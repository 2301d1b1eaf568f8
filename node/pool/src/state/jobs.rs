//! Capacity for jobs. A job reserves capacity, is claimed in the log, and then runs in its reservation.
//!
//! A reservation waits in the queue for a real slot, so the job can start as soon as it is claimed. A claim takes longer than
//! a quick tool, so quick, retryable jobs get a credit instead, and wait in the queue after their claim.

use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::capacity::{JobCapacity, SLOT_SHARES};
use snakepit_proto::worker::to_worker::Message;
use snakepit_proto::worker::{Cancel, Progress};

use crate::call::Obstacle;
use crate::connection::WorkerKey;
use crate::error::CallError;
use crate::job::{JobAttempt, JobTool};
use crate::state::standing::{Standing, Work};
use crate::state::{
    CallKey, FIRST_KEY, REPLACED_MAX, ResultSender, STALL, State, Ticket, Tool, Worker,
};

/// How long after their last result slots are offered to jobs although calls have them. Otherwise, a steady stream of calls
/// would starve jobs.
pub(super) const TURNOVER: Duration = Duration::from_secs(1);
/// Jobs of tools that take less on average get credits. This is about the cost of a claim.
const QUICK_JOB_US: f32 = 8_000.0;

/// Capacity that a job takes without holding a slot.
pub(super) struct Credit {
    job_id: String,
    version: u64,
    shares: u32,
    granted: Instant,
}

impl Tool {
    pub(super) fn record_job(&mut self, now: Instant) {
        if self.claims_until < Some(now) {
            self.overlapping_claims = 0;
        }
        self.overlapping_claims += 1;
        let from = self.claims_until.unwrap_or(now).clamp(now, now + TURNOVER);
        // A single slow claim, as in an election, must not count for long.
        self.claims_until = Some(from + self.claim_time.min(TURNOVER / 2));
    }

    /// Whether its jobs keep finishing more often than a claim takes. Only then does a large pool prefetch them, because
    /// a batch that turned out to be slow would fill its reserve. A burst that fits into the pool's slots doesn't count.
    fn has_frequent_jobs(&self, job_slots: usize, now: Instant) -> bool {
        self.overlapping_claims > job_slots && self.claims_until > Some(now + TURNOVER / 2)
    }

    /// The part of a slot that one of its jobs takes: one share for each millisecond, if it is prefetched.
    fn shares(&self) -> u32 {
        match self.prefetches_jobs && self.average_us < QUICK_JOB_US {
            true => {
                let slot_us = self.average_us * self.slots_per_thread as f32;
                (slot_us as u32 / 1_000 + 1).min(SLOT_SHARES - 1)
            }
            false => SLOT_SHARES,
        }
    }
}

impl Worker {
    /// Whether its slots count for the jobs of this node.
    fn has_job_slots(&self) -> bool {
        self.is_ready() && !self.is_secondary() && !self.is_silent()
    }
}

/// Whether a version is the wanted one. 0 stands for all.
fn is_selected(version: u64, wanted: u64) -> bool {
    wanted == 0 || version == wanted
}

impl State {
    /// The ready workers whose slots count for the jobs of this node.
    pub(super) fn job_workers(&self) -> impl Iterator<Item = &Worker> {
        self.regular().filter(|worker| worker.has_job_slots())
    }

    /// Number of slots that jobs may use. A single slot is shared.
    fn job_slots(&self) -> usize {
        if self.draining {
            return 0;
        }
        let slots: usize = self.job_workers().map(|worker| worker.slots).sum();
        // A worker with several streams takes all its jobs from one node, so each node's reserve would idle a slot.
        if self.job_workers().all(Worker::has_several_streams) {
            return slots;
        }
        let left = slots.saturating_sub(self.settings.reserved_slots() as usize);
        left.max(slots.min(1))
    }

    /// Whether jobs may take another slot. Those of workers that are being replaced do not count.
    pub(super) fn has_slot_for_job(&self) -> bool {
        let workers = self.workers.iter().filter(|worker| worker.has_job_slots());
        let used = workers.map(|worker| worker.jobs.min(worker.slots));
        used.sum::<usize>() < self.job_slots()
    }

    /// Whether a worker may start this node's jobs. They can wait for the successor of a worn-out worker, unless it cannot start.
    pub(super) fn takes_jobs(&self, worker: &Worker) -> bool {
        let draining = self.workers.iter().filter(|worker| worker.draining);
        !worker.is_secondary()
            && (!worker.is_worn_out()
                || self.start_failure.is_some()
                || draining.count() >= REPLACED_MAX)
    }

    /// Number of slots for which a version, or with 0 the whole pool, should take jobs. Slots that long calls hold do not count,
    /// so that idle nodes get the jobs.
    pub(crate) fn offered_job_slots(&self, version: u64, now: Instant) -> usize {
        let is_usable = |worker: &Worker| match worker.standing(now).obstacle() {
            Some(Obstacle::Emptying) => worker.running.is_empty(),
            obstacle => obstacle.is_none() && self.takes_jobs(worker),
        };
        let offered = |worker: &Worker| match worker.all.last_result {
            _ if !is_usable(worker) => worker.jobs.min(worker.slots),
            _ if self.jobs_are_starved && self.queued() > 0 => worker.slots,
            Some(time) if now < time + TURNOVER => worker.slots,
            _ => worker
                .slots
                .saturating_sub(worker.running.len() - worker.jobs),
        };
        let workers = self
            .job_workers()
            .filter(|it| is_selected(it.version, version));
        self.job_slots().min(workers.map(offered).sum())
    }

    /// The tools whose jobs a version could start soon, sorted.
    pub(crate) fn job_tools(&self, version: u64, now: Instant) -> Vec<JobTool> {
        let is_recent = |result: Option<Instant>| result.is_some_and(|time| now < time + TURNOVER);
        let workers = || self.ready().filter(|it| is_selected(it.version, version));
        let mut tools = Vec::new();
        for name in self.tools.keys() {
            let need = self.need(name, Work::Job, now);
            // The best standing of a worker whose thread is available, and whether the free slots are where the tool can't use them.
            let (mut best, mut has_room, mut has_unusable_room) = (None, false, false);
            for worker in workers() {
                let (standing, thread) = (self.standing(worker, &need), &worker.thread);
                if standing.obstacle().is_some() {
                    has_unusable_room |= worker.free() > 0;
                } else if !worker.is_single_thread(name)
                    || thread.is_moving()
                    || is_recent(thread.last_result)
                {
                    has_room |= worker.free() > 0 || is_recent(worker.all.last_result);
                    if best.is_none_or(|(_, standing)| standing != Standing::Usable) {
                        best = Some((worker, standing));
                    }
                }
            }
            if let Some((worker, standing)) = best.filter(|_| has_room || !has_unusable_room) {
                let spec = worker.tools.spec(name);
                let has_rejected = self
                    .rejections
                    .iter()
                    .any(|it| it.0 == worker.version && it.1 == *name);
                tools.push(JobTool {
                    name: name.clone(),
                    durable: spec.and_then(|spec| spec.durable).unwrap_or_default(),
                    streams: spec.is_some_and(ToolSpec::only_streams),
                    is_last_resort: standing != Standing::Usable || has_rejected,
                });
            }
        }
        tools.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        tools
    }

    /// The tools whose jobs may lack slots, each with its `running_max`.
    pub(crate) fn tools_without_job_slots(&self, now: Instant) -> Vec<(String, u32)> {
        let limit = |spec: &ToolSpec| spec.durable.unwrap_or_default().running_max;
        self.specs()
            .filter(|_| self.is_short_of_job_slots(now))
            .map(|spec| (spec.name.clone(), limit(spec)))
            .collect()
    }

    fn shares_of(&self, ticket: &Ticket) -> u32 {
        let may_prefetch = ticket.job().is_some_and(|job| job.terms.allow_prefetch());
        let tool = self.tools.get(ticket.call.tool());
        let tool = tool.filter(|_| may_prefetch && !ticket.is_selective());
        tool.map_or(SLOT_SHARES, Tool::shares)
    }

    /// The slots for the jobs of a version, or with 0 of the whole pool, and the shares of them that are free.
    fn free_shares(&self, version: u64, now: Instant) -> (u32, u32) {
        let credits = self
            .credits
            .values()
            .filter(|it| is_selected(it.version, version));
        let mut taken: u32 = credits.map(|it| it.shares).sum();
        let waiting = self.waiting.values().filter(|ticket| ticket.is_job());
        for ticket in waiting.take(self.waiting_jobs) {
            if ticket
                .job_version()
                .is_some_and(|it| is_selected(it, version))
            {
                taken += self.shares_of(ticket);
            }
        }
        let is_counted =
            |it: &&Worker| it.jobs > 0 && it.has_job_slots() && is_selected(it.version, version);
        for worker in self.workers.iter().filter(is_counted) {
            for held in worker.running.values().filter(|held| held.ticket.is_job()) {
                let shares = match held.ticket.is_reservation() {
                    false if now < held.assigned + STALL => self.shares_of(&held.ticket),
                    _ => SLOT_SHARES,
                };
                taken += shares;
            }
        }
        let slots = u32::try_from(self.offered_job_slots(version, now)).unwrap_or(u32::MAX);
        (
            slots,
            slots.saturating_mul(SLOT_SHARES).saturating_sub(taken),
        )
    }

    /// How many more jobs a version, or with 0 the whole pool, can take. None if it is nearly full, so that jobs are fetched in
    /// batches.
    pub(crate) fn job_capacity(&self, version: u64, now: Instant) -> Option<JobCapacity> {
        let (slots, mut shares) = self.free_shares(0, now);
        if !self
            .workers
            .iter()
            .all(|it| is_selected(it.version, version))
        {
            shares = shares.min(self.free_shares(version, now).1);
        }
        let quick = self
            .tools
            .iter()
            .filter(|(_, tool)| tool.shares() < SLOT_SHARES)
            .filter(|(_, tool)| {
                tool.has_frequent_jobs(self.job_slots(), now) || !self.limits_backlogs()
            });
        (shares >= SLOT_SHARES / 2).then(|| JobCapacity {
            shares,
            large: self.large_pool(slots, now),
            quick_tools: quick
                .map(|(name, tool)| (name.clone(), tool.shares()))
                .collect(),
        })
    }

    /// Whether a job could start right now, without overtaking a call or another job.
    pub(crate) fn has_free_job_slot(&self, now: Instant) -> bool {
        self.waiting.is_empty()
            && self
                .job_workers()
                .any(|worker| worker.running.len() < worker.slots)
            && self.job_capacity(0, now).is_some()
    }

    /// Number of jobs that take capacity.
    pub(crate) fn job_count(&self) -> usize {
        let held: usize = self.workers.iter().map(|worker| worker.jobs).sum();
        self.credits.len() + self.waiting_jobs + held
    }

    /// The key for a reservation, given a new one. A job waits only briefly, so behind a long queue of calls it would never
    /// reach the front. If that has happened, the next jobs start there.
    pub(crate) fn key_for_job(&self, key: CallKey) -> CallKey {
        match self.jobs_are_starved {
            true => key - FIRST_KEY,
            false => key,
        }
    }

    /// A job leaves the queue without a slot.
    pub(super) fn record_job_timeout(&mut self) {
        self.jobs_are_starved |= self.queued() > 0 && self.has_slot_for_job();
    }

    /// Reserve capacity for a job. The ticket's reply is used when the job may be claimed, and dropped if it may not.
    pub(crate) fn reserve(&mut self, key: CallKey, ticket: Ticket, now: Instant) {
        let (is_large, job_slots) = (self.limits_backlogs(), self.job_slots());
        // A failing worker makes its tool look quick, and a batch of claims would wait for a single probe.
        let is_failing = |worker: &Worker| worker.failing_streak(ticket.call.tool()).is_some();
        let has_failing = self.workers.iter().any(is_failing);
        if let Some(tool) = self.tools.get_mut(ticket.call.tool()) {
            tool.prefetches_jobs = ticket.job().is_some_and(|job| job.terms.allow_prefetch())
                && !has_failing
                && (!is_large || tool.has_frequent_jobs(job_slots, now));
        }
        let shares = self.shares_of(&ticket);
        let is_retry = ticket.job().is_some_and(|job| job.terms.has_failed);
        if self.draining
            || !self.has_place_for(&ticket, now)
            || (has_failing && is_retry && self.has_only_ejected_slots(&ticket, now))
        {
            return;
        }
        if shares == SLOT_SHARES {
            self.enqueue(key, ticket);
            self.dispatch_waiting(now);
        } else if let (ResultSender::Slot(granted), Some(job)) = (ticket.reply, &ticket.call.job) {
            let credit = Credit {
                job_id: job.description.id.clone(),
                version: job.terms.version,
                shares,
                granted: now,
            };
            self.credits.insert(key, credit);
            self.effects.granted.extend(granted);
        }
    }

    /// Turn a reservation into a credit: the job frees its slot, but the node takes no other job in its place.
    pub(crate) fn free_slot(&mut self, key: CallKey, job: &JobAttempt, now: Instant) {
        let credit = Credit {
            job_id: job.id().to_owned(),
            version: job.terms.version,
            shares: SLOT_SHARES,
            granted: now,
        };
        if !self.credits.contains_key(&key) {
            self.release(key, now);
            self.credits.insert(key, credit);
        }
    }

    /// End a reservation, unless its job has taken it over.
    pub(crate) fn release(&mut self, key: CallKey, now: Instant) {
        if self.waiting.get(&key).is_some_and(Ticket::is_reservation) {
            self.record_job_timeout();
        }
        if self.remove_reservation(key) {
            self.dispatch_waiting(now);
        }
    }

    /// Returns whether the reservation had a slot or waited for one.
    fn remove_reservation(&mut self, key: CallKey) -> bool {
        if self.credits.remove(&key).is_some() {
            return false;
        }
        let held = || {
            self.workers
                .iter()
                .find_map(|it| Some(&it.running.get(&key)?.ticket))
        };
        let ticket = self.waiting.get(&key).or_else(held);
        ticket.is_some_and(Ticket::is_reservation) && self.remove_unsent(key).is_some()
    }

    /// When a reservation got its credit or slot, which is when its claim began.
    fn granted_at(&self, key: CallKey) -> Option<Instant> {
        match self.credits.get(&key) {
            Some(credit) => Some(credit.granted),
            None => {
                let held = self.workers.iter().find_map(|it| it.running.get(&key))?;
                Some(held.assigned)
            }
        }
    }

    /// Run a claimed job. It has the key of its reservation, so it keeps its slot or its position in the queue. Returns
    /// whether it is queued.
    pub(super) fn admit_job(
        &mut self,
        key: CallKey,
        ticket: Ticket,
        now: Instant,
    ) -> Result<bool, CallError> {
        if let Some(error) = self.no_workers_error() {
            return Err(error);
        }
        if let Some(granted) = self.granted_at(key)
            && let Some(tool) = self.tools.get_mut(ticket.call.tool())
        {
            tool.claim_time = now.saturating_duration_since(granted);
        }
        self.remove_reservation(key);
        self.enqueue(key, ticket);
        self.dispatch_waiting(now);
        Ok(self.waiting.contains_key(&key))
    }

    /// Ask the worker of an attempt to finish it early. An attempt that no worker has received is refused.
    pub(crate) fn stop_job(&mut self, key: CallKey, now: Instant) {
        let mut workers = self.workers.iter_mut();
        let is_sent = |worker: &Worker| worker.running.get(&key).is_some_and(|held| held.sent);
        if let Some(worker) = workers.find(|worker| is_sent(worker)) {
            worker.control.push_back(Message::Cancel(Cancel {
                sequences: vec![key],
                reason: "the job was stopped".into(),
                unless_begun: true,
                is_timeout: false,
                is_stop: true,
                ..Cancel::default()
            }));
            self.effects.wake.push(worker.connection.clone());
        } else if let Some(ticket) = self.remove_unsent(key) {
            if !ticket.is_reservation() {
                self.refuse(ticket, CallError::Cancelled { maybe: false });
            }
            self.dispatch_waiting(now);
        }
    }

    /// Tell the worker of a workflow's attempt about a stop. An attempt that wasn't sent yet finds it when it loads
    /// its journal.
    pub(crate) fn stop_workflow(&mut self, key: CallKey) {
        let is_sent = |worker: &Worker| worker.running.get(&key).is_some_and(|held| held.sent);
        if let Some(worker) = self.workers.iter_mut().find(|worker| is_sent(worker)) {
            worker.control.push_back(Message::Cancel(Cancel {
                stopped_workflows: vec![key],
                ..Cancel::default()
            }));
            self.effects.wake.push(worker.connection.clone());
        }
    }

    /// The ids of the jobs that may be claimed, but have not started.
    pub(crate) fn unstarted_jobs(&self) -> Vec<String> {
        let prefetched = self.workers.iter().flat_map(|worker| {
            let keys = worker.prefetched().into_iter();
            keys.map(|key| &worker.running[&key].ticket)
        });
        let jobs = self
            .waiting
            .values()
            .chain(prefetched)
            .filter_map(Ticket::job);
        let ids = jobs.map(|job| &job.description.id);
        let credits = self.credits.values().map(|credit| &credit.job_id);
        ids.chain(credits).cloned().collect()
    }

    /// Refuse the ordinary call of a durable tool. Its worker would answer with an exception, which an idempotency key keeps.
    pub(super) fn check_needs_no_job(&self, ticket: &Ticket) -> Result<(), CallError> {
        match self.spec(ticket.call.tool()) {
            Some(spec) if spec.durable.is_some() && !ticket.is_stream() => {
                let tool = spec.name.clone();
                Err(CallError::NeedsJob { tool })
            }
            _ => Ok(()),
        }
    }

    /// The attempt with this call id, if a worker has it.
    pub(crate) fn running_job(&self, call_id: &str) -> Option<Arc<JobAttempt>> {
        let workers = self.workers.iter().filter(|worker| worker.jobs > 0);
        let held = workers.flat_map(|worker| worker.running.values());
        let mut calls = held.map(|held| &held.ticket.call);
        calls.find(|call| call.call_id == call_id)?.job.clone()
    }

    /// Keep the newest progress of each attempt.
    pub(crate) fn handle_progress(&mut self, key: WorkerKey, items: Vec<Progress>, now: Instant) {
        let Some(worker) = self.worker_mut(key) else {
            return;
        };
        worker.last_message = now;
        for progress in items {
            if let Some(held) = worker.running.get_mut(&progress.sequence)
                && let Some(job) = &held.ticket.call.job
            {
                held.ticket.begun = true;
                job.set_progress(progress);
            }
        }
    }
}
