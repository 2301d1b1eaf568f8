//! The tools of all nodes. Several pools can have a tool with the same name. Its description, its marks and its journal
//! come from those that get the call, see `placement`. Otherwise an offer could change the tool of a pool.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_pool::{Journal, KnownTool, Pools, Provider, StartingPool, ToolCall};
use snakepit_proto::bridge::ToolSpec;

use crate::failure::Failure;
use crate::peers::Peers;
use crate::replica::Replica;

/// Time between two looks at pools that start.
const START_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A tool of the cluster.
#[derive(Debug)]
pub(crate) struct ListedTool {
    /// Its description, from a pool that gets its calls.
    pub(crate) spec: ToolSpec,
    /// Whether only external processes offer it.
    pub(crate) offer: bool,
    /// The nodes that have a worker for it, sorted.
    pub(crate) nodes: Vec<u64>,
}

/// Looks up tools in the pools of all nodes.
pub(crate) struct Catalog {
    pub(crate) replica: Arc<Replica>,
    pub(crate) pools: Pools,
    pub(crate) peers: Peers,
}

impl Catalog {
    /// Reads the pools that can get a call, first those of this node. `pool` is the one that the call names, if any.
    pub(crate) fn read_providers<T>(
        &self,
        tool: &str,
        pool: &str,
        read: impl Fn(Provider<'_>) -> T,
    ) -> impl Iterator<Item = T> {
        let read = |provider: Provider<'_>| (provider.priority(), read(provider));
        let mut found = self.pools.providers(tool, pool, read);
        found.extend(self.peers.providers(tool, pool, read));
        let highest = found.iter().map(|(priority, _)| *priority).max();
        let found = found.into_iter();
        found.filter_map(move |(priority, value)| (Some(priority) == highest).then_some(value))
    }

    /// The description of a tool. `None` if no pool has this name, even if an adapter accepts any name.
    pub(crate) fn tool_spec(&self, tool: &str, pool: &str) -> Option<ToolSpec> {
        let mut specs = self.read_providers(tool, pool, |provider| provider.spec.cloned());
        specs.next()?
    }

    /// Whether all pools that can get a call mark its tool as idempotent. `None` if no pool has the tool now.
    pub(crate) fn is_marked_idempotent(&self, tool: &str, pool: &str) -> Option<bool> {
        let is_marked = |provider: Provider<'_>| provider.mark("idempotent") == Some("true");
        let marks = self.read_providers(tool, pool, is_marked);
        marks.reduce(|one, other| one && other)
    }

    /// Whether the tool of a call is atomic, and runs on workers that can get values with it.
    pub(crate) fn takes_values(&self, call: &ToolCall) -> bool {
        let is_atomic = |provider: Provider<'_>| {
            !provider.offer && provider.spec.is_some_and(|spec| spec.atomic)
        };
        call.atomic
            && self
                .read_providers(call.tool(), &call.pool, is_atomic)
                .any(|is_atomic| is_atomic)
    }

    /// The version that all nodes declare for a call's tool. Empty if they differ, because no worker is chosen yet.
    pub(crate) fn tool_version(&self, call: &ToolCall) -> String {
        let version = |provider: Provider<'_>| provider.mark("version").map(str::to_owned);
        let versions = self.read_providers(call.tool(), &call.pool, version);
        let agreed = versions.reduce(|one, other| one.filter(|one| Some(one) == other.as_ref()));
        agreed.flatten().unwrap_or_default()
    }

    /// What the log contains about a call.
    pub(crate) fn journal_of(&self, call: &ToolCall) -> Journal {
        self.treatment_of(call).0
    }

    /// The journal of a call, and whether its tool is durable. The latter is `None` if no pool has the tool now.
    pub(crate) fn treatment_of(&self, call: &ToolCall) -> (Journal, Option<bool>) {
        let read = |provider: Provider<'_>| (provider.journal, provider.durable().is_some());
        let known = self.read_providers(call.tool(), &call.pool, read);
        // While new code is rolled out, only a job can run on all workers.
        if let Some((journal, is_durable)) = known.reduce(|one, other| (one.0, one.1 || other.1)) {
            return (journal, Some(is_durable));
        }
        // Any of the pools that start may get the call.
        let starting = self.starting_pools(&call.pool);
        let journals = starting.iter().map(|pool| pool.journal);
        let common = |one, other| match one == other {
            true => one,
            false => Journal::default(),
        };
        (journals.reduce(common).unwrap_or_default(), None)
    }

