//! Admits calls, queues them, assigns them to workers, and cancels them.

use std::time::{Duration, Instant};

use crate::assignment::Assigned;
use crate::error::CallError;
use crate::events;
use crate::reasons::RetireReason;
use crate::settings::Affinity;
use crate::state::ticket::Dispatched;
use crate::state::worker::{HeldCall, Worker};
use crate::state::{CHAINS_MAX, CallKey, CancelResult, QUICK_US_MAX, ResultSender, State, Ticket};

impl State {
    /// Assign a call to a worker or queue it. Returns whether it is queued.
    pub(crate) fn admit(
        &mut self,
        key: CallKey,
        ticket: Ticket,
        now: Instant,
    ) -> Result<bool, CallError> {
        if self.draining {
            return Err(CallError::Draining);
        }
        if ticket.call.job.is_some() {
            return self.admit_job(key, ticket, now);
        }
        self.check_needs_no_job(&ticket)?;
        let worker = if !ticket.bound_to().is_empty() {
            self.bound_worker(&ticket)?
        } else if (self.has_waiting("") || self.is_job_next()) && !self.workers_differ {
            None
        } else {
            self.choose_worker(&ticket, now)
        };
        if worker.is_none() {
            self.check_may_wait(&ticket)?;
        }
        self.pass_circuit(ticket.call.tool(), now)?;
        match worker {
            Some(index) => self.assign(index, key, ticket, now),
            None => self.enqueue(key, ticket),
        }
        Ok(worker.is_none())
    }

    /// Whether calls wait for this worker. Empty: for any worker.
    fn has_waiting(&self, worker_id: &str) -> bool {
        let calls = self.waiting.get(worker_id);
        calls.is_some_and(|calls| !calls.is_empty())
    }

    /// The index of the worker to which a call is bound. None if the call must wait for it.
    fn bound_worker(&self, ticket: &Ticket) -> Result<Option<usize>, CallError> {
        let id = ticket.bound_to();
        let accepts = |worker: &Worker| worker.id == id && !worker.draining;
        let Some(index) = self.workers.iter().position(accepts) else {
            return Err(self.bound_worker_gone(id));
        };
        let worker = &self.workers[index];
        if !worker.accepts_size(ticket.bytes) {
            return Err(CallError::TooLarge {
                pool: self.settings.name.clone(),
                bytes: ticket.bytes,
                limit: worker.connection.settings.call_bytes_max(),
            });
        }
        if self.workers[index].free() > 0 && !self.has_waiting(id) {
            return Ok(Some(index));
        }
        if ticket.affinity == Affinity::StrictQueue {
            return Ok(None);
        }
        Err(CallError::BoundWorkerBusy {
            pool: self.settings.name.clone(),
            worker_id: id.to_owned(),
        })
    }

    fn check_may_wait(&self, ticket: &Ticket) -> Result<(), CallError> {
        let (pool, queued) = (self.settings.name.clone(), self.queued());
        if ticket.call.refuse_if_busy {
            Err(CallError::NoneFree { pool })
        } else if let Some(error) = self.no_workers_error() {
            Err(error)
        } else if queued >= self.settings.queue_max {
            Err(CallError::QueueFull { pool, queued })
        } else {
            Ok(())
        }
    }

    pub(super) fn enqueue(&mut self, key: CallKey, ticket: Ticket) {
        if let Some(job) = &ticket.call.job {
            job.wait_again();
            self.waiting_jobs.insert(key, ticket);
            return;
        }
        let worker_id = ticket.bound_to().to_owned();
        let calls = self.waiting.entry(worker_id).or_default();
        calls.insert(key, ticket);
    }

    fn is_quick(&self, ticket: &Ticket) -> bool {
        let tool = self.tools.get(ticket.call.tool());
        ticket.is_resendable()
            && !ticket.is_stream()
            && ticket.call.job.as_ref().is_none_or(|job| job.is_repeatable)
            && tool.is_some_and(|tool| tool.average_us < QUICK_US_MAX)
    }

    /// How long a new call of a quick tool would wait at the best worker. None if it could not go to a worker now.
    pub(crate) fn quick_wait(&self, tool: &str) -> Option<Duration> {
        let average_us = self.tools.get(tool)?.average_us;
        if average_us >= QUICK_US_MAX || self.has_waiting("") {
            return None;
        }
        let accepts = |worker: &&Worker| worker.accepts_waiting_calls() && worker.offers(tool);
        let calls_before = |worker: &Worker| worker.running() / worker.slots;
        let fewest = self
            .workers
            .iter()
            .filter(accepts)
            .map(calls_before)
            .min()?;
        Some(Duration::from_micros((fewest as f32 * average_us) as u64))
    }

