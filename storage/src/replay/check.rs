//! The first part of a replay: checks the chain of events, and decodes them.

use snakepit_machine::Event;
use snakepit_proto::hex;

use super::ReplayError;
use crate::codec::meta::ChainMeta;
use crate::codec::stored_event;
use crate::stored_event::StoredEvent;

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
