//! Tasks and time. Normally these are tokio's. The feature `simulation` replaces them (see `raft/simulation`), so the
//! rest of this crate uses them only through this module.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

// The log and the state are on disk. In a simulation they are in memory.
#[cfg(not(feature = "simulation"))]
pub(crate) use snakepit_storage::{LogStore as LogBackend, StateStore as StateBackend};
#[cfg(feature = "simulation")]
pub(crate) use snakepit_storage::{MemoryLogStore as LogBackend, MemoryStateStore as StateBackend};

/// Lock a mutex whose data is valid even if a thread panicked while it held the lock.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wait for an interval. Returns false if `stop` was cancelled.
pub(crate) async fn next_interval(interval: Duration, stop: &CancellationToken) -> bool {
    stop.run_until_cancelled(sleep(interval)).await.is_some()
}

/// Known bugs that can be enabled, to prove that the simulation finds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    not(feature = "simulation"),
    expect(dead_code, reason = "some bugs are only used by the simulation itself")
)]
pub enum Bug {
    /// Reads do not wait for acknowledged writes.
    ReadWithoutBarrier,
    /// A repeated request takes effect again.
    ForgetRequests,
    /// A repeated request takes effect again in a later session with the same id.
    ForgetEnds,
    /// A write whose outcome is unknown is reported as not done.
    DenyUnknown,
    /// A leader continues in its old term after a restart.
    RestoreLeader,
    /// The leader's wall clock is the cluster's time.
    TrustWallClock,
    /// Nodes accept calls from any data directory, so that an id can be used twice.
    AnyDirectory,
    /// Writes are acknowledged before they are on disk.
    AcknowledgeEarly,
    /// A vote is lost in a power cut.
    ForgetVote,
    /// The last write before a power cut is lost, although it was synced.
    LoseSynced,
    /// The time in which all nodes were down ends sessions.
    CountOutages,
    /// The time without a majority ends sessions.
    CountLostMajorities,
    /// Nodes refuse messages from each other that are above their own limit.
    RefuseLargeMessages,
    /// Commands of several clients are refused together if one of them needs disk space.
    RefuseTogether,
    /// Only the number of entries limits the log, not their size.
    IgnoreLogSize,
    /// A commit takes effect although variables that it depends on have changed.
    IgnoreSeen,
    /// The leader changes the voters although no majority of the new ones responds.
    IgnoreMajority,
    /// A removed node stops although it still has a vote.
    StopEarly,
    /// A follower votes for a new leader although the old one has announced a lease.
    IgnoreLease,
    /// The leader answers reads from a lease that no majority has promised.
    ReadWithoutPromises,
}

/// Whether a known bug is enabled. Always false outside the simulation.
#[cfg(not(feature = "simulation"))]
pub(crate) const fn is_planted(_: Bug) -> bool {
    false
}
#[cfg(feature = "simulation")]
pub(crate) use crate::simulation::is_planted;

/// `planted!(Bug => code)` runs the code only in a simulation that enables this known bug. Skip these lines when you read
/// the code around them.
macro_rules! planted {
    ($bug:ident => $code:expr) => {
        if $crate::runtime::is_planted($crate::runtime::Bug::$bug) {
            $code
        }
    };
}
pub(crate) use planted;

#[cfg(feature = "simulation")]
pub use crate::simulation::Instant;
#[cfg(feature = "simulation")]
pub(crate) use crate::simulation::{
    Runtime, Sleep, blocking, sleep, sleep_until, spawn, timeout, timeout_at,
};
#[cfg(not(feature = "simulation"))]
pub use real::Instant;
#[cfg(not(feature = "simulation"))]
pub(crate) use real::*;

#[cfg(not(feature = "simulation"))]
mod real {
    use std::io;

    pub(crate) use openraft_rt_tokio::TokioRuntime as Runtime;
    pub(crate) use tokio::spawn;
    pub use tokio::time::Instant;
    pub(crate) use tokio::time::{Sleep, sleep, sleep_until, timeout, timeout_at};

    /// Run a blocking operation on another thread.
    pub(crate) fn blocking<T: Send + 'static>(
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> + Send {
        let work = tokio::task::spawn_blocking(work);
        async { work.await.map_err(io::Error::other)? }
    }
}
