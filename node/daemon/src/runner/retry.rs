//! Decides whether and when a job runs again.
//!
//! | The attempt | What happens | Decided in |
//! |---|---|---|
//! | raised or timed out | A retry with exponential backoff, unless the exception forbids it | `decide_retry` |
//! | asked to be postponed | Another attempt that doesn't use a retry | `decide_retry` |
//! | called `wait_for` | The same, after a write to its variable or its timeout | `decide_retry` |
//! | had a conflict | The tool runs again, usually within the same attempt | `resolve_conflict` |
//! | needs other code | Another attempt that doesn't use a retry | `handover` |
//! | lost its worker | Another attempt, if the job is safe to repeat | `lost_attempt` |
//!
//! This module proposes the delay. The state machine (`raft/machine/src/commands/jobs/ending.rs`) then counts the
//! attempt against the job's limits, and fails the job if it has no retries left.

use std::time::Duration;

use snakepit_machine::stored::JobPostponed;
use snakepit_machine::wording::{
    DISCARDED_AFTER_CONFLICT, is_postponed_by_conflict, with_suspect_group, without_hint,
};
use snakepit_machine::{EndAttempt, JobRow, Payload, Postponement, Rejection, RejectionKind};
use snakepit_pool::CallError;
use snakepit_raft::{Attempt, Ending, Stop};
use snakepit_storage::StateStore;

use super::JobExecutor;
use super::items::ITEM_COUNT_KEY;
use super::outcome::AttemptOutcome;
use crate::failure::Failure;
use crate::jobs::{job_events, raised_reason};
use crate::messages::outcome::LoggedOutcome;
use crate::replica::Replica;
use crate::transactions::backoff_after_conflict;

/// The default delay before the first retry.
const RETRY_DELAY_MS: u64 = 1_000;
/// The delay doubles with each failure, up to this cap.
const RETRY_DELAY_MS_MAX: u64 = 10 * 60 * 1_000;
/// The fraction of a delay that is random, so that jobs that failed together don't all retry together.
const JITTER_FRACTION: f64 = 0.1;
/// How many times a job can be postponed without using a retry.
const POSTPONEMENTS_MAX: u32 = 1_000;
/// The longest delay of a postponed job.
const POSTPONED_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// After this many consecutive conflicts, a generator's attempt fails and uses up a retry, because each run probably
/// pays for a model call.
const GENERATOR_RUNS_MAX: u32 = 3;
/// After this many consecutive requeues, a job is delayed for longer, because each requeue adds events to the log.
pub(super) const QUICK_REQUEUES_MAX: u32 = 5;

impl JobExecutor {
    /// Builds the command that ends an attempt, including whether and when the job should run again. `error_type` is
    /// the exception that the tool raised, if any.
    pub(super) fn decide_retry(
        &self,
        attempt: &Attempt,
        outcome: &AttemptOutcome,
        error_type: &str,
    ) -> EndAttempt {
        let (row, logged_outcome) = (
            &attempt.job.row,
            LoggedOutcome::from_result(&outcome.result),
        );
        let declared_ms = row.options.retry_delay_ms.or(outcome.retry_delay_ms);
        let initial_delay_ms = declared_ms.unwrap_or(RETRY_DELAY_MS);
        let mut decision = EndAttempt {
            call_id: attempt.call_id.clone(),
            outcome: logged_outcome.as_str().to_owned(),
            retry_after_ms: outcome.retry_after_ms(initial_delay_ms, row.failures),
            reason: match outcome.reason.as_str() {
                "" if logged_outcome == LoggedOutcome::Raised => {
                    raised_reason(error_type, outcome.failed_step.as_deref())
                }
                reason => reason.to_owned(),
            },
        };
        // The earlier attempts that counted as neither a failure nor a loss.
        let postponement_count = row.attempts.saturating_sub(row.failures + row.losses + 1);
        // Beyond the limit, or in an older cluster, a postponement is an ordinary failure. Waits have no such limit, because
        // other callers decide how often they wake.
        if let Some((ref wait, timeout_ms)) = outcome.wait {
            if wait.has_skipped {
                decision.reason = snakepit_machine::JobWait::NewWrite.to_string();
            }
            (decision.outcome, decision.retry_after_ms) =
                (EndAttempt::LATER.into(), Some(timeout_ms));
        } else if let Some((_, reason)) = &outcome.suspension {
            decision.outcome = EndAttempt::LATER.into();
            decision.reason.clone_from(reason);
        } else if let Some(pause_ms) = outcome.handover_ms {
            (decision.outcome, decision.retry_after_ms) =
                (EndAttempt::LATER.into(), Some(pause_ms));
        } else if outcome.wants_postponement() && postponement_count < POSTPONEMENTS_MAX {
            let delay_ms = outcome.retry_after_ms(initial_delay_ms, postponement_count);
            decision.retry_after_ms = delay_ms.map(|ms| ms.min(POSTPONED_MS_MAX));
            EndAttempt::LATER.clone_into(&mut decision.outcome);
        }
        decision
    }

