//! What the other nodes report about their external workers.

use std::sync::Arc;

use snakepit_proto::peer::PoolCapacity;

use super::{POLL_INTERVAL, Peer, Peers};
use crate::locks::Locked as _;

impl Peers {
    /// Waits until the reports show which workers have a tool now. A node that has just missed a poll may only be busy.
    pub async fn wait_for_new_reports(&self, tool: &str, pool: &str) {
        let peers = self.all();
        let polls = |peer: &Arc<Peer>| peer.load.locked().polls;
        // The next poll to complete may have begun already.
        let wanted = Vec::from_iter(peers.iter().map(|(id, peer)| (*id, peer, polls(peer) + 2)));
        let is_due = |(id, peer, wanted): &(u64, &Arc<Peer>, u64)| {
            self.is_reachable(*id) && polls(peer) < *wanted
        };
        while wanted.iter().any(is_due) || self.recently_had_tool(tool, pool) {
            tokio::time::sleep(POLL_INTERVAL / 5).await;
        }
    }

    /// Maps `read` over the reports of a fleet.
    pub fn read_fleet<T>(&self, name: &str, read: impl Fn(&PoolCapacity) -> T) -> Vec<T> {
        self.read_reports(|_, _, pool| (pool.fleet && pool.name == name).then(|| read(pool)))
    }
}
