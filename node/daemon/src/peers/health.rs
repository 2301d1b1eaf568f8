//! Summarizes how a pool's tools and workers fare on the other nodes.

use snakepit_pool::{Elsewhere, PoolView as _};
use snakepit_proto::peer::CapacityResponse;

use super::Peers;
use super::view::ReportedPool;
use crate::locks::Locked as _;

impl Peers {
    /// How a tool fares in a pool. Only nodes for which `takes_work` holds count as having workers.
    pub fn elsewhere(&self, name: &str, tool: &str, takes_work: impl Fn(u64) -> bool) -> Elsewhere {
        let mut sum = Elsewhere::default();
        self.read_reports(|node, peer, pool| {
            let view = ReportedPool { node, peer, pool };
            if let Some(load) = (pool.name == name).then(|| view.load(tool)).flatten() {
                let health = pool.health.iter().find(|it| it.tool == tool);
                let has_worker = peer.is_ready()
                    && takes_work(node)
                    && view.is_served()
                    && load.can_run()
                    && health.is_none_or(|it| !it.is_failing);
                sum.successes += health.map_or(0, |it| it.successes);
                sum.has_worker |= has_worker;
                sum.has_free_slot |= has_worker && load.free > 0;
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
