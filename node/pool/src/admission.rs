//! Admission of calls, queue timeouts, deadlines and cancellation.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::call::ToolCall;
use crate::error::CallError;
use crate::events;
use crate::kind::PoolKind;
use crate::pool::{Admitted, Pool};
use crate::state::{CallKey, CancelResult, ResultSender, Ticket, Timer};

impl Pool {
    /// Admit a call. The pool answers it exactly once through `reply`.
    pub(crate) fn admit(
        &self,
        call: ToolCall,
        reply: ResultSender,
        on_assigned: Option<oneshot::Sender<()>>,
    ) -> Result<Admitted, CallError> {
        let (now, settings) = (Instant::now(), self.settings());
        if call.deadline.is_some_and(|deadline| deadline <= now) {
            return Err(CallError::DeadlineExceeded { maybe: false });
        }
        // Only needed for events.
        let (tool, correlation_id) = match events::listened() {
            true => (call.tool().to_owned(), call.correlation_id.clone()),
            false => Default::default(),
        };
        let reserved = call.job.as_ref().map(|job| job.key);
        let mut ticket = Ticket::new(call, reply, &settings, now);
        ticket.on_assigned = on_assigned;
        let limit = settings.call_bytes_max();
        if ticket.bytes > limit {
            let (pool, bytes) = (self.name.clone(), ticket.bytes);
            return Err(CallError::TooLarge { pool, bytes, limit });
        }
        let key = reserved.unwrap_or_else(|| self.shared.new_key());
        let wake_at = ticket.first_timer();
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
                if let CallError::QueueFull { .. } | CallError::QueueBytesFull { .. } = error {
                    let queued = self.state().queued();
                    events::pool_saturated(&self.name, queued, &tool, &correlation_id);
                }
            }
        }
        is_queued.map(|_| Admitted { key, wake_at })
    }

    /// Enforce the queue timeout and the deadline of a call. The error arrives as its answer.
    pub(crate) async fn enforce_timeouts(self: &Arc<Self>, call: &Admitted) {
        let mut wake_at = call.wake_at;
        loop {
            tokio::time::sleep_until(wake_at.into()).await;
            match self.update(|state| state.check_timeouts(call.key, Instant::now())) {
                Timer::Stop => return,
                Timer::WaitUntil(time) => wake_at = time,
                Timer::QueueTimeout(ticket) => return self.queue_timeout(*ticket),
                Timer::Expired => return self.expire(call.key),
            }
        }
    }

    fn queue_timeout(&self, ticket: Ticket) {
        let waited = ticket.admitted.elapsed();
        // A job only goes back to the log, and no caller sees an error.
        if ticket.call.job.is_none() {
            self.meters.refused.increment();
            self.meters.queue_timeouts.increment();
            events::queue_timeout(&self.name, waited, ticket.call.tool(), "");
        }
        let error = self.wait_error(waited, false);
        self.update(|state| state.refuse(ticket, error));
    }

    /// The deadline has passed: cancel the call. The error says whether it may have run.
    fn expire(self: &Arc<Self>, key: CallKey) {
        let unsent = self.wait_error(Duration::ZERO, true);
        let error = |maybe: bool| match maybe {
            true => CallError::DeadlineExceeded { maybe },
            false => unsent,
        };
        self.cancel_call(key, "the deadline has passed", true, error);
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
        is_timeout: bool,
        error: impl FnOnce(bool) -> CallError,
    ) {
        let now = Instant::now();
        let (grace_period, result) = self.update(|state| {
            let grace_period = state.cancel_grace(key);
            let result = state.cancel_call(key, reason, is_timeout, error, now);
            (grace_period, result)
        });
        if result != CancelResult::Ended {
            self.meters.taken_back.increment();
        }
        // Nobody would restart the process of an offer.
        if result == CancelResult::Running
            && self.kind != PoolKind::Offer
            // Without a runtime the process is exiting, and its workers end with it.
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let pool = self.clone();
            runtime.spawn(async move {
                tokio::time::sleep(grace_period).await;
                pool.update(|state| state.give_up_cancelled(key));
            });
        }
    }
}
