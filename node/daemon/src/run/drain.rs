//! Graceful shutdown: lets a stopping node's running calls and jobs finish.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use snakepit_raft::Runner;
use tokio_util::sync::CancellationToken;

use super::StopReason;
use crate::listen::REQUESTS_GRACE;
use crate::services::Node;

/// Stops accepting calls and jobs, and gives the running ones up to `grace`. No workers are left afterwards.
///
/// Cancelling `stop` ends the client servers and the background tasks. That happens as late as the grace period for
/// requests allows, so the node stays a full member during a long drain. `failure` cuts such a drain short.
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
        let cluster_drained = async {
            work.as_mut().await;
            is_done = true;
            // When a whole cluster shuts down, jobs on busy nodes need the idle nodes for a quorum.
            node.peers.wait_until_none_draining().await;
        };
        let failure = tokio::select! {
            _ = tokio::time::timeout(grace - REQUESTS_GRACE, cluster_drained) => None,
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
    // Poll the job runner first, so that it doesn't count the workers that are killed at the deadline as lost.
    tokio::join!(biased; stop_jobs, stop_pools);
    node.is_draining.store(false, Ordering::Relaxed);
}