    /// How many times in a row the job was requeued without starting, up to [`QUICK_REQUEUES_MAX`].
    pub(super) async fn consecutive_requeues(&self, attempt: &Attempt) -> u32 {
        let position = attempt.job.row.last_event;
        let count = move |state: &StateStore| {
            let requeues = postponements(state, position).take_while(is_requeue);
            Ok(requeues.take(QUICK_REQUEUES_MAX as usize).count() as u32)
        };
        self.replica.read_blocking(count).await.unwrap_or(0)
    }
}

impl AttemptOutcome {
    /// The delay before a retry. `None` if the run succeeded, or if a retry wouldn't help.
    fn retry_after_ms(&self, initial_delay_ms: u64, failures: u32) -> Option<u64> {
        let requested_delay_ms = match &self.result {
            Ok(response) if response.success => return None,
            Ok(response) => match &response.error {
                Some(error) if error.no_retry => return None,
                error => error.as_ref().and_then(|error| error.retry_after_ms),
            },
            Err(Failure::Call(CallError::DeadlineExceeded { .. })) => None,
            Err(_) => return None,
        };
        requested_delay_ms.or_else(|| Some(backoff_ms(initial_delay_ms, failures)))
    }

    fn wants_postponement(&self) -> bool {
        let error = self.result.as_ref().ok().and_then(|it| it.error.as_ref());
        error.is_some_and(|error| error.postpone && !error.no_retry)
    }

    fn is_from_generator(&self) -> bool {
        let response = self.result.as_ref();
        response.is_ok_and(|it| it.metadata.contains_key(ITEM_COUNT_KEY))
    }

    /// Replaces the result with an error that requests another attempt immediately.
    fn postpone_after_conflict(&mut self) {
        let rejection = Rejection::new(RejectionKind::Conflict, DISCARDED_AFTER_CONFLICT);
        self.reject(&rejection, DISCARDED_AFTER_CONFLICT);
        self.is_outdated = false;
        if let Ok(response) = &mut self.result
            && let Some(error) = &mut response.error
        {
            (error.postpone, error.retry_after_ms) = (true, Some(0));
        }
    }

    /// Replaces the result with an error that counts against the job's retries.
    fn fail_after_conflicts(&mut self) {
        let reason = "another caller kept changing what the tool had read, so its changes were discarded; hint: while the job runs, don't write or append to the variables that it reads; submit such writes as serial jobs";
        self.reject(&Rejection::new(RejectionKind::Conflict, reason), reason);
        self.is_outdated = false;
    }
}

/// Handles a run whose reads turned out to be stale. As in a direct call, the tool runs again. If the conflicts
/// persist, the attempt counts as lost.
///
/// Returns `None` if it has turned `outcome` into an error that the caller must commit. That happens in two cases. A
/// rate-limited tool needs a new claim for each run, so its job is postponed and waits without holding a slot. And a
/// generator whose conflicts persist fails, which uses one of its retries.
pub(super) async fn resolve_conflict(
    replica: &Replica,
    attempt: &Attempt,
    outcome: &mut AttemptOutcome,
) -> Option<Ending> {
    let (row, is_rate_limited) = (&attempt.job.row, attempt.job.rate.is_some());
    let runs = match is_rate_limited {
        true => earlier_conflicts(replica, row).await + 1,
        false => attempt.runs + 1,
    };
    let last_us = outcome
        .result
        .as_ref()
        .map_or(0, |last| last.execution_time_us);
    // Assume a minimum running time, so that even the fastest tool eventually gives up.
    let run_time = Duration::from_micros(last_us).max(Duration::from_millis(10));
    let has_time = run_time * (runs + 1) <= Duration::from_millis(attempt.rules.timeout_ms);
    let is_generator = outcome.is_from_generator();
    let may_run = has_time && (!is_generator || runs < GENERATOR_RUNS_MAX);
    let backoff = backoff_after_conflict(&outcome.call, runs, run_time * runs).filter(|_| may_run);
    outcome.has_conflict = backoff.is_some();
    Some(match backoff {
        Some(_) if is_rate_limited => {
            outcome.postpone_after_conflict();
            return None;
        }
        // Don't back off while holding a permit that others are waiting for. The job waits in the queue instead.
        Some(_) if outcome.permit.is_some() => Ending::RunAgain,
        Some(backoff) => {
            tokio::time::sleep(backoff).await;
            Ending::RunAgain
        }
        None if is_generator => {
            outcome.fail_after_conflicts();
            return None;
        }
        None => Ending::Stop(Stop::Lost(format!(
            "the tool ran {runs} times, and each time another caller had changed what it had read; hint: use add, append or peek, or make the tools of this session serial"
        ))),
    })
}

/// How many consecutive runs before the current attempt were postponed because of a conflict.
async fn earlier_conflicts(replica: &Replica, row: &JobRow) -> u32 {
    let position = row.last_event;
    let count = move |state: &StateStore| {
        let runs = postponements(state, position).filter(|it| !is_requeue(it));
        let conflicts = runs.take_while(|it| is_postponed_by_conflict(&it.reason));
        Ok(conflicts.count() as u32)
    };
    replica.read_blocking(count).await.unwrap_or(0)
}

