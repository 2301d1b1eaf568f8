//! The pools of other nodes, from their last reports and the calls sent since.

use snakepit_pool::{
    Affinity, Busy, Journal, Load, Obstacle, PoolKind, PoolView, Provider, StartingPool,
    ToolVersion,
};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::peer::{CapacityResponse, CodeVersion, PoolCapacity, WorkerCapacity};
use snakepit_proto::tools::ANY_TOOL;

use super::{PeerLoad, Peers};
use crate::locks::Locked as _;

pub(super) struct ReportedPool<'a> {
    pub(super) node: u64,
    pub(super) peer: &'a PeerLoad,
    pub(super) pool: &'a PoolCapacity,
}

impl Peers {
    /// Calls `read` for each pool of each node that responds.
    pub fn read_pools(&self, read: impl FnMut(&dyn PoolView)) {
        self.read_reported(|peer| peer.report.as_ref(), read);
    }

    /// The same for the nodes that have only just stopped responding, and may just be busy.
    pub fn read_unresponsive_pools(&self, read: impl FnMut(&dyn PoolView)) {
        self.read_reported(|peer| peer.recent_report().filter(|_| !peer.is_down), read);
    }

    fn read_reported(
        &self,
        report_of: impl Fn(&PeerLoad) -> Option<&CapacityResponse>,
        mut read: impl FnMut(&dyn PoolView),
    ) {
        for (&node, peer) in &*self.all() {
            let peer = &peer.load.locked();
            for pool in report_of(peer).into_iter().flat_map(|it| &it.pools) {
                read(&ReportedPool { node, peer, pool });
            }
        }
    }
}

impl ReportedPool<'_> {
    /// The index of a tool's spec, or else of a wildcard's.
    fn index_of(&self, tool: &str) -> Option<usize> {
        let position = |name| self.pool.tools.iter().position(|spec| spec.name == name);
        position(tool).or_else(|| position(ANY_TOOL))
    }

    fn provide<'a>(&self, tool: &str, spec: &'a ToolSpec) -> Provider<'a> {
        Provider {
            spec: Some(spec).filter(|spec| spec.name == tool),
            kind: self.kind(),
            journal: Journal::from_name(&self.pool.journal).unwrap_or_default(),
        }
    }
}

impl PoolView for ReportedPool<'_> {
    fn node(&self) -> u64 {
        self.node
    }

    fn name(&self) -> &str {
        &self.pool.name
    }

    fn kind(&self) -> PoolKind {
        PoolKind::of_report(self.pool)
    }

    fn affinity(&self) -> Option<Affinity> {
        Affinity::from_name(&self.pool.affinity)
    }

    fn specs(&self) -> Box<dyn Iterator<Item = &ToolSpec> + '_> {
        Box::new(self.pool.tools.iter())
    }

    fn provider(&self, tool: &str) -> Option<Provider<'_>> {
        Some(self.provide(tool, &self.pool.tools[self.index_of(tool)?]))
    }

    fn has_variants(&self) -> bool {
        !self.pool.tool_variants.is_empty()
    }

    fn read_versions(&self, tool: &str, read: &mut dyn FnMut(ToolVersion<'_>)) {
        let (pool, unnamed) = (self.pool, [CodeVersion::default()]);
        let Some(index) = self.index_of(tool).filter(|_| self.is_served()) else {
            return;
        };
        // Nodes before 0.10.0 list only the versions of external workers, and only the newest specs.
        let versions = match (&pool.all_versions[..], &pool.versions[..]) {
            ([], []) if pool.offer => return,
            ([], []) => &unnamed,
            ([], versions) | (versions, _) => versions,
        };
        let newest = &pool.tools[index];
        for version in versions
            .iter()
            .filter(|it| !it.missing_tools.contains(&(index as u32)))
        {
            let variants = version.variants.iter();
            let mut variants = variants.filter_map(|it| pool.tool_variants.get(*it as usize));
            let spec = variants.find(|it| it.name == newest.name).unwrap_or(newest);
            read(ToolVersion {
                id: version.id,
                code: &version.code,
                only_calls: version.only_calls || self.affinity().is_some_and(Affinity::is_strict),
                provider: self.provide(tool, spec),
            });
        }
    }

    fn codes(&self) -> Vec<String> {
        self.pool
            .versions
            .iter()
            .map(|it| it.code.clone())
            .collect()
    }

    fn starting(&self) -> Option<StartingPool> {
        StartingPool::of_report(self.pool)
    }

    fn workers(&self) -> Vec<(String, Busy)> {
        let busy = |worker: &WorkerCapacity| match self.peer.worker_calls.get(&worker.id) {
            Some(calls) if *calls >= worker.slots.max(1) => Busy::Yes,
            _ if worker.free > 0 => Busy::No,
            _ => Busy::Perhaps,
        };
        self.pool
            .workers
            .iter()
            .map(|it| (it.id.clone(), busy(it)))
            .collect()
    }

    fn is_served(&self) -> bool {
        !self.pool.workers.is_empty()
    }

    fn running(&self) -> usize {
        self.pool.running as usize
    }

    fn queued(&self) -> usize {
        self.pool.queued as usize
    }

    fn set_aside_slots(&self) -> usize {
        self.pool.set_aside_slots as usize
    }

    fn load(&self, tool: &str) -> Option<Load> {
        let (pool, sent) = (self.pool, self.peer.calls_since_poll);
        let name = &pool.tools[self.index_of(tool)?].name;
        let health = pool.health.iter().find(|it| it.tool == *name);
        let free = pool
            .free
            .saturating_sub(health.map_or(0, |it| it.ejected_slots));
        let is_disabled = pool.circuits_open.iter().any(|it| it == tool || it == name);
        Some(Load {
            node: self.node,
            pool: pool.name.clone(),
            kind: self.kind(),
            only_calls: pool.only_calls,
            exact: name == tool,
            slots: pool.slots,
            free: free.saturating_sub(sent),
            waiting: pool.queued + sent.saturating_sub(free),
            obstacle: is_disabled.then_some(Obstacle::Reported),
        })
    }
}
