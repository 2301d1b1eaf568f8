//! Decides which jobs this node claims, and the rules for their attempts: the timeout, the number of retries, and
//! whether a lost attempt may run again. Options given at submit override the tool's defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_machine::stored::JobOptions;
use snakepit_machine::{JOB_RETRIES_MAX, JobEnding, JobRules};
use snakepit_pool::{JobRoom, JobTerms, PoolKind, Pools, Provider};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::session::Submit;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_raft::{PoolOffer, ReadyJob, Start, ToolOffer};
use snakepit_schedule::cron;
use snakepit_storage::identity::write_json;
use tokio_util::sync::CancellationToken;

use super::JobExecutor;
use super::handover::tried_codes;
use crate::failure::Failure;
use crate::jobs::{Parameters, arguments};
use crate::locks::Locked as _;
use crate::peers::REPORT_AGE_MAX;
use crate::tasks;
use crate::tools::placement::candidates;
use crate::tools::rate_limit;

/// The default timeout of an attempt.
const DEFAULT_TIMEOUT_MS: u64 = 24 * 60 * 60 * 1_000;
/// A tool may declare any timeout, but a longer one would overflow the clock.
const TIMEOUT_MS_MAX: u64 = 3_650 * DEFAULT_TIMEOUT_MS;

impl JobExecutor {
    pub(super) fn pool_offers(&self) -> Vec<PoolOffer> {
        if self.check_can_commit().is_err() {
            return Vec::new();
        }
        let capacities = self.pools.job_rooms().into_iter();
        capacities
            .map(|capacity| self.build_offer(capacity))
            .collect()
    }

    /// Describes which jobs a pool can take. A `JobRoom` is the pool's capacity for jobs.
    fn build_offer(&self, capacity: JobRoom) -> PoolOffer {
        let pool = capacity.pool;
        // Apply the placement rules of direct calls to jobs too. Otherwise, an external process could take the jobs of
        // a pool that the nodes run themselves.
        let is_candidate = |tool: &str, named: &str| {
            let loads = candidates(&*self.catalog, tool, named);
            let mut local_loads = loads.iter().filter(|load| load.node == self.replica.id());
            local_loads.any(|load| load.pool == pool)
        };
        let is_default = |tool: &str| {
            is_candidate(tool, "") && !self.may_belong_to_idle_pool(tool, capacity.kind)
        };
        let rate_of = |tool: &str| self.pools.providers(tool, &pool, rate_limit).pop();
        let only_streams = |tool: Provider<'_>| tool.spec.is_some_and(|spec| spec.only_streams());
        let streams = |tool: &str| self.pools.providers(tool, &pool, only_streams) == [true];
        let offer = |(name, running_max): (String, u32)| ToolOffer {
            is_default: !capacity.kind.is_external() || is_default(&name),
            rate: rate_of(&name).flatten(),
            streams: streams(&name),
            name,
            running_max,
        };
        let mut tools: Vec<_> = capacity.tools.into_iter().map(offer).collect();
        if tools.iter().any(|tool| tool.name == ANY_TOOL) {
            let mut other_tools = self.wanted_tools.locked().clone();
            for tool in &tools {
                other_tools.remove(&tool.name);
            }
            other_tools.retain(|name| is_candidate(name, &pool));
            tools.extend(other_tools.into_iter().map(|name| ToolOffer {
                is_default: is_default(&name),
                name,
                running_max: 0,
                rate: None,
                streams: false,
            }));
        }
        PoolOffer {
            name: pool,
            slots: u32::try_from(capacity.slots).unwrap_or(u32::MAX),
            tools,
        }
    }

    /// Whether a pool that currently has no workers might provide a tool. Such a pool takes precedence over external
    /// processes and wildcard adapters. They must not run its jobs in the meantime, because their result would be
    /// final.
    fn may_belong_to_idle_pool(&self, tool: &str, kind: PoolKind) -> bool {
        let peers = &self.catalog.peers;
        let was_on_lost_node = match kind {
            PoolKind::Fleet => peers.recently_managed_tool(tool),
            _ => peers.recently_had_tool(tool, ""),
        };
        !peers.have_all_been_polled()
            || was_on_lost_node
            || self.known_tools.any_pool_had(tool)
            // A pool that is starting could have any tool.
            || !self.catalog.starting_pools("").is_empty()
    }

    /// The rules for a job's attempt, or `None` if the pool no longer has the tool.
    fn job_rules(&self, job: &ReadyJob) -> Option<JobRules> {
        let read = |provider: Provider<'_>| merge_rules(&provider, &job.row.options);
        self.pools.providers(&job.row.tool, &job.pool, read).pop()
    }

