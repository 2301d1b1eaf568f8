//! What the tools and the pools of the cluster mean for a job: at its submit, while it waits, and while it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use snakepit_machine::wording::WAITS_FOR_RATE;
use snakepit_machine::{JobRows as _, PACING_SINCE, Rate, Rejection, RejectionKind};
use snakepit_pool::{Affinity, CallError, Load, Pools, Provider, ToolCall};
use snakepit_proto::bridge::{ExecuteToolRequest, ToolSpec};
use snakepit_proto::session::Submit;
use snakepit_proto::worker::Progress;

use crate::dispatch::WorkerDirectory as _;
use crate::dispatch::placement::candidates;
use crate::failure::Failure;
use crate::jobs::{MarkedSubmit, Parameters, Serial, arguments};
use crate::peers::Peers;
use crate::replica::Replica;
use crate::runner::start::rate_of;
use crate::tools::catalog::Catalog;
use crate::tools::cluster_pools::ClusterPools;

/// How long a submit waits for pools that start. After that, the job waits.
const START_WAIT_MAX: Duration = Duration::from_secs(2);

/// Answers questions about the tools of jobs.
pub(crate) struct JobTools {
    pub(crate) replica: Arc<Replica>,
    pub(crate) pools: Pools,
    pub(crate) peers: Peers,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) cluster_pools: Arc<ClusterPools>,
}

impl JobTools {
    /// Like [`Self::mark_unchecked`], but this also fails if a tool does not take its arguments. Submits that name a pool
    /// are not checked, so that a caller can be deployed before its tool.
    pub(crate) async fn mark_submits(
        &self,
        submits: Vec<Submit>,
        has_session: bool,
    ) -> Result<Vec<MarkedSubmit>, Failure> {
        let marked = self.mark_unchecked(submits, has_session).await?;
        let mut known = BTreeMap::new();
        let submits = marked.iter().map(|marked| &marked.submit);
        for submit in submits.filter(|submit| submit.pool.is_empty()) {
            let versions = known.entry(&submit.tool);
            let versions = versions.or_insert_with(|| self.parameters_of(&submit.tool));
            arguments::check(submit, has_session, versions)?;
        }
        Ok(marked)
    }

    /// The parameters of each version of a tool. Empty if any of them may take other arguments.
    fn parameters_of(&self, tool: &str) -> Vec<Parameters> {
        let specs = self
            .catalog
            .read_providers(tool, "", |provider| provider.spec.cloned());
        let mut specs: Vec<_> = specs.collect();
        specs.dedup();
        let versions = specs.iter().map(|spec| Parameters::of(spec.as_ref()?));
        versions.collect::<Option<_>>().unwrap_or_default()
    }

    /// Adds to each submit what its tool decides now. Fails if a tool is unknown and cannot come, or if its pool cannot run
    /// jobs.
    pub(crate) async fn mark_unchecked(
        &self,
        submits: Vec<Submit>,
        has_session: bool,
    ) -> Result<Vec<MarkedSubmit>, Failure> {
        let deadline = Instant::now() + START_WAIT_MAX;
        let mut known = BTreeMap::new();
        let mut marked = Vec::with_capacity(submits.len());
        for submit in submits {
            let key = (submit.tool.clone(), submit.pool.clone());
            let serial = match known.get(&key) {
                Some(serial) => *serial,
                None => self.serial_of(&submit.tool, &submit.pool, deadline).await?,
            };
            known.insert(key, serial);
            marked.push(MarkedSubmit {
                submit,
                serial: if has_session { serial } else { Serial::No },
            });
        }
        Ok(marked)
    }

    /// Whether the jobs of a tool must take turns.
    async fn serial_of(
        &self,
        tool: &str,
        pool: &str,
        deadline: Instant,
    ) -> Result<Serial, Failure> {
        // It fails only if a pool is still starting.
        let may_come = self
            .catalog
            .wait_for_tool(tool, pool, Some(deadline))
            .await
            .is_err();
        if let Some(serial) = self.is_marked_serial(tool, pool) {
            self.check_affinity(tool, pool)?;
            return Ok(if serial { Serial::Yes } else { Serial::No });
        }
        if may_come
            || !pool.is_empty()
            || self.peers.is_late_with(tool, pool)
            || self.has_pool_without_workers().await?
        {
            return Ok(Serial::Guessed);
        }
        Err(self.no_such_tool(tool))
    }

