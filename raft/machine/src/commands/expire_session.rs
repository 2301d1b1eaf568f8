use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Lifetime, Payload, Rows, RowsExt, stored};

/// Delete a session if its deadline has passed. If an outage has extended its life, list it under its new deadline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireSession {
    /// Its id.
    pub session_id: String,
}

const NOT_EXPIRED: Answer = Answer::SessionDeleted {
    existed: false,
    resources: 0,
};

impl CommandBody for ExpireSession {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        match rows.session(&self.session_id)? {
            Some(session)
                if !rows.is_due(&*session, context.time_ms)?
                    || rows.has_open_jobs(&session.id)? =>
            {
                Ok(Decision::unchanged(NOT_EXPIRED))
            }
            Some(session) if rows.is_alive(&*session, context.time_ms)? => {
                let event = match context.version.caps_outage_grace() {
                    true => Payload::SessionExtended(stored::SessionExtended {
                        deadline_ms: session.deadline_ms(&rows.outages()?),
                    }),
                    false => Payload::SessionTouched(stored::SessionTouched {}),
                };
                Ok(Decision {
                    answer: NOT_EXPIRED,
                    events: vec![event],
                })
            }
            Some(session) => Ok(Decision {
                answer: Answer::SessionDeleted {
                    existed: true,
                    resources: session.resources(),
                },
                events: vec![Payload::SessionExpired(stored::SessionExpired {
                    deadline_ms: session.deadline_ms(&rows.outages()?),
                })],
            }),
            None => Ok(Decision::unchanged(NOT_EXPIRED)),
        }
    }
}
