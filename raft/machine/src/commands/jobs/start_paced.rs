use serde::{Deserialize, Serialize};

use super::StartJob;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{JobRows as _, Payload, Rate, Reason, Rejection, Rows};

/// Like [`StartJob`], for a tool with a rate limit. It is also rejected with `Exhausted` if the limit allows no run now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartPacedJob {
    /// The claim.
    pub start: StartJob,
    /// The limit of the job's tool.
    pub rate: Rate,
}

impl CommandBody for StartPacedJob {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let mut decision = self.start.decide(rows, context)?;
        // A copy of an accepted claim has no event, and does not count again.
        if let [Payload::JobStarted(started)] = &mut decision.events[..] {
            let pace = rows.tool_pace(&started.tool)?;
            if self.rate.available(pace, context.time_ms) == 0 {
                return Err(Rejection::exhausted(format!(
                    "tool {} has reached its rate limit of {}; hint: claim the job later",
                    started.tool, self.rate
                ))
                .because(Reason::Overloaded)
                .into());
            }
            started.paced_until_us = self.rate.after_run(pace, context.time_ms);
        }
        Ok(decision)
    }
}
