//! Runs this node's pools: those in its settings, and those that the cluster defines in the log. If both have a pool
//! with the same name, the cluster's definition wins.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use snakepit_config::{parse_pool, prepare_definition};
use snakepit_machine::{
    Answer, Body, JobRows as _, PoolRow, PutPool, ReleasesRow, RowsExt as _, json,
};
use snakepit_pool::{Control, PoolSettings, Pools, labels};
use snakepit_proto::cluster;
use snakepit_storage::StateStore;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::Catalog;
use super::fleets::Fleets;
use super::job_check::{Baseline, JobChecker};
use super::releases::Releases;
use super::schedules::{find_unrunnable, prepare_schedules};
use crate::failure::{Failure, request_id_reused};
use crate::jobs::Jobs;
use crate::replica::Replica;
use crate::request::RequestContext;
use crate::tasks;

/// Minimum time between two checks for changed pools.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The pools that this node must run. If a cluster definition can't be parsed, for example because a newer release
/// wrote it, the pool with the same name in the settings is used, if there is one.
fn merge_pool_settings(
    own_pools: &[PoolSettings],
    rows: Vec<PoolRow>,
    labels: &BTreeMap<String, String>,
) -> Vec<PoolSettings> {
    let mut pools: BTreeMap<String, PoolSettings> = own_pools
        .iter()
        .map(|pool| (pool.name.clone(), pool.clone()))
        .collect();
    for row in rows {
        match parse_pool(&row.name, &row.definition_json) {
            Ok(pool) => {
                pools.insert(row.name, pool);
            }
            Err(problem) => tracing::error!(pool = row.name, "cannot run the pool: {problem}"),
        }
    }
    pools.retain(|pool, settings| {
        let lacks = labels::missing(labels, &settings.placement).join(", ");
        if !lacks.is_empty() {
            tracing::info!(pool, lacks, "the pool is not placed on this node");
        }
        lacks.is_empty()
    });
    pools.into_values().collect()
}

/// Parses a pool definition. Returns its settings, and the normalized JSON to store in the log.
pub(crate) fn check_definition(
    name: &str,
    definition: &str,
) -> Result<(PoolSettings, String), Failure> {
    let pool = parse_pool(name, definition)
        .map_err(|problem| Failure::Invalid(format!("pool {name}: {problem}")))?;
    let normalized = normalize(definition, &pool)?;
    Ok((pool, normalized))
}

/// Defines and controls the pools of this node.
pub(crate) struct ClusterPools {
    replica: Arc<Replica>,
    pools: Pools,
    catalog: Arc<Catalog>,
    pub(crate) releases: Arc<Releases>,
    fleets: Arc<Fleets>,
    /// Locked during a requested check, so that requests can't start any number of processes.
    checker: Mutex<JobChecker>,
}

impl ClusterPools {
    pub(crate) fn new(catalog: Arc<Catalog>, jobs: Arc<Jobs>) -> Arc<Self> {
        Arc::new(Self {
            replica: catalog.replica.clone(),
            pools: catalog.pools.clone(),
            releases: Arc::new(Releases::new(&catalog, jobs.clone())),
            fleets: Fleets::new(catalog.clone()),
            checker: Mutex::new(JobChecker {
                catalog: catalog.clone(),
                jobs,
            }),
            catalog,
        })
    }

    /// Starts the tasks that apply pool changes, decide rollouts, detect starvation and update fleets. They run until `stop`.
    pub(crate) fn start(self: &Arc<Self>, stop: &CancellationToken) {
        tasks::spawn(self.clone().run_pool_updates(stop.clone()));
        let rollouts = self.releases.clone().run_rollouts();
        tasks::spawn_until(stop, rollouts);
        let starvation = sample_starvation(self.replica.clone(), self.pools.clone());
        tasks::spawn_until(stop, starvation);
        tasks::spawn_until(stop, self.fleets.clone().run());
    }

    /// Fails for a fleet. A release would disconnect its workers, and make the nodes run its code.
    pub(crate) async fn check_may_deploy(&self, pool: &str) -> Result<(), Failure> {
        let rows = self.catalog.pool_rows().await?;
        let row = rows.iter().find(|row| row.name == pool);
        match row.and_then(|row| parse_pool(pool, &row.definition_json).ok()) {
            Some(settings) if settings.is_fleet() => Err(Failure::Refused(format!(
                "the containers of user {} serve pool {pool}, so it has no releases; hint: update their image, or first run `snakepit pool rm {pool}`",
                settings.served_by
            ))),
            _ => Ok(()),
        }
    }

