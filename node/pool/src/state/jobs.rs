//! Attempts of jobs. They leave some slots to calls, so they have a queue of their own. Otherwise, both take their turns in
//! the order of their arrival.

use std::sync::Arc;
use std::time::Instant;

use snakepit_proto::worker::Progress;

use crate::error::CallError;
use crate::job::JobAttempt;
use crate::state::{CallKey, State, Ticket, Worker};
use crate::stream::connection::WorkerKey;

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

    /// Whether jobs may take another slot. Those of workers that are being replaced do not count.
    pub(super) fn has_slot_for_job(&self) -> bool {
        let used = |worker: &Worker| worker.jobs.min(worker.slots);
        self.ready().map(used).sum::<usize>() < self.job_slots()
    }

    /// Whether a new call must wait behind a job that has the right to the next free slot.
    pub(super) fn is_job_next(&self) -> bool {
        !self.waiting_jobs.is_empty() && self.has_slot_for_job()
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
                let may_be_passed = self.workers_differ || !self.accepts_size(ticket.bytes);
                return may_be_passed || !self.has_slot_for_job();
            };
            let ticket = self.waiting_jobs.remove(&key).expect("it was found");
            self.assign(index, key, ticket, now);
        }
        true
    }

    /// Remove an attempt that waits, if no worker could run it. Another node may have one.
    pub(crate) fn remove_stranded_job(&mut self, key: CallKey) -> Option<Ticket> {
        let bytes = self.waiting_jobs.get(&key)?.bytes;
        if self.ready().any(|worker| worker.accepts_size(bytes)) {
            return None;
        }
        self.waiting_jobs.remove(&key)
    }

    /// The tools whose circuit is not open, sorted, each with its `running_max`.
    pub(crate) fn job_tools(&self, now: Instant) -> Vec<(String, u32)> {
        let open: Vec<_> = self.open_circuits(now).collect();
        let usable = self.tools.iter().filter(|(name, _)| !open.contains(name));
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
