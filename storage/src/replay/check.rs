//! Checks the hash chain of stored events and decodes them, and the errors that a replay can end with.

use std::io;

use snakepit_machine::{Event, RowsError};
use snakepit_proto::hex;

use crate::codec::meta::ChainMeta;
use crate::codec::{StoredEvent, stored_event};

/// Stored events cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// An event does not follow the previous one.
    #[error("event {expected} is missing or out of order: event {actual} follows instead")]
    OutOfOrder {
        /// The expected position.
        expected: u64,
        /// The actual position.
        actual: u64,
    },
    /// The stored hash does not match the previous hash and the event's bytes.
    #[error("event {position} is damaged: its hash is {actual}, but the chain requires {expected}")]
    BrokenChain {
        /// Its position.
        position: u64,
        /// The expected hash, hexadecimal.
        expected: String,
        /// The stored hash, hexadecimal.
        actual: String,
    },
    /// The bytes are not an event, or a newer release wrote it.
    #[error("event {position} cannot be replayed: {reason}")]
    Undecodable {
        /// Its position.
        position: u64,
        /// What is wrong.
        reason: String,
    },
    /// The content of the event has a different position.
    #[error("event {position} is damaged: its content is that of event {content}")]
    Misplaced {
        /// The position at which it is stored.
        position: u64,
        /// The position in its content.
        content: u64,
    },
    /// The event is not possible after the previous events.
    #[error("event {position} cannot be applied: {source}")]
    NotApplicable {
        /// Its position.
        position: u64,
        /// What is wrong.
        source: RowsError,
    },
    /// A row cannot be encoded, or read from the temporary files.
    #[error(transparent)]
    Row(#[from] io::Error),
}

impl From<ReplayError> for io::Error {
    fn from(error: ReplayError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Check that an event follows the last one in `chain` and has the hash of the chain.
pub(crate) fn check_next(chain: &ChainMeta, stored: &StoredEvent) -> Result<(), ReplayError> {
    let (position, expected) = (stored.position, chain.position + 1);
    if position != expected {
        return Err(ReplayError::OutOfOrder {
            expected,
            actual: position,
        });
    }
    let hash = stored_event::chain(&chain.hash, &stored.bytes);
    if hash != stored.hash {
        return Err(ReplayError::BrokenChain {
            position,
            expected: hex(&hash),
            actual: hex(&stored.hash),
        });
    }
    Ok(())
}

/// Decode an event, and check that it belongs to its position.
pub(crate) fn decode(stored: &StoredEvent) -> Result<Event, ReplayError> {
    let position = stored.position;
    let event = snakepit_proto::events::decode(&stored.bytes).map_err(|error| {
        ReplayError::Undecodable {
            position,
            reason: error.to_string(),
        }
    })?;
    if event.position != position {
        return Err(ReplayError::Misplaced {
            position,
            content: event.position,
        });
    }
    Ok(event)
}
