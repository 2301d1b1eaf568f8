use serde::{Deserialize, Serialize};

use super::CommitJobs;
use super::ending::{Ending, running_job};
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{JobOutcome, JobRows as _, Payload, Postponement, Rows};

/// How long a blocked workflow waits before it tries again by itself, in milliseconds.
const BLOCKED_PAUSE_MS: u64 = 3_600_000;

/// End the attempt of a workflow that has neither a result nor an error. The answer and the rejections are those of
/// [`CommitJobs`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SuspendWorkflow {
    /// The end of the attempt, with the outcome [`EndAttempt::LATER`](crate::EndAttempt::LATER).
    pub end: CommitJobs,
    /// What becomes of the job.
    pub suspension: Suspension,
}

/// See [`SuspendWorkflow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Suspension {
    /// The job is suspended until one of its waits ends, or until somebody stops it.
    Waiting {
        /// The log position up to which the attempt has checked for that. After any later wake, the job is ready at once.
        seen: u64,
        /// Its earliest deadline, milliseconds since 1970. `ttl_max_ms` caps the pause.
        wake_ms: u64,
    },
    /// The job can't go on safely.
    Blocked,
    /// The workflow has let a cancellation propagate, so the job ends as cancelled.
    Cancelled,
}

impl CommandBody for SuspendWorkflow {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.end.size_bytes()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let mut decision = self.end.decide(rows, context)?;
        let session_id = &self.end.commit.session_id;
        // A job that was stopped before its first entry has ended instead.
        let Some(Payload::JobPostponed(end)) = decision.events.last() else {
            return Ok(decision);
        };
        let Some((job, _)) = running_job(rows, session_id, &end.call_id)? else {
            return Ok(decision);
        };
        let ending = |call_outcome| {
            let mut ending = Ending::new(context, &job, call_outcome, &end.reason);
            ending.call_position = end.call_position;
            ending
        };
        let event = match self.suspension {
            Suspension::Waiting { seen, wake_ms } => {
                let pause_ms = match rows.workflow(session_id, &job.name)? {
                    Some(workflow) if workflow.last_wake > seen => 0,
                    _ => wake_ms.saturating_sub(context.time_ms),
                };
                ending("ok").paused(Postponement::Suspended, pause_ms)
            }
            Suspension::Blocked => {
                ending("refused").paused(Postponement::Blocked, BLOCKED_PAUSE_MS)
            }
            Suspension::Cancelled => ending("cancelled").ended(JobOutcome::Cancelled),
        };
        decision.events.pop();
        decision.events.push(event);
        Ok(decision)
    }
}