    /// The index of the best worker: the preferred one if it is free, else the free one with the fewest calls,
    /// else, for quick tools, the busy one with the fewest calls. Tainted workers come last. If workers differ, only
    /// those that accept the size of the call count, and only those with its tool, if there are any. A job always waits for its tool.
    pub(super) fn choose_worker(&self, ticket: &Ticket, now: Instant) -> Option<usize> {
        if let Some(index) = self.worker_of_chain(ticket) {
            return Some(index);
        }
        let (tool, preferred) = (ticket.call.tool(), &ticket.call.worker);
        let must_offer = ticket.call.job.is_some()
            || self.workers_differ && self.workers.iter().any(|worker| worker.offers(tool));
        let is_good = |worker: &Worker| worker.accepts_calls() && !worker.tainted(now);
        let avoid_tainted = self.workers.iter().any(is_good);
        // Such a job can only wait behind others, at a worker whose slots they all have.
        let has_no_slot = ticket.call.job.is_some() && !self.has_slot_for_job();
        let candidates = || {
            let workers = self.workers.iter().enumerate();
            workers.filter(|(_, worker)| {
                (!must_offer || worker.offers(tool))
                    && (!has_no_slot || worker.jobs >= worker.slots)
                    && worker.accepts_size(ticket.bytes)
                    && !(avoid_tainted && worker.tainted(now))
            })
        };
        let free = candidates()
            .filter(|(_, worker)| worker.free() > 0)
            .min_by_key(|(_, worker)| (worker.id != *preferred, worker.running()));
        let chosen = match free {
            None if self.is_quick(ticket) => candidates()
                .filter(|(_, worker)| worker.accepts_waiting_calls())
                .min_by_key(|(_, worker)| worker.running()),
            free => free,
        };
        chosen.map(|(index, _)| index)
    }

    /// The index of the worker that has the first link of a call's chain, if it can take the call too.
    fn worker_of_chain(&self, ticket: &Ticket) -> Option<usize> {
        let link = ticket.call.link?;
        let (_, key) = self.chains.iter().find(|(chain, _)| *chain == link.chain)?;
        self.workers.iter().position(|worker| {
            worker.key() == *key && worker.accepts_links() && worker.accepts_size(ticket.bytes)
        })
    }

    /// Whether any worker accepts a call of this size.
    pub(super) fn accepts_size(&self, bytes: usize) -> bool {
        self.workers.iter().any(|worker| worker.accepts_size(bytes))
    }

    pub(super) fn assign(&mut self, index: usize, key: CallKey, mut ticket: Ticket, now: Instant) {
        let quick = self.is_quick(&ticket);
        let queue_time = now.saturating_duration_since(ticket.admitted);
        self.effects.queue_times.push(queue_time);
        let worker = &mut self.workers[index];
        if let Some(link) = ticket.call.link.filter(|link| link.number == 1) {
            self.chains.push_front((link.chain, worker.key()));
            self.chains.truncate(CHAINS_MAX);
        }
        if let Some(job) = &ticket.call.job {
            ticket.deadline = job.begin(now);
            worker.jobs += 1;
        }
        if let Some(assignment) = &ticket.call.assignment {
            assignment.set(Assigned {
                node: None,
                pool: self.settings.name.clone(),
                worker_id: worker.id.clone(),
                queued_us: u64::try_from(queue_time.as_micros()).unwrap_or(u64::MAX),
            });
        }
        if events::listened() {
            self.effects.dispatched.push(Dispatched {
                queue_time,
                context: ticket.context(&worker.id),
                correlation_id: ticket.call.correlation_id.clone(),
            });
        }
        if worker.running.is_empty() {
            worker.last_progress = now;
        }
        worker.calls_assigned += 1;
        worker.slow_calls += usize::from(!quick);
        let running = HeldCall {
            ticket,
            order: worker.calls_assigned,
            queue_time,
            sent: false,
            quick,
            cancelled: false,
            overdue: false,
            blocks_worker: false,
            recalled: false,
            chunk_credits: worker.connection.settings.chunk_credits,
        };
        worker.running.insert(key, running);
        if worker.unsent.is_empty() {
            self.effects.wake.push(worker.connection.clone());
        }
        worker.unsent.push_back(key);
    }

    /// Assign waiting calls to free workers, in order. Calls that are bound to a worker come first.
    pub(crate) fn dispatch_waiting(&mut self, now: Instant) {
        if self.queued() == 0 && self.waiting_jobs.is_empty() {
            return;
        }
        for index in 0..self.workers.len() {
            while self.workers[index].free() > 0
                && let Some(calls) = self.waiting.get_mut(&self.workers[index].id)
                && let Some((key, ticket)) = calls.pop_first()
            {
                self.assign(index, key, ticket, now);
            }
        }
        let mut calls = self.waiting.remove("").unwrap_or_default();
        let mut next_key = 0;
        loop {
            let next = calls.range(next_key..).next();
            let may_go_on = self.dispatch_jobs(next.map_or(CallKey::MAX, |(key, _)| *key), now);
            let Some((&key, ticket)) = next.filter(|_| may_go_on) else {
                break;
            };
            if let Some(index) = self.choose_worker(ticket, now) {
                let ticket = calls.remove(&key).expect("it was found");
                self.assign(index, key, ticket, now);
            } else if self.workers_differ || !self.accepts_size(ticket.bytes) {
                // A later call may still find a worker that has its tool, or accepts its size.
                next_key = key + 1;
            } else {
                break;
            }
        }
        self.waiting.insert(String::new(), calls);
    }

