use serde::{Deserialize, Serialize};

use super::CommitJobs;
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{
    JOB_WAITERS_MAX, JOBS_WOKEN_MAX, JobRows as _, JobWait, Payload, Postponement, Reason,
    Rejection, Rows, RowsExt as _,
};

/// Postpone a job until a variable changes or its pause ends. If the variable has changed since the tool read it, the job is
/// ready at once, so no wake is lost.
///
/// The answer and the rejections are those of [`CommitJobs`]. It is also `Invalid` if [`JOB_WAITERS_MAX`] jobs already wait
/// for the variable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WaitJob {
    /// The end of the attempt, with the outcome [`EndAttempt::LATER`](crate::EndAttempt::LATER).
    pub end: CommitJobs,
    /// The name of a variable in the job's session. It need not exist.
    pub variable: String,
    /// A glob for the principals whose writes wake the job.
    pub by: String,
    /// The [position](crate::VariableRow::position) of the newest version that the tool has seen; 0 if there was none.
    pub seen: u64,
}

impl CommandBody for WaitJob {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.end.size_bytes()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let mut decision = self.end.decide(rows, context)?;
        let (session_id, name) = (&self.end.commit.session_id, &self.variable);
        check_id("the name of the variable", name)?;
        check_id("by", &self.by)?;
        // A job that was asked to stop ends instead.
        let end = match decision.events.last_mut() {
            Some(Payload::JobPostponed(end)) if end.why == Postponement::Later.name() => end,
            _ => return Ok(decision),
        };
        // Waiting is no failure.
        (end.call_outcome, end.reason) = ("ok".into(), JobWait::variable(&end.reason).to_string());
        let variable = rows.variable_named(session_id, name)?;
        if variable.is_some_and(|variable| variable.position() > self.seen) {
            end.due_ms = context.time_ms;
            return Ok(decision);
        }
        if count_waiters(rows, session_id, name)? >= JOB_WAITERS_MAX {
            return Err(Rejection::invalid(format!(
                "{JOB_WAITERS_MAX} jobs already wait for variable {name}, which is the limit; hint: spread the jobs over more variables"
            ))
            .because(Reason::TooLarge)
            .into());
        }
        (end.variable, end.by) = (name.clone(), self.by.clone());
        Ok(decision)
    }
}

/// Reject a decision whose writes could wake so many jobs that applying it would stall the node.
pub(crate) fn check_wakes(
    rows: &dyn Rows,
    session_id: &str,
    decision: Decision,
) -> Result<Decision, DecideError> {
    if decision.events.len() * JOB_WAITERS_MAX <= JOBS_WOKEN_MAX {
        return Ok(decision);
    }
    let names = decision.events.iter().flat_map(Payload::variables);
    let counts = names.map(|name| count_waiters(rows, session_id, name));
    match counts.sum::<Result<usize, _>>()? {
        ..=JOBS_WOKEN_MAX => Ok(decision),
        count => Err(Rejection::invalid(format!(
            "{count} jobs wait for these variables, but a request can wake at most {JOBS_WOKEN_MAX}; hint: change fewer variables at once"
        ))
        .because(Reason::TooLarge)
        .into()),
    }
}

fn count_waiters(rows: &dyn Rows, session_id: &str, name: &str) -> Result<usize, DecideError> {
    let waiters = rows.job_waiters(session_id, name)?;
    Ok(waiters.map_or(0, |waiters| waiters.len()))
}
