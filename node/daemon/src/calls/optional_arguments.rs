//! Resolves `parameters_if_declared`: the options of a call that were keywords. A tool gets those that it has parameters
//! for, unless the call is refused for that clash; see `jobs::keywords`.
//!
//! They become ordinary arguments before the call is recorded, so the log and the workers of every release see the same
//! call.

use std::collections::BTreeSet;

use snakepit_pool::ToolCall;

use super::Router;
use super::accept::POOL_KEY;
use super::plan::is_resumed;
use crate::failure::Failure;
use crate::jobs::keywords::{clash_message, is_shared};
use crate::request::RequestContext;
use crate::tools::placement::candidates;

impl Router {
    /// Resolves the options of a new call. Fails if one clashes with a parameter, unless the call continues recorded
    /// work.
    pub(super) async fn resolve_keywords(
        &self,
        call: &mut ToolCall,
        context: &RequestContext,
    ) -> Result<(), Failure> {
        let Some(clash) = self.add_declared_arguments(call, false).await? else {
            return Ok(());
        };
        let is_recorded = context.resumes_job
            || self.has_job_for_key(call)?
            || self.is_key_used(call).await?
            || self.jobs.is_from_earlier_job(context).await?;
        match is_recorded {
            true => Ok(()),
            false => Err(Failure::Invalid(clash_message(call.tool(), &clash))),
        }
    }

    /// Turns the optional arguments that the tool declares into ordinary ones, and drops the rest. This normally waits
    /// until the tool is known. But if the call's idempotency key is already in the log, the call may not need to run,
    /// so an unknown tool's arguments are left unresolved, unless `must_run` is set. Returns the first clash.
    pub(super) async fn add_declared_arguments(
        &self,
        call: &mut ToolCall,
        must_run: bool,
    ) -> Result<Option<String>, Failure> {
        let mut optional_values = std::mem::take(&mut call.request.parameters_if_declared);
        if is_resumed(call) {
            // A resumed stream takes its arguments from the log.
            return Ok(None);
        }
        optional_values.retain(|name, _| !call.request.parameters.contains_key(name));
        if !call.idempotency_key.is_empty() {
            call.optional_arguments.clone_from(&optional_values);
        }
        let is_unknown_pool = optional_values.contains_key(POOL_KEY)
            && !call.pool.is_empty()
            && !self.catalog.has_pool(&call.pool).await?;
        let unknown_pool = is_unknown_pool.then(|| std::mem::take(&mut call.pool));
        if !must_run
            && !call.idempotency_key.is_empty()
            && self.catalog.tool_spec(call.tool(), &call.pool).is_none()
            && self.is_key_used(call).await?
        {
            call.request.parameters_if_declared = optional_values;
            if let Some(pool) = unknown_pool {
                call.pool = pool;
            }
            return Ok(None);
        }
        // Both waits are needed: the first records a failure in the journal, but skips calls with an idempotency key.
        self.wait_for_pool(call).await?;
        self.catalog.wait_for_called_tool(call).await?;
        let declared = self.declared_names(call, |name| optional_values.contains_key(name));
        match unknown_pool {
            Some(_) if declared.contains(POOL_KEY) => drop(call.request.metadata.remove(POOL_KEY)),
            Some(pool) => call.pool = pool,
            None => {}
        }
        for (name, value) in optional_values {
            if declared.contains(&name) {
                call.request.parameters.entry(name).or_insert(value);
            }
        }
        Ok(declared.into_iter().find(|name| !is_shared(name)))
    }

    /// The parameters of a call's tool that satisfy `is_wanted`. If pools disagree, pins the call to the pool that
    /// declares the most, so that no argument is lost.
    fn declared_names(
        &self,
        call: &mut ToolCall,
        is_wanted: impl Fn(&str) -> bool,
    ) -> BTreeSet<String> {
        let loads = candidates(&*self.catalog, call.tool(), &call.pool);
        let mut pools: Vec<_> = loads.into_iter().map(|load| load.pool).collect();
        pools.dedup();
        if pools.is_empty() {
            pools.push(call.pool.clone());
        }
        let with_names = |pool: String| {
            let spec = self.catalog.tool_spec(call.tool(), &pool);
            let parameters = spec.unwrap_or_default().parameters;
            let names = parameters.into_iter().map(|parameter| parameter.name);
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
}
