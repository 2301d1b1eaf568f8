//! Summarizes how a pool's tools and workers fare on the other nodes.

use snakepit_pool::Elsewhere;
use snakepit_proto::peer::{CapacityResponse, PoolCapacity};

use super::{Peers, provides_tool};
use crate::locks::Locked as _;

/// The free slots of a pool that a tool can use.
pub(super) fn free_for(pool: &PoolCapacity, tool: &str) -> u32 {
    let health = pool.health.iter().find(|it| it.tool == tool);
    pool.free
        .saturating_sub(health.map_or(0, |it| it.ejected_slots))
}

impl Peers {
    /// How a tool fares in a pool. Only nodes for which `takes_work` holds count as having workers.
    pub fn elsewhere(&self, name: &str, tool: &str, takes_work: impl Fn(u64) -> bool) -> Elsewhere {
        let mut sum = Elsewhere::default();
        self.read_pools(|node, load, pool| {
            if pool.name == name && provides_tool(pool, tool) {
                let health = pool.health.iter().find(|it| it.tool == tool);
                let has_worker = load.is_ready()
                    && takes_work(node)
                    && !pool.workers.is_empty()
                    && pool.circuits_open.iter().all(|open| open != tool)
                    && health.is_none_or(|it| !it.is_failing);
                sum.successes += health.map_or(0, |it| it.successes);
                sum.has_worker |= has_worker;
                sum.has_free_slot |= has_worker && free_for(pool, tool) > 0;
            }
            None::<()>
        });
        sum
    }

    /// For each node with a pool: how many of its workers are ready, and how many more are expected. Those of a node that
    /// doesn't respond are expected, unless its process is down.
    pub fn ready_and_loading(&self, name: &str) -> Vec<(usize, usize)> {
        let count = |report: &CapacityResponse| {
            let pool = report.pools.iter().find(|pool| pool.name == name)?;
            Some((pool.workers.len(), pool.loading as usize))
        };
        let peers = self.all();
        let counts = peers.values().filter_map(|peer| {
            let load = peer.load.locked();
            match &load.unresponsive {
                None => count(load.report.as_ref()?),
                Some(_) if load.is_down => None,
                Some((_, report)) => count(report).map(|(ready, loading)| (0, ready + loading)),
            }
        });
        counts.collect()
    }
}
