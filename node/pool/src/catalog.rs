//! Which pools have which tools. A pool keeps the tools of its last worker until the next one is ready.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_proto::bridge::{Durable, ToolSpec};
use snakepit_proto::peer::PoolCapacity;
use snakepit_proto::tools::ANY_TOOL;
use tokio::sync::watch;

use crate::call::Load;
use crate::code_source::CodeSource;
use crate::kind::PoolKind;
use crate::pool::Pool;
use crate::pools::Pools;
use crate::settings::{Affinity, Journal, PoolSettings};
use crate::state::State;
use crate::status::Busy;

/// A pool on one node: the state of one on this node, or the report of another node. Queries about the whole cluster use only
/// this, so that they treat both alike.
pub trait PoolView {
    /// The node's id.
    fn node(&self) -> u64;
    /// The pool's name.
    fn name(&self) -> &str;
    /// Who runs its workers.
    fn kind(&self) -> PoolKind;
    /// Where its code comes from.
    fn code_source(&self) -> CodeSource;
    /// How it assigns sessions to workers. None if another release uses a name that this one doesn't know.
    fn affinity(&self) -> Option<Affinity>;
    /// The tools that it lists, in their newest version.
    fn specs(&self) -> Box<dyn Iterator<Item = &ToolSpec> + '_>;
    /// The newest version of a tool, if it has that tool or accepts any name.
    fn provider(&self, tool: &str) -> Option<Provider<'_>>;
    /// Whether some of its workers may have other specs than the newest.
    fn has_variants(&self) -> bool;
    /// Calls `read` for each version of its ready workers that has a tool.
    fn read_versions(&self, tool: &str, read: &mut dyn FnMut(ToolVersion<'_>));
    /// The code identities of the external workers that take jobs there.
    fn codes(&self) -> Vec<String>;
    /// Whether a worker has a Python package before 0.11.0, which ignores a job's `safe_defaults`.
    fn has_earlier_workers(&self) -> bool;
    /// Set while its tools are unknown, because its first worker is starting.
    fn starting(&self) -> Option<StartingPool>;
    /// Its ready workers, by id.
    fn workers(&self) -> Vec<(String, Busy)>;
    /// Whether it has any.
    fn is_served(&self) -> bool;
    /// The number of calls and jobs that its workers have.
    fn running(&self) -> usize;
    /// The number of calls that wait for a worker, without jobs.
    fn queued(&self) -> usize;
    /// The number of slots that are unused, because their workers are kept for a crash suspect, or drain to be restarted.
    fn set_aside_slots(&self) -> usize;
    /// Its load, if it has the tool.
    fn load(&self, tool: &str) -> Option<Load>;
}

/// A tool in those workers of a pool that have the same code.
#[derive(Clone, Copy, Debug)]
pub struct ToolVersion<'a> {
    /// A digest of their specs and of `code`, which is the same on all nodes of a release. See also
    /// [`is_earlier_version`](crate::is_earlier_version).
    pub id: u64,
    /// The code identity of external workers. Empty for a node's own, and if it is unknown.
    pub code: &'a str,
    /// Whether they get no jobs from that node.
    pub only_calls: bool,
    /// The tool.
    pub provider: Provider<'a>,
}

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

/// A pool of this node.
struct LocalPool<'a> {
    pool: &'a Pool,
    state: &'a State,
}

impl LocalPool<'_> {
    fn provide<'a>(&self, spec: Option<&'a ToolSpec>) -> Provider<'a> {
        Provider {
            spec,
            kind: self.pool.kind,
            journal: self.state.settings.journal,
        }
    }
}

