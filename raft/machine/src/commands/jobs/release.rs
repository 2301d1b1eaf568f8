use serde::{Deserialize, Serialize};

use super::check_name_length;
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, JobPlace, JobRows as _, Payload, Rows, stored};

/// A job that was only guessed to be serial stops being so, because its tool is known now. It leaves the line of its
/// session, and otherwise stays where it is. A copy does no harm, however late it is.
///
/// The answer is [`Answer::Done`], which says whether it has. Only names that no job can have are rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseJob {
    /// The job's session.
    pub session_id: String,
    /// The job's name.
    pub name: String,
    /// The tool that is not serial. The name may have passed to a job of another one.
    pub tool: String,
    /// The pool that the job's submit has named; empty if none.
    pub pool: String,
}

impl CommandBody for ReleaseJob {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_id("session_id", &self.session_id)?;
        check_name_length(&self.name)?;
        let job = rows.open_job(&self.session_id, &self.name)?.filter(|job| {
            // For such a job, the event would mean that its time has come. It is released after that.
            let is_due =
                job.place.is_due(context.time_ms) || matches!(job.place, JobPlace::Blocked { .. });
            job.tool == self.tool && job.pool == self.pool && !is_due
        });
        match job {
            Some(job) if rows.is_serial_guess(&job)? => Ok(Decision {
                answer: Answer::Done { existed: true },
                events: vec![Payload::JobDue(stored::JobDue {
                    name: self.name.clone(),
                    submitted: job.submitted,
                    previous: job.last_event,
                })],
            }),
            _ => Ok(Decision::unchanged(Answer::Done { existed: false })),
        }
    }
}
