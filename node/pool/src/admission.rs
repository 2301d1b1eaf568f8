//! Admission of calls, queue timeouts, deadlines and cancellation.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::call::ToolCall;
use crate::error::CallError;
use crate::events;
use crate::job::JobAttempt;
use crate::pool::{Admitted, Pool};
use crate::state::{CallKey, CancelResult, ResultSender, Ticket};

/// Time between two checks whether an attempt of a job waits in a pool that has no worker for it.
const STRANDED_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An attempt that its worker has not begun within this part of its time limit is recalled, and gets its whole time again.
const RECALL_DIVISOR: u32 = 10;

impl Pool {
    /// Admit a call. The pool answers it exactly once through `reply`, unless the call is cancelled.
    pub(crate) fn admit(&self, call: ToolCall, reply: ResultSender) -> Result<Admitted, CallError> {
        let (now, settings) = (Instant::now(), self.settings());
        let timeout = Duration::from_millis(settings.call_timeout_ms);
        let deadline = call.deadline.unwrap_or(now + timeout);
        if deadline <= now {
            return Err(CallError::DeadlineExceeded { maybe: false });
        }
        // Only needed for events.
        let (tool, correlation_id) = match events::listened() {
            true => (call.tool().to_owned(), call.correlation_id.clone()),
            false => Default::default(),
        };
        let job = call.job.clone();
        let ticket = Ticket::new(call, reply, settings.affinity, deadline, now);
        let limit = settings.call_bytes_max();
        if ticket.bytes > limit {
            let (pool, bytes) = (self.name.clone(), ticket.bytes);
            return Err(CallError::TooLarge { pool, bytes, limit });
        }
        let key = self.shared.new_key();
        let is_queued = self.update(|state| state.admit(key, ticket, now));
        match &is_queued {
            Ok(true) if events::listened() => {
                let queued = self.state().queued();
                events::queue_enqueued(&self.name, queued, &tool, &correlation_id);
            }
            // After `NoneFree`, the router tries another node, so the caller does not see this error.
            Ok(_) | Err(CallError::NoneFree { .. }) => {}
            Err(error) => {
                self.meters.refused.increment();
                if let CallError::QueueFull { queued, .. } = error {
                    events::pool_saturated(&self.name, *queued, &tool, &correlation_id);
                }
            }
        }
        let is_queued = is_queued?;
        let queue_deadline = now + Duration::from_millis(settings.queue_timeout_ms);
        let may_time_out = is_queued && queue_deadline < deadline;
        Ok(Admitted {
            key,
            deadline,
            queue_deadline: may_time_out.then_some(queue_deadline),
            job,
        })
    }

    /// Wait until a call has waited too long for a worker, or until its deadline. Then end it, and return the error.
    pub(crate) async fn enforce_timeouts(self: &Arc<Self>, call: &Admitted) -> CallError {
        if let Some(job) = &call.job {
            return Box::pin(self.enforce_time_limit(call.key, job)).await;
        }
        if let Some(queue_deadline) = call.queue_deadline {
            tokio::time::sleep_until(queue_deadline.into()).await;
            if let Some(error) = self.queue_timeout(call.key) {
                return error;
            }
        }
        tokio::time::sleep_until(call.deadline.into()).await;
        self.expire(call.key)
    }

    /// Like [`Self::enforce_timeouts`], for an attempt of a job. It waits as long as the pool has a worker that could run it,
    /// unless it is wanted back.
    async fn enforce_time_limit(self: &Arc<Self>, key: CallKey, job: &JobAttempt) -> CallError {
        let mut recalled_for = None;
        loop {
            let now = Instant::now();
            let mut wake_at = now + STRANDED_CHECK_INTERVAL;
            if let Some(deadline) = job.deadline() {
                if deadline <= now {
                    return self.expire(key);
                }
                wake_at = wake_at.min(deadline);
                // A worker with a free slot may still let it wait, for example for its only thread.
                let recall_at = deadline - job.time_limit + job.time_limit / RECALL_DIVISOR;
                if job.is_wanted_back() {
                    self.update(|state| state.recall_job(key));
                } else if now < recall_at {
                    wake_at = wake_at.min(recall_at);
                } else if recalled_for.replace(deadline) != Some(deadline) {
                    self.update(|state| state.recall_job(key));
                }
            }
            drop(tokio::time::timeout_at(wake_at.into(), job.changed.notified()).await);
            if job.deadline().is_none()
                && let Some(error) = self.refuse_stranded_job(key)
            {
                return error;
            }
        }
    }

    /// Refuse a waiting attempt that should go to another node.
    fn refuse_stranded_job(&self, key: CallKey) -> Option<CallError> {
        let ticket = self.state().remove_stranded_job(key)?;
        let (pool, tool) = (self.name.clone(), ticket.call.tool().to_owned());
        let error = match self.wait_error(ticket.admitted.elapsed(), false) {
            CallError::QueueTimeout { .. } if !self.state().has_worker_for(&ticket) => {
                CallError::NoSuchPool { pool, tool }
            }
            error => error,
        };
        self.update(|state| {
            state.refuse(ticket, error.clone());
            state.dispatch_waiting(Instant::now());
        });
        Some(error)
    }

    /// Remove a call from the queue and fail it. None if the call is no longer in the queue.
    fn queue_timeout(&self, key: CallKey) -> Option<CallError> {
        let ticket = self.state().remove_waiting(key)?;
        self.meters.refused.increment();
        self.meters.queue_timeouts.increment();
        let waited = ticket.admitted.elapsed();
        events::queue_timeout(&self.name, waited, ticket.call.tool(), "");
        let error = self.wait_error(waited, false);
        self.update(|state| state.refuse(ticket, error.clone()));
        Some(error)
    }

    /// The deadline has passed: cancel the call. The error says whether it may have run.
    fn expire(self: &Arc<Self>, key: CallKey) -> CallError {
        let unsent = self.wait_error(Duration::ZERO, true);
        let error = |maybe: bool| match maybe {
            true => CallError::DeadlineExceeded { maybe },
            false => unsent.clone(),
        };
        let result = self.cancel_call(key, "the deadline has passed", true, error);
        error(result != CancelResult::Unsent)
    }

    /// Cancel a call because its caller no longer waits.
    pub(crate) fn abandon(self: &Arc<Self>, key: CallKey) {
        let error = |maybe| CallError::Cancelled { maybe };
        self.cancel_call(key, "the caller has gone", false, error);
    }

    fn cancel_call(
        self: &Arc<Self>,
        key: CallKey,
        reason: &str,
        is_failure: bool,
        error: impl FnOnce(bool) -> CallError,
    ) -> CancelResult {
        let now = Instant::now();
        let (grace_period, result) = self.update(|state| {
            let grace_period = state.cancel_grace(key);
            let result = state.cancel_call(key, reason, is_failure, error, now);
            (grace_period, result)
        });
        if result != CancelResult::Ended {
            self.meters.taken_back.increment();
        }
        // The node does not end processes that it did not start.
        if result == CancelResult::Running
            && !self.offer
            // Without a runtime the process is exiting, and its workers end with it.
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let pool = self.clone();
            runtime.spawn(async move {
                tokio::time::sleep(grace_period).await;
                pool.update(|state| state.give_up_cancelled(key));
            });
        }
        result
    }
}
