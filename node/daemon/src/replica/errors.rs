//! Adds context to errors: the leader's address, and when a missing session expired.

use snakepit_machine::{Payload, stored};
use snakepit_proto::headers;
use snakepit_report::format::time;
use snakepit_storage::StateStore;
use tonic::{Code, Status};

use super::Replica;
use crate::failure::Failure;
use crate::replica::events::decode_event;

impl Replica {
    /// Converts a failure to a gRPC status. If this node is unavailable, the status includes the leader's address.
    pub(crate) fn status(&self, failure: Failure) -> Status {
        let is_remote = matches!(failure, Failure::Remote(_));
        let mut status = failure.into_status();
        if status.code() == Code::Unavailable && !is_remote {
            let group = self.group.status();
            let address = group
                .leader
                .and_then(|leader| Some(group.address_of(leader)?.client.clone()));
            if let Some(value) = address.and_then(|address| address.parse().ok()) {
                status.metadata_mut().insert(headers::LEADER, value);
            }
        }
        status
    }

    /// If a session is missing because it expired, adds when that happened and how to restore it. Reads one event.
    pub(crate) async fn explain_expiry(&self, failure: Failure) -> Failure {
        self.add_expiry_details(failure, |position| {
            format!("`snakepit session fork ID --at {position} --as ID` brings it back")
        })
        .await
    }

    /// Like [`Self::explain_expiry`], but for requests about existing jobs, which a fork wouldn't restore.
    pub(crate) async fn explain_expiry_for_jobs(&self, failure: Failure) -> Failure {
        let hint = "its jobs have expired with it; `snakepit job show` still reads them from the event log";
        self.add_expiry_details(failure, |_| hint.to_owned()).await
    }

    /// Adds the expiry time and a hint. `hint` receives the last position at which the session existed.
    async fn add_expiry_details(
        &self,
        failure: Failure,
        hint: impl FnOnce(u64) -> String,
    ) -> Failure {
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

/// Returns when a session expired and the last position at which it existed, or `None` if it hasn't expired.
fn expiry(state: &StateStore, session_id: &str) -> Result<Option<(u64, u64)>, Failure> {
    let Some(last) = state.last_session_event(session_id)? else {
        return Ok(None);
    };
    let event = decode_event(&last)?;
    Ok(match event.payload {
        Payload::SessionExpired(stored::SessionExpired { deadline_ms }) => {
            Some((deadline_ms, event.position - 1))
        }
        _ => None,
    })
}
