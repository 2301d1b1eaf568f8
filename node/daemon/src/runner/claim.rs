//! Decides which jobs this node claims, and the rules for their attempts: the timeout, the number of retries, and
//! whether a lost attempt may run again. They come from the version of the tool that will run the attempt, and options given at
//! submit override them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_machine::wording::suspect_group;
use snakepit_machine::{JobEnding, JobRules, Rate};
use snakepit_pool::{
    FIRST_EMPTYING, JobRoom, JobTerms, JobTool, PoolKind, Pools, Provider, is_earlier_version,
};
use snakepit_proto::tools::ANY_TOOL;
use snakepit_raft::{PoolOffer, ReadyJob, Start, ToolOffer};
use snakepit_schedule::cron;
use snakepit_storage::identity::write_json;
use tokio_util::sync::CancellationToken;

use super::handover::tried_codes;
use super::preference::Fit;
use super::rules::{merge_rules, rate_of};
use super::{JobExecutor, dropped_fields};
use crate::failure::Failure;
use crate::jobs::Parameters;
use crate::locks::Locked as _;
use crate::peers::REPORT_AGE_MAX;
use crate::tasks;
use crate::tools::placement::candidates;
use crate::tools::{Version, view_of};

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

    /// Describes which jobs a version of a pool can take. A `JobRoom` is the pool's capacity for jobs.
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
        let offer = |tool: JobTool| ToolOffer {
            is_default: !capacity.kind.is_external() || is_default(&tool.name),
            running_max: tool.durable.running_max,
            rate: rate_of(tool.durable).map(|own| self.lowest_rate(&tool.name, &pool, own)),
            streams: tool.streams || self.catalog.streaming_workflows.contains(&tool.name),
            is_last_resort: tool.is_last_resort,
            name: tool.name,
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
                ..ToolOffer::default()
            }));
        }
        PoolOffer {
            name: pool,
            version: capacity.version,
            slots: u32::try_from(capacity.slots).unwrap_or(u32::MAX),
            tools,
        }
    }

    /// The versions in a pool use up one limit together, so each must keep to the lowest of their rates.
    fn lowest_rate(&self, tool: &str, pool: &str, own: Rate) -> Rate {
        let versions = self
            .catalog
            .versions(tool, pool, |it| rate_of(it.durable()?));
        let rates = versions.iter().filter(|it| it.takes_job());
        let interval_ns =
            |rate: &Rate| u64::from(rate.window_ms) * 1_000_000 / u64::from(rate.runs);
        let rates = rates.filter_map(|it| it.value);
        rates
            .max_by_key(|it| (interval_ns(it), it.window_ms))
            .unwrap_or(own)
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

    /// The rules for a job's attempt, or why its version leaves the job to others, as in a rolling update.
    async fn rules_if_suited(&self, job: &ReadyJob) -> Result<JobRules, Start> {
        let row = &job.row;
        let is_own = |node, pool: &str, id| {
            node == self.replica.id() && pool == job.pool && id == job.version
        };
        let rules = |tool: Provider<'_>| merge_rules(&tool, &row.options);
        let versions = self.catalog.versions(&row.tool, &row.pool, rules);
        let own = versions.iter().find(|it| is_own(it.node, &it.pool, it.id));
        let rules = own.ok_or(Start::Skip)?.value;
        let has_others = |it: &Version<_>| !it.only_calls && it.id != job.version;
        let needs_current = !job.is_new()
            && versions.iter().any(|it| is_earlier_version(it.id))
            && (self.transactions.jobs.needs_current_worker(row).await).map_err(|_| Start::Skip)?;
        if (row.is_retry() && !rules.repeatable)
            || (needs_current && is_earlier_version(job.version))
        {
            return Err(Start::Unsuited(view_of(job.version, &versions)));
        }
        if versions.iter().any(has_others) {
            Box::pin(self.check_is_preferred(job, needs_current)).await?;
        }
        Ok(rules)
    }

    /// With `needs_current`, workers of 0.10.0 can't get the job.
    async fn check_is_preferred(&self, job: &ReadyJob, needs_current: bool) -> Result<(), Start> {
        let row = &job.row;
        let read = |tool: Provider<'_>| {
            (
                merge_rules(&tool, &row.options).repeatable,
                tool.spec.cloned(),
            )
        };
        let mut versions = self.catalog.versions(&row.tool, &row.pool, read);
        let view = view_of(job.version, &versions);
        versions.retain(|it| it.takes_job() && !(needs_current && is_earlier_version(it.id)));
        let schemas = versions
            .iter()
            .map(|it| Some(&it.value.1.as_ref()?.input_schema_json));
        let arguments = match BTreeSet::from_iter(schemas).len() {
            0 | 1 => None,
            // Its arguments can't be loaded yet, so it doesn't start eagerly.
            _ if job.is_new() => return Err(Start::Skip),
            _ => self.transactions.jobs.load_arguments(row).await.ok(),
        };
        let values = arguments.as_ref().map(dropped_fields::values_of);
        let tried = tried_codes(row);
        let fit = |version: &Version<(bool, Option<_>)>| {
            let (is_repeatable, spec) = &version.value;
            let mismatch = |arguments| {
                Parameters::from_spec(spec.as_ref()?)?
                    .find_mismatch(arguments, !row.without_session)
            };
            Fit {
                is_repeatable: *is_repeatable,
                // Nothing could record that a worker without a code identity has had its try.
                was_tried: tried.contains(&version.code)
                    || (!tried.is_empty() && version.code.is_empty()),
                mismatches: arguments.as_ref().and_then(mismatch).is_some(),
                dropped_fields: (spec.as_ref().zip(values.as_ref()))
                    .map_or(0, |(spec, values)| dropped_fields::count(spec, values)),
            }
        };
        match versions.iter().find(|it| it.id == job.version).map(fit) {
            Some(own) if own.declines(versions.iter().map(fit), row.is_retry()) => {
                Err(Start::Unsuited(view))
            }
            _ => Ok(()),
        }
    }

    /// Whether this node may empty a worker for a job that must run alone. If all did, the whole fleet could stand still. They
    /// take turns, because a node's workers may be unable to run the job, or busy for hours.
    pub(super) fn is_turn_to_empty(&self, job: &ReadyJob) -> bool {
        let mut is_begun = false;
        self.catalog.peers.read_pools(|pool| {
            is_begun |= pool.name() == job.pool && pool.set_aside_slots() > 0;
        });
        let versions = self.catalog.versions(&job.row.tool, &job.row.pool, |_| ());
        let nodes = BTreeSet::from_iter(
            versions
                .iter()
                .filter(|it| it.takes_job())
                .map(|it| it.node),
        );
        let round = u128::from(self.replica.group.now_ms()) / FIRST_EMPTYING.as_millis();
        let turn = round.checked_rem(nodes.len() as u128);
        !is_begun
            && turn.and_then(|turn| nodes.iter().nth(turn as usize)) == Some(&self.replica.id())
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
        let rules = match self.rules_if_suited(job).await {
            Ok(_) if self.would_take_last_worker(job) => return Ok(Start::Skip),
            Ok(rules) => rules,
            Err(declined) => return Ok(declined),
        };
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

/// What the pool must know to schedule a job in this version of its tool.
pub(super) fn reservation_terms(job: &ReadyJob, tool: Provider<'_>) -> JobTerms {
    let (row, rules) = (&job.row, merge_rules(&tool, &job.row.options));
    JobTerms {
        timeout: Duration::from_millis(rules.timeout_ms),
        is_repeatable: rules.repeatable,
        is_exclusive: row.serial || rules.running_max > 0 || !job.may_start_late(),
        was_lost: rules.repeatable && row.losses > 0,
        has_failed: row.failures > 0,
        group_max: row.ending.as_ref().and_then(|it| suspect_group(&it.reason)),
        version: job.version,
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
