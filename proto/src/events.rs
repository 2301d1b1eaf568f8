//! Converts events between their stored form and the types of the state machine.

mod answers;
pub mod schema;
mod whole;

use prost::Message as _;
use snakepit_machine::{Cause, Event, Principal};

use crate::bridge::ChangeCause;
use crate::stored;

pub use whole::check_whole;

/// The bytes are not an event that this release can read.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not valid protobuf, or contain a value of an unknown kind.
    #[error(
        "the event cannot be decoded: {0}; hint: read it with the release that wrote it; if that is this one, verify the log, and restore this node from another"
    )]
    Damaged(#[from] prost::DecodeError),
    /// A field is missing or has an unknown kind.
    #[error(
        "the {0} of the event is missing or unknown to this release; hint: read it with the release that wrote it, or a later one"
    )]
    Unknown(&'static str),
    /// The event contains more than this release can read.
    #[error(
        "this release cannot read all of the event: {0}; hint: read it with the release that wrote it, or a later one"
    )]
    Unread(String),
}

/// Encode an event. The result is stored and hashed.
pub fn encode(event: Event) -> Vec<u8> {
    to_stored(event).encode_to_vec()
}

/// Decode a stored event.
pub fn decode(bytes: &[u8]) -> Result<Event, DecodeError> {
    from_stored(stored::Event::decode(bytes)?)
}

/// Encode a single value, in order to encrypt it.
pub fn encode_value(value: &snakepit_machine::Value) -> Vec<u8> {
    value.encode_to_vec()
}

/// Decode the result of [`encode_value`].
pub fn decode_value(bytes: &[u8]) -> Result<snakepit_machine::Value, DecodeError> {
    Ok(snakepit_machine::Value::decode(bytes)?)
}

/// Convert an event to the type of the schema.
pub fn to_stored(event: Event) -> stored::Event {
    stored::Event {
        position: event.position,
        session_id: event.session_id,
        revision: event.revision,
        raft_index: event.raft_index,
        raft_term: event.raft_term,
        time_ms: event.time_ms,
        principal: Some(stored::Principal {
            name: event.principal.name,
            verified: event.principal.verified,
        }),
        cause: Some(stored::Cause {
            request_id: event.cause.request_id,
            call_id: event.cause.call_id,
            tool: event.cause.tool,
            worker: event.cause.worker,
            node: event.cause.node,
            code: event.cause.code,
            tool_version: event.cause.tool_version,
            keeps_answers: event.cause.keeps_answers,
        }),
        answer: event.answer.map(answers::to_stored),
        payload: Some(event.payload),
    }
}

/// Who caused an event, and through which request and tool call.
impl From<&Event> for ChangeCause {
    fn from(event: &Event) -> Self {
        Self {
            principal: event.principal.name.clone(),
            principal_verified: event.principal.verified,
            request_id: event.cause.request_id.clone(),
            call_id: event.cause.call_id.clone(),
            tool: event.cause.tool.clone(),
            worker: event.cause.worker.clone(),
            node: event.cause.node,
            code: event.cause.code.clone(),
            tool_version: event.cause.tool_version.clone(),
        }
    }
}

fn from_stored(stored: stored::Event) -> Result<Event, DecodeError> {
    let payload = stored.payload.ok_or(DecodeError::Unknown("payload"))?;
    if !payload.has_required_value() {
        return Err(DecodeError::Unknown("value"));
    }
    let principal = stored.principal.unwrap_or_default();
    let cause = stored.cause.unwrap_or_default();
    Ok(Event {
        position: stored.position,
        session_id: stored.session_id,
        revision: stored.revision,
        raft_index: stored.raft_index,
        raft_term: stored.raft_term,
        time_ms: stored.time_ms,
        principal: Principal {
            name: principal.name,
            verified: principal.verified,
        },
        cause: Cause {
            request_id: cause.request_id,
            call_id: cause.call_id,
            tool: cause.tool,
            worker: cause.worker,
            node: cause.node,
            code: cause.code,
            tool_version: cause.tool_version,
            keeps_answers: cause.keeps_answers,
        },
        answer: stored.answer.map(answers::from_stored).transpose()?,
        payload,
    })
}

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod tests;
