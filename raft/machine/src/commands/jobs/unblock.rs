use serde::{Deserialize, Serialize};

use super::check_name_length;
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, JobPlace, JobRows as _, Payload, Rows, stored};

/// Give a blocked workflow another attempt now. A copy does no harm.
///
/// The answer is [`Answer::Done`], which says whether it was blocked. Only names that no job can have are rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnblockJob {
    /// The job's session.
    pub session_id: String,
    /// The job's name.
    pub name: String,
}

impl CommandBody for UnblockJob {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, _: Context<'_>) -> Result<Decision, DecideError> {
        check_id("session_id", &self.session_id)?;
        check_name_length(&self.name)?;
        let job = rows.open_job(&self.session_id, &self.name)?;
        let Some(job) = job.filter(|job| matches!(job.place, JobPlace::Blocked { .. })) else {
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
