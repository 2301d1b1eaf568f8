//! Selects the pool that runs a call.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use snakepit_proto::tools::ANY_TOOL;
use tokio::sync::SemaphorePermit;

use crate::call::ToolCall;
use crate::catalog::StartingPool;
use crate::error::{CallError, shorten};
use crate::pool::Pool;
use crate::pools::{EARLY_CALLS_MAX, Pools};

/// Counts a call that waits for starting workers, until it is dropped.
pub struct WaitPermit<'a> {
    _count: SemaphorePermit<'a>,
    /// None if the pool runs only on other nodes.
    pool: Option<Arc<Pool>>,
    bytes: usize,
}

impl Drop for WaitPermit<'_> {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            pool.state().queued_bytes -= self.bytes;
        }
    }
}

impl Pools {
    /// The pool with this name; empty: all pools.
    pub(crate) fn named(&self, name: &str) -> Vec<Arc<Pool>> {
        let mut pools = self.all().to_vec();
        pools.retain(|pool| name.is_empty() || pool.name == name);
        pools
    }

    /// The pools that offer a tool by its name. If there are none: those whose adapter accepts any name. `pool` selects
    /// one of them; empty: all.
    pub(crate) fn offering(&self, tool: &str, pool: &str) -> Vec<Arc<Pool>> {
        let pools = self.named(pool);
        let offers = |pool: &Arc<Pool>, tool: &str| pool.state().offers(tool);
        let is_known = pools.iter().any(|pool| offers(pool, tool));
        let name = if is_known { tool } else { ANY_TOOL };
        pools
            .into_iter()
            .filter(|pool| offers(pool, name))
            .collect()
    }

    /// The pool that the call names, else the one with the most free capacity that offers the tool.
    pub(crate) async fn pool_for(&self, call: &ToolCall) -> Result<Arc<Pool>, CallError> {
        match self.find_pool(call) {
            Some(pool) => Ok(pool),
            None => self.wait_for_tool(call, self.starting_pool(call)?).await,
        }
    }

    fn find_pool(&self, call: &ToolCall) -> Option<Arc<Pool>> {
        let pools = self.offering(call.tool(), &call.pool).into_iter();
        pools.max_by_key(|pool| (pool.kind, pool.room()))
    }

    /// A pool whose tools are unknown because it is still starting: the one that the call names if it exists, else any.
    /// If there is none, the error says why the call cannot run.
    fn starting_pool(&self, call: &ToolCall) -> Result<Arc<Pool>, CallError> {
        let is_starting = |pool: &Arc<Pool>| pool.state().is_starting();
        let mut pools = self.named(&call.pool);
        if pools.is_empty() {
            pools = self.named("");
        }
        let starting = pools.into_iter().find(is_starting);
        starting.ok_or_else(|| self.no_tool_error(call))
    }

    /// Let a call of this size wait for workers that are starting.
    pub fn permit_to_wait(&self, pool: &str, bytes: usize) -> Result<WaitPermit<'_>, CallError> {
        let _count = self.inner.early_calls.try_acquire().map_err(|_| {
            let (pool, queued) = (pool.to_owned(), EARLY_CALLS_MAX);
            CallError::QueueFull { pool, queued }
        })?;
        let pool = self.find(pool);
        if let Some(pool) = &pool {
            let mut state = pool.state();
            state.check_queue_bytes(bytes)?;
            state.queued_bytes += bytes;
        }
        Ok(WaitPermit {
            _count,
            pool,
            bytes,
        })
    }

    /// The error for a call that has waited in vain for a starting pool, here or on another node.
    pub fn start_error(
        &self,
        starting: &StartingPool,
        waited: Duration,
        deadline_passed: bool,
    ) -> CallError {
        match self.find(&starting.name) {
            Some(pool) => pool.wait_error(waited, deadline_passed),
            None => CallError::StillStarting {
                pool: starting.name.clone(),
                elapsed: waited,
                deadline_passed,
            },
        }
    }

    /// Whether the pool that gets a call says that its tool cannot stream.
    pub fn refuses_stream(&self, call: &ToolCall) -> bool {
        self.find_pool(call).is_some_and(|pool| {
            let state = pool.state();
            let spec = state.spec(call.tool());
            spec.is_some_and(|spec| !spec.supports_streaming)
        })
    }

    /// Wait until a starting pool offers the tool. A pool's first worker reports its tools.
    async fn wait_for_tool(
        &self,
        call: &ToolCall,
        mut starting: Arc<Pool>,
    ) -> Result<Arc<Pool>, CallError> {
        let _permit = self.permit_to_wait(&starting.name, call.request.encoded_len())?;
        let began_at = Instant::now();
        let mut changes = self.inner.shared.changed.subscribe();
        // The pool may have become ready before this subscription.
        changes.mark_changed();
        loop {
            let queue_timeout = Duration::from_millis(starting.settings().queue_timeout_ms);
            let limit = began_at + queue_timeout;
            let limit = call.deadline.map_or(limit, |deadline| deadline.min(limit));
            let change = tokio::time::timeout_at(limit.into(), changes.changed()).await;
            if change.is_err() {
                let deadline_passed = !call.has_time_for(Duration::ZERO);
                return Err(starting.wait_error(began_at.elapsed(), deadline_passed));
            }
            if self.inner.shared.stop.is_cancelled() {
                return Err(CallError::Draining);
            }
            if let Some(pool) = self.find_pool(call) {
                return Ok(pool);
            }
            starting = self.starting_pool(call)?;
        }
    }

    fn no_tool_error(&self, call: &ToolCall) -> CallError {
        let pools = self.named(&call.pool);
        let mut tools = BTreeSet::new();
        for pool in &pools {
            tools.extend(pool.state().specs().map(|spec| shorten(&spec.name)));
        }
        let tools: Vec<_> = tools.into_iter().collect();
        // Their tools are unknown, because none of their workers has ever started.
        let mut broken_pools = Vec::new();
        for pool in pools.iter().filter(|pool| !pool.has_started()) {
            match pool.state().no_workers_error() {
                Some(error) if tools.is_empty() => return error,
                Some(_) => broken_pools.push(pool.name.clone()),
                None => {}
            }
        }
        let (tool, pool) = (call.tool().to_owned(), call.pool.clone());
        if !pool.is_empty() {
            return CallError::NoSuchPool { pool, tool };
        }
        CallError::NoSuchTool {
            tool,
            tools,
            broken_pools,
        }
    }
}
