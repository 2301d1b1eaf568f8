//! Calls, and what their callers may expect.

use super::*;

pub(super) struct Call {
    answer: Answer,
    deadline: Instant,
    user: &'static str,
}

/// How a call has ended for its caller.
pub(super) struct Response {
    pub(super) user: &'static str,
    pub(super) time: Instant,
    pub(super) outcome: Result<CallOutcome, CallError>,
}

impl Response {
    pub(super) fn is_success(&self) -> bool {
        self.outcome.as_ref().is_ok_and(|it| it.result.success)
    }
}

impl World {
    pub(super) fn add_call(
        &mut self,
        delay: Duration,
        user: &'static str,
        work: Work,
        timeout: Option<Duration>,
    ) {
        self.open += 1;
        self.after(delay, move |world| {
            world.call(user, work, timeout);
        });
    }

    pub(super) fn add_cancelled_call(&mut self, delay: Duration, work: Work) {
        self.open += 1;
        self.after(delay, move |world| {
            let (key, patience) = (world.call("ann", work, None), world.up_to(1_000));
            world.after(patience, move |world| world.cancel(key, false));
        });
    }

    pub(super) fn call(
        &mut self,
        user: &'static str,
        work: Work,
        timeout: Option<Duration>,
    ) -> u64 {
        let mut call = work.call();
        call.principal.name = user.into();
        call.deadline = timeout.map(|timeout| self.now + timeout);
        let timeout = timeout.unwrap_or(ms(self.state.settings.call_timeout_ms));
        let (key, deadline) = (self.new_key(), self.now + timeout);
        let load = self.state.load(1, call.tool(), self.now);
        match self.admit(key, call, work) {
            Ok(answer) => {
                if load.is_some_and(|load| load.free > 0) {
                    self.check_starts_at_once(key);
                }
                self.calls.insert(
                    key,
                    Call {
                        answer,
                        deadline,
                        user,
                    },
                );
            }
            Err(error) => {
                let is_full = matches!(error, CallError::QueueFull { .. })
                    && self.calls.len() >= self.state.settings.queue_max;
                assert!(
                    user == "ann" || is_full,
                    "a call of {user} is rejected: {error}"
                );
                self.open -= 1;
            }
        }
        key
    }

    pub(super) fn take_answers(&mut self) {
        self.calls.retain(|key, call| {
            let answer = match call.answer.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return true,
                answer => answer.expect("every call is answered"),
            };
            let has_begun = self.begun.contains_key(key);
            match &answer {
                Ok(_) => assert!(has_begun),
                Err(error) => {
                    assert!(
                        error.maybe_done() || !has_begun,
                        "it has begun, but: {error}"
                    );
                    let is_early = match error {
                        CallError::DeadlineExceeded { .. } => self.now < call.deadline,
                        CallError::QueueTimeout { waited, .. } => {
                            *waited < ms(self.state.settings.queue_timeout_ms)
                        }
                        _ => false,
                    };
                    assert!(!is_early, "a timer has fired early: {error}");
                }
            }
            self.responses.push(Response {
                user: call.user,
                time: self.now,
                outcome: answer,
            });
            self.open -= 1;
            false
        });
    }
}
