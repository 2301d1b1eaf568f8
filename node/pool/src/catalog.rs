//! Which pools have which tools. A pool keeps the tools of its last worker until the next one is ready.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use snakepit_proto::bridge::{Durable, ToolSpec};
use snakepit_proto::peer::PoolCapacity;
use snakepit_proto::tools::ANY_TOOL;
use tokio::sync::watch;

use crate::kind::PoolKind;
use crate::pool::Pool;
use crate::pools::Pools;
use crate::settings::{Journal, PoolSettings};
use crate::state::State;

/// A pool on one node that has a tool.
#[derive(Clone, Copy, Debug)]
pub struct Provider<'a> {
    /// The pool's description of the tool. None if its adapter only accepts any name.
    pub spec: Option<&'a ToolSpec>,
    /// Who runs its workers.
    pub kind: PoolKind,
    /// What the log records about its calls.
    pub journal: Journal,
}

impl Provider<'_> {
    /// Only the pools with the highest priority get the calls of a tool.
    pub fn priority(&self) -> (bool, PoolKind) {
        (self.spec.is_some(), self.kind)
    }

    /// The rules for the jobs of the tool, if it is durable.
    pub fn durable(&self) -> Option<Durable> {
        self.spec?.durable
    }

    /// The value of a key in the tool's metadata.
    pub fn mark(&self, key: &str) -> Option<&str> {
        self.spec?.metadata.get(key).map(String::as_str)
    }
}

/// A tool of a pool on one node.
#[derive(Clone, Copy, Debug)]
pub struct KnownTool<'a> {
    /// The node's id.
    pub node: u64,
    /// The pool's description of the tool.
    pub spec: &'a ToolSpec,
    /// Who runs the pool's workers.
    pub kind: PoolKind,
    /// Whether the pool has a worker now.
    pub is_served: bool,
}

/// A pool whose tools are unknown, because its first worker is starting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartingPool {
    /// The pool's name.
    pub name: String,
    /// What the log records about its calls.
    pub journal: Journal,
    /// How long a call may wait for it.
    pub queue_timeout: Duration,
}

impl StartingPool {
    /// The pool in the report of another node, if it is starting there.
    pub fn of_report(pool: &PoolCapacity) -> Option<Self> {
        pool.starting.then(|| Self {
            name: pool.name.clone(),
            journal: Journal::from_name(&pool.journal).unwrap_or_default(),
            queue_timeout: Duration::from_millis(PoolSettings::default().queue_timeout_ms),
        })
    }
}

impl Pools {
    /// Read each pool that has a tool: the one called `pool`; empty: all.
    pub fn providers<T>(&self, tool: &str, pool: &str, read: impl Fn(Provider<'_>) -> T) -> Vec<T> {
        let provide = |candidate: &Arc<Pool>| {
            if !pool.is_empty() && candidate.name != pool {
                return None;
            }
            let state = candidate.state();
            let provider = Provider {
                spec: state.spec(tool),
                kind: candidate.kind,
                journal: state.settings.journal,
            };
            (provider.spec.is_some() || state.offers(ANY_TOOL)).then(|| read(provider))
        };
        self.all().iter().filter_map(provide).collect()
    }

    /// Read each tool of each pool, without copying it.
    pub fn read_tools(&self, mut read: impl FnMut(KnownTool<'_>)) {
        for pool in self.all().iter() {
            let state = pool.state();
            let is_served = state.ready().next().is_some();
            for spec in state.listed_specs() {
                read(KnownTool {
                    node: pool.shared.node_id,
                    spec,
                    kind: pool.kind,
                    is_served,
                });
            }
        }
    }

    /// The names of the pools whose tools are known.
    pub fn with_tools(&self) -> Vec<String> {
        let name = |pool: &Arc<Pool>| pool.state().started.then(|| pool.name.clone());
        self.all().iter().filter_map(name).collect()
    }

    /// The node's own pools, each with the names of its tools if they are known.
    pub fn tool_names(&self) -> Vec<(String, Option<BTreeSet<String>>)> {
        let names = |pool: &Arc<Pool>| {
            let state = pool.state();
            let names = state.listed_specs().map(|spec| spec.name.clone());
            let is_known = state.started || state.settings.size == 0;
            (pool.name.clone(), is_known.then(|| names.collect()))
        };
        self.all()
            .iter()
            .filter(|pool| !pool.kind.is_external())
            .map(names)
            .collect()
    }

    /// Changes when pools or workers join or leave.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.inner.shared.changed.subscribe()
    }

    /// The pools whose first worker is starting. None while the node stops.
    pub fn starting(&self) -> Vec<StartingPool> {
        if self.inner.shared.stop.is_cancelled() {
            return Vec::new();
        }
        let starting = |pool: &Arc<Pool>| {
            let state = pool.state();
            state.is_starting().then(|| StartingPool {
                name: pool.name.clone(),
                journal: state.settings.journal,
                queue_timeout: Duration::from_millis(state.settings.queue_timeout_ms),
            })
        };
        self.all().iter().filter_map(starting).collect()
    }
}

impl State {
    /// Whether the pool's tools are unknown, but a worker is likely to report them.
    pub(crate) fn is_starting(&self) -> bool {
        self.settings.size > 0 && !self.started && self.no_workers_error().is_none()
    }

    /// The known tools, unless the pool is meant to have no workers.
    fn listed_specs(&self) -> impl Iterator<Item = &ToolSpec> {
        let is_used =
            self.settings.size > 0 || self.settings.is_fleet() || !self.workers.is_empty();
        self.specs().filter(move |_| is_used)
    }

    /// Add the tools to the pool's report for other nodes.
    ///
    /// Without workers, they are reported as disabled. So nodes of all releases prefer the pool's workers on other
    /// nodes, and give none of its calls to an offer. Only single names can be disabled, so [`ANY_TOOL`] is left out
    /// then.
    pub(crate) fn report_tools(&self, report: &mut PoolCapacity) {
        report.tools = self.listed_specs().cloned().collect();
        report.versions = self.code_versions(&report.tools);
        report.tools_ms = self.tools_ms;
        report.starting = self.is_starting();
        if self.workers.is_empty() {
            report.tools.retain(|spec| spec.name != ANY_TOOL);
        }
        if self.workers.is_empty() || self.has_lost_external_workers() {
            report.circuits_open = report.tools.iter().map(|spec| spec.name.clone()).collect();
        }
    }
}
