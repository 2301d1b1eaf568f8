use serde::{Deserialize, Serialize};

use super::{check_name_length, check_version};
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, JobRows as _, Payload, Rows, stored};

/// Let a job go on if the time for which it waits has come. A copy does no harm, however late it is.
///
/// The answer is [`Answer::Done`], which says whether it has. Only names that no job can have are rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WakeJob {
    /// The job's session.
    pub session_id: String,
    /// The job's name.
    pub name: String,
}

impl CommandBody for WakeJob {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_version(context)?;
        check_id("session_id", &self.session_id)?;
        check_name_length(&self.name)?;
        let job = rows.open_job(&self.session_id, &self.name)?;
        let Some(job) = job.filter(|job| job.place.is_due(context.time_ms)) else {
            return Ok(Decision::unchanged(Answer::Done { existed: false }));
        };
        Ok(Decision {
            answer: Answer::Done { existed: true },
            events: vec![Payload::JobDue(stored::JobDue {
                name: self.name.clone(),
                submitted: job.submitted,
                previous: job.last_event,
            })],
        })
    }
}