    pub(super) fn reservation_terms(&self, job: &ReadyJob) -> Option<JobTerms> {
        let rules = self.job_rules(job)?;
        Some(JobTerms {
            timeout: Duration::from_millis(rules.timeout_ms),
            is_repeatable: rules.repeatable,
            is_exclusive: job.row.serial || rules.running_max > 0 || !job.may_start_late(),
            was_lost: rules.repeatable && job.row.losses > 0,
        })
    }

    /// Whether this pool's version of a tool would reject the arguments of a job, but another version accepts them. This
    /// happens during a rolling deployment.
    async fn needs_other_version(&self, job: &ReadyJob) -> bool {
        let row = &job.row;
        // What workers have answered counts more than a prediction from their schemas.
        if !tried_codes(row).is_empty() {
            let wanted = self.codes_to_try(row);
            let local = self.pools.external_codes(Some(&job.pool), Some(&row.tool));
            return !wanted.is_empty() && !local.iter().any(|code| wanted.contains(code));
        }
        let read = |provider: Provider<'_>| provider.spec.cloned();
        let Some(Some(local_spec)) = self.pools.providers(&row.tool, &job.pool, read).pop() else {
            return false;
        };
        let differs = |spec: &&ToolSpec| spec.input_schema_json != local_spec.input_schema_json;
        let read =
            |provider: Provider<'_>| provider.spec.filter(differs).map(Parameters::from_spec);
        let other_versions = self.catalog.read_providers(&row.tool, &row.pool, read);
        let other_versions: Vec<_> = other_versions.flatten().collect();
        // A node's spec is only that of its newest worker, so external workers with different code get a try instead.
        if other_versions.is_empty() || self.catalog.external_codes(&row.tool, &row.pool).len() > 1
        {
            return false;
        }
        // Its arguments can't be loaded yet.
        if job.is_new() {
            return true;
        }
        let Ok(request) = self.load_request(row).await else {
            return false;
        };
        let submit = Submit {
            parameters: request.parameters,
            binary_parameters: request.binary_parameters,
            parameters_if_declared: request.parameters_if_declared,
            ..Submit::default()
        };
        let accepts = |version: &Option<Parameters>| {
            arguments::check(&submit, !row.without_session, version.as_slice()).is_ok()
        };
        !accepts(&Parameters::from_spec(&local_spec)) && other_versions.iter().any(accepts)
    }

    fn would_take_last_worker(&self, job: &ReadyJob) -> bool {
        let row = &job.row;
        let is_lost = |ending: &&JobEnding| row.losses > 0 && ending.call_outcome == "lost";
        let Some(ending) = row.ending.as_ref().filter(is_lost) else {
            return false;
        };
        // In a shared worker, only the first loss counts, and the next attempt has no backoff. So each attempt may have crashed one.
        let losses = row.losses.max(row.attempts.saturating_sub(row.failures));
        let age_ms = self.replica.group.now_ms().saturating_sub(ending.time_ms);
        let unreported = match Duration::from_millis(age_ms) < REPORT_AGE_MAX {
            true => losses.min(2) as usize,
            false => 0,
        };
        self.catalog
            .would_take_last_worker(&row.tool, &job.pool, losses, unreported)
    }

    /// Decides whether to claim, skip, fail or cancel a ready job. An error means that this node can't decide right
    /// now.
    pub(super) async fn decide_start(&self, job: &ReadyJob) -> Result<Start, Failure> {
        let (replica, row) = (&self.replica, &job.row);
        let context = replica.internal_context(&row.principal)?;
        // Only an erased key fails the job. If the key is merely unavailable, the job is claimed and then requeued,
        // because it would block its queue if it stayed ready.
        let key = replica.session_key(&context, &row.session_id).await;
        if let Err(Failure::Rejected(rejection)) = key {
            return Ok(Start::Fail(rejection.to_string()));
        }
        let jobs = &self.transactions.jobs;
        if let Some(reason) = jobs.reason_to_deny_start(&row.user, &row.session_id)? {
            return Ok(Start::Cancel(reason));
        }
        let Some(rules) = self.job_rules(job) else {
            return Ok(Start::Skip);
        };
        if self.would_take_last_worker(job) || self.needs_other_version(job).await {
            return Ok(Start::Skip);
        }
        let next_ms = match row.cron.as_str() {
            "" => 0,
            // If this node doesn't know the time zone, leave the job to another node. Claiming it without a next run
            // time would end its schedule for good.
            text => cron::next_run_ms(text, replica.group.now_ms().max(row.due_ms))
                .map_err(Failure::Invalid)?,
        };
        Ok(Start::Claim { rules, next_ms })
    }
}