    /// The waiting calls that may move to another node, oldest first, with their tools.
    pub(crate) fn movable(&self) -> impl Iterator<Item = (CallKey, &str)> {
        let waiting = self.waiting.get("").into_iter().flatten();
        waiting
            .filter(|(_, ticket)| ticket.call.may_move && !ticket.is_stream())
            .map(|(key, ticket)| (*key, ticket.call.tool()))
    }

    /// Refuse the oldest waiting calls for whose tools other nodes have `free_slots`. Others would only lose their place.
    pub(crate) fn give_back(&mut self, free_slots: impl Fn(&str) -> usize) {
        let mut keys = Vec::new();
        for (key, tool) in self.movable() {
            if keys.len() < free_slots(tool) {
                keys.push(key);
            }
        }
        for key in keys {
            let pool = self.settings.name.clone();
            let ticket = self.remove_waiting(key).expect("it was found");
            self.refuse(ticket, CallError::NoneFree { pool });
        }
    }

    /// Answer a call that did not run.
    pub(crate) fn refuse(&mut self, ticket: Ticket, error: CallError) {
        self.release_trial(ticket.call.tool());
        self.effects.answers.push((ticket.reply, Err(error)));
    }

    /// Remove a waiting call. None if a worker has it or if it has ended.
    pub(crate) fn remove_waiting(&mut self, key: CallKey) -> Option<Ticket> {
        let mut waiting = self.waiting.values_mut();
        let call = waiting.find_map(|calls| calls.remove(&key));
        call.or_else(|| self.waiting_jobs.remove(&key))
    }

    /// Cancel a call. The argument of `error` says whether the call may have run. `is_failure` counts it as a
    /// failure of the tool.
    pub(crate) fn cancel_call(
        &mut self,
        key: CallKey,
        reason: &str,
        is_failure: bool,
        error: impl FnOnce(bool) -> CallError,
        now: Instant,
    ) -> CancelResult {
        if let Some(ticket) = self.remove_waiting(key) {
            // Calls may have waited only for it.
            let is_job = ticket.call.job.is_some();
            self.refuse(ticket, error(false));
            if is_job {
                self.dispatch_waiting(now);
            }
            return CancelResult::Unsent;
        }
        let mut workers = self.workers.iter_mut();
        let Some(worker) = workers.find(|worker| worker.running.contains_key(&key)) else {
            return CancelResult::Ended;
        };
        let running = worker.running.get_mut(&key).expect("it was found");
        if running.cancelled {
            return CancelResult::Ended;
        }
        if !running.sent {
            let running = worker.remove(key).expect("it was found");
            self.refuse(running.ticket, error(false));
            self.dispatch_waiting(now);
            return CancelResult::Unsent;
        }
        let tool = running.ticket.call.tool().to_owned();
        let is_failure = is_failure && !running.ticket.follows_links();
        // A generator is expected to end, and may need long for it. The other slots must not wait for that.
        running.blocks_worker = !self.settings.waits_for_yield(running.ticket.is_stream());
        let reply = std::mem::replace(&mut running.ticket.reply, ResultSender::Discard);
        self.effects.answers.push((reply, Err(error(true))));
        running.cancelled = true;
        worker.blocking_calls += usize::from(running.blocks_worker);
        worker.cancel(vec![key], reason, false);
        // The worker may have to be killed, so its waiting calls should not stay there.
        worker.recall_calls(worker.slots);
        self.effects.wake.push(worker.connection.clone());
        if is_failure {
            self.record_failure(&tool, now);
        } else {
            self.release_trial(&tool);
        }
        CancelResult::Running
    }

    /// How long a running call may continue if it is cancelled now.
    pub(crate) fn cancel_grace(&self, key: CallKey) -> Duration {
        let mut workers = self.workers.iter();
        let running = workers.find_map(|worker| worker.running.get(&key));
        let is_stream = running.is_some_and(|running| running.ticket.is_stream());
        self.settings.cancel_grace(is_stream)
    }

    /// A cancelled call has not ended in time. Its worker is killed when only such calls are left, and is replaced until
    /// then.
    pub(crate) fn give_up_cancelled(&mut self, key: CallKey) {
        let is_cancelled = |running: &&mut HeldCall| running.cancelled;
        for worker in &mut self.workers {
            if let Some(running) = worker.running.get_mut(&key).filter(is_cancelled) {
                running.overdue = true;
                worker.blocking_calls += usize::from(!running.blocks_worker);
                running.blocks_worker = true;
                if !worker.kill_if_stuck() {
                    worker.connection.retire(RetireReason::Stuck);
                    worker.recall_calls(0);
                    self.effects.wake.push(worker.connection.clone());
                }
            }
        }
    }
}
