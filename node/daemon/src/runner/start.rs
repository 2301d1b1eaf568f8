//! Which jobs this node takes, and the rules of their attempts.

use std::time::Duration;

use snakepit_machine::stored::JobOptions;
use snakepit_machine::{JOB_RETRIES_MAX, JobRules, Rate};
use snakepit_pool::{JobRoom, JobTerms, Provider};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::session::Submit;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_raft::{PoolOffer, ReadyJob, Start, ToolOffer};

use super::JobWorkers;
use crate::failure::Failure;
use crate::jobs::{Parameters, arguments, cron};
use crate::locks::Locked as _;

/// The time limit of an attempt, unless its submit or its tool has one.
const TIMEOUT_MS: u64 = 24 * 60 * 60 * 1_000;
/// A tool may declare any number, but a longer time would overflow the clock.
const TIMEOUT_MS_MAX: u64 = 3_650 * TIMEOUT_MS;

impl JobWorkers {
    pub(crate) fn pool_offers(&self) -> Vec<PoolOffer> {
        let router = &self.router;
        if self.attempts.check_ends_jobs().is_err() {
            return Vec::new();
        }
        let rooms = router.pools.job_rooms().into_iter();
        rooms.map(|room| self.offer_of(room)).collect()
    }

    fn offer_of(&self, room: JobRoom) -> PoolOffer {
        let router = &self.router;
        let pool = room.pool;
        // The same pools get jobs as calls. Otherwise, an offer could take the jobs of a pool.
        let is_candidate = |tool: &str, named: &str| {
            let loads = router.job_tools.job_candidates(tool, named);
            let mut own = loads.iter().filter(|load| load.node == router.replica.id());
            own.any(|load| load.pool == pool)
        };
        let is_default = |tool: &str| is_candidate(tool, "") && !self.may_have_owner(tool);
        let offer = |(name, running_max): (String, u32)| ToolOffer {
            is_default: !room.offer || is_default(&name),
            rate: router
                .pools
                .providers(&name, &pool, rate_of)
                .pop()
                .flatten(),
            name,
            running_max,
        };
        let mut tools: Vec<_> = room.tools.into_iter().map(offer).collect();
        if tools.iter().any(|tool| tool.name == ANY_TOOL) {
            let mut others = self.wanted_tools.locked().clone();
            for tool in &tools {
                others.remove(&tool.name);
            }
            others.retain(|name| is_candidate(name, &pool));
            tools.extend(others.into_iter().map(|name| ToolOffer {
                is_default: is_default(&name),
                name,
                running_max: 0,
                rate: None,
            }));
        }
        PoolOffer {
            name: pool,
            slots: u32::try_from(room.slots).unwrap_or(u32::MAX),
            tools,
        }
    }

    /// Whether a pool that has no workers at the moment may have a tool. It would come before offers and before adapters that
    /// accept any name, and the result of a job that they take in its place would be final.
    fn may_have_owner(&self, tool: &str) -> bool {
        let (router, known) = (&self.router, &self.known_tools);
        !router.peers.are_polled()
            || router.peers.is_late_with(tool, "")
            || known.any_had(tool)
            // New code may have any tool.
            || !router.catalog.starting_pools("").is_empty()
    }

    /// `None` if the pool no longer has the tool.
    fn rules_of(&self, job: &ReadyJob) -> Option<JobRules> {
        let read = |provider: Provider<'_>| rules(&provider, &job.row.options);
        self.router
            .pools
            .providers(&job.row.tool, &job.pool, read)
            .pop()
    }