/// Combines a job's options with the defaults of its tool.
fn merge_rules(tool: &Provider<'_>, options: &JobOptions) -> JobRules {
    let durable = tool.durable().unwrap_or_default();
    let retries = JOB_RETRIES_MAX.min(options.retries.unwrap_or(durable.retries));
    let is_marked = tool.mark("idempotent") == Some("true");
    let is_atomic = tool.spec.is_some_and(|spec| spec.atomic);
    let is_workflow = tool.mark("snakepit.workflow") == Some("true");
    JobRules {
        repeatable: is_atomic
            || is_workflow
            || retries > 0
            || options.idempotent.unwrap_or(is_marked),
        retries,
        timeout_ms: match options.timeout_ms.unwrap_or(durable.timeout_ms) {
            0 => DEFAULT_TIMEOUT_MS,
            timeout_ms => timeout_ms.min(TIMEOUT_MS_MAX),
        },
        running_max: durable.running_max.into(),
        ..JobRules::default()
    }
}

/// The names of the tools, by pool.
type ToolNamesByPool = BTreeMap<String, BTreeSet<String>>;

/// The tools of this node's pools, persisted in `tools.json` across restarts. While a pool can't start, this keeps its jobs
/// away from wildcard adapters and from external processes that offer the same tool.
pub(super) struct KnownTools(Arc<Mutex<ToolNamesByPool>>);

impl KnownTools {
    /// Loads the file, and keeps it up to date until `stop`. It is only a cache, so a missing or damaged file counts as
    /// empty.
    pub(super) fn start(data_dir: &Path, pools: &Pools, stop: &CancellationToken) -> Self {
        let path = data_dir.join("tools.json");
        let saved_names = std::fs::read(&path).ok();
        let saved_names = saved_names.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let names = Arc::new(Mutex::new(saved_names.unwrap_or_default()));
        let (known, pools) = (Self(Arc::clone(&names)), pools.clone());
        tasks::spawn_until(stop, async move {
            let mut changes = pools.changes();
            loop {
                let previous_names: ToolNamesByPool = names.locked().clone();
                let current_or_previous = |(pool, tools): (String, Option<_>)| {
                    let tools = tools.or_else(|| previous_names.get(&pool).cloned())?;
                    Some((pool, tools))
                };
                let current_names: ToolNamesByPool = pools
                    .tool_names()
                    .into_iter()
                    .filter_map(current_or_previous)
                    .collect();
                if current_names != previous_names {
                    names.locked().clone_from(&current_names);
                    let path = path.clone();
                    let write_task =
                        tasks::spawn_blocking(move || write_json(&path, &current_names));
                    if let Ok(Err(error)) = write_task.await {
                        tracing::warn!(%error, "cannot save the list of tools");
                    }
                }
                if changes.changed().await.is_err() {
                    return;
                }
            }
        });
        known
    }

    /// Whether any pool had a tool when it last ran.
    fn any_pool_had(&self, tool: &str) -> bool {
        self.0.locked().values().any(|tools| tools.contains(tool))
    }
}

#[cfg(test)]
mod tests {
    use snakepit_pool::Journal;
    use snakepit_proto::bridge::{Durable, ToolSpec};

    use super::*;

    fn job_rules(spec: &ToolSpec, options: JobOptions) -> JobRules {
        let tool = Provider {
            spec: Some(spec),
            kind: PoolKind::Managed,
            journal: Journal::Off,
        };
        merge_rules(&tool, &options)
    }

    #[test]
    fn a_submit_overrides_its_tool() {
        let mut spec = ToolSpec::default();
        let plain = job_rules(&spec, JobOptions::default());
        assert_eq!(
            (plain.repeatable, plain.timeout_ms),
            (false, DEFAULT_TIMEOUT_MS)
        );
        spec.metadata.insert("idempotent".into(), "true".into());
        spec.durable = Some(Durable {
            retries: 3,
            timeout_ms: 5,
            running_max: 2,
            ..Durable::default()
        });
        let own = job_rules(&spec, JobOptions::default());
        assert_eq!((own.retries, own.timeout_ms, own.running_max), (3, 5, 2));
        let once = JobOptions {
            idempotent: Some(false),
            retries: Some(0),
            timeout_ms: Some(9),
            ..JobOptions::default()
        };
        let given = job_rules(&spec, once);
        assert_eq!((given.repeatable, given.timeout_ms), (false, 9));
        spec.atomic = true;
        assert!(job_rules(&spec, once).repeatable);
    }
}
