//! Runs the upkeep of the local job index: a rebuild after an upgrade or a restore, and the cleanup after deleted jobs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::replica::{DiskSpace, Replica};

/// Number of jobs per step. It is small because applies wait for each step of a rebuild.
const STEP_JOBS: usize = 256;
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Runs forever, and works at most half of the time.
pub(super) async fn maintain(replica: Arc<Replica>) {
    loop {
        let started = Instant::now();
        let has_room = replica.disk_space().0 < DiskSpace::BelowReserve;
        let step = replica
            .read_blocking(move |state| Ok(has_room && state.maintain_job_index(STEP_JOBS)?));
        let pause = match step.await {
            Ok(true) => started.elapsed().min(IDLE_INTERVAL),
            Ok(false) => IDLE_INTERVAL,
            Err(failure) => {
                tracing::warn!(%failure, "cannot update the job index, so job lists may be slow");
                RETRY_INTERVAL
            }
        };
        tokio::time::sleep(pause).await;
    }
}
