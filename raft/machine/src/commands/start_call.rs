use serde::{Deserialize, Serialize};

use super::call::{CALL_BYTES, check_digest, check_names, check_scope, check_size, check_texts};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, stored};

/// Journal the start of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartCall {
    /// Session of the event; empty if none.
    pub session_id: String,
    /// The session that the call names, even if the event has none: at most 256 bytes.
    pub of_session: String,
    /// Call id: 1 to 256 bytes.
    pub call_id: String,
    /// The pool that runs the call: at most 256 bytes.
    pub pool: String,
    /// The tool: 1 to 256 bytes.
    pub tool: String,
    /// The tool's version, or empty: at most 256 bytes.
    pub tool_version: String,
    /// The call's idempotency key, or empty: at most 256 bytes.
    pub idempotency_key: String,
    /// The encoded arguments; empty unless journaled in full. At most [`crate::CALL_EXTRA_BYTES_MAX`] larger than a
    /// value.
    #[serde(with = "crate::byte_string")]
    pub arguments: Vec<u8>,
    /// blake3 of the encoded arguments: 32 bytes, or empty.
    #[serde(with = "crate::byte_string")]
    pub arguments_digest: Vec<u8>,
    /// Time limit of the call, in milliseconds.
    pub deadline_ms: u64,
    /// Number of the attempt, from 1.
    pub attempt: u32,
}

impl CommandBody for StartCall {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.arguments.len() + CALL_BYTES
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_scope(rows, context, &self.session_id)?;
        check_names(&self.call_id, &self.tool)?;
        check_texts(&[
            ("of_session", &self.of_session),
            ("pool", &self.pool),
            ("tool_version", &self.tool_version),
            ("idempotency_key", &self.idempotency_key),
        ])?;
        check_size("arguments", self.arguments.len() as u64, context.limits)?;
        check_digest("arguments_digest", &self.arguments_digest)?;
        Ok(Decision {
            answer: Answer::CallStarted {
                call_id: self.call_id.clone(),
                node: context.origin.node,
                position: context.position,
            },
            events: vec![Payload::CallStarted(stored::CallStarted {
                of_session: self.of_session.clone(),
                call_id: self.call_id.clone(),
                pool: self.pool.clone(),
                tool: self.tool.clone(),
                tool_version: self.tool_version.clone(),
                idempotency_key: self.idempotency_key.clone(),
                arguments: self.arguments.clone(),
                arguments_digest: self.arguments_digest.clone(),
                deadline_ms: self.deadline_ms,
                attempt: self.attempt,
            })],
        })
    }
}
