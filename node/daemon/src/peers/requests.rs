//! Unary requests to other nodes, about subject keys, releases, running calls and advisory leases.

use std::time::Duration;

use snakepit_keys::KeyId;
use snakepit_proto::cluster::{
    GetReleasesRequest, PlanReleaseRequest, PlanReleaseResponse, RolloutProgress,
};
use snakepit_proto::peer::{
    CallStateRequest, CallStateResponse, DropKeyRequest, GetKeysRequest, PutKeyRequest,
    TurnRequest, TurnResponse,
};
use tonic::Status;

use super::{Peers, RESPONSE_TIMEOUT};

/// Maximum number of keys fetched per request.
pub(crate) const KEYS_PER_REQUEST_MAX: usize = 256;
/// The timeout for key requests.
const KEY_TIMEOUT: Duration = Duration::from_secs(2);
/// How many times to ask a node to delete a key, and the delay between attempts.
const DROP_ATTEMPTS_MAX: u32 = 20;
const DROP_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout for planning a release, which allows for running Python.
const PLAN_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for rollout progress. A node that is busy installing a release and starting workers must not be mistaken
/// for one that is down.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

impl Peers {
    /// Stores a subject's key on another node.
    pub async fn put_key(&self, node: u64, key: &[u8]) -> Result<(), Status> {
        let key = bytes::Bytes::copy_from_slice(key);
        let request = PutKeyRequest { key };
        let mut client = self.peer(node)?.keys.clone();
        with_timeout(KEY_TIMEOUT, client.put_key(request))
            .await
            .map(drop)
    }

    /// Fetches whichever of these keys another node has.
    pub async fn get_keys(&self, node: u64, ids: &[KeyId]) -> Result<Vec<bytes::Bytes>, Status> {
        let key_ids = ids.iter().map(ToString::to_string).collect();
        let mut client = self.peer(node)?.keys.clone();
        let response = with_timeout(KEY_TIMEOUT, client.get_keys(GetKeysRequest { key_ids }));
        Ok(response.await?.keys)
    }

    /// Deletes an erased subject's key on another node. Returns whether that node confirmed the deletion.
    pub async fn drop_key(&self, node: u64, key_id: &KeyId) -> bool {
        let Ok(mut client) = self.peer(node).map(|peer| peer.keys.clone()) else {
            return false;
        };
        for _ in 0..DROP_ATTEMPTS_MAX {
            let key_id = key_id.to_string();
            let request = DropKeyRequest { key_id };
            match with_timeout(KEY_TIMEOUT, client.drop_key(request)).await {
                Ok(response) if response.gone => return true,
                // The node has not applied the erasure from the log yet.
                Ok(_) => tokio::time::sleep(DROP_RETRY_INTERVAL).await,
                Err(_) => return false,
            }
        }
        false
    }

    /// Asks a node for its progress in a rollout. Returns `None` if it doesn't respond.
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
        with_timeout(PROGRESS_TIMEOUT, request).await.ok()
    }

    /// Asks each reachable node in turn to plan a release, and returns the first plan.
    pub(crate) async fn plan_release(
        &self,
        request: &PlanReleaseRequest,
    ) -> Option<PlanReleaseResponse> {
        for (node, peer) in &*self.all() {
            let mut client = peer.releases.clone();
            if self.is_reachable(*node)
                && let Ok(plan) = with_timeout(PLAN_TIMEOUT, client.plan(request.clone())).await
            {
                return Some(plan);
            }
        }
        None
    }

    /// Whether a node has an unfinished call with this id, queued or running. Returns `None` if it doesn't respond.
    pub async fn has_call(&self, node: u64, call_id: &str) -> Option<bool> {
        Some(self.call_state(node, call_id, false).await?.known)
    }

    /// Asks a node for a call's state. Returns `None` if it doesn't respond.
    pub async fn call_state(
        &self,
        node: u64,
        call_id: &str,
        with_progress: bool,
    ) -> Option<CallStateResponse> {
        let request = CallStateRequest {
            call_id: call_id.to_owned(),
            with_progress,
            with_unstarted_jobs: false,
        };
        self.request_call_state(node, request).await
    }

    /// Returns the ids of the jobs that a node has claimed but not started. Empty if it doesn't respond.
    pub async fn unstarted_jobs(&self, node: u64) -> Vec<String> {
        let request = CallStateRequest {
            with_unstarted_jobs: true,
            ..CallStateRequest::default()
        };
        let state = self.request_call_state(node, request).await;
        state.unwrap_or_default().unstarted_jobs
    }

    async fn request_call_state(
        &self,
        node: u64,
        request: CallStateRequest,
    ) -> Option<CallStateResponse> {
        let mut client = self.peer(node).ok()?.client.clone();
        let response = with_timeout(RESPONSE_TIMEOUT, client.call_state(request));
        response.await.ok()
    }

    /// Asks the leader for an advisory lease. `None` if it doesn't respond.
    pub async fn request_lease(&self, node: u64, request: TurnRequest) -> Option<TurnResponse> {
        let mut client = self.peer(node).ok()?.client.clone();
        Some(client.turn(request).await.ok()?.into_inner())
    }
}

pub(super) async fn with_timeout<T>(
    timeout: Duration,
    response: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    tokio::time::timeout(timeout, response)
        .await
        .map_err(|_| Status::deadline_exceeded("the node does not answer"))?
        .map(tonic::Response::into_inner)
}