    /// Updates the running pools to match the settings and the replicated state. Returns the releases in that state.
    pub(crate) async fn apply(&self) -> Result<Arc<ReleasesRow>, Failure> {
        let read = self
            .replica
            .read_view(|_, rows| Ok((rows.list_pools()?, rows.releases()?)));
        let (rows, releases) = read.await?;
        let names = rows.iter().map(|row| row.name.clone()).collect();
        self.pools.reserve(names);
        let settings = &self.replica.settings;
        let labels = &settings.node.labels;
        let place = |name: &str, definition: &str| {
            let pool = parse_pool(name, definition)?;
            Ok(labels::missing(labels, &pool.placement)
                .is_empty()
                .then_some(pool))
        };
        let wanted_pools = merge_pool_settings(&settings.pools, rows, labels);
        self.releases.apply(wanted_pools, &releases, place);
        self.fleets.refresh();
        Ok(releases)
    }

    /// Applies changes to pools and their releases until `stop`.
    async fn run_pool_updates(self: Arc<Self>, stop: CancellationToken) {
        let mut applied_index = self.replica.group.applied_index();
        let mut last_position = None;
        loop {
            let position = self.replica.state.head().pools_position;
            if last_position != Some(position) {
                match self.apply().await {
                    Ok(releases) => {
                        let applied = &self.catalog.applied_pools_position;
                        applied.store(position, Ordering::Release);
                        self.releases.trim_cache(&releases).await;
                        last_position = Some(position);
                    }
                    Err(failure) => tracing::error!(?failure, "cannot read the pools"),
                }
            }
            let change = async {
                tokio::time::sleep(CHECK_INTERVAL_MIN).await;
                applied_index.changed().await
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.releases.changed.notified() => last_position = None,
                result = change => if result.is_err() { return },
            }
        }
    }

    /// Adds or changes a pool of the cluster.
    pub(crate) async fn put_pool(
        &self,
        context: &RequestContext,
        request: cluster::PutPoolRequest,
    ) -> Result<(u64, cluster::PutPoolResponse), Failure> {
        self.replica.catch_up_for(context).await?;
        let rows = self.catalog.pool_rows().await?;
        let stored = rows.iter().find(|row| row.name == request.name);
        let stored = stored.map(|row| &*row.definition_json);
        let definition = prepare_definition(&request.definition_json, stored)
            .map_err(|problem| Failure::Invalid(format!("pool {}: {problem}", request.name)))?;
        let (pool, definition_json) = check_definition(&request.name, &definition)?;
        self.check_matches_release(&pool).await?;
        let before = stored.and_then(|stored| parse_pool(&pool.name, stored).ok());
        if request.refuse_overlaps && !before.is_some_and(|before| runs_same_code(&before, &pool)) {
            self.catalog.check_overlaps(&pool).await?;
        }
        prepare_schedules(&self.replica, &pool).await?;
        let body = Body::PutPool(PutPool {
            definition_json,
            name: pool.name,
            expected_version: request.expected_version,
            create_only: request.create_only,
        });
        let (index, Answer::PoolPut { version }) = self.replica.propose(context, body).await?
        else {
            return Err(request_id_reused());
        };
        Ok((index, cluster::PutPoolResponse { version }))
    }

    /// Rejects settings that would make a deployed pool run different code under the same release id, or that schedule
    /// what this code can't run.
    async fn check_matches_release(&self, pool: &PoolSettings) -> Result<(), Failure> {
        let row = self
            .replica
            .read_blocking(|state| Ok(state.rows().releases()?));
        let row = row.await?;
        let current_release = row.pools.get(&pool.name).and_then(|it| it.current.as_ref());
        let deployed_settings =
            current_release.and_then(|it| parse_pool(&pool.name, &it.definition_json).ok());
        if current_release.is_some() && pool.is_fleet() {
            return Err(Failure::Refused(format!(
                "pool {0} is deployed, so the nodes run its workers; hint: first run `snakepit pool rm {0}`",
                pool.name
            )));
        }
        if deployed_settings.is_some_and(|deployed| !runs_same_code(&deployed, pool)) {
            return Err(Failure::Refused(format!(
                "pool {} is deployed, so its release decides adapter, python, venv, cwd, command and env.PYTHONPATH; hint: change them in pyproject.toml, and deploy",
                pool.name
            )));
        }
        if current_release.is_some() && !pool.schedules.is_empty() {
            let tools = self.catalog.tools(Clone::clone).into_iter();
            let specs = tools.filter_map(|it| self.catalog.tool_spec(&it.spec.name, &pool.name));
            if let Some(problem) = find_unrunnable(&pool.schedules, &Vec::from_iter(specs)) {
                return Err(Failure::Invalid(problem));
            }
        }
        Ok(())
    }

