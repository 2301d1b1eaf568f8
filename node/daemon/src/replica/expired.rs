//! Tells the callers of an expired session when it ended, and how to get it back.

use std::io;

use snakepit_evidence::format::time;
use snakepit_machine::{Payload, Rejection, RejectionKind, stored};
use snakepit_storage::StateStore;

use super::Replica;
use crate::failure::{Failure, invalid_data};

impl Replica {
    /// Completes the error for a missing session if it has expired. Only such errors read something: one event.
    pub(crate) async fn explain(&self, failure: Failure) -> Failure {
        let Failure::Rejected(rejection) = &failure else {
            return failure;
        };
        let Some(id) = rejection.missing_session().map(str::to_owned) else {
            return failure;
        };
        let Ok(Some(expiry)) = self.read_blocking(move |state| expiry(state, &id)).await else {
            return failure;
        };
        let message = format!("{}; {expiry}", rejection.message);
        Rejection::new(RejectionKind::NotFound, message).into()
    }
}

/// When a session has expired, and how to get it back. `None` if it has not.
fn expiry(state: &StateStore, session_id: &str) -> io::Result<Option<String>> {
    let Some(last) = state.last_session_event(session_id)? else {
        return Ok(None);
    };
    let event = snakepit_proto::events::decode(&last.bytes).map_err(invalid_data)?;
    Ok(match event.payload {
        Payload::SessionExpired(stored::SessionExpired { deadline_ms }) => Some(format!(
            "it expired at {}; hint: `snakepit session fork ID --at {} --as ID` brings it back",
            time(deadline_ms),
            event.position - 1
        )),
        _ => None,
    })
}
