//! Catalog lookups for jobs: checks submits against their tools, determines which jobs are serial, and
//! explains why a ready job isn't starting.
//!
//! A job can be submitted before its tool exists. It is then provisionally serial, because running serial jobs
//! concurrently could not be undone. `runner::provisional_serial` lifts this once the tool is known.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use snakepit_machine::wording::WAITS_FOR_RATE;
use snakepit_machine::{JobRows as _, JobState, PausesRow, Rate, Rejection, RejectionKind};
use snakepit_pool::{CallError, Load, PoolKind, Provider};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::capacity::SLOT_SHARES;
use snakepit_proto::session::{Job, Submit};
use snakepit_raft::{Held, PoolState, ToolState, WaitReason, admit};

use super::placement::{WorkerDirectory as _, candidates};
use super::{Catalog, rate_limit};
use crate::failure::Failure;
use crate::jobs::keywords::{Keywords, find_clash, is_shared};
use crate::jobs::{JobExt as _, Parameters, ResolvedSubmit, Serial, arguments};

/// How long a submit waits for starting pools. After that, it is accepted and the job waits instead.
const START_WAIT_MAX: Duration = Duration::from_secs(2);

/// After this long, a claimed job has started or been requeued, so there is no need to query its node.
const CLAIM_AGE_MAX_MS: u64 = 2_000;

impl Catalog {
    /// Like [`Self::resolve_serial_flags_unvalidated`], but validates the arguments. Submits that name a pool skip this
    /// check, so that a caller can be deployed before the tool it uses.
    pub(crate) async fn resolve_serial_flags(
        &self,
        submits: Vec<Submit>,
        has_session: bool,
        sender: &str,
    ) -> Result<Vec<ResolvedSubmit>, Failure> {
        let resolved = self
            .resolve_serial_flags_unvalidated(submits, has_session, sender)
            .await?;
        let mut parameters_by_tool = BTreeMap::new();
        for it in resolved.iter().filter(|it| it.submit.pool.is_empty()) {
            let (submit, pool) = (&it.submit, it.pool.as_deref().unwrap_or_default());
            let versions = parameters_by_tool.entry(&submit.tool);
            let versions = versions.or_insert_with(|| self.deployed_parameters(&submit.tool, pool));
            if let Err(failure) = arguments::check(submit, has_session, versions)
                && !self.is_fleet_updating(&submit.tool)
            {
                return Err(failure);
            }
        }
        Ok(resolved)
    }

    /// Whether several versions of a fleet have a tool. Nodes may then not know the parameters of each.
    fn is_fleet_updating(&self, tool: &str) -> bool {
        let is_fleet = |provider: Provider<'_>| provider.kind == PoolKind::Fleet;
        self.read_providers(tool, "", is_fleet).any(|is| is)
            && (self.has_reconnecting_code(tool, "") || self.external_codes(tool, "").len() > 1)
    }

    /// The parameters of each deployed version of a tool. The result is empty if any version accepts arbitrary
    /// arguments.
    fn deployed_parameters(&self, tool: &str, pool: &str) -> Vec<Parameters> {
        let mut specs: Vec<_> = self.specs(tool, pool).collect();
        specs.dedup();
        let versions = specs
            .iter()
            .map(|spec| Parameters::from_spec(spec.as_ref()?));
        versions.collect::<Option<_>>().unwrap_or_default()
    }

