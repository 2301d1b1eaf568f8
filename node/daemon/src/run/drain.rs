//! Lets the running calls and jobs of a stopping node finish.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use snakepit_raft::Runner;
use tokio_util::sync::CancellationToken;

use super::StopReason;
use crate::listen::REQUESTS_GRACE;
use crate::services::Node;

/// Start no more calls and jobs, and give the running ones up to `grace`. Afterwards no worker is left.
///
/// `stop` ends the servers for clients and the background tasks. It is cancelled as late as the grace period of requests
/// allows, so that the node remains a full member during a long drain. `failure` cuts such a drain short.
pub(super) async fn drain(
    node: &Node,
    jobs: Option<&Runner>,
    grace: Duration,
    stop: &CancellationToken,
    failure: impl Future<Output = anyhow::Result<StopReason>>,
) {
    let mut work = Box::pin(finish_work(node, jobs, grace));
    if grace > REQUESTS_GRACE {
        tracing::info!(
            "running calls and jobs have {grace:?} to finish; a second signal ends the node immediately"
        );
        let mut is_done = false;
        let work_of_all = async {
            work.as_mut().await;
            is_done = true;
            // If a whole cluster is stopped, the jobs of its busy nodes need the idle ones for a quorum.
            node.peers.wait_until_none_drains().await;
        };
        let failure = tokio::select! {
            _ = tokio::time::timeout(grace - REQUESTS_GRACE, work_of_all) => None,
            failure = failure => Some(failure),
        };
        if is_done {
            return stop.cancel();
        }
        if let Some(reason) = failure {
            tracing::warn!(?reason, "the node cannot wait for its calls and jobs");
            work = Box::pin(finish_work(node, jobs, Duration::ZERO));
        }
    }
    stop.cancel();
    work.await;
}

async fn finish_work(node: &Node, jobs: Option<&Runner>, grace: Duration) {
    node.is_draining.store(true, Ordering::Relaxed);
    let stop_jobs = async {
        if let Some(jobs) = jobs {
            jobs.stop(grace).await;
        }
    };
    let stop_pools = node.pools.drain_and_stop(Instant::now() + grace);
    // The runner comes first, so that it does not count the workers that are killed at the end as lost.
    tokio::join!(biased; stop_jobs, stop_pools);
    node.is_draining.store(false, Ordering::Relaxed);
}
