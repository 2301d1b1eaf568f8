use serde::{Deserialize, Serialize};

use super::call::{
    CALL_BYTES, check_digest, check_names, check_outcome, check_reads, check_scope, check_size,
    check_texts,
};
use super::{CallReads, CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, WorkerLabel, stored};

/// Journal the end of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndCall {
    /// Session of the event; empty if none.
    pub session_id: String,
    /// The session that the call names, even if the event has none: at most 256 bytes.
    pub of_session: String,
    /// Call id: 1 to 256 bytes.
    pub call_id: String,
    /// The pool that ran the call: at most 256 bytes.
    pub pool: String,
    /// The tool: 1 to 256 bytes.
    pub tool: String,
    /// The [`WorkerLabel`] of the worker that ran it, or empty. The id has at most 256 bytes.
    pub worker: String,
    /// The node of that worker.
    pub node: u64,
    /// One of [`CALL_OUTCOMES`].
    pub outcome: String,
    /// Type of the error, or empty: at most [`crate::ERROR_TYPE_BYTES_MAX`] bytes.
    pub error_type: String,
    /// The encoded response; empty unless journaled in full or needed for retries. At most
    /// [`crate::CALL_EXTRA_BYTES_MAX`] larger than a value.
    #[serde(with = "crate::byte_string")]
    pub result: Vec<u8>,
    /// blake3 of the encoded response: 32 bytes, or empty.
    #[serde(with = "crate::byte_string")]
    pub result_digest: Vec<u8>,
    /// Time in the worker, in microseconds.
    pub duration_us: u64,
    /// Time before the worker got the call, in microseconds.
    pub queued_us: u64,
    /// Number of chunks in its stream.
    pub chunks: u64,
    /// Number of attempts.
    pub attempts: u32,
    /// The call's idempotency key, or empty: at most 256 bytes.
    pub idempotency_key: String,
    /// Variables that the call read.
    pub reads: CallReads,
}

impl CommandBody for EndCall {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.result.len() + CALL_BYTES
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_scope(rows, context, &self.session_id)?;
        check_names(&self.call_id, &self.tool)?;
        let label = WorkerLabel::parse(&self.worker);
        check_texts(&[
            ("of_session", &self.of_session),
            ("pool", &self.pool),
            ("worker", label.worker),
            ("idempotency_key", &self.idempotency_key),
        ])?;
        check_outcome(&self.outcome, &self.error_type)?;
        check_size("result", self.result.len() as u64, context.limits)?;
        check_digest("result_digest", &self.result_digest)?;
        check_reads(&self.reads.noted)?;
        Ok(Decision {
            answer: Answer::CallEnded {
                outcome: self.outcome.clone(),
                result: self.result.clone(),
                position: context.position,
            },
            events: vec![Payload::CallEnded(stored::CallEnded {
                of_session: self.of_session.clone(),
                call_id: self.call_id.clone(),
                pool: self.pool.clone(),
                tool: self.tool.clone(),
                worker: label.worker.to_owned(),
                node: self.node,
                outcome: self.outcome.clone(),
                error_type: self.error_type.clone(),
                result: self.result.clone(),
                result_digest: self.result_digest.clone(),
                duration_us: self.duration_us,
                queued_us: self.queued_us,
                chunks: self.chunks,
                attempts: self.attempts,
                idempotency_key: self.idempotency_key.clone(),
                reads: self.reads.noted.clone(),
                reads_left_out: self.reads.left_out,
                code: label.code.to_owned(),
                tool_version: label.tool_version.to_owned(),
            })],
        })
    }
}