    /// Determines each submit's pool, and whether it is serial. Fails if its tool is unknown and no pool could still
    /// provide it, or if its pool can't run jobs. `sender` is as in [`Self::choose_pool`].
    pub(crate) async fn resolve_serial_flags_unvalidated(
        &self,
        submits: Vec<Submit>,
        has_session: bool,
        sender: &str,
    ) -> Result<Vec<ResolvedSubmit>, Failure> {
        let deadline = Instant::now() + START_WAIT_MAX;
        let mut serial_by_tool_and_pool = BTreeMap::new();
        let mut resolved = Vec::with_capacity(submits.len());
        for submit in submits {
            let choice = match submit.pool.as_str() {
                "" => self.choose_pool(&submit.tool, sender),
                named => Ok(named.to_owned()),
            };
            let pool = choice.as_deref().unwrap_or_default();
            let key = (submit.tool.clone(), pool.to_owned());
            let serial = match serial_by_tool_and_pool.get(&key) {
                Some(serial) => *serial,
                None => self.resolve_serial(&submit.tool, pool, deadline).await?,
            };
            serial_by_tool_and_pool.insert(key, serial);
            resolved.push(ResolvedSubmit {
                keywords: self.compare_keywords(&submit, pool),
                has_earlier_workers: self.has_earlier_workers(&submit.tool, pool),
                pool: choice,
                submit,
                serial: if has_session { serial } else { Serial::No },
            });
        }
        Ok(resolved)
    }

    /// Compares the options of a submit that were keywords with the parameters of each version of its tool.
    fn compare_keywords(&self, submit: &Submit, pool: &str) -> Keywords {
        let options = &submit.parameters_if_declared;
        if options.keys().all(|name| is_shared(name)) {
            return Keywords::Distinct;
        }
        let clashes_in = |pool: &str, options| -> Vec<_> {
            let find = |provider: Provider<'_>| find_clash(provider.spec?, options);
            self.read_providers(&submit.tool, pool, find).collect()
        };
        let clashes = clashes_in(pool, options);
        if !clashes.is_empty() {
            let clash = clashes.into_iter().flatten().next();
            return clash.map_or(Keywords::Distinct, Keywords::Clash);
        }
        // If `pool` was meant as an argument, the job would wait forever for a pool of that name.
        let pool_option = options.get_key_value("pool");
        let pool_option =
            BTreeMap::from_iter(pool_option.map(|(name, any)| (name.clone(), any.clone())));
        let clash = clashes_in("", &pool_option).into_iter().flatten().next();
        clash.map_or(Keywords::Unchecked, Keywords::Clash)
    }

    /// Whether the jobs of a tool must run one at a time per session.
    async fn resolve_serial(
        &self,
        tool: &str,
        pool: &str,
        deadline: Instant,
    ) -> Result<Serial, Failure> {
        // This only fails if a pool is still starting.
        let is_starting = self
            .wait_for_tool(tool, pool, Some(deadline))
            .await
            .is_err();
        if let Some(serial) = self.is_marked_serial(tool, pool) {
            self.check_affinity(tool, pool)?;
            return Ok(if serial { Serial::Yes } else { Serial::No });
        }
        if is_starting
            || !pool.is_empty()
            || self.peers.recently_had_tool(tool, pool)
            || self.has_pool_without_workers().await?
        {
            return Ok(Serial::Provisional);
        }
        Err(self.no_such_tool(tool))
    }

    fn no_such_tool(&self, tool: &str) -> Failure {
        let name = |spec: &ToolSpec| ToolSpec {
            name: spec.name.clone(),
            ..ToolSpec::default()
        };
        let tools = self.tools(name).into_iter().map(|tool| tool.spec.name);
        CallError::no_such_tool(tool, tools).into()
    }

