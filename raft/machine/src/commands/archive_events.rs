use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, HASH_BYTES, Payload, Rejection, Rows, RowsExt, stored};

/// Archive old events in a segment file, so that nodes can remove them from their stores. The node that sends the
/// command already has the segment on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveEvents {
    /// Position of the first event: the one after the last archived event.
    pub first: u64,
    /// Position of the last event.
    pub last: u64,
    /// Root of the Merkle tree of all events up to the last one, 32 bytes.
    pub root: Vec<u8>,
    /// Hash of the event chain at the last event, 32 bytes.
    pub hash: Vec<u8>,
}

impl CommandBody for ArchiveEvents {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let archived = rows.head()?.archived;
        if self.last <= archived && self.first <= self.last {
            return Ok(Decision::unchanged(Answer::Done { existed: true }));
        }
        check_range(self, context)?;
        if self.first != archived + 1 {
            return Err(Rejection::conflict(format!(
                "events are archived up to {archived}, a segment cannot begin at {}; hint: begin at {}",
                self.first,
                archived + 1
            ))
            .into());
        }
        Ok(Decision {
            answer: Answer::Done { existed: false },
            events: vec![Payload::EventsArchived(stored::EventsArchived {
                first: self.first,
                last: self.last,
                root: self.root.clone(),
                hash: self.hash.clone(),
            })],
        })
    }
}

fn check_range(body: &ArchiveEvents, context: Context<'_>) -> Result<(), Rejection> {
    if body.first == 0 || body.first > body.last || body.last >= context.position {
        return Err(Rejection::invalid(format!(
            "events {} to {} cannot be archived, the log has {} events; hint: use positions that exist",
            body.first,
            body.last,
            context.position - 1
        )));
    }
    for (name, hash) in [("root", &body.root), ("hash", &body.hash)] {
        if hash.len() != HASH_BYTES {
            return Err(Rejection::invalid(format!(
                "the {name} of a segment has {} bytes, it must have {HASH_BYTES}; hint: let a node create it",
                hash.len()
            )));
        }
    }
    Ok(())
}