    fn no_such_tool(&self, tool: &str) -> Failure {
        let name = |spec: &ToolSpec| ToolSpec {
            name: spec.name.clone(),
            ..ToolSpec::default()
        };
        let tools = self
            .catalog
            .tools(name)
            .into_iter()
            .map(|tool| tool.spec.name);
        CallError::no_such_tool(tool, tools).into()
    }

    /// The description by which plain JSON becomes the arguments of a tool. It is empty for an adapter that accepts any name.
    /// Without one, a tool that comes later would get texts in place of bytes.
    pub(crate) async fn spec_for_json(
        &self,
        tool: &str,
        pool: &str,
        deadline: Option<Instant>,
    ) -> Result<ToolSpec, Failure> {
        self.catalog.wait_for_tool(tool, pool, deadline).await?;
        if let Some(spec) = self
            .catalog
            .read_providers(tool, pool, |provider| provider.spec.cloned())
            .next()
        {
            return Ok(spec.unwrap_or_default());
        }
        if self.has_pool_without_workers().await? || self.catalog.tool_spec(tool, pool).is_some() {
            return Err(Failure::Unavailable(format!(
                "tool {tool} is not known, but a pool without workers may have it; hint: check its name and `snakepit pool ls`, and retry"
            )));
        }
        Err(match pool {
            "" => self.no_such_tool(tool),
            _ => Rejection::new(
                RejectionKind::NotFound,
                format!("no pool {pool} has a tool {tool}; hint: see `snakepit pool ls`"),
            )
            .into(),
        })
    }

    /// Whether any pool that can get a call marks its tool as serial. `None` if no pool has the tool now.
    pub(crate) fn is_marked_serial(&self, tool: &str, pool: &str) -> Option<bool> {
        let is_serial = |provider: Provider<'_>| provider.durable().is_some_and(|it| it.serial);
        let marks = self.catalog.read_providers(tool, pool, is_serial);
        marks.reduce(|one, other| one || other)
    }

    /// The rate limit of a tool, if any pool that can get a call has one.
    pub(crate) fn rate(&self, tool: &str, pool: &str) -> Option<Rate> {
        self.catalog
            .read_providers(tool, pool, rate_of)
            .flatten()
            .next()
    }

    /// The reason for the ready jobs of a tool whose rate limit holds them back.
    fn why_paced(&self, tool: &str, pool: &str) -> Option<String> {
        let rate = self.rate(tool, pool)?;
        if self.replica.machine_version() < PACING_SINCE {
            return Some(format!(
                "tool {tool} has a rate limit, which needs version {PACING_SINCE} of the state machine; hint: upgrade all nodes"
            ));
        }
        let pace = self.replica.state.rows().tool_pace(tool).ok()?;
        let binds = rate.binds(pace, self.replica.group.now_ms());
        binds.then(|| format!("{WAITS_FOR_RATE} of {tool}, which is {rate}"))
    }

    /// Whether a tool has turned out not to be serial. An adapter that accepts any name says nothing about a tool that another
    /// pool may still bring.
    pub(crate) async fn is_known_not_serial(
        &self,
        tool: &str,
        pool: &str,
    ) -> Result<bool, Failure> {
        if self.is_marked_serial(tool, pool) != Some(false) {
            return Ok(false);
        }
        let is_declared = self
            .catalog
            .read_providers(tool, pool, |provider| provider.spec.is_some())
            .any(|has_spec| has_spec);
        Ok(is_declared
            || !pool.is_empty()
            || !(self.peers.is_late_with(tool, pool) || self.has_pool_without_workers().await?))
    }

    fn check_affinity(&self, tool: &str, pool: &str) -> Result<(), Failure> {
        let loads = self.job_candidates(tool, pool);
        let is_strict = |load: &Load| self.catalog.affinity(&load.pool) != Affinity::Hint;
        match loads.first() {
            Some(load) if loads.iter().all(is_strict) => Err(Failure::Refused(format!(
                "pool {} has strict affinity, so it cannot run jobs of tool {tool}; hint: use a pool with affinity = \
                 \"hint\", and keep state in the session",
                load.pool
            ))),
            _ => Ok(()),
        }
    }