    /// The pools of the cluster and of this node, with their status on this node.
    pub(crate) async fn list_pools(&self) -> Result<Vec<cluster::Pool>, Failure> {
        let rows = self.catalog.pool_rows().await?;
        let pending = self.catalog.has_pending_pools();
        let local_pools = self.pools.stats().into_iter();
        let mut pools: BTreeMap<String, cluster::Pool> =
            local_pools.map(|pool| (pool.name.clone(), pool)).collect();
        for row in rows {
            let pool = pools
                .entry(row.name.clone())
                .or_insert_with(|| cluster::Pool {
                    name: row.name,
                    node_id: self.replica.id(),
                    ..cluster::Pool::default()
                });
            pool.origin = "cluster".into();
            (pool.version, pool.pending) = (row.version, pending);
            pool.definition_json = row.definition_json;
        }
        Ok(pools.into_values().collect())
    }

    /// Checks the open jobs against the code that a pool's next worker would load.
    pub(crate) async fn check_jobs(&self, pool: &str) -> Result<cluster::JobCheck, Failure> {
        let checker = self.checker.lock().await;
        self.check_may_deploy(pool).await?;
        let settings = self.pools.settings_of(pool).ok_or_else(|| {
            Failure::Invalid(format!(
                "no pool {pool} runs on this node; hint: see `snakepit pool ls`"
            ))
        })?;
        let backlog = checker.backlog(pool).await?;
        Ok(checker
            .check(backlog, &settings, "", async { Baseline::Absent })
            .await)
    }

    /// Restarts, drains or kills workers of this node. Returns their ids.
    pub(crate) fn control_workers(
        &self,
        request: &cluster::ControlWorkersRequest,
    ) -> Result<Vec<String>, Failure> {
        let Some(action) = Control::from_name(&request.action) else {
            let message = format!(
                "action is {:?}; hint: use restart, drain or kill",
                request.action
            );
            return Err(Failure::Invalid(message));
        };
        let worker_ids = self
            .pools
            .control(action, &request.worker_id, &request.pool);
        if worker_ids.is_empty() && !request.worker_id.is_empty() {
            return Err(Failure::Invalid(format!(
                "no worker {} is on this node, or it has already received this request; hint: see snakepit worker ls",
                request.worker_id
            )));
        }
        Ok(worker_ids)
    }
}

/// Gives equal definitions the text that the log already has for them, so that repeating one changes nothing: without
/// whitespace, with sorted keys and an explicit `concurrency`, and without an unused `schedules`, `served_by` or `queue_bytes_max`.
fn normalize(definition: &str, pool: &PoolSettings) -> Result<String, Failure> {
    let mut value = json::read(definition)
        .map_err(|error| Failure::Invalid(format!("the definition is not JSON: {error}")))?;
    if pool.slots > 1 {
        value["concurrency"] = pool.concurrency.name().into();
    }
    if let Some(settings) = value.as_object_mut() {
        if pool.schedules.is_empty() {
            settings.remove("schedules");
        }
        if !pool.is_fleet() {
            settings.remove("served_by");
        }
        if pool.queue_bytes_max == 0 {
            settings.remove("queue_bytes_max");
        }
    }
    Ok(value.to_string())
}

/// Periodically tells the pools which tools have ready jobs, so that they can detect starvation. The pools can't tell
/// on their own, because they only receive the jobs that they have room for.
async fn sample_starvation(replica: Arc<Replica>, pools: Pools) {
    loop {
        let (pools, node) = (pools.clone(), replica.id());
        let sample = move |state: &StateStore| {
            let rows = state.rows();
            Ok(pools.sample_starvation(|tool, running_max| {
                let jobs = rows.tool_jobs(tool).unwrap_or_default();
                jobs.ready > 0
                    && (running_max == 0 || jobs.running < running_max.into())
                    && rows.pauses().is_ok_and(|pauses| !pauses.covers(node))
            }))
        };
        let interval = replica.read_blocking(sample).await;
        tokio::time::sleep(interval.unwrap_or(Duration::from_secs(1))).await;
    }
}

/// Whether two pools' settings load the same code.
fn runs_same_code(one: &PoolSettings, other: &PoolSettings) -> bool {
    let code_source = |it: &PoolSettings| {
        let code = (it.adapter.clone(), it.env.get("PYTHONPATH").cloned());
        (code, it.interpreter(), it.cwd.clone(), it.command.clone())
    };
    code_source(one) == code_source(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_pool_replaces_the_pool_in_the_settings() {
        let own_pools = [PoolSettings {
            adapter: "a".into(),
            size: 1,
            ..PoolSettings::default()
        }];
        let row = |definition: &str| PoolRow {
            name: "default".into(),
            definition_json: definition.into(),
            version: 1,
            created_ms: 0,
            updated_ms: 0,
        };
        let labels = BTreeMap::new();
        let rows = vec![row(r#"{"adapter": "b", "size": 3}"#)];
        let pools = merge_pool_settings(&own_pools, rows, &labels);
        assert_eq!((pools[0].adapter.as_str(), pools[0].size), ("b", 3));
        let pools = merge_pool_settings(&own_pools, vec![row(r#"{"later": 1}"#)], &labels);
        assert_eq!(pools[0].adapter, "a", "an invalid definition is ignored");
    }
}
