//! Attempts of jobs. They leave some slots to calls, so they have a queue of their own. Otherwise, both take their turns in
//! the order of their arrival.

use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_proto::worker::Progress;

use crate::error::CallError;
use crate::job::JobAttempt;
use crate::state::{CallKey, State, Ticket, Worker};
use crate::stream::connection::WorkerKey;

/// How long after its last result a worker is offered to jobs although calls have its slots.
pub(super) const TURNOVER: Duration = Duration::from_secs(1);
/// How long the free slots of a worker are not offered after it has returned a job. Another node can then claim this job.
const RETURN_PAUSE: Duration = Duration::from_secs(2);

impl State {
    /// Number of slots that jobs may use. A single slot is shared.
    pub(crate) fn job_slots(&self) -> usize {
        if self.draining {
            return 0;
        }
        let slots: usize = self.ready().map(|worker| worker.slots).sum();
        let left = slots.saturating_sub(self.settings.slots_for_calls as usize);
        left.max(slots.min(1))
    }

    /// Number of slots for which the node should claim jobs. Slots that long calls hold do not count, so that idle nodes get
    /// the jobs. But they count for a moment after each result. Otherwise, a steady stream of calls would starve jobs.
    pub(crate) fn offered_job_slots(&self, now: Instant) -> usize {
        let offered = |worker: &Worker| match worker.last_result {
            _ if worker
                .returned_job_at
                .is_some_and(|time| now < time + RETURN_PAUSE) =>
            {
                worker.jobs.min(worker.slots)
            }
            Some(time) if now < time + TURNOVER => worker.slots,
            _ => worker.slots.saturating_sub(worker.running() - worker.jobs),
        };
        self.job_slots().min(self.ready().map(offered).sum())
    }

    /// Whether a worker could run an attempt when it is free.
    pub(crate) fn has_worker_for(&self, ticket: &Ticket) -> bool {
        self.ready()
            .any(|worker| worker.offers(ticket.call.tool()) && worker.accepts_size(ticket.bytes))
    }

    /// Whether jobs may take another slot. Those of workers that are being replaced do not count.
    pub(super) fn has_slot_for_job(&self) -> bool {
        let used = |worker: &Worker| worker.jobs.min(worker.slots);
        self.ready().map(used).sum::<usize>() < self.job_slots()
    }

    /// Whether a new call must wait behind a job that has the right to the next free slot.
    pub(super) fn is_job_next(&self) -> bool {
        let first = self.waiting_jobs.first_key_value();
        first.is_some_and(|(_, ticket)| self.has_slot_for_job() && self.has_worker_for(ticket))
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

    /// Assign an attempt to a worker or queue it. The runner of jobs limits their number. Returns whether it is queued.
    pub(super) fn admit_job(
        &mut self,
        key: CallKey,
        ticket: Ticket,
        now: Instant,
    ) -> Result<bool, CallError> {
        if let Some(error) = self.no_workers_error() {
            return Err(error);
        }
        self.pass_circuit(ticket.call.tool(), now)?;
        self.waiting_jobs.insert(key, ticket);
        self.dispatch_waiting(now);
        Ok(self.waiting_jobs.contains_key(&key))
    }

    /// Assign the waiting attempts that came before a call. Returns whether that call may go on.
    pub(super) fn dispatch_jobs(&mut self, before: CallKey, now: Instant) -> bool {
        while let Some((&key, ticket)) = self.waiting_jobs.first_key_value()
            && key < before
        {
            let Some(index) = self.choose_worker(ticket, now) else {
                let may_be_passed = self.workers_differ || !self.has_worker_for(ticket);
                return may_be_passed || !self.has_slot_for_job();
            };
            let ticket = self.waiting_jobs.remove(&key).expect("it was found");
            self.assign(index, key, ticket, now);
        }
        true
    }

    /// Remove an attempt that waits, if no worker could run it or if it is wanted back. Another node may have a worker.
    pub(crate) fn remove_stranded_job(&mut self, key: CallKey) -> Option<Ticket> {
        let ticket = self.waiting_jobs.get(&key)?;
        if self.has_worker_for(ticket) && !ticket.call.job.as_ref()?.is_wanted_back() {
            return None;
        }
        self.waiting_jobs.remove(&key)
    }

    /// Ask the worker of an attempt to return it, unless it has begun.
    pub(crate) fn recall_job(&mut self, key: CallKey) {
        // The earliest workers would also cancel it if it has begun.
        for worker in self.workers.iter_mut().filter(|it| it.hello.revision > 0) {
            if let Some(held) = worker.running.get_mut(&key)
                && held.sent
                && !(held.recalled || held.cancelled || held.ticket.begun)
            {
                held.recalled = true;
                worker.cancel(vec![key], "it has not begun in time", true);
                self.effects.wake.push(worker.connection.clone());
            }
        }
    }

    /// The tools whose attempts would not be refused, sorted, each with its `running_max`. Each refusal costs events.
    pub(crate) fn job_tools(&self, now: Instant) -> Vec<(String, u32)> {
        let usable = self.tools.iter().filter(|(name, _)| {
            self.would_pass_circuit(name, now) && self.ready().any(|worker| worker.offers(name))
        });
        let mut tools: Vec<_> = usable
            .map(|(name, tool)| {
                (
                    name.clone(),
                    tool.spec.durable.unwrap_or_default().running_max,
                )
            })
            .collect();
        tools.sort_unstable();
        tools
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
