//! Adds variables of their sessions to the calls in a message for a worker.

use std::sync::Arc;

use prost::Message as _;
use snakepit_machine::CallRead;
use snakepit_proto::worker::Calls;

use crate::call::ValueSource;
use crate::reads::Reads;

/// Maximum size of a message with values, in bytes, so that its first call does not wait long for the others.
const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Size of the field around the values of a call, in bytes.
const FIELD_BYTES: usize = 16;

/// The values that a call still needs. They are read without the pool's lock.
pub(crate) struct DueValues {
    /// The call's position in its message.
    pub(crate) position: usize,
    pub(crate) source: Arc<dyn ValueSource>,
    pub(crate) reads: Option<Arc<Reads>>,
}

/// Adds the values, as far as the message stays below `bytes_max`.
pub(crate) fn add_values(message: &mut Calls, due: Vec<DueValues>, bytes_max: usize) {
    if due.is_empty() {
        return;
    }
    let bytes_max = bytes_max.min(MESSAGE_BYTES_MAX);
    let mut left = bytes_max.saturating_sub(message.encoded_len());
    for due in due {
        let Some(values) = due.source.values(left.saturating_sub(FIELD_BYTES)) else {
            continue;
        };
        left = left.saturating_sub(values.encoded_len() + FIELD_BYTES);
        let call = &mut message.calls[due.position];
        if let Some(reads) = due.reads {
            let sent = values.variables.iter().chain(&values.tails);
            let sent = sent.map(|variable| CallRead {
                session_id: call.session_id.clone(),
                name: variable.name.clone(),
                version: u64::try_from(variable.version).unwrap_or(0),
            });
            reads.set_sent(sent.collect());
        }
        call.values = Some(values);
    }
}
