use serde::{Deserialize, Serialize};

use super::{StartJob, StartPacedJob};
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{JobRow, JobRows as _, Rate, Rejection, Rows};

/// Like [`StartJob`], for the job that the previous command in the log entry has submitted.
///
/// It is also rejected with `Conflict` if that command submitted no such job, or if another job of the tool is ready. A
/// repeated command never starts a job; it only learns whether the first one did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartNewJob {
    /// The claim. Its position isn't known in advance, and is ignored.
    pub start: StartJob,
    /// [`JobRow::key`], which tells the job from others with its name.
    pub key: String,
    /// The rate limit of the job's tool.
    pub rate: Option<Rate>,
}

impl CommandBody for StartNewJob {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let start = StartJob {
            position: context.position - 1,
            ..self.start.clone()
        };
        let decision = match self.rate {
            Some(rate) => StartPacedJob { start, rate }.decide(rows, context)?,
            None => start.decide(rows, context)?,
        };
        if decision.events.is_empty() {
            return Ok(decision);
        }
        let is_new = |job: &JobRow| job.key == self.key && job.submitted == job.position;
        if let Some(job) = rows.open_job(&self.start.session_id, &self.start.name)?
            && is_new(&job)
            && !context.origin.is_repeat
            && rows.tool_jobs(&job.tool)?.ready == 1
        {
            return Ok(decision);
        }
        Err(Rejection::conflict(format!(
            "job {} cannot skip its queue; hint: ask the leader for a job",
            self.start.name
        ))
        .into())
    }
}
