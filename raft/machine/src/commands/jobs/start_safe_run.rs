use serde::{Deserialize, Serialize};

use super::{StartJob, StartPacedJob};
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{JobRows as _, Payload, Rate, Rows};

/// Like [`StartJob`], for a cron job whose workers all know the rules of version 18. If the attempt begins a run, that run and
/// all later ones follow those rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartSafeRun {
    /// The claim.
    pub start: StartJob,
    /// The rate limit of the job's tool.
    pub rate: Option<Rate>,
}

impl CommandBody for StartSafeRun {
    const HAS_VALUES: bool = false;
    const SINCE: u32 = 18;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let start = self.start.clone();
        let mut decision = match self.rate {
            Some(rate) => StartPacedJob { start, rate }.decide(rows, context)?,
            None => start.decide(rows, context)?,
        };
        if let [Payload::JobStarted(started)] = &mut decision.events[..]
            && let Some(job) = rows.open_job(&self.start.session_id, &self.start.name)?
        {
            started.safe_defaults =
                !job.cron.is_empty() && job.attempts == 0 && !rows.has_safe_runs(&job)?;
        }
        Ok(decision)
    }
}
