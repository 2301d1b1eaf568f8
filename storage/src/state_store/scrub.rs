//! Checks that stored events have not changed.

use std::io;

use super::db::StateDb;
use super::{StateStore, events};
use crate::codec::StoredEvent;
use crate::codec::stored_event::chain;
use crate::error::{damaged, invalid_input};
use crate::tree::{Frontier, STORED_LEVELS, StoredTree as _, Subtree, leaf_hash};

/// Number of events below one stored node of the tree: a block.
const BLOCK_EVENTS: u64 = 1 << STORED_LEVELS;

/// A check of all stored events, in parts.
#[derive(Clone, Debug, Default)]
pub struct EventCheck {
    /// Position of the last checked event; 0 before the first one.
    position: u64,
    /// Its chain hash, if it is known.
    hash: Option<[u8; 32]>,
    /// The checked events of the current block.
    block: Frontier,
}

impl EventCheck {
    /// Begin with the block that contains a position.
    pub fn of_block(position: u64) -> Self {
        Self {
            position: position.saturating_sub(1) / BLOCK_EVENTS * BLOCK_EVENTS,
            ..Self::default()
        }
    }

    /// Begin with the first block that can be checked without the events up to `archived`.
    pub fn after(archived: u64) -> Self {
        Self::of_block(archived + 1 + BLOCK_EVENTS)
    }

    /// Position of the next event. After an error, it is the first one of the block with the error.
    pub fn next_position(&self) -> u64 {
        self.position + 1
    }

    /// Check the next event against the hash chain, and a complete block against the tree.
    fn check(&mut self, db: &StateDb, event: &StoredEvent) -> io::Result<()> {
        let previous = match self.hash {
            Some(hash) => hash,
            None => events::hash_at(db, self.position)?,
        };
        if event.position != self.next_position() || event.hash != chain(&previous, &event.bytes) {
            return Err(damaged(format_args!(
                "event {} is not the one that was logged",
                self.next_position()
            )));
        }
        self.block.push(leaf_hash(&event.bytes), |_, _| {});
        if self.block.size() == BLOCK_EVENTS {
            let subtree = Subtree {
                level: STORED_LEVELS,
                index: self.position / BLOCK_EVENTS,
            };
            if db.subtree_hash(subtree)? != self.block.root() {
                return Err(damaged(format_args!(
                    "the {BLOCK_EVENTS} events up to {} do not match the tree",
                    event.position
                )));
            }
            self.block = Frontier::default();
        }
        self.position = event.position;
        self.hash = Some(event.hash);
        Ok(())
    }
}

impl StateStore {
    /// Continue a check, which skips dropped events, until the events have `bytes_max` bytes, but with at least one event. Returns whether it has
    /// reached the end of the log. The last, incomplete block is only checked against the hash chain. After an error,
    /// the check begins again with the block that has the error.
    ///
    /// # Errors
    ///
    /// `InvalidData` if an event is missing or has changed, `NotFound` if the events are in a missing segment.
    pub fn check_events(&self, check: &mut EventCheck, bytes_max: usize) -> io::Result<bool> {
        let (end, dropped) = (self.head().position, self.dropped());
        if dropped > 0 && check.position <= dropped {
            *check = EventCheck::after(dropped);
        }
        let result = check_through(&self.db(), check, end, bytes_max);
        if result.is_err() {
            *check = EventCheck::of_block(check.next_position());
        }
        result
    }

    /// Check the block of 256 events that contains a position.
    ///
    /// # Errors
    ///
    /// Like [`Self::check_events`], and `InvalidInput` if the log does not have this position.
    pub fn check_block(&self, position: u64) -> io::Result<()> {
        let end = self.head().position;
        if position == 0 || position > end {
            return Err(invalid_input(format_args!(
                "the log has {end} events, but event {position} was to be checked"
            )));
        }
        let mut check = EventCheck::of_block(position);
        let end = end.min(check.position + BLOCK_EVENTS);
        check_through(&self.db(), &mut check, end, usize::MAX).map(drop)
    }
}

fn check_through(
    db: &StateDb,
    check: &mut EventCheck,
    end: u64,
    bytes_max: usize,
) -> io::Result<bool> {
    let mut bytes = 0;
    while check.position < end && bytes < bytes_max {
        let first = check.next_position();
        let count = usize::try_from(end - check.position).unwrap_or(usize::MAX);
        let bytes_left = (bytes_max - bytes).min(events::READ_BYTES);
        let stored = events::read(db, first, count.min(events::READ_EVENTS), bytes_left)?;
        if stored.first().is_none_or(|event| event.position != first) {
            return Err(damaged(format_args!("event {first} is missing")));
        }
        for event in &stored {
            bytes += event.bytes.len();
            check.check(db, event)?;
        }
    }
    Ok(check.position >= end)
}
