//! What the other nodes report about their external workers.

use std::sync::Arc;

use snakepit_proto::peer::{CodeVersion, PoolCapacity};
use snakepit_proto::tools::ANY_TOOL;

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

    /// The code identities of all external workers that take jobs on other nodes.
    pub fn all_external_codes(&self) -> Vec<String> {
        self.read_pools(|_, _, pool| Vec::from_iter(pool.versions.iter().map(|it| it.code.clone())))
    }

    /// Those of one pool on one node that have a tool.
    pub fn external_codes(&self, node: u64, name: &str, tool: &str) -> Vec<String> {
        let codes = self.find_pool(|id, _, pool| {
            if id != node || pool.name != name {
                return None;
            }
            let index_of = |tool: &str| pool.tools.iter().position(|spec| spec.name == tool);
            let index = u32::try_from(index_of(tool).or_else(|| index_of(ANY_TOOL))?).ok()?;
            let has_tool = |version: &&CodeVersion| !version.missing_tools.contains(&index);
            let versions = pool.versions.iter().filter(has_tool);
            Some(versions.map(|version| version.code.clone()).collect())
        });
        codes.unwrap_or_default()
    }

    /// Maps `read` over the reports of a fleet.
    pub fn read_fleet<T>(&self, name: &str, read: impl Fn(&PoolCapacity) -> T) -> Vec<T> {
        self.read_pools(|_, _, pool| (pool.fleet && pool.name == name).then(|| read(pool)))
    }
}
