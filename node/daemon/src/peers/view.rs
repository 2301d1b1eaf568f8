//! The pools of other nodes, from their last reports and the calls sent since.

use snakepit_pool::{
    Affinity, Busy, CodeSource, Journal, Load, Obstacle, PoolKind, PoolView, Provider,
    StartingPool, ToolVersion,
};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::peer::{CapacityResponse, PoolCapacity, WorkerCapacity};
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

    fn provide<'a>(&self, spec: Option<&'a ToolSpec>) -> Provider<'a> {
        Provider {
            spec,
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

    fn code_source(&self) -> CodeSource {
        CodeSource {
            pool: self.pool.name.clone(),
            adapter: self.pool.adapter.clone(),
            is_project: self.pool.is_project,
        }
    }

    fn affinity(&self) -> Option<Affinity> {
        Affinity::from_name(&self.pool.affinity)
    }

    fn specs(&self) -> Box<dyn Iterator<Item = &ToolSpec> + '_> {
        Box::new(self.pool.tools.iter())
    }

    fn provider(&self, tool: &str) -> Option<Provider<'_>> {
        let spec = &self.pool.tools[self.index_of(tool)?];
        Some(self.provide((spec.name == tool).then_some(spec)))
    }

    fn has_variants(&self) -> bool {
        self.pool.all_versions.len() > 1 || !self.pool.tool_variants.is_empty()
    }

    fn read_versions(&self, tool: &str, read: &mut dyn FnMut(ToolVersion<'_>)) {
        let pool = self.pool;
        let Some(index) = self.index_of(tool).filter(|_| self.is_served()) else {
            return;
        };
        let (newest, index) = (&pool.tools[index], index as u32);
        for version in &pool.all_versions {
            let variants = version.variants.iter();
            let mut variants = variants.filter_map(|it| pool.tool_variants.get(*it as usize));
            let spec = match variants.find(|it| it.name == tool) {
                Some(variant) => Some(variant),
                None if version.missing_tools.contains(&index) => continue,
                None if version.undeclared_tools.contains(&index) => None,
                None => (newest.name == tool).then_some(newest),
            };
            read(ToolVersion {
                id: version.id,
                code: &version.code,
                only_calls: version.only_calls,
                provider: self.provide(spec),
            });
        }
    }

    fn codes(&self) -> Vec<String> {
        let versions = self.pool.all_versions.iter();
        let identified = versions.filter(|it| !it.only_calls && !it.code.is_empty());
        identified.map(|it| it.code.clone()).collect()
    }

    fn has_earlier_workers(&self) -> bool {
        self.pool.has_earlier_workers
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

#[cfg(test)]
mod tests {
    use snakepit_proto::peer::CodeVersion;

    use super::*;

    #[test]
    fn each_version_provides_only_its_own_spec() {
        let spec = |name: &str, description: &str| ToolSpec {
            name: name.into(),
            description: description.into(),
            ..ToolSpec::default()
        };
        let version = |id, variants: &[u32], missing: &[u32], undeclared: &[u32]| CodeVersion {
            id,
            variants: variants.to_vec(),
            missing_tools: missing.to_vec(),
            undeclared_tools: undeclared.to_vec(),
            ..CodeVersion::default()
        };
        let pool = PoolCapacity {
            tools: vec![spec("pay", "new"), spec(ANY_TOOL, "")],
            tool_variants: vec![spec("pay", "old"), spec("refund", "removed")],
            all_versions: vec![
                version(1, &[], &[], &[]),
                version(2, &[0, 1], &[1], &[]),
                version(3, &[], &[], &[0]),
                version(4, &[], &[0, 1], &[]),
            ],
            workers: vec![WorkerCapacity::default()],
            ..PoolCapacity::default()
        };
        let view = ReportedPool {
            node: 2,
            peer: &PeerLoad::default(),
            pool: &pool,
        };
        let versions_of = |tool: &str| {
            let mut found = Vec::new();
            view.read_versions(tool, &mut |it| {
                let description = it.provider.spec.map_or("any", |spec| &spec.description);
                found.push(format!("{} {description}", it.id));
            });
            found
        };
        assert_eq!(versions_of("pay"), ["1 new", "2 old", "3 any"]);
        assert_eq!(versions_of("refund"), ["1 any", "2 removed", "3 any"]);
    }
}
