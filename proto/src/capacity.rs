//! What a pool tells the scheduler, which passes it on in a [`FindJobsRequest`](crate::peer::FindJobsRequest).

use std::collections::BTreeMap;
use std::time::Duration;

/// The capacity of one slot. A job takes all of it, unless it is quick: then it takes one share for each millisecond.
pub const SLOT_SHARES: u32 = 32;
/// A backlog leaves one in this many slots free. Smaller pools don't limit backlogs.
pub const BACKLOG_RESERVE_RATIO: u32 = 20;

/// How many more jobs a pool can take.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobCapacity {
    /// The free capacity.
    pub shares: u32,
    /// The shares of one job, for tools whose jobs need less than a slot.
    pub quick_tools: BTreeMap<String, u32>,
    /// `None` unless the pool limits backlogs.
    pub large: Option<LargePool>,
}

/// The load of a pool that limits backlogs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LargePool {
    /// The slots that jobs may use.
    pub slots: u32,
    /// The number of ready workers.
    pub workers: u32,
    /// How long jobs have recently waited inside them.
    pub worker_lag: Duration,
}
