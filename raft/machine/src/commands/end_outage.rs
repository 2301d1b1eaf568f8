use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, RowsExt, stored};

/// All nodes were down, and the cluster's time jumps to the end of the outage. The deadlines of sessions and global
/// programs move by the time that it skips.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndOutage {
    /// End of the outage, milliseconds since 1970. This is the time of the event and the earliest time of all later ones.
    pub time_ms: u64,
}

impl CommandBody for EndOutage {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let head = rows.head()?;
        let answer = Answer::Done { existed: true };
        if head.sessions == 0 && head.programs == 0 {
            return Ok(Decision::unchanged(answer));
        }
        let mut ended = stored::OutageEnded::default();
        if context.version.adds_only_downtime() {
            ended.downtime_ms = self.time_ms.saturating_sub(context.time_ms);
            if ended.downtime_ms == 0 {
                return Ok(Decision::unchanged(answer));
            }
        } else if context.version.caps_outage_grace() {
            ended.grace_max_ms = context.limits.outage_grace_max_ms;
        }
        Ok(Decision {
            answer,
            events: vec![Payload::OutageEnded(ended)],
        })
    }
}
