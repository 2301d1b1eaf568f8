//! How a runner reaches the leader, on its own node or another one. `jobs` answers its requests.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_proto::peer::{FindJobsRequest, FindJobsResponse, KeepAliveRequest};
use tokio::sync::{mpsc, oneshot};

use crate::barrier::Reads;
use crate::peers::leadership::Leadership;
use crate::propose::forward::Forwarder;
use crate::read::Barrier;
use crate::runtime::{Instant, lock};

/// Time after which a request is answered without jobs. Its sender may be gone, and must not get jobs for long.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum number of waiting requests. Each version of each pool of each node has one.
pub(crate) const REQUESTS_MAX: usize = 4_096;

/// A request for jobs that has reached the leader.
pub(crate) struct Waiting {
    pub(crate) request: FindJobsRequest,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<FindJobsResponse>,
}

/// Sends requests to the leader, and answers them while this node leads; cheap to clone.
#[derive(Clone)]
pub(crate) struct JobLeader {
    pub(crate) finder: mpsc::Sender<Waiting>,
    pub(crate) reads: Reads,
    pub(crate) leadership: Leadership,
    pub(crate) forwarder: Forwarder,
    /// The nodes whose `KeepAlive` has arrived since the last sweep.
    pub(crate) heard: Arc<Mutex<BTreeSet<u64>>>,
}

impl JobLeader {
    /// Ask the leader for jobs; `None` if none answers.
    pub(crate) async fn find_jobs(&self, request: FindJobsRequest) -> Option<FindJobsResponse> {
        let leader = self.leadership.leader()?;
        if leader == self.leadership.local {
            return self.find_here(request).await;
        }
        let address = self.leadership.address_of(leader)?;
        let mut client = self.forwarder.client(leader, &address);
        let call = client.find_jobs(request);
        let response = self.leadership.while_led_by(leader, call).await?;
        Some(response.ok()?.into_inner())
    }

    /// Wait for jobs. Returns `None` if this node does not lead, or cannot search now.
    pub(crate) async fn find_here(&self, request: FindJobsRequest) -> Option<FindJobsResponse> {
        let (reply, response) = oneshot::channel();
        let waiting = Waiting {
            request,
            deadline: Instant::now() + WAIT_MAX,
            reply,
        };
        self.finder.try_send(waiting).ok()?;
        response.await.ok()
    }

    /// Tell the leader that the attempts of this node still run. Returns a read index; `None` if no leader confirms one.
    pub(crate) async fn keep_alive(&self) -> Option<u64> {
        let (leader, node_id) = (self.leadership.leader()?, self.leadership.local);
        if leader == node_id {
            return Some(self.hear(node_id).await?.index);
        }
        let address = self.leadership.address_of(leader)?;
        let mut client = self.forwarder.client(leader, &address);
        let call = client.keep_alive(KeepAliveRequest { node_id });
        let response = self.leadership.while_led_by(leader, call).await?;
        Some(response.ok()?.into_inner().index)
    }

    /// Note a `KeepAlive`, and then confirm that this node leads. So any later leader begins to count after its arrival.
    pub(crate) async fn hear(&self, node: u64) -> Option<Barrier> {
        lock(&self.heard).insert(node);
        self.reads.confirm_leadership(false, None).await.ok()
    }

    /// The nodes that were heard since the last call.
    pub(crate) fn take_heard(&self) -> BTreeSet<u64> {
        std::mem::take(&mut lock(&self.heard))
    }
}
