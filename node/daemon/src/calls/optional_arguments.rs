//! Arguments that a tool gets only if it has parameters with their names. They become ordinary arguments before the call
//! is recorded, so the log and the workers of all releases see the same call.

use std::collections::BTreeSet;

use snakepit_pool::ToolCall;

use super::accept::POOL;
use crate::calls::intake::Intake;
use crate::dispatch::placement::candidates;
use crate::failure::Failure;
use crate::telemetry::shared_options;

impl Intake {
    /// Moves the declared arguments of `parameters_if_declared` to the other arguments, and drops the rest. A call whose
    /// key is in the log does not wait for its tool, unless it `must_run`. Then they stay where they are.
    pub(super) async fn add_declared_arguments(
        &self,
        call: &mut ToolCall,
        must_run: bool,
    ) -> Result<(), Failure> {
        let mut optional = std::mem::take(&mut call.request.parameters_if_declared);
        if !call.request.resume_call_id.is_empty() {
            // The log has the arguments.
            return Ok(());
        }
        optional.retain(|name, _| !call.request.parameters.contains_key(name));
        if !call.idempotency_key.is_empty() {
            call.optional_arguments.clone_from(&optional);
        }
        let is_no_pool = optional.contains_key(POOL)
            && !call.pool.is_empty()
            && !self.has_pool(&call.pool).await?;
        let unknown_pool = is_no_pool.then(|| std::mem::take(&mut call.pool));
        if !must_run
            && !call.idempotency_key.is_empty()
            && self.catalog.tool_spec(call.tool(), &call.pool).is_none()
            && self.journal.has_started(call).await?
        {
            call.request.parameters_if_declared = optional;
            if let Some(pool) = unknown_pool {
                call.pool = pool;
            }
            return Ok(());
        }
        // The first one records a refusal, but does not wait if the call has an idempotency key.
        self.wait_for_pool_of(call).await?;
        self.catalog
            .wait_for_tool(call.tool(), &call.pool, call.deadline)
            .await?;
        let declared = self.declared_names(call, |name| optional.contains_key(name));
        match unknown_pool {
            Some(_) if declared.contains(POOL) => drop(call.request.metadata.remove(POOL)),
            Some(pool) => call.pool = pool,
            None => {}
        }
        for (name, value) in optional {
            if declared.contains(&name) {
                shared_options::report(call.tool(), &name);
                call.request.parameters.entry(name).or_insert(value);
            }
        }
        Ok(())
    }

    /// The wanted names that are parameters of a call's tool. If pools differ in this, the call is bound to the one with
    /// the most, so that no argument is lost.
    fn declared_names(
        &self,
        call: &mut ToolCall,
        is_wanted: impl Fn(&str) -> bool,
    ) -> BTreeSet<String> {
        let mut pools: Vec<_> = candidates(&*self.catalog, call)
            .into_iter()
            .map(|load| load.pool)
            .collect();
        pools.dedup();
        if pools.is_empty() {
            pools.push(call.pool.clone());
        }
        let with_names = |pool: String| {
            let spec = self
                .catalog
                .tool_spec(call.tool(), &pool)
                .unwrap_or_default();
            let names = spec.parameters.into_iter().map(|parameter| parameter.name);
            (pool, names.filter(|name| is_wanted(name)).collect())
        };
        let mut pools: Vec<(String, BTreeSet<String>)> =
            pools.into_iter().map(with_names).collect();
        pools.sort_by_key(|(_, names)| names.len());
        let (pool, names) = pools.pop().unwrap_or_default();
        if pools.iter().any(|(_, others)| *others != names) {
            call.pool = pool;
        }
        names
    }

    /// Whether a node runs a pool with this name, or the cluster defines one.
    async fn has_pool(&self, name: &str) -> Result<bool, Failure> {
        if self.pools.affinity(name).is_some() || self.peers.node_with_pool(name).is_some() {
            return Ok(true);
        }
        Ok(self
            .cluster_pools
            .pool_rows()
            .await?
            .iter()
            .any(|row| row.name == name))
    }
}