    /// All tools, sorted by name. `copy` copies what is needed of a description.
    pub(crate) fn tools(&self, copy: impl Fn(&ToolSpec) -> ToolSpec) -> Vec<ListedTool> {
        let mut tools: BTreeMap<String, ListedTool> = BTreeMap::new();
        let mut add = |known: KnownTool<'_>| {
            let tool = tools.entry(known.spec.name.clone());
            let tool = tool.or_insert_with(|| ListedTool {
                spec: copy(known.spec),
                offer: known.offer,
                nodes: Vec::new(),
            });
            if tool.offer && !known.offer {
                (tool.spec, tool.offer) = (copy(known.spec), false);
            }
            if known.is_served
                && let Err(index) = tool.nodes.binary_search(&known.node)
            {
                tool.nodes.insert(index, known.node);
            }
        };
        self.pools.read_tools(&mut add);
        self.peers.read_tools(&mut add);
        tools.into_values().collect()
    }

    /// The pools whose tools are unknown because they start: the one called `pool`; empty: all. First those of this node.
    pub(crate) fn starting_pools(&self, pool: &str) -> Vec<StartingPool> {
        let mut starting = self.pools.starting();
        starting.extend(self.peers.starting());
        starting.retain(|starting| pool.is_empty() || starting.name == pool);
        // If a node of a pool knows its tools, the others will have the same.
        if !starting.is_empty() {
            let started = [self.pools.with_tools(), self.peers.with_tools()].concat();
            starting.retain(|pool| !started.contains(&pool.name));
        }
        starting
    }

    /// Waits until the tools of all pools are known, at most for `limit`. Returns the pools that are still starting.
    pub(crate) async fn wait_for_pools(&self, limit: Duration) -> Vec<String> {
        let began_at = Instant::now();
        loop {
            let has_reports = self.peers.are_polled();
            let starting = self.starting_pools("");
            if (has_reports && starting.is_empty()) || began_at.elapsed() >= limit {
                let mut names: Vec<_> = starting.into_iter().map(|pool| pool.name).collect();
                names.sort_unstable();
                names.dedup();
                return names;
            }
            tokio::time::sleep(START_CHECK_INTERVAL).await;
        }
    }

    /// Waits until a pool has a tool, or until no pool starts that could have it. Fails if this takes longer than a call
    /// may wait for a worker.
    pub(crate) async fn wait_for_tool(
        &self,
        tool: &str,
        pool: &str,
        deadline: Option<Instant>,
    ) -> Result<(), Failure> {
        let began_at = Instant::now();
        let mut permit = None;
        while !self.has_tool(tool, pool) {
            let has_reports = self.peers.are_polled() && !self.peers.is_late_with(tool, pool);
            let has_time = deadline.is_none_or(|deadline| Instant::now() < deadline);
            match self.starting_pools(pool).first() {
                None if has_reports || !has_time => break,
                None => {}
                Some(starting) if !has_time || began_at.elapsed() >= starting.queue_timeout => {
                    let waited = began_at.elapsed();
                    return Err(self.pools.start_error(starting, waited, !has_time).into());
                }
                Some(starting) if permit.is_none() => {
                    permit = Some(self.pools.permit_to_wait(&starting.name)?);
                }
                Some(_) => {}
            }
            tokio::time::sleep(START_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) fn has_tool(&self, tool: &str, pool: &str) -> bool {
        !self.pools.providers(tool, pool, |_| ()).is_empty()
            || !self.peers.providers(tool, pool, |_| ()).is_empty()
    }

    /// Whether a call may run more than once: its caller or the tool's author says so.
    pub(crate) fn is_idempotent(&self, call: &ToolCall) -> bool {
        call.is_idempotent() || self.is_marked_idempotent(call.tool(), &call.pool) == Some(true)
    }
}