    /// Whether a pool has no worker on any node that responds. It may have tools that nobody knows.
    async fn has_pool_without_workers(&self) -> Result<bool, Failure> {
        let defined = self.cluster_pools.pool_rows().await?.into_iter();
        let mut served: BTreeMap<_, _> = defined.map(|row| (row.name, false)).collect();
        let own = self.pools.readiness().into_iter();
        let own = own.map(|pool| (pool.pool, pool.ready > 0));
        for (pool, has_workers) in own.chain(self.peers.served_pools()) {
            *served.entry(pool).or_default() |= has_workers;
        }
        Ok(served.values().any(|has_workers| !has_workers))
    }

    /// The pools that would get a call of a tool. `pool` is the one that the job names, if any.
    pub(crate) fn job_candidates(&self, tool: &str, pool: &str) -> Vec<Load> {
        let call = ToolCall {
            request: ExecuteToolRequest {
                tool_name: tool.to_owned(),
                ..ExecuteToolRequest::default()
            },
            pool: pool.to_owned(),
            ..ToolCall::default()
        };
        candidates(&*self.catalog, &call)
    }

    /// The reason for a job that names a pool which does not exist. `None` if it exists, or if the job names none.
    pub(crate) async fn why_no_pool(&self, pool: &str) -> Result<Option<String>, Failure> {
        if pool.is_empty()
            || self.pools.affinity(pool).is_some()
            || self.peers.node_with_pool(pool).is_some()
        {
            return Ok(None);
        }
        let defined = self.cluster_pools.pool_rows().await?.into_iter();
        let mut names: BTreeSet<_> = defined.map(|row| row.name).collect();
        if names.contains(pool) {
            return Ok(None);
        }
        names.extend(self.pools.readiness().into_iter().map(|own| own.pool));
        names.extend(self.peers.served_pools().into_iter().map(|(name, _)| name));
        let others = match names.is_empty() {
            true => String::new(),
            false => format!(", only {}", arguments::listed(names)),
        };
        Ok(Some(format!(
            "there is no pool {pool}{others}; hint: add this pool, or cancel the job and submit it to another one"
        )))
    }

    /// Why no worker takes a job that is ready, as far as the pools explain it.
    pub(crate) fn why_not_started(&self, tool: &str, pool: &str) -> String {
        let mut loads = self.job_candidates(tool, pool);
        loads.retain(|load| load.slots > 0);
        if loads.is_empty() {
            let place = match pool {
                "" => String::new(),
                pool => format!(" of pool {pool}"),
            };
            return format!("no worker{place} offers {tool}; hint: see snakepit pool ls");
        }
        if let Err(failure) = self.check_affinity(tool, pool) {
            return failure.to_string();
        }
        if let Some(reason) = self.why_paced(tool, pool) {
            return reason;
        }
        let first = &loads[0];
        // The settings of other nodes are not known here. They rarely differ.
        let settings = self.pools.settings_for(tool, &first.pool);
        let kept = settings.unwrap_or_default().slots_for_calls;
        let is_usable = |load: &Load| load.free > kept.min(load.slots - 1);
        if loads.iter().any(is_usable) {
            "it is waiting for a node to start it".into()
        } else if loads.iter().any(|load| load.free > 0) {
            format!(
                "the workers of pool {} are busy, except those reserved for direct calls; hint: add workers, or lower slots_for_calls",
                first.pool
            )
        } else {
            format!("the workers of pool {} are busy", first.pool)
        }
    }

    /// What an attempt has yielded last. `None` also if its node does not answer.
    pub(crate) async fn job_progress(&self, node: u64, call_id: &str) -> Option<Progress> {
        if node == self.replica.id() {
            return self.pools.job_progress(call_id);
        }
        let progress = self.peers.call_state(node, call_id, true).await?.progress;
        if progress.is_empty() {
            return None;
        }
        Progress::decode(progress).ok()
    }
}
