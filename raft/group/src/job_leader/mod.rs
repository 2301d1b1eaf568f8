//! The leader's part in running jobs, and how a runner reaches it, on its own node or another one. `finder` answers
//! requests for jobs, and `queues` and `rotation` choose them fairly.

pub(crate) mod finder;
mod queues;
mod rotation;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use snakepit_proto::peer::{FindJobsRequest, FindJobsResponse, KeepAliveRequest};

use self::finder::Finder;
use crate::barrier::Reads;
use crate::peers::leadership::Leadership;
use crate::propose::forward::Forwarder;
use crate::read::Barrier;
use crate::runtime::lock;

/// The room of one slot. A job takes all of it, unless it is quick: then it takes one share for each millisecond.
pub(crate) const SLOT_SHARES: u32 = 32;

/// Sends requests to the leader, and answers them while this node leads; cheap to clone.
#[derive(Clone)]
pub(crate) struct JobLeader {
    pub(crate) finder: Finder,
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
            return self.finder.find(request).await;
        }
        let address = self.leadership.address_of(leader)?;
        let mut client = self.forwarder.client(leader, &address);
        let call = client.find_jobs(request);
        let response = self.leadership.while_led_by(leader, call).await?;
        Some(response.ok()?.into_inner())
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
