use serde::{Deserialize, Serialize};

use super::checks::{check_ttl, live_session};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, stored};

/// Change the time to live of a session, which begins again. This is also the last step of an import, see
/// [`crate::incomplete`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTtl {
    /// Id of the session.
    pub session_id: String,
    /// Time to live after its last use, in milliseconds.
    pub ttl_ms: u64,
}

impl CommandBody for SetTtl {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        live_session(rows, context, &self.session_id)?;
        check_ttl(self.ttl_ms, context.limits)?;
        let ttl_ms = self.ttl_ms;
        Ok(Decision {
            answer: Answer::Done { existed: true },
            events: vec![Payload::SessionTtlSet(stored::SessionTtlSet { ttl_ms })],
        })
    }
}
