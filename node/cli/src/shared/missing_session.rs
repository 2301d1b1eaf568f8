//! Says where to find what a deleted session held.

use snakepit_client::ClientError;
use snakepit_machine::wording::MissingObject;

use crate::Error;

/// The error for a request that inspects a session. An expired session keeps the node's hint.
pub(crate) fn explain(error: ClientError, id: &str) -> Error {
    match error.missing() {
        Some(MissingObject::Session) => Error::from(error).hint(format!(
            "if it was deleted, `snakepit log replay -s {id}` still shows its history, and `snakepit job show NAME@{id}` its jobs"
        )),
        _ => error.into(),
    }
}
