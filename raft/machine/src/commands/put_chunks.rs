use serde::{Deserialize, Serialize};

use super::call::{check_scope, check_size, check_texts};
use super::checks::check_id;
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, CHUNKS_PER_BATCH_MAX, Payload, Rejection, Rows, stored};

/// Journal chunks of a call's stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutChunks {
    /// Session of the event; empty if none.
    pub session_id: String,
    /// The session that the call names, even if the event has none: at most 256 bytes.
    pub of_session: String,
    /// Call id: 1 to 256 bytes.
    pub call_id: String,
    /// Number of the batch in the stream, from 0.
    pub batch: u64,
    /// Number of the first chunk in the stream, from 0.
    pub first: u64,
    /// The encoded chunks: 1 to [`crate::CHUNKS_PER_BATCH_MAX`], together at most [`crate::CALL_EXTRA_BYTES_MAX`]
    /// larger than a value.
    pub chunks: Vec<Vec<u8>>,
}

impl CommandBody for PutChunks {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len() + 8).sum()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_scope(rows, context, &self.session_id)?;
        check_id("call_id", &self.call_id)?;
        check_texts(&[("of_session", &self.of_session)])?;
        let count = self.chunks.len();
        if !(1..=CHUNKS_PER_BATCH_MAX).contains(&count) {
            return Err(Rejection::invalid(format!(
                "the batch has {count} chunks; hint: put 1 to {CHUNKS_PER_BATCH_MAX} at once"
            ))
            .into());
        }
        let bytes = self.chunks.iter().map(|chunk| chunk.len() as u64).sum();
        check_size("the batch of chunks", bytes, context.limits)?;
        Ok(Decision {
            answer: Answer::CallChunksPut {
                position: context.position,
                first: self.first,
                count: count as u64,
            },
            events: vec![Payload::CallChunksPut(stored::CallChunksPut {
                of_session: self.of_session.clone(),
                call_id: self.call_id.clone(),
                batch: self.batch,
                first: self.first,
                chunks: self.chunks.clone(),
            })],
        })
    }
}