    pub(crate) fn terms_of(&self, job: &ReadyJob) -> Option<JobTerms> {
        let rules = self.rules_of(job)?;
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
        let (router, row) = (&self.router, &job.row);
        let read = |provider: Provider<'_>| provider.spec.cloned();
        let Some(Some(own)) = router.pools.providers(&row.tool, &job.pool, read).pop() else {
            return false;
        };
        let differs = |spec: &&ToolSpec| spec.input_schema_json != own.input_schema_json;
        let read = |provider: Provider<'_>| provider.spec.filter(differs).map(Parameters::of);
        let others: Vec<_> = router
            .catalog
            .read_providers(&row.tool, &row.pool, read)
            .flatten()
            .collect();
        if others.is_empty() {
            return false;
        }
        let Ok(request) = self.attempts.request_of(row).await else {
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
        !accepts(&Parameters::of(&own)) && others.iter().any(accepts)
    }

    /// Fails if this node cannot decide now.
    pub(crate) async fn decide_start(&self, job: &ReadyJob) -> Result<Start, Failure> {
        let (replica, row) = (&self.router.replica, &job.row);
        let context = replica.internal_context(&row.principal)?;
        // A job whose key is only missing is claimed, and then returned. If it stayed ready, it would hold up its queue.
        let key = replica
            .sealer()
            .session_key(&context, &row.session_id)
            .await;
        if let Err(Failure::Rejected(rejection)) = key {
            return Ok(Start::Fail(rejection.to_string()));
        }
        if !row.user.is_empty() {
            let (jobs, row) = (self.router.jobs.clone(), row.clone());
            let refusal = move || jobs.job_user_refusal(&row.user, &row.session_id);
            let refusal = tokio::task::spawn_blocking(refusal).await;
            if let Some(reason) = refusal.map_err(std::io::Error::other)?? {
                return Ok(Start::Cancel(reason));
            }
        }
        let Some(rules) = self.rules_of(job) else {
            return Ok(Start::Skip);
        };
        if self.needs_other_version(job).await {
            return Ok(Start::Skip);
        }
        let next_ms = match row.cron.as_str() {
            "" => 0,
            // If this node does not know the time zone, another one starts the job. With 0, it would end for good.
            text => cron::next_ms(text, replica.group.now_ms().max(row.due_ms))?,
        };
        Ok(Start::Claim { rules, next_ms })
    }
}

/// The rate limit of a tool.
pub(crate) fn rate_of(tool: Provider<'_>) -> Option<Rate> {
    let durable = tool.durable()?;
    Rate::new(durable.rate_runs, durable.rate_window_ms)
}

/// What the submit has not decided comes from the tool.
fn rules(tool: &Provider<'_>, options: &JobOptions) -> JobRules {
    let durable = tool.durable().unwrap_or_default();
    let retries = options
        .retries
        .unwrap_or(durable.retries)
        .min(JOB_RETRIES_MAX);
    let is_marked = tool.mark("idempotent") == Some("true");
    let is_atomic = tool.spec.is_some_and(|spec| spec.atomic);
    JobRules {
        repeatable: is_atomic || retries > 0 || options.idempotent.unwrap_or(is_marked),
        retries,
        timeout_ms: match options.timeout_ms.unwrap_or(durable.timeout_ms) {
            0 => TIMEOUT_MS,
            timeout_ms => timeout_ms.min(TIMEOUT_MS_MAX),
        },
        running_max: durable.running_max.into(),
        ..JobRules::default()
    }
}

#[cfg(test)]
mod tests {
    use snakepit_pool::Journal;
    use snakepit_proto::bridge::{Durable, ToolSpec};

    use super::*;

    fn rules_of(spec: &ToolSpec, options: JobOptions) -> JobRules {
        let tool = Provider {
            spec: Some(spec),
            offer: false,
            journal: Journal::Off,
        };
        rules(&tool, &options)
    }

    #[test]
    fn a_submit_overrides_its_tool() {
        let mut spec = ToolSpec::default();
        let plain = rules_of(&spec, JobOptions::default());
        assert_eq!((plain.repeatable, plain.timeout_ms), (false, TIMEOUT_MS));
        spec.metadata.insert("idempotent".into(), "true".into());
        spec.durable = Some(Durable {
            retries: 3,
            timeout_ms: 5,
            running_max: 2,
            ..Durable::default()
        });
        let own = rules_of(&spec, JobOptions::default());
        assert_eq!((own.retries, own.timeout_ms, own.running_max), (3, 5, 2));
        let once = JobOptions {
            idempotent: Some(false),
            retries: Some(0),
            timeout_ms: Some(9),
            ..JobOptions::default()
        };
        let given = rules_of(&spec, once);
        assert_eq!((given.repeatable, given.timeout_ms), (false, 9));
        spec.atomic = true;
        assert!(rules_of(&spec, once).repeatable);
    }
}