/// A job's recent postponements, newest first, following its events back from `position`.
fn postponements(state: &StateStore, position: u64) -> impl Iterator<Item = JobPostponed> {
    let events = job_events(state, position, 0).map_while(|event| match event.ok()?.payload {
        Payload::JobPostponed(postponed) => Some(Some(postponed)),
        Payload::JobStarted(_) | Payload::JobDue(_) => Some(None),
        _ => None,
    });
    events.flatten()
}

/// Whether the job was requeued before its tool started.
fn is_requeue(postponed: &JobPostponed) -> bool {
    Postponement::from_name(&postponed.why) == Some(Postponement::Returned)
}

/// Ends an attempt whose tool may have run, but whose result is lost. `group_max` is set if the job may have crashed its worker.
pub(super) fn lost_attempt(failure: &Failure, attempt: &Attempt, group_max: Option<usize>) -> Stop {
    let message = failure.to_string();
    let cause = without_hint(&message);
    let losses = attempt.job.row.losses + 1;
    let is_last = losses >= attempt.rules.losses_max();
    Stop::Lost(match (attempt.rules.repeatable, is_last) {
        (false, _) => format!(
            "{cause}; hint: check what the job has done before you use snakepit job retry --force; with idempotent=True, it starts again by itself"
        ),
        (true, true) => format!(
            "the job was lost {losses} times: {cause}; hint: see snakepit worker ls --wide, and then use snakepit job retry"
        ),
        (true, false) => with_suspect_group(group_max, cause),
    })
}

/// Exponential backoff with jitter. The result is never shorter than `initial_delay_ms`.
fn backoff_ms(initial_delay_ms: u64, failures: u32) -> u64 {
    let exponential_ms = initial_delay_ms.saturating_mul(1 << failures.min(40));
    let jittered_ms = exponential_ms as f64 * (1.0 + JITTER_FRACTION * rand::random::<f64>());
    (jittered_ms as u64)
        .min(RETRY_DELAY_MS_MAX)
        .max(initial_delay_ms)
}

#[cfg(test)]
mod tests {
    use prost_types::Any;
    use snakepit_pool::ToolCall;
    use snakepit_proto::bridge::{ExecuteToolResponse, ToolError};

    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_limit() {
        assert!((1_000..=1_100).contains(&backoff_ms(1_000, 0)));
        assert!((8_000..=8_800).contains(&backoff_ms(1_000, 3)));
        assert_eq!(backoff_ms(1_000, 999), RETRY_DELAY_MS_MAX);
        assert_eq!(backoff_ms(3_600_000, 5), 3_600_000);
        assert_eq!(backoff_ms(0, 5), 0);
    }

    #[test]
    fn an_exception_controls_its_retry() {
        let after = |no_retry, retry_after_ms| {
            let response = ExecuteToolResponse {
                error: Some(ToolError {
                    no_retry,
                    retry_after_ms,
                    ..ToolError::default()
                }),
                ..ExecuteToolResponse::default()
            };
            AttemptOutcome::from_response(ToolCall::default(), response).retry_after_ms(0, 0)
        };
        assert_eq!(after(false, None), Some(0));
        assert_eq!(after(false, Some(7)), Some(7));
        assert_eq!(after(true, Some(7)), None);
    }

    #[test]
    fn a_generator_that_keeps_conflicting_uses_a_retry() {
        let mut response = ExecuteToolResponse {
            success: true,
            commit: vec![1].into(),
            ..ExecuteToolResponse::default()
        };
        assert!(
            !AttemptOutcome::from_response(ToolCall::default(), response.clone())
                .is_from_generator()
        );
        response.metadata.insert(ITEM_COUNT_KEY.into(), "1".into());
        let mut outcome = AttemptOutcome::from_response(ToolCall::default(), response);
        assert!(outcome.is_from_generator());
        outcome.fail_after_conflicts();
        assert!(outcome.changes.is_empty() && !outcome.wants_postponement());
        assert_eq!(outcome.retry_after_ms(0, 0), Some(0));
    }

    #[test]
    fn a_result_that_is_too_large_fails_for_good_and_changes_nothing() {
        let response = ExecuteToolResponse {
            success: true,
            result: Some(Any::default()),
            binary_result: vec![0; 11].into(),
            commit: vec![1].into(),
            ..ExecuteToolResponse::default()
        };
        let mut outcome = AttemptOutcome::from_response(ToolCall::default(), response);
        outcome.check_size(11);
        assert!(outcome.result.as_ref().unwrap().success && !outcome.changes.is_empty());
        outcome.check_size(10);
        assert!(!outcome.result.as_ref().unwrap().success && outcome.changes.is_empty());
        assert!(outcome.reason.contains("11 bytes"), "{}", outcome.reason);
        assert_eq!(outcome.retry_after_ms(0, 0), None);
    }
}
