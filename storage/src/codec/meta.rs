//! The records in the `meta` columns.

use serde::{Deserialize, Serialize};

use super::StoredEvent;
use crate::error::CodecError;
use crate::tree::{Frontier, Hash, Subtree, leaf_hash};

/// Format version of a RocksDB instance, with its columns and their content. One byte.
pub(crate) const FORMAT: u8 = 5;

pub(crate) const FORMAT_KEY: &[u8] = b"format";
pub(crate) const VOTE_KEY: &[u8] = b"vote";
pub(crate) const COMMITTED_KEY: &[u8] = b"committed";
pub(crate) const PURGED_KEY: &[u8] = b"purged";
/// Key of the last applied entry and the membership.
pub(crate) const APPLIED_KEY: &[u8] = b"applied";
pub(crate) const CHAIN_KEY: &[u8] = b"chain";
/// Key of the [`History`](crate::History), as JSON. It is missing until a node has computed it.
pub(crate) const HISTORY_KEY: &[u8] = b"history";
/// Key of the [`ChainMeta`] at the last event that has left the state.
pub(crate) const CUT_KEY: &[u8] = b"cut";
/// With a session's id, the key of the list of its writes that have left the state.
pub(crate) const WRITES_PREFIX: &[u8] = b"writes/";
/// Key of the cluster's row.
pub(crate) const HEAD_KEY: &[u8] = b"head";

/// Position and hash of the last event, and the tree of all events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainMeta {
    pub position: u64,
    pub hash: [u8; 32],
    pub tree: Frontier,
}

impl ChainMeta {
    /// Add the next event. `completed` is passed to [`Frontier::push`].
    pub(crate) fn push(&mut self, event: &StoredEvent, completed: impl FnMut(Subtree, &Hash)) {
        self.position = event.position;
        self.hash = event.hash;
        self.tree.push(leaf_hash(&event.bytes), completed);
    }
}

pub(crate) fn check_format(what: &str, record: &[u8]) -> Result<(), CodecError> {
    match record {
        [FORMAT] => Ok(()),
        [version] => Err(CodecError::unknown_version(what, *version, FORMAT)),
        other => Err(CodecError::damaged(
            what,
            format!("its format record has {} bytes", other.len()),
        )),
    }
}
