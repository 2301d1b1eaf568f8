//! Frees both stores' write buffers once writes stop. Otherwise, a node would hold on to its peak memory.

use std::sync::Arc;
use std::time::Duration;

use snakepit_storage::LogStore;

use crate::replica::{DiskSpace, Replica};

/// A node is idle after this long without a log entry.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// Frees the write buffers once per idle period. Runs forever.
pub(super) async fn release_memory(replica: Arc<Replica>, log: Arc<LogStore>) {
    let applied = || replica.state.head().applied;
    let mut last_released_at = None;
    loop {
        let applied_before = applied();
        tokio::time::sleep(IDLE_TIME).await;
        // Flushing the buffers creates new files, which needs disk space.
        if applied() != applied_before
            || last_released_at == applied_before
            || replica.disk_space().0 >= DiskSpace::BelowReserve
        {
            continue;
        }
        last_released_at = applied_before;
        let log = log.clone();
        let release = replica
            .read_blocking(move |state| Ok([log.release_memory()?, state.release_memory()?]));
        match release.await {
            Ok([log, state]) => {
                tracing::debug!(log, state, "the idle node has freed its write buffers")
            }
            Err(failure) => tracing::warn!(%failure, "the write buffers cannot be freed"),
        }
    }
}
