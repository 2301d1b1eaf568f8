use serde::{Deserialize, Serialize};

use super::call::{check_scope, check_texts};
use super::checks::check_id;
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, RowsExt as _, stored};

/// Hold or release the idempotency key of a call. The request id is that of the call's start: as long as the answer to
/// it is stored, no other call gets the key. Changes nothing if the call does not have the key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldCallKey {
    /// Session of the event; empty if none.
    pub session_id: String,
    /// The session that the call names, even if the event has none: at most 256 bytes.
    pub of_session: String,
    /// Call id: 1 to 256 bytes.
    pub call_id: String,
    /// False: the call still runs, so the answer is stored for the full time again. True: the call did not run, so the
    /// answer is deleted.
    pub released: bool,
}

impl CommandBody for HoldCallKey {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_scope(rows, context, &self.session_id)?;
        check_id("call_id", &self.call_id)?;
        check_texts(&[("of_session", &self.of_session)])?;
        let request_id = &context.origin.request_id;
        let start = rows.answer_to(&self.session_id, request_id)?;
        let has_key =
            matches!(&start, Some(Answer::CallStarted { call_id, .. }) if *call_id == self.call_id);
        let Some(start) = start.filter(|_| has_key) else {
            return Ok(Decision::unchanged(Answer::Done { existed: false }));
        };
        let answer = match self.released {
            true => Answer::Done { existed: true },
            false if rows.has_recent_answer(&self.session_id, request_id)? => {
                return Ok(Decision::unchanged(start));
            }
            false => start,
        };
        Ok(Decision {
            answer,
            events: vec![Payload::CallKeyHeld(stored::CallKeyHeld {
                of_session: self.of_session.clone(),
                call_id: self.call_id.clone(),
                released: self.released,
            })],
        })
    }
}
