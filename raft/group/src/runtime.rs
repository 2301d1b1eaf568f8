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

/// A random id that begins with a time, by which nodes find its dropped events. In a simulation, it depends on the seed.
pub(crate) fn new_uuid(time_ms: u64) -> uuid::Uuid {
    let mut bytes = [0; 16];
    let mut random = <Runtime as openraft::AsyncRuntime>::thread_rng();
    rand::Rng::fill_bytes(&mut random, &mut bytes);
    let [_, _, _, _, _, _, random @ ..] = bytes;
    uuid::Builder::from_unix_timestamp_millis(time_ms, &random).into_uuid()
}

/// Whether a known bug is enabled. Always false outside the simulation.
#[cfg(not(feature = "simulation"))]
pub(crate) const fn is_planted(_: crate::bugs::Bug) -> bool {
    false
}
#[cfg(feature = "simulation")]
pub(crate) use crate::simulation::is_planted;

/// `planted!(Bug => code)` runs the code only in a simulation that enables this known bug. Skip these lines when you read
/// the code around them.
macro_rules! planted {
    ($bug:ident => $code:expr) => {
        if $crate::runtime::is_planted($crate::bugs::Bug::$bug) {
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
