use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, RowsExt, SessionRow, stored};

/// Extend the life of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TouchSession {
    /// Its id.
    pub session_id: String,
}

impl CommandBody for TouchSession {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let wants_touch = |session: &SessionRow| {
            session.wants_touch(context.time_ms)
                || (context.version.records_uses_daily()
                    && session.wants_daily_touch(context.time_ms))
        };
        match rows.session(&self.session_id)? {
            Some(session) if rows.is_alive(&*session, context.time_ms)? => Ok(Decision {
                answer: Answer::SessionTouched { valid: true },
                events: if wants_touch(&session) {
                    vec![Payload::SessionTouched(stored::SessionTouched {})]
                } else {
                    Vec::new()
                },
            }),
            _ => Ok(Decision::unchanged(Answer::SessionTouched { valid: false })),
        }
    }
}