    /// The spec for converting plain JSON to a tool's arguments, which is empty for a wildcard adapter. Fails for an
    /// unknown tool, which would otherwise later receive strings where it expects bytes.
    pub(crate) async fn spec_for_json(
        &self,
        tool: &str,
        pool: &str,
        deadline: Option<Instant>,
    ) -> Result<ToolSpec, Failure> {
        self.wait_for_tool(tool, pool, deadline).await?;
        if let Some(spec) = self.specs(tool, pool).next() {
            return Ok(spec.unwrap_or_default());
        }
        if self.has_pool_without_workers().await? || self.tool_spec(tool, pool).is_some() {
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

    /// Tells whether any eligible pool has a job's tool as a workflow.
    pub(crate) fn workflow_test(&self) -> impl Fn(&snakepit_machine::JobRow) -> bool + Sync {
        let is_workflow = |tool: Provider<'_>| tool.mark("snakepit.workflow") == Some("true");
        move |job| {
            let mut flags = self.read_providers(&job.tool, &job.pool, is_workflow);
            flags.any(|is_workflow| is_workflow)
        }
    }

    /// Whether any eligible pool marks the tool as serial. `None` if no pool currently has the tool.
    pub(crate) fn is_marked_serial(&self, tool: &str, pool: &str) -> Option<bool> {
        let is_serial = |provider: Provider<'_>| provider.durable().is_some_and(|it| it.serial);
        let flags = self.read_providers(tool, pool, is_serial);
        flags.reduce(|one, other| one || other)
    }

    /// Whether any eligible pool limits when the tool may run, which only jobs can enforce. `None` if no pool currently has
    /// the tool.
    pub(crate) fn is_limited(&self, tool: &str, pool: &str) -> Option<bool> {
        let is_limited =
            |provider: Provider<'_>| provider.durable().is_some_and(|it| it.is_limited());
        let flags = self.read_providers(tool, pool, is_limited);
        flags.reduce(|one, other| one || other)
    }

    /// The rate limit of a tool, if any eligible pool declares one.
    pub(crate) fn rate(&self, tool: &str, pool: &str) -> Option<Rate> {
        self.read_providers(tool, pool, rate_limit).flatten().next()
    }

    /// Whether a tool is now known not to be serial. If only a wildcard adapter accepts the tool, that remains unknown
    /// as long as another pool could still turn out to declare it.
    pub(crate) async fn is_known_not_serial(
        &self,
        tool: &str,
        pool: &str,
    ) -> Result<bool, Failure> {
        if self.is_marked_serial(tool, pool) != Some(false) {
            return Ok(false);
        }
        let is_declared = self
            .read_providers(tool, pool, |provider| provider.spec.is_some())
            .any(|has_spec| has_spec);
        Ok(is_declared
            || !pool.is_empty()
            || !(self.peers.recently_had_tool(tool, pool)
                || self.has_pool_without_workers().await?))
    }

    fn check_affinity(&self, tool: &str, pool: &str) -> Result<(), Failure> {
        let loads = candidates(self, tool, pool);
        let is_strict = |load: &Load| self.affinity(&load.pool).is_strict();
        match loads.first() {
            Some(load) if loads.iter().all(is_strict) => Err(Failure::Refused(format!(
                "pool {} has strict affinity, so it cannot run jobs of tool {tool}; hint: use a pool with affinity = \
                 \"hint\", and keep state in the session",
                load.pool
            ))),
            _ => Ok(()),
        }
    }

    /// Whether some pool has no workers on any reachable node, so that its tools are unknown. A fleet's are remembered.
    async fn has_pool_without_workers(&self) -> Result<bool, Failure> {
        let defined_pools = self.pool_rows().await?.into_iter();
        let mut has_workers_by_pool: BTreeMap<_, _> =
            defined_pools.map(|row| (row.name, false)).collect();
        let local_pools = self.pools.readiness().into_iter();
        let local_pools = local_pools.map(|pool| (pool.pool, pool.ready > 0));
        let fleets = self.pools.fleet_tools().into_iter();
        let fleets = fleets.map(|pool| (pool.name, !pool.tools.is_empty()));
        for (pool, has_workers) in local_pools.chain(fleets).chain(self.peers.served_pools()) {
            *has_workers_by_pool.entry(pool).or_default() |= has_workers;
        }
        Ok(has_workers_by_pool.values().any(|has_workers| !has_workers))
    }

    /// Like [`Self::explain_ready_jobs`], but also shows prefetched jobs as ready until their tools start.
    pub(crate) async fn explain_jobs(&self, jobs: &mut [Job]) -> Result<(), Failure> {
        let now_ms = self.replica.group.now_ms();
        let is_recently_claimed = |job: &&mut Job| {
            job.is_in(JobState::Running) && now_ms < job.started_ms + CLAIM_AGE_MAX_MS
        };
        let mut unstarted_by_node: BTreeMap<u64, HashSet<String>> = BTreeMap::new();
        for job in jobs.iter_mut().filter(is_recently_claimed) {
            let node = job.node;
            if let Entry::Vacant(entry) = unstarted_by_node.entry(node) {
                entry.insert(HashSet::from_iter(match node == self.replica.id() {
                    true => self.pools.unstarted_jobs(),
                    false => self.peers.unstarted_jobs(node).await,
                }));
            }
            if unstarted_by_node[&node].contains(&job.id().to_string()) {
                JobState::Ready.name().clone_into(&mut job.state);
                job.reason = format!("node {node} has claimed it, and it is waiting for a slot");
            }
        }
        self.explain_ready_jobs(jobs).await
    }

    /// Fills in why each ready job hasn't started, unless it already has a reason.
    pub(crate) async fn explain_ready_jobs(&self, jobs: &mut [Job]) -> Result<(), Failure> {
        self.explain_stranded_retries(jobs).await?;
        self.explain_earlier_workers(jobs).await?;
        let mut reasons = BTreeMap::new();
        let needs_reason = |job: &&mut Job| job.is_in(JobState::Ready) && job.reason.is_empty();
        for job in jobs.iter_mut().filter(needs_reason) {
            let key = (job.tool.clone(), job.pool.clone());
            if !reasons.contains_key(&key) {
                reasons.insert(key.clone(), self.wait_reason(&job.tool, &job.pool).await?);
            }
            job.reason.clone_from(&reasons[&key]);
        }
        Ok(())
    }

    async fn wait_reason(&self, tool: &str, pool: &str) -> Result<String, Failure> {
        let read = self
            .replica
            .read_blocking(|state| Ok(state.rows().pauses()?));
        let pauses = read.await?;
        let reason = match self.explain_missing_pool(pool).await? {
            Some(reason) => reason,
            None => self.explain_not_started(tool, pool).await?,
        };
        Ok(with_pause_notice(&pauses, reason))
    }

    /// Explains the wait of a job whose pool doesn't exist. `None` if it does, or if the job names no pool.
    async fn explain_missing_pool(&self, pool: &str) -> Result<Option<String>, Failure> {
        if pool.is_empty() || self.has_pool(pool).await? {
            return Ok(None);
        }
        let defined_pools = self.pool_rows().await?.into_iter();
        let mut names: BTreeSet<_> = defined_pools.map(|row| row.name).collect();

        names.extend(
            self.pools
                .readiness()
                .into_iter()
                .map(|local_pool| local_pool.pool),
        );
        names.extend(self.peers.served_pools().into_iter().map(|(name, _)| name));
        let others = match names.is_empty() {
            true => String::new(),
            false => format!(", only {}", arguments::format_names(names)),
        };
        Ok(Some(format!(
            "there is no pool {pool}{others}; hint: add this pool, or cancel the job and submit it to another one"
        )))
    }

    /// The scheduler's verdict on a job that is still ready, in the pool where it is closest to starting. `None` if no
    /// worker offers its tool.
    pub(crate) async fn admission(
        &self,
        tool: &str,
        pool: &str,
    ) -> Result<Option<(Load, Result<(), WaitReason>)>, Failure> {
        let name = tool.to_owned();
        let read = self.replica.read_blocking(move |state| {
            let rows = state.rows();
            Ok((
                rows.tool_jobs(&name)?,
                rows.tool_pace(&name)?,
                rows.pauses()?,
            ))
        });
        let (jobs, pace, pauses) = read.await?;
        let spec = self.tool_spec(tool, pool).unwrap_or_default();
        let running_max = u64::from(spec.durable.unwrap_or_default().running_max);
        let binds = |rate: Rate| rate.binds(pace, self.replica.group.now_ms());
        let state = ToolState {
            running_left: (running_max > 0).then(|| running_max.saturating_sub(jobs.running)),
            rate_left: self.rate(tool, pool).is_some_and(binds).then_some(0),
            ready: jobs.ready,
            streams: spec.only_streams() || self.streaming_workflows.contains(tool),
            ..ToolState::default()
        };
        let judge = |load: Load| {
            // Use this node's settings. Those of other nodes aren't known here, and rarely differ.
            let settings = self
                .pools
                .settings_for(tool, &load.pool)
                .unwrap_or_default();
            let for_calls = (settings.reserved_slots() as u32).min(load.slots - 1);
            // Only the leader knows the window and the principal's slots. If either had room, the job would have started.
            let pool = PoolState {
                is_paused: pauses.covers(load.node),
                free: load.free.saturating_sub(for_calls) * SLOT_SHARES,
                limits_backlogs: load.kind != PoolKind::Offer
                    && settings.limits_backlogs(load.slots),
                ..PoolState::default()
            };
            let held = Held::all(load.slots.saturating_sub(load.free));
            (load, admit(&state, &pool, held))
        };
        let loads = candidates(self, tool, pool).into_iter();
        let verdicts = loads
            .filter(|load| load.slots > 0 && !load.only_calls)
            .map(judge);
        Ok(verdicts.min_by_key(|(_, verdict)| verdict.map_err(Reverse)))
    }

    /// Puts the scheduler's verdict into words.
    async fn explain_not_started(&self, tool: &str, pool: &str) -> Result<String, Failure> {
        let Some((load, verdict)) = self.admission(tool, pool).await? else {
            let of_pool = match pool {
                "" => String::new(),
                pool => format!(" of pool {pool}"),
            };
            return Ok(format!(
                "no worker{of_pool} offers {tool}; hint: see snakepit pool ls"
            ));
        };
        if let Err(failure) = self.check_affinity(tool, pool) {
            return Ok(failure.to_string());
        }
        let busy = format!("the workers of pool {} are busy", load.pool);
        Ok(match verdict {
            // The caller adds the notice of a pause.
            Ok(()) | Err(WaitReason::Paused) => "it is waiting for a node to start it".into(),
            Err(WaitReason::RunningMax) => {
                let durable = self.tool_spec(tool, pool).and_then(|spec| spec.durable);
                let running_max = durable.unwrap_or_default().running_max;
                format!("waits for a running job of {tool}, whose running_max is {running_max}")
            }
            Err(WaitReason::Rate) => {
                let rate = self.rate(tool, pool).map(|it| format!(", which is {it}"));
                format!("{WAITS_FOR_RATE} of {tool}{}", rate.unwrap_or_default())
            }
            Err(WaitReason::Slots) if load.free == 0 => busy,
            Err(WaitReason::Slots) => format!(
                "{busy}, except those reserved for direct calls; hint: add workers, or lower slots_for_calls, but setting it turns off the limits on backlogs"
            ),
            Err(WaitReason::Reserve) => format!(
                "{busy}, except for the slots that a backlog leaves to other work; hint: add slots"
            ),
            Err(WaitReason::Congestion) => format!(
                "{tool} has a backlog, which starts only as fast as the nodes keep up; hint: check their CPUs and disks"
            ),
        })
    }
}

fn with_pause_notice(pauses: &PausesRow, reason: String) -> String {
    let nodes: Vec<_> = pauses.nodes.iter().map(u64::to_string).collect();
    let paused = match &nodes[..] {
        [] => return reason,
        [node] => format!("jobs are paused on node {node}"),
        nodes => format!("jobs are paused on nodes {}", nodes.join(", ")),
    };
    // Put the notice first, because the reason may end with a hint.
    if reason.is_empty() {
        paused
    } else {
        format!("{paused}; {reason}")
    }
}
