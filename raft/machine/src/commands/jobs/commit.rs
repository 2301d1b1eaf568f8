use serde::{Deserialize, Serialize};

use super::check_version;
use super::ending::{Ending, running_job};
use super::submit::SubmitJob;
use crate::commands::call::check_outcome;
use crate::commands::checks::check_id;
use crate::commands::commit::Draft;
use crate::commands::{CommandBody, Context, DecideError, Decision, Work};
use crate::{Answer, Commit, CommittedCall, JobRows as _, Limits, Reason, Rejection, Rows};

/// Change variables, end an attempt and submit jobs, in this order and in one step. If one part is refused, nothing
/// changes. The end comes before the submits, so that a job can succeed and give its name to its successor.
///
/// The answer is [`Answer::Committed`]. With an `end`, its `call` has no result. The rejections are:
///
/// - `Fenced`: the attempt of `end` does not run any more. This is also the answer to a copy of an end that was written,
///   unless it has the same request id. It is checked first.
/// - Those of [`Commit`], such as `NotFound` for the session, `Conflict`, and `Refused` after an erasure.
/// - Those of [`SubmitJob`].
/// - `Invalid`: `end` does not fit the rest, or there are more than `batch_variables_max` changes and submits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CommitJobs {
    /// The session, and its changes, if any. With an `end`, `call` is absent or the [`CommittedCall::End`] of that attempt.
    pub commit: Commit,
    /// The new jobs, decided in this order. So one can wait for an earlier one.
    pub submit: Vec<SubmitJob>,
    /// The attempt that ends with this command.
    pub end: Option<EndAttempt>,
}

/// The end of an attempt whose node has its outcome.
///
/// After `ok`, the job succeeds. `lost` is decided like [`StopOutcome::Lost`](crate::StopOutcome). After any other outcome,
/// the job waits for a retry if it has one left, and fails otherwise. But a cron job waits for its next run instead of
/// ending. Only `ok` may come with changes or submits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndAttempt {
    /// Id of the attempt.
    pub call_id: String,
    /// One of [`crate::CALL_OUTCOMES`], or [`Self::LATER`].
    pub outcome: String,
    /// The pause before a retry, in milliseconds; `None` if this failure must not be retried. `ttl_max_ms` caps it.
    pub retry_after_ms: Option<u64>,
    /// Why it has failed, for people. It is never encrypted, so it must quote no value.
    pub reason: String,
}

impl EndAttempt {
    /// An outcome like `raised`, but any job gets another attempt, and uses no retry.
    pub const LATER: &'static str = super::LATER;
}

impl CommandBody for CommitJobs {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        let submit: usize = self.submit.iter().map(SubmitJob::size_bytes).sum();
        self.commit.size_bytes() + submit + self.end.as_ref().map_or(0, |end| end.reason.len())
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_version(context)?;
        let session_id = &self.commit.session_id;
        let mut ended = None;
        if let Some(end) = &self.end {
            check_id("call_id", &end.call_id)?;
            let running = running_job(rows, session_id, &end.call_id)?;
            ended = Some((end, running.ok_or_else(|| Rejection::fenced(&end.call_id))?));
            self.check_end(end, context)?;
        }
        self.check_count(context.limits)?;
        let mut work = Work::new(context.limits);
        let mut decision = self.commit.decide_within(rows, context, &mut work)?;
        let context = Context {
            position: context.position + decision.events.len() as u64,
            ..context
        };
        // Jobs do not depend on variables, so the draft needs no events of the commit.
        let mut draft = Draft::new(rows, context, session_id);
        if let Some((end, (job, attempt))) = ended {
            let mut ending = Ending::new(context, &job, &end.outcome, &end.reason);
            if let Answer::Committed {
                call: Some(call), ..
            } = &mut decision.answer
            {
                ending.call_position = call.position;
                // The answer is stored twice, and nobody reads the result from it.
                call.result = Vec::new();
            }
            draft.push_other(ending.of_attempt(&attempt, end.retry_after_ms));
        }
        // In the draft, its attempt may have ended.
        let parent = match self.submit.is_empty() {
            true => None,
            false => rows.job_of_call(&context.origin.call_id)?,
        };
        for job in &self.submit {
            job.decide(&mut draft, session_id, parent.as_deref(), &mut work)?;
        }
        decision.events.extend(draft.into_events());
        Ok(decision)
    }
}

impl CommitJobs {
    fn check_end(&self, end: &EndAttempt, context: Context<'_>) -> Result<(), Rejection> {
        if end.outcome != EndAttempt::LATER || !context.version.postpones_attempts() {
            check_outcome(&end.outcome, "")?;
        }
        match &self.commit.call {
            None => {}
            Some(CommittedCall::End(call)) if call.call_id == end.call_id => {}
            Some(_) => {
                return Err(Rejection::invalid(format!(
                    "the commit does not have the end of attempt {}, but another record; hint: send its result or none",
                    end.call_id
                )));
            }
        }
        // The job may run again, and would make these changes twice.
        if end.outcome != "ok" && self.count() > 0 {
            return Err(Rejection::invalid(format!(
                "attempt {} has failed, so it cannot commit changes or jobs; hint: send only its end",
                end.call_id
            )));
        }
        Ok(())
    }

    fn count(&self) -> usize {
        self.commit.to_make().count() + self.submit.len()
    }

    fn check_count(&self, limits: &Limits) -> Result<(), Rejection> {
        let (count, max) = (self.count(), limits.batch_variables_max);
        if count as u64 <= max {
            return Ok(());
        }
        Err(Rejection::invalid(format!(
            "the commit has {count} changes and jobs, the limit batch_variables_max is {max}; hint: send fewer at once, or raise the limit"
        ))
        .because(Reason::TooLarge)
        .with_limit("batch_variables_max"))
    }
}
