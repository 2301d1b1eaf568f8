//! Looks up tools in the pools of all nodes.
//!
//! Several pools can provide a tool with the same name. Its spec, metadata and journal setting always come from the
//! pools that would receive the call (see `placement`), so an external process can't override a tool of a real pool.
//! Throughout this module, an empty `pool` argument means any pool.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use prost::Message as _;
use snakepit_machine::{PoolRow, Principal, Rate};
use snakepit_pool::{Journal, PoolKind, PoolView, Provider, StartingPool, ToolCall};
use snakepit_proto::bridge::ToolSpec;

use super::Catalog;
use crate::failure::Failure;
use crate::request::RequestContext;

/// How often to poll pools that are starting.
const START_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A tool of the cluster.
#[derive(Debug)]
pub(crate) struct ListedTool {
    /// The spec from a pool that receives its calls.
    pub(crate) spec: ToolSpec,
    /// The kind of that pool.
    pub(crate) kind: PoolKind,
    /// The nodes that have a worker for it, sorted.
    pub(crate) nodes: Vec<u64>,
}

impl Catalog {
    /// Calls `read` for each pool of each node, starting with this node's. It must not use the catalog.
    pub(crate) fn read_pools(&self, mut read: impl FnMut(&dyn PoolView)) {
        self.pools.read_pools(&mut read);
        self.peers.read_pools(read);
    }

    /// Collects what `read` returns for a pool on each node.
    pub(crate) fn collect_from<T: IntoIterator>(
        &self,
        pool: &str,
        read: impl Fn(&dyn PoolView) -> T,
    ) -> Vec<T::Item> {
        let mut results = Vec::new();
        self.read_pools(|view| {
            if pool.is_empty() || view.name() == pool {
                results.extend(read(view));
            }
        });
        results
    }

