//! Decides whether a job ends with its attempt, or stays open.

use std::sync::Arc;

use super::{LATER, short_reason};
use crate::commands::Context;
use crate::{
    AttemptRow, JOB_LOSSES_MAX, JobOutcome, JobRow, JobRows as _, JobRules, Payload, Postponement,
    Rows, RowsError, stored,
};

/// The pause after the second loss, in milliseconds. It doubles with each further one.
const LOSS_PAUSE_MS: u64 = 1_000;
/// The pause doubles up to this, before its jitter.
const LOSS_PAUSE_MS_MAX: u64 = 10 * 60 * 1_000;

impl JobRules {
    /// Number of lost attempts with which a repeatable job fails. Before version 10, it is [`JOB_LOSSES_MAX`].
    pub fn losses_max(&self) -> u32 {
        JOB_LOSSES_MAX.max(self.retries.saturating_add(1))
    }
}

/// A job and its attempt.
pub(super) type Running = (Arc<JobRow>, Arc<AttemptRow>);

/// The job of a session that this attempt runs.
pub(super) fn running_job(
    rows: &dyn Rows,
    session_id: &str,
    call_id: &str,
) -> Result<Option<Running>, RowsError> {
    match rows.attempt(call_id)? {
        Some(mut attempt) if attempt.session_id == session_id => {
            // A cron workflow that was asked to stop has no next run.
            if attempt.next_ms > 0
                && let Some(workflow) = rows.workflow(session_id, &attempt.name)?
                && workflow.stop > 0
            {
                Arc::make_mut(&mut attempt).next_ms = 0;
            }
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
            (LATER, pause_ms) => Self {
                call_outcome: "raised",
                ..*self
            }
            .paused(Postponement::Later, pause_ms.unwrap_or(0)),
            ("lost", _) => match self.pause_after_loss(rules) {
                Some(pause_ms) => self.paused(Postponement::Lost, pause_ms),
                None => self.of_run(attempt, JobOutcome::Failed),
            },
            (_, Some(pause_ms)) if self.job.failures < rules.retries => {
                self.paused(Postponement::Retry, pause_ms)
            }
            _ => self.of_run(attempt, JobOutcome::Failed),
        }
    }

    /// The pause before a lost job starts again, in milliseconds; `None` if it does not.
    fn pause_after_loss(&self, rules: &JobRules) -> Option<u64> {
        let earlier = self.job.losses;
        let (losses_max, pause_ms) = match self.context.version.backs_off_lost_jobs() {
            true => (rules.losses_max(), loss_pause_ms(self.job)),
            false => (JOB_LOSSES_MAX, 0),
        };
        (rules.repeatable && earlier + 1 < losses_max).then_some(pause_ms)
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
        if self.job.is_stopped() {
            return self.ended_by_stop(why);
        }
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
            ..stored::JobPostponed::default()
        })
    }

    /// A stopped job ends where another one would stay open.
    fn ended_by_stop(&self, why: Postponement) -> Payload {
        match (why, self.call_outcome) {
            (_, "ok") => self.ended(JobOutcome::Succeeded),
            (Postponement::Retry | Postponement::Cron, _) => self.ended(JobOutcome::Failed),
            _ => {
                let reason = format!(
                    "it was stopped, so it does not start again: {}",
                    self.reason
                );
                let reason = reason.trim_end_matches([':', ' ']);
                Ending { reason, ..*self }.ended(JobOutcome::Cancelled)
            }
        }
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

/// No pause after the first loss, and then exponential backoff. Up to 10% of jitter separates jobs that were lost together.
fn loss_pause_ms(job: &JobRow) -> u64 {
    let Some(doublings) = job.losses.checked_sub(1) else {
        return 0;
    };
    let pause_ms = (LOSS_PAUSE_MS << doublings.min(20)).min(LOSS_PAUSE_MS_MAX);
    // Fibonacci hashing spreads the positions of attempts that have begun one after another.
    let random = job.position.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    pause_ms + ((pause_ms / 10 * random) >> 32)
}

/// The event that cancels a job.
pub(super) fn cancelled(context: Context<'_>, job: &JobRow, reason: &str) -> Payload {
    Ending::new(context, job, "cancelled", reason).ended(JobOutcome::Cancelled)
}
