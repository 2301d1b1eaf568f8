//! Tells the callers of an expired session when it ended, and how to get it back.

use std::io;

use snakepit_machine::{Payload, stored};
use snakepit_report::format::time;
use snakepit_storage::StateStore;

use super::Replica;
use crate::failure::{Failure, invalid_data};

impl Replica {
    /// Completes the error for a missing session if it has expired. Only such errors read something: one event.
    pub(crate) async fn explain(&self, failure: Failure) -> Failure {
        self.explain_with(failure, |position| {
            format!("`snakepit session fork ID --at {position} --as ID` brings it back")
        })
        .await
    }

    /// Like [`Self::explain`], for a request about existing jobs. A fork would not have them.
    pub(crate) async fn explain_for_jobs(&self, failure: Failure) -> Failure {
        let hint = "its jobs have expired with it; `snakepit job show` still reads them from the event log";
        self.explain_with(failure, |_| hint.to_owned()).await
    }

    /// `hint` gets the last position at which the session existed.
    async fn explain_with(&self, failure: Failure, hint: impl FnOnce(u64) -> String) -> Failure {
        let Failure::Rejected(rejection) = &failure else {
            return failure;
        };
        let Some(id) = rejection.missing_session().map(str::to_owned) else {
            return failure;
        };
        let Ok(Some((deadline_ms, position))) =
            self.read_blocking(move |state| expiry(state, &id)).await
        else {
            return failure;
        };
        let message = format!(
            "{}; it expired at {}; hint: {}",
            rejection.message,
            time(deadline_ms),
            hint(position)
        );
        rejection.reworded(message).into()
    }
}

/// When a session has expired, and the last position at which it existed. `None` if it has not.
fn expiry(state: &StateStore, session_id: &str) -> io::Result<Option<(u64, u64)>> {
    let Some(last) = state.last_session_event(session_id)? else {
        return Ok(None);
    };
    let event = snakepit_proto::events::decode(&last.bytes).map_err(invalid_data)?;
    Ok(match event.payload {
        Payload::SessionExpired(stored::SessionExpired { deadline_ms }) => {
            Some((deadline_ms, event.position - 1))
        }
        _ => None,
    })
}