    /// Applies `read` to the tool in each pool that is eligible for its calls, starting with this node's. A pool's newest version
    /// comes first, and then any others that its workers have.
    pub(crate) fn read_providers<T>(
        &self,
        tool: &str,
        pool: &str,
        read: impl Fn(Provider<'_>) -> T,
    ) -> impl Iterator<Item = T> {
        let mut results = Vec::new();
        self.read_pools(|view| {
            let is_selected = pool.is_empty() || view.name() == pool;
            let Some(newest) = is_selected.then(|| view.provider(tool)).flatten() else {
                return;
            };
            results.push((newest.priority(), read(newest)));
            if view.has_variants() {
                view.read_versions(tool, &mut |version| {
                    if version.provider.spec != newest.spec {
                        results.push((newest.priority(), read(version.provider)));
                    }
                });
            }
        });
        let highest_priority = results.iter().map(|(priority, _)| *priority).max();
        let results = results.into_iter();
        results.filter_map(move |(priority, value)| {
            (Some(priority) == highest_priority).then_some(value)
        })
    }

    /// The tool's spec in each eligible pool, or `None` for a wildcard adapter, which accepts any tool name.
    pub(crate) fn specs(&self, tool: &str, pool: &str) -> impl Iterator<Item = Option<ToolSpec>> {
        self.read_providers(tool, pool, |provider| provider.spec.cloned())
    }

    /// The spec of a tool. `None` if no pool declares it, even if a wildcard adapter would accept the call.
    pub(crate) fn tool_spec(&self, tool: &str, pool: &str) -> Option<ToolSpec> {
        self.specs(tool, pool).next()?
    }

    /// Whether every eligible pool marks the tool as idempotent. `None` if no pool currently has the tool.
    pub(crate) fn is_marked_idempotent(&self, tool: &str, pool: &str) -> Option<bool> {
        let is_marked = |provider: Provider<'_>| provider.mark("idempotent") == Some("true");
        let flags = self.read_providers(tool, pool, is_marked);
        flags.reduce(|one, other| one && other)
    }

    /// Whether variables can be prefetched for a call.
    pub(crate) fn uses_prefetch(&self, call: &ToolCall) -> bool {
        call.atomic
            && self
                .read_providers(call.tool(), &call.pool, supports_prefetch)
                .any(|supports| supports)
    }

    /// The version of a call's tool. Empty if the pools disagree, because no worker has been chosen yet.
    pub(crate) fn tool_version(&self, call: &ToolCall) -> String {
        let version = |provider: Provider<'_>| provider.mark("version").map(str::to_owned);
        let versions = self.read_providers(call.tool(), &call.pool, version);
        let common_version =
            versions.reduce(|one, other| one.filter(|one| Some(one) == other.as_ref()));
        common_version.flatten().unwrap_or_default()
    }

    /// The journal setting for a call, and whether its tool is durable (`None` if no pool currently has the tool).
    pub(crate) fn journal_and_durability(&self, call: &ToolCall) -> (Journal, Option<bool>) {
        let read = |provider: Provider<'_>| (provider.journal, provider.durable().is_some());
        let per_pool = self.read_providers(call.tool(), &call.pool, read);
        // During a rollout, only one version of the tool may be durable. Treat the tool as durable then, because a job
        // can run either version, but a direct call can't.
        if let Some((journal, is_durable)) = per_pool.reduce(|one, other| (one.0, one.1 || other.1))
        {
            return (journal, Some(is_durable));
        }
        // No pool has the tool yet, and any starting pool may get the call. Use their journal setting if they all
        // agree.
        let starting = self.starting_pools(&call.pool);
        let journals = starting.iter().map(|pool| pool.journal);
        let shared_or_default = |one, other| match one == other {
            true => one,
            false => Journal::default(),
        };
        (journals.reduce(shared_or_default).unwrap_or_default(), None)
    }

    /// All tools, sorted by name. `copy` extracts the parts of a spec that the caller needs.
    pub(crate) fn tools(&self, copy: impl Fn(&ToolSpec) -> ToolSpec) -> Vec<ListedTool> {
        let mut tools: BTreeMap<String, ListedTool> = BTreeMap::new();
        self.read_pools(|pool| {
            let (kind, node) = (pool.kind(), pool.node());
            for spec in pool.specs() {
                let tool = tools.entry(spec.name.clone());
                let tool = tool.or_insert_with(|| ListedTool {
                    spec: copy(spec),
                    kind,
                    nodes: Vec::new(),
                });
                if kind > tool.kind {
                    (tool.spec, tool.kind) = (copy(spec), kind);
                }
                if pool.is_served()
                    && let Err(index) = tool.nodes.binary_search(&node)
                {
                    tool.nodes.insert(index, node);
                }
            }
        });
        tools.into_values().collect()
    }

    /// The pools whose tools are still unknown because they are starting, this node's first.
    pub(crate) fn starting_pools(&self, pool: &str) -> Vec<StartingPool> {
        let mut starting = self.collect_from(pool, |pool| pool.starting());
        // Once a pool has reported its tools on one node, assume the same tools on the others.
        starting.retain(|it| {
            self.collect_from(&it.name, |pool| pool.specs().next().map(drop))
                .is_empty()
        });
        starting
    }

    /// Whether the state has a change that the running pools do not reflect yet.
    pub(crate) fn has_pending_pools(&self) -> bool {
        self.applied_pools_position.load(Ordering::Acquire)
            != self.replica.state.head().pools_position
    }

    /// Waits until the running pools reflect every acknowledged change.
    pub(crate) async fn catch_up(&self) -> Result<(), Failure> {
        let context = self.replica.internal_context(&Principal::default())?;
        self.replica.catch_up_for(&context).await?;
        self.wait_for_pending_pools(&context).await
    }

    /// Like [`Self::catch_up`], but without a leader it soon settles for the changes that this node has.
    async fn try_catch_up(&self, deadline: Option<Instant>) -> Result<(), Failure> {
        let mut context = self.replica.internal_context(&Principal::default())?;
        context.deadline = deadline.map_or(context.deadline, |it| context.deadline.min(it.into()));
        self.replica.wait_for_latest(&context).await;
        self.wait_for_pending_pools(&context).await
    }

    async fn wait_for_pending_pools(&self, context: &RequestContext) -> Result<(), Failure> {
        while self.has_pending_pools() {
            if tokio::time::Instant::now() >= context.deadline {
                return Err(Failure::Unavailable(
                    "it has not applied a change to the pools yet".into(),
                ));
            }
            tokio::time::sleep(START_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits up to `limit` for all pools to report their tools. Returns the pools that are still starting.
    pub(crate) async fn wait_for_pools(&self, limit: Duration) -> Vec<String> {
        let started_at = Instant::now();
        loop {
            let has_reports = self.peers.have_all_been_polled() && !self.has_pending_pools();
            let starting = self.starting_pools("");
            if (has_reports && starting.is_empty()) || started_at.elapsed() >= limit {
                let mut names: Vec<_> = starting.into_iter().map(|pool| pool.name).collect();
                names.sort_unstable();
                names.dedup();
                return names;
            }
            tokio::time::sleep(START_CHECK_INTERVAL).await;
        }
    }

    /// Waits until a pool has the tool, or no starting pool could still provide it. Fails at the deadline or after the
    /// pool's queue timeout.
    pub(crate) async fn wait_for_tool(
        &self,
        tool: &str,
        pool: &str,
        deadline: Option<Instant>,
    ) -> Result<(), Failure> {
        self.wait_with_arguments(tool, pool, deadline, || 0).await
    }

    /// `bytes` returns the size of what is kept in memory meanwhile.
    async fn wait_with_arguments(
        &self,
        tool: &str,
        pool: &str,
        deadline: Option<Instant>,
        bytes: impl Fn() -> usize,
    ) -> Result<(), Failure> {
        let started_at = Instant::now();
        let (mut permit, mut has_caught_up) = (None, false);
        while !self.has_tool(tool, pool) {
            let has_reports =
                self.peers.have_all_been_polled() && !self.peers.recently_had_tool(tool, pool);
            let has_time = deadline.is_none_or(|deadline| Instant::now() < deadline);
            match self.starting_pools(pool).first() {
                None if has_time && !has_caught_up => {
                    // The tool's pool may have just been added.
                    let _ = Box::pin(self.try_catch_up(deadline)).await;
                    has_caught_up = true;
                    continue;
                }
                None if has_reports || !has_time => break,
                None => {}
                Some(starting) if !has_time || started_at.elapsed() >= starting.queue_timeout => {
                    let waited = started_at.elapsed();
                    return Err(self.pools.start_error(starting, waited, !has_time).into());
                }
                Some(starting) if permit.is_none() => {
                    permit = Some(self.pools.permit_to_wait(&starting.name, bytes())?);
                }
                Some(_) => {}
            }
            tokio::time::sleep(START_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// [`Self::wait_for_tool`] with the tool, the pool and the deadline of a call.
    pub(crate) async fn wait_for_called_tool(&self, call: &ToolCall) -> Result<(), Failure> {
        let bytes = || call.request.encoded_len();
        self.wait_with_arguments(call.tool(), &call.pool, call.deadline, bytes)
            .await
    }

    /// The pools that the cluster defines, as opposed to those in a node's settings.
    pub(super) async fn pool_rows(&self) -> Result<Vec<PoolRow>, Failure> {
        let read = self.replica.read_view(|_, rows| Ok(rows.list_pools()?));
        read.await
    }

    /// Whether any node runs a pool with this name, or the cluster defines one.
    pub(crate) async fn has_pool(&self, name: &str) -> Result<bool, Failure> {
        Ok(!self.collect_from(name, |_| Some(())).is_empty()
            || self.pool_rows().await?.iter().any(|row| row.name == name))
    }

    pub(crate) fn has_tool(&self, tool: &str, pool: &str) -> bool {
        let mut is_found = false;
        self.read_pools(|view| {
            is_found = is_found
                || ((pool.is_empty() || view.name() == pool) && view.provider(tool).is_some());
        });
        is_found
    }

    /// Whether the caller or the tool's author allows a call to run more than once. The caller's choice comes first.
    pub(crate) fn is_idempotent(&self, call: &ToolCall) -> bool {
        call.is_idempotent()
            || (!call.forbids_rerun()
                && self.is_marked_idempotent(call.tool(), &call.pool) == Some(true))
    }
}

/// Whether a pool's workers accept prefetched variables for the tool. It must be atomic, and not from an external process.
pub(crate) fn supports_prefetch(tool: Provider<'_>) -> bool {
    !tool.kind.is_external() && tool.spec.is_some_and(|spec| spec.atomic)
}

/// The rate limit that a pool declares for the tool.
pub(crate) fn rate_limit(tool: Provider<'_>) -> Option<Rate> {
    let durable = tool.durable()?;
    Rate::new(durable.rate_runs, durable.rate_window_ms)
}
