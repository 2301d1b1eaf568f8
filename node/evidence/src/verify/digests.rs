//! Lets nodes share a replay. The same events turn the same rows into the same result, and a chain head covers all events.

use std::collections::{BTreeMap, BTreeSet};

use snakepit_storage::{ReplayedRows, RowsDigest, StoredEvent};

/// The position and the digest of the rows from which a replay begins.
pub(super) type Start = (u64, [u8; 32]);

/// The digests that replays have had at the positions of the nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Digests {
    positions: BTreeSet<u64>,
    by_chain_head: BTreeMap<(Start, [u8; 32]), RowsDigest>,
}

impl Digests {
    pub(super) fn at(positions: impl IntoIterator<Item = u64>) -> Self {
        Self {
            positions: positions.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Take the digest of the rows after an event, if a node is there. The event's hash must have been checked.
    pub(super) fn observe(&mut self, start: Start, event: &StoredEvent, rows: &ReplayedRows) {
        if self.positions.contains(&event.position)
            && let Ok(digest) = rows.digest()
        {
            self.by_chain_head.insert((start, event.hash), digest);
        }
    }

    /// The result of a replay from `start` to the event with this hash.
    pub(super) fn get(&self, start: Start, chain_head: &[u8]) -> Option<RowsDigest> {
        let chain_head: [u8; 32] = chain_head.try_into().ok()?;
        self.by_chain_head.get(&(start, chain_head)).copied()
    }
}
