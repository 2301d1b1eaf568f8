//! Replays stored events from the first one, or from a base. The resulting rows must be the same as those of the nodes.

mod check;
mod key_filter;
mod lineage;
mod packed;
mod rows;
mod scratch;
mod spill;
mod threads;

use std::io;

use snakepit_machine::Event;

use crate::codec::meta::ChainMeta;
use crate::codec::{self, RowBytes, RowsDigest, StoredEvent, keys};
use crate::error::CodecError;
use crate::tree::Hash;
pub use check::ReplayError;
pub(crate) use check::{check_next, decode};
pub use rows::{ReplayedRows, ReplayedSessions};
pub(crate) use spill::SpillMap;
pub use spill::on_memory_fallback;
pub use threads::{Replayed, VerifiedHead, continue_in_threads, in_threads};

/// A replay of events, which are passed to [`Self::feed`] in order.
#[derive(Debug, Default)]
pub struct Replay {
    chain: ChainMeta,
    rows: ReplayedRows,
}

impl Replay {
    /// A replay without events.
    pub fn new() -> Self {
        Self::default()
    }

    /// Add a row of a base.
    pub(crate) fn put(&mut self, row: &RowBytes) -> Result<(), CodecError> {
        let key = keys::decode_row_key(row.column, &row.key)?;
        self.rows.store(&key, Some(&codec::decode(&row.value)?))
    }

    /// Continue after the last event of the base whose rows it has.
    pub(crate) fn after(self, chain: ChainMeta) -> Self {
        Self { chain, ..self }
    }

    /// Check the next event and apply it. Returns the decoded event. After an error, the replay must not be used any
    /// more.
    pub fn feed(&mut self, stored: &StoredEvent) -> Result<Event, ReplayError> {
        check_next(&self.chain, stored)?;
        let event = self.rows.feed(stored)?;
        self.chain.push(stored, |_, _| {});
        Ok(event)
    }

    /// Check the next event, and add it to the chain and the tree without applying it. The rows are incomplete from then
    /// on.
    pub fn skip(&mut self, stored: &StoredEvent) -> Result<(), ReplayError> {
        check_next(&self.chain, stored)?;
        self.chain.push(stored, |_, _| {});
        Ok(())
    }

    /// Position of the last event; 0 before the first.
    pub fn position(&self) -> u64 {
        self.chain.position
    }

    /// Hash of the last event; 32 zero bytes before the first.
    pub fn chain_head(&self) -> [u8; 32] {
        self.chain.hash
    }

    /// Root of the tree of the events so far.
    pub fn tree_root(&self) -> Hash {
        self.chain.tree.root()
    }

    pub(crate) fn chain(&self) -> &ChainMeta {
        &self.chain
    }

    /// The rows so far.
    pub fn rows(&self) -> &ReplayedRows {
        &self.rows
    }

    /// End the replay, and keep its rows.
    pub fn into_rows(self) -> ReplayedRows {
        self.rows
    }

    /// Digest of the rows so far, the same as a node's [`crate::StateView::rows_digest`] at this position.
    pub fn rows_digest(&self) -> io::Result<RowsDigest> {
        self.rows.digest()
    }
}
