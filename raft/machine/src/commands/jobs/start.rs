use serde::{Deserialize, Serialize};

use super::{check_name_length, check_retries, check_version};
use crate::commands::call::check_texts;
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{
    Answer, JobPlace, JobRow, JobRows as _, JobRules, Payload, Reason, Rejection, Rows,
    attempt_node, stored,
};

/// Begin an attempt of a ready job. The node that will run it sends this.
///
/// The answer is [`Answer::CallStarted`]. While the attempt runs, a copy gets the same answer, so the command needs no
/// request id. After a rejection, this attempt does not run. But after `Refused` and `Exhausted`, an earlier copy that is
/// still on its way can begin it. The rejections are:
///
/// - `NotFound`: no open job has this name.
/// - `Conflict`: the job is not ready, or not at `position`.
/// - `Refused`: the node is paused.
/// - `Exhausted`: `running_max` jobs of the tool run.
/// - `Invalid`: a field breaks its rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartJob {
    /// The job's session.
    pub session_id: String,
    /// The job's name.
    pub name: String,
    /// [`JobRow::position`] of the ready job. It changes with each attempt, so a late copy starts nothing.
    pub position: u64,
    /// Id of the attempt, which names its node and is never used again: see [`crate::attempt_id`].
    pub call_id: String,
    /// The pool that runs it: at most 256 bytes.
    pub pool: String,
    /// The rules of the tool, overridden by [`JobRow::options`].
    pub rules: JobRules,
    /// For a cron job, its first time after now and after [`JobRow::due_ms`], in milliseconds since 1970. With 0, it ends
    /// after this run. Other jobs ignore it.
    pub next_ms: u64,
}

impl CommandBody for StartJob {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_version(context)?;
        let node = self.check_fields()?;
        let answer = |position| Answer::CallStarted {
            call_id: self.call_id.clone(),
            node,
            position,
        };
        if let Some(attempt) = rows.attempt(&self.call_id)? {
            if attempt.session_id == self.session_id && attempt.name == self.name {
                return Ok(Decision::unchanged(answer(attempt.position)));
            }
            return Err(Rejection::invalid(format!(
                "attempt {} runs another job; hint: give each attempt a new id",
                self.call_id
            ))
            .into());
        }
        let job = rows.open_job(&self.session_id, &self.name)?;
        let job = job.ok_or_else(|| Rejection::no_job(&self.session_id, &self.name))?;
        if job.place != JobPlace::Ready || job.position != self.position {
            return Err(Rejection::conflict(format!(
                "job {} has changed since position {}; hint: ask for another job",
                job.id(),
                self.position
            ))
            .into());
        }
        if rows.pauses()?.covers(node) {
            return Err(Rejection::refused(format!(
                "jobs are paused on node {node}; hint: run `snakepit job resume`"
            ))
            .into());
        }
        let running_max = self.rules.running_max;
        if running_max > 0 && rows.tool_jobs(&job.tool)?.running >= running_max {
            return Err(Rejection::exhausted(format!(
                "tool {} has as many running jobs as its running_max of {running_max} allows; hint: wait until one has ended",
                job.tool
            ))
            .because(Reason::Overloaded)
            .into());
        }
        Ok(Decision {
            answer: answer(context.position),
            events: vec![Payload::JobStarted(stored::JobStarted {
                name: self.name.clone(),
                submitted: job.submitted,
                previous: job.last_event,
                tool: job.tool.clone(),
                call_id: self.call_id.clone(),
                pool: self.pool.clone(),
                node,
                attempt: job.attempts.saturating_add(1),
                rules: Some(self.rules),
                next_ms: self.next_of(&job)?,
                waited_ms: context.time_ms.saturating_sub(job.changed_ms),
                paced_until_us: 0,
                safe_defaults: false,
            })],
        })
    }
}

impl StartJob {
    /// Returns the node of the attempt.
    fn check_fields(&self) -> Result<u64, Rejection> {
        check_id("session_id", &self.session_id)?;
        check_name_length(&self.name)?;
        check_texts(&[("call_id", &self.call_id), ("pool", &self.pool)])?;
        check_retries(self.rules.retries)?;
        attempt_node(&self.call_id).ok_or_else(|| {
            Rejection::invalid(format!(
                "{:?} is not the id of an attempt; hint: use job:NODE:UUID",
                self.call_id
            ))
        })
    }

    fn next_of(&self, job: &JobRow) -> Result<u64, Rejection> {
        if job.cron.is_empty() {
            return Ok(0);
        }
        // A node whose clock is behind would make the same time run twice.
        if (1..=job.due_ms).contains(&self.next_ms) {
            return Err(Rejection::invalid(format!(
                "the next time of job {} is not after its current one; hint: search from {} ms",
                job.id(),
                job.due_ms
            )));
        }
        Ok(self.next_ms)
    }
}
