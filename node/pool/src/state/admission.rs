//! Admits calls, and ends them on a timeout or a cancellation.

use std::time::{Duration, Instant};

use crate::error::CallError;
use crate::kind::PoolKind;
use crate::reasons::RetireReason;
use crate::settings::Affinity;
use crate::state::worker::Worker;
use crate::state::{CallKey, CancelResult, JOB_WAIT_MAX, ResultSender, State, Ticket};

/// What the timer of a call must do.
pub(crate) enum Timer {
    /// Nothing, because the call has ended or was cancelled.
    Stop,
    /// Check again at this time.
    WaitUntil(Instant),
    /// Refuse the call, which has waited too long and has left the queue.
    QueueTimeout(Box<Ticket>),
    /// Cancel the call, because its deadline has passed.
    Expired,
}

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
        if ticket.is_job() {
            return self.admit_job(key, ticket, now);
        }
        self.check_needs_no_job(&ticket)?;
        // Waiting work has already been offered the free slots.
        let worker = match ticket.bound_to() {
            "" => self.choose_worker(&ticket, self.may_prefetch_call(), now),
            _ => self.bound_worker(&ticket, now)?,
        };
        if worker.is_none() {
            self.check_may_wait(&ticket)?;
        }
        self.pass_circuit(&ticket, now)?;
        match worker {
            Some(index) => self.assign(index, key, ticket, now),
            None => self.enqueue(key, ticket),
        }
        Ok(worker.is_none())
    }

    /// The index of the worker to which a call is bound. None if the call must wait for it.
    fn bound_worker(&self, ticket: &Ticket, now: Instant) -> Result<Option<usize>, CallError> {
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
        if worker.takes_bound_call(now) && self.bound.get(id).is_none_or(|calls| calls.is_empty()) {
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
        } else if queued >= self.settings.queue_max + self.slots_without_thread(ticket) {
            Err(CallError::QueueFull { pool, queued })
        } else {
            self.check_queue_bytes(ticket.bytes)
        }
    }

    /// Whether a call of this size may wait.
    pub(crate) fn check_queue_bytes(&self, bytes: usize) -> Result<(), CallError> {
        let (queued_bytes, limit) = (self.queued_bytes, self.settings.queue_bytes_max);
        if limit == 0 || (queued_bytes + bytes) as u64 <= limit {
            return Ok(());
        }
        Err(CallError::QueueBytesFull {
            pool: self.settings.name.clone(),
            queued_bytes,
            bytes,
        })
    }

    /// The free slots that a call cannot use because its tool shares a single thread. The limits of the queue apply only to
    /// calls that lack a slot, so these calls are exempt.
    fn slots_without_thread(&self, ticket: &Ticket) -> usize {
        let shares_thread = |worker: &&Worker| worker.is_single_thread(ticket.call.tool());
        match ticket.is_job() || !ticket.bound_to().is_empty() {
            true => 0,
            false => self.ready().filter(shares_thread).map(Worker::free).sum(),
        }
    }

    /// Answer a call that did not run.
    pub(crate) fn refuse(&mut self, ticket: Ticket, error: CallError) {
        self.release_trial(&ticket);
        let deadline_passed = error == CallError::DeadlineExceeded { maybe: false };
        let has_waited = deadline_passed || matches!(error, CallError::QueueTimeout { .. });
        let error = match has_waited && !ticket.is_job() && self.runs_closed_stream() {
            true => CallError::BehindClosedStream {
                pool: self.settings.name.clone(),
                deadline_passed,
            },
            false => error,
        };
        self.effects.answers.push((ticket.reply, Err(error)));
    }

    /// Whether a worker still runs a cancelled stream, which the node will end after its grace period.
    fn runs_closed_stream(&self) -> bool {
        let own = self.workers.iter().filter(|it| it.kind != PoolKind::Offer);
        own.flat_map(|worker| worker.running.values())
            .any(|held| held.cancelled && held.ticket.call.request.stream)
    }

    /// Check the timeouts of a call, first at [`Ticket::first_timer`].
    pub(crate) fn check_timeouts(&mut self, key: CallKey, now: Instant) -> Timer {
        let bound = || self.bound.values().find_map(|calls| calls.get(&key));
        if let Some(ticket) = self.waiting.get(&key).or_else(bound) {
            let wake_at = match ticket.job() {
                // Its timeout begins when it gets a worker, which may be in a moment.
                Some(job) => ticket.queue_deadline.min(now + job.terms.timeout),
                None if now >= ticket.deadline => return Timer::Expired,
                None if self.slots_without_thread(ticket) > 0 => ticket.deadline,
                None => ticket.queue_deadline.min(ticket.deadline),
            };
            if now < wake_at {
                return Timer::WaitUntil(wake_at);
            }
            let ticket = self.remove_waiting(key).expect("it was found");
            if ticket.is_job() {
                self.record_job_timeout();
            }
            self.dispatch_waiting(now);
            return Timer::QueueTimeout(Box::new(ticket));
        }
        let mut workers = self.workers.iter();
        let Some(index) = workers.position(|worker| worker.running.contains_key(&key)) else {
            return Timer::Stop;
        };
        let worker = &self.workers[index];
        let held = &worker.running[&key];
        let (ticket, deadline) = (&held.ticket, held.ticket.deadline);
        if held.cancelled {
            return Timer::Stop;
        } else if now >= deadline {
            return Timer::Expired;
        }
        let Some(recall_at) = ticket.recall_at().filter(|_| !held.recalled) else {
            // A recall can bring the call back to the queue.
            let queue_deadline = Some(ticket.queue_deadline).filter(|time| *time > now);
            return Timer::WaitUntil(queue_deadline.map_or(deadline, |time| time.min(deadline)));
        };
        // The node does not know whether the job has begun. If it has, the worker ignores the recall.
        let age = now - held.assigned;
        let need = self.need_of(ticket, now);
        let is_free = |other: &Worker| other.key() != worker.key() && other.free_for(need.tool) > 0;
        if now < recall_at && (age < JOB_WAIT_MAX || !self.usable(&need).any(is_free)) {
            return Timer::WaitUntil(recall_at.min(now + age.max(JOB_WAIT_MAX)));
        }
        let worker = &mut self.workers[index];
        if worker.recall(vec![key]) {
            self.effects.wake.push(worker.connection.clone());
        }
        Timer::WaitUntil(deadline.min(now + JOB_WAIT_MAX))
    }

    /// Cancel a call. The argument of `error` says whether the call may have run.
    ///
    /// An exclusive job that has timed out gets its answer only when its function has ended.
    pub(crate) fn cancel_call(
        &mut self,
        key: CallKey,
        reason: &str,
        is_timeout: bool,
        error: impl FnOnce(bool) -> CallError,
        now: Instant,
    ) -> CancelResult {
        if let Some(ticket) = self.remove_unsent(key) {
            self.record_give_up(&ticket, now.saturating_duration_since(ticket.admitted), now);
            self.refuse(ticket, error(false));
            self.dispatch_waiting(now);
            return CancelResult::Unsent;
        }
        let mut workers = self.workers.iter();
        let Some(index) = workers.position(|worker| worker.running.contains_key(&key)) else {
            return CancelResult::Ended;
        };
        let worker = &mut self.workers[index];
        if worker.running[&key].cancelled {
            return CancelResult::Ended;
        }
        // Nobody can end a function in the process of an offer, so its job could wait forever.
        let may_wait = is_timeout && worker.kind != PoolKind::Offer;
        let mut held = worker.running.remove(&key).expect("it was found");
        held.cancelled = true;
        let queued = held.queue_time();
        let ticket = &mut held.ticket;
        if !(may_wait && ticket.job().is_some_and(|job| job.terms.is_exclusive)) {
            let reply = std::mem::replace(&mut ticket.reply, ResultSender::Discard);
            self.effects.answers.push((reply, Err(error(true))));
        }
        self.record_give_up(ticket, queued, now);
        match is_timeout && !ticket.follows_links() {
            true => self.record_timeout(ticket, queued, now),
            false => self.release_trial(ticket),
        }
        // The function may not end, so nothing should wait behind it.
        let worker = &mut self.workers[index];
        worker.all.stalled = true;
        worker.thread.stalled |= held.single_thread;
        worker.running.insert(key, held);
        worker.cancel(key, reason, is_timeout);
        worker.recall(worker.prefetched());
        self.effects.wake.push(worker.connection.clone());
        CancelResult::Running
    }

    /// Remove work that no worker has received yet.
    pub(super) fn remove_unsent(&mut self, key: CallKey) -> Option<Ticket> {
        self.remove_waiting(key).or_else(|| {
            let is_unsent =
                |worker: &&mut Worker| worker.running.get(&key).is_some_and(|it| !it.sent);
            let worker = self.workers.iter_mut().find(is_unsent)?;
            Some(worker.remove(key)?.ticket)
        })
    }

    /// How long a running call may continue if it is cancelled now.
    pub(crate) fn cancel_grace(&self, key: CallKey) -> Duration {
        let mut workers = self.workers.iter();
        let running = workers.find_map(|worker| worker.running.get(&key));
        let is_stream = running.is_some_and(|running| running.ticket.is_stream());
        self.settings.cancel_grace(is_stream)
    }

    /// A cancelled call has not ended in time. If its worker has other calls, this costs only one slot: the worker serves
    /// until its successor is ready, or in a fleet until those calls have ended, and is killed after its other calls.
    pub(crate) fn give_up_cancelled(&mut self, key: CallKey) {
        for worker in &mut self.workers {
            let is_serving_on = !worker.draining && worker.has_stuck_call();
            if let Some(held) = worker.running.get_mut(&key).filter(|held| held.cancelled) {
                held.overdue = true;
                if !worker.kill_if_stuck(!is_serving_on) {
                    worker.connection.retire(RetireReason::Stuck);
                    worker.drain_if_retired();
                }
            }
        }
    }
}