impl PoolView for LocalPool<'_> {
    fn node(&self) -> u64 {
        self.pool.shared.node_id
    }

    fn name(&self) -> &str {
        &self.pool.name
    }

    fn kind(&self) -> PoolKind {
        self.pool.kind
    }

    fn code_source(&self) -> CodeSource {
        CodeSource::of(&self.state.settings, self.pool.kind)
    }

    fn affinity(&self) -> Option<Affinity> {
        Some(self.state.settings.affinity.into())
    }

    fn specs(&self) -> Box<dyn Iterator<Item = &ToolSpec> + '_> {
        Box::new(self.state.listed_specs())
    }

    fn provider(&self, tool: &str) -> Option<Provider<'_>> {
        let spec = self.state.spec(tool);
        (spec.is_some() || self.state.offers(ANY_TOOL)).then(|| self.provide(spec))
    }

    fn has_variants(&self) -> bool {
        self.state.versions_differ
    }

    fn read_versions(&self, tool: &str, read: &mut dyn FnMut(ToolVersion<'_>)) {
        for worker in self.state.versions().filter(|it| it.runs(tool)) {
            read(ToolVersion {
                id: worker.version,
                code: worker.external_code(),
                only_calls: self.state.is_only_for_calls(worker.version),
                provider: self.provide(worker.tools.spec(tool)),
            });
        }
    }

    fn codes(&self) -> Vec<String> {
        let versions = self.state.versions();
        let versions = versions.filter(|it| !self.state.is_only_for_calls(it.version));
        let codes = versions
            .map(|it| it.external_code())
            .filter(|it| !it.is_empty());
        codes.map(str::to_owned).collect()
    }

    fn has_earlier_workers(&self) -> bool {
        self.state.has_earlier_workers()
    }

    fn starting(&self) -> Option<StartingPool> {
        let settings = &self.state.settings;
        let is_starting = self.state.is_starting() && !self.pool.shared.stop.is_cancelled();
        is_starting.then(|| StartingPool {
            name: self.pool.name.clone(),
            journal: settings.journal,
            queue_timeout: Duration::from_millis(settings.queue_timeout_ms),
        })
    }

    fn workers(&self) -> Vec<(String, Busy)> {
        let now = Instant::now();
        let workers = self
            .state
            .ready()
            .map(|worker| match worker.usable_slots(now) {
                0 => (worker.id.clone(), Busy::Yes),
                _ => (worker.id.clone(), Busy::No),
            });
        workers.collect()
    }

    fn is_served(&self) -> bool {
        self.state.ready().next().is_some()
    }

    fn running(&self) -> usize {
        self.state.running()
    }

    fn queued(&self) -> usize {
        self.state.queued()
    }

    fn set_aside_slots(&self) -> usize {
        self.state.set_aside_slots(Instant::now())
    }

    fn load(&self, tool: &str) -> Option<Load> {
        self.state.load(self.node(), tool, Instant::now())
    }
}

impl Pools {
    /// Calls `read` for each pool, with its lock.
    pub fn read_pools(&self, mut read: impl FnMut(&dyn PoolView)) {
        for pool in self.all().iter() {
            let state = &pool.state();
            read(&LocalPool { pool, state });
        }
    }

    /// Reads the pool with this name, if it runs here.
    pub fn read_pool<T>(&self, name: &str, read: impl FnOnce(&dyn PoolView) -> T) -> Option<T> {
        let pool = &self.find(name)?;
        let state = &pool.state();
        Some(read(&LocalPool { pool, state }))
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
    /// Those that can't run here are reported as disabled. So all nodes prefer the pool's workers on other
    /// nodes, and give none of its calls to an offer. Only single names can be disabled, so [`ANY_TOOL`] is left out
    /// without workers.
    pub(crate) fn report_tools(&self, report: &mut PoolCapacity, now: Instant) {
        report.tools = self.listed_specs().cloned().collect();
        report.tools_ms = self.tools_ms;
        report.starting = self.is_starting();
        if self.workers.is_empty() {
            report.tools.retain(|spec| spec.name != ANY_TOOL);
        }
        self.report_versions(report);
        // A wildcard adapter has circuits for names that it doesn't list.
        let names = report.tools.iter().map(|spec| &spec.name);
        let names = BTreeSet::from_iter(names.chain(self.circuits(now).map(|(name, _)| name)));
        let disabled = names
            .into_iter()
            .filter(|it| self.usable_slots(it, now).is_err());
        report.circuits_open = disabled.cloned().collect();
    }
}
