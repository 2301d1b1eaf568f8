//! Asks other nodes about releases.

use std::time::Duration;

use snakepit_proto::cluster::{
    GetReleasesRequest, PlanReleaseRequest, PlanReleaseResponse, RolloutProgress,
};
use tokio::time::timeout;

use super::Peers;

/// For a plan, the node must run Python.
const PLAN_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that installs a release and starts workers is busy, and must not be taken for one that is down.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

impl Peers {
    /// `None` if the node does not answer.
    pub(crate) async fn rollout_progress(
        &self,
        node: u64,
        pool: &str,
        rollout: &str,
    ) -> Option<RolloutProgress> {
        let mut client = self.peer(node).ok()?.releases.clone();
        let request = client.progress(GetReleasesRequest {
            pool: pool.to_owned(),
            rollout: rollout.to_owned(),
        });
        Some(
            timeout(PROGRESS_TIMEOUT, request)
                .await
                .ok()?
                .ok()?
                .into_inner(),
        )
    }

    /// The plan of the first node that can run the pool.
    pub(crate) async fn plan_release(
        &self,
        request: &PlanReleaseRequest,
    ) -> Option<PlanReleaseResponse> {
        for (node, peer) in &*self.all() {
            let mut client = peer.releases.clone();
            if self.is_reachable(*node)
                && let Ok(Ok(plan)) = timeout(PLAN_TIMEOUT, client.plan(request.clone())).await
            {
                return Some(plan.into_inner());
            }
        }
        None
    }
}
