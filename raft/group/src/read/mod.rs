//! What a node checks before it answers a read from its own rows: which entry the read needs (`reads`), and whether the
//! node has applied it (`applied`). `lease` and `voted_term` let the leader answer without asking other nodes.

pub(crate) mod applied;
pub(crate) mod lease;
pub(crate) mod reads;
pub(crate) mod voted_term;

/// The log index and the time at which a read is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Barrier {
    /// A log index that this node has applied.
    pub index: u64,
    /// The cluster's time, by which sessions expire, milliseconds since 1970.
    pub time_ms: u64,
}
