//! Tells the callers of an expired session when it ended, and how to get it back.

use std::io;

use snakepit_evidence::format::time;
use snakepit_machine::{Payload, Rejection, RejectionKind, stored};
use snakepit_storage::StateStore;

use super::Replica;
use crate::failure::{Failure, invalid_data};

/// The end of a session that has expired.
struct Expiry {
    /// Position of the event.
    position: u64,
    /// The deadline, milliseconds since 1970.
    deadline_ms: u64,
}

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
        let (expired, before) = (time(expiry.deadline_ms), expiry.position - 1);
        let message = format!(
            "{}; it expired at {expired}; hint: `snakepit session fork ID --at {before} --as ID` brings it back",
            rejection.message
        );
        Rejection::new(RejectionKind::NotFound, message).into()
    }
}

fn expiry(state: &StateStore, session_id: &str) -> io::Result<Option<Expiry>> {
    let Some(last) = state.last_session_event(session_id)? else {
        return Ok(None);
    };
    let event = snakepit_proto::events::decode(&last.bytes).map_err(invalid_data)?;
    Ok(match event.payload {
        Payload::SessionExpired(stored::SessionExpired { deadline_ms }) => Some(Expiry {
            position: event.position,
            deadline_ms,
        }),
        _ => None,
    })
}
