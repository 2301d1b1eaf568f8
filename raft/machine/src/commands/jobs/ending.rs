//! Decides whether a job ends with its attempt, or stays open.

use std::sync::Arc;

use super::short_reason;
use crate::commands::Context;
use crate::{
    AttemptRow, JOB_LOSSES_MAX, JobOutcome, JobRow, JobRows as _, Payload, Postponement, Rows,
    RowsError, stored,
};

/// A job and its attempt.
pub(super) type Running = (Arc<JobRow>, Arc<AttemptRow>);

/// The job of a session that this attempt runs.
pub(super) fn running_job<R: Rows>(
    rows: &R,
    session_id: &str,
    call_id: &str,
) -> Result<Option<Running>, RowsError> {
    match rows.attempt(call_id)? {
        Some(attempt) if attempt.session_id == session_id => {
            let job = rows.open_job(session_id, &attempt.name)?;
            Ok(job.map(|job| (job, attempt)))
        }
        _ => Ok(None),
    }
}

/// Makes the event that ends a job or its attempt.
pub(super) struct Ending<'a> {
    context: Context<'a>,
    job: &'a JobRow,
    call_outcome: &'a str,
    reason: &'a str,
    /// Position of the `CallEnded` of the attempt; 0 if there is none.
    pub(super) call_position: u64,
}

impl<'a> Ending<'a> {
    pub(super) fn new(
        context: Context<'a>,
        job: &'a JobRow,
        call_outcome: &'a str,
        reason: &'a str,
    ) -> Self {
        Self {
            context,
            job,
            call_outcome,
            reason,
            call_position: 0,
        }
    }

    /// The event for the outcome of an attempt.
    pub(super) fn of_attempt(&self, attempt: &AttemptRow, retry_after_ms: Option<u64>) -> Payload {
        let rules = &attempt.rules;
        match (self.call_outcome, retry_after_ms) {
            ("ok", _) => self.of_run(attempt, JobOutcome::Succeeded),
            ("lost", _) if rules.repeatable && self.job.losses + 1 < JOB_LOSSES_MAX => {
                self.paused(Postponement::Lost, 0)
            }
            ("lost", _) => self.of_run(attempt, JobOutcome::Failed),
            (_, Some(pause_ms)) if self.job.failures < rules.retries => {
                self.paused(Postponement::Retry, pause_ms)
            }
            _ => self.of_run(attempt, JobOutcome::Failed),
        }
    }

    /// The event for the last attempt of a run.
    pub(super) fn of_run(&self, attempt: &AttemptRow, outcome: JobOutcome) -> Payload {
        match attempt.next_ms {
            0 => self.ended(outcome),
            next_ms => self.postponed(Postponement::Cron, next_ms),
        }
    }

    /// The job gets another attempt after a pause.
    pub(super) fn paused(&self, why: Postponement, pause_ms: u64) -> Payload {
        let pause_ms = pause_ms.min(self.context.limits.ttl_max_ms);
        self.postponed(why, self.context.time_ms.saturating_add(pause_ms))
    }

    fn postponed(&self, why: Postponement, due_ms: u64) -> Payload {
        Payload::JobPostponed(stored::JobPostponed {
            name: self.job.name.clone(),
            submitted: self.job.submitted,
            previous: self.job.last_event,
            tool: self.job.tool.clone(),
            why: why.name().to_owned(),
            call_id: self.job.attempt_id().unwrap_or_default().to_owned(),
            call_outcome: self.call_outcome.to_owned(),
            call_position: self.call_position,
            reason: short_reason(self.reason),
            due_ms,
        })
    }

    /// The job ends, also if it is a cron job.
    pub(super) fn ended(&self, outcome: JobOutcome) -> Payload {
        Payload::JobEnded(stored::JobEnded {
            name: self.job.name.clone(),
            submitted: self.job.submitted,
            previous: self.job.last_event,
            tool: self.job.tool.clone(),
            outcome: outcome.name().to_owned(),
            call_id: self.job.attempt_id().unwrap_or_default().to_owned(),
            call_outcome: self.call_outcome.to_owned(),
            call_position: self.call_position,
            reason: short_reason(self.reason),
        })
    }
}

/// The event that cancels a job.
pub(super) fn cancelled(context: Context<'_>, job: &JobRow, reason: &str) -> Payload {
    Ending::new(context, job, "cancelled", reason).ended(JobOutcome::Cancelled)
}
