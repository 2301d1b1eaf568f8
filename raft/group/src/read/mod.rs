//! What read barriers rely on: the last applied entry (`applied`), and two ways for the leader to confirm a read without a
//! round trip (`lease` and `voted_term`).

pub(crate) mod applied;
pub(crate) mod lease;
pub(crate) mod voted_term;

/// The log index and the time at which a read is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Barrier {
    /// A log index that this node has applied.
    pub index: u64,
    /// The cluster's time, by which sessions expire, milliseconds since 1970.
    pub time_ms: u64,
}
