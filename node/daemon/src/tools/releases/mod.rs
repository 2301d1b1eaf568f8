//! Runs the releases of deployed pools.
//!
//! The log holds each pool's current release and its candidate. Every node prepares both independently (`installer`),
//! checks the candidate against unfinished jobs (`shared_check`), and reports its progress on request. The
//! leader completes a rollout when all nodes are ready, and aborts it when one fails (`rollouts`). A rollout therefore
//! survives the loss of its client and changes of leader.

mod installer;
mod rollouts;
mod shared_check;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use snakepit_client::rollout_seed;
use snakepit_machine::{JobRows as _, PoolReleases, Release, ReleasesRow, ToolJobsRow};
use snakepit_pool::{PoolSettings, Pools, StartFailure, Supply};
use snakepit_proto::cluster::RolloutProgress;
use snakepit_proto::{HASH_SEED_VARIABLE, ROLLBACK_PREFIX, release_id};
use snakepit_release::{Digest, Installed};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::installer::interpreter;
use self::installer::{Installer, Stage};
use self::shared_check::CheckStatus;
use super::Catalog;
use crate::jobs::Jobs;
use crate::locks::Locked as _;
use crate::peers::Peers;
use crate::replica::Replica;

/// The environment variable with the id of a worker's release.
const RELEASE_VARIABLE: &str = "SNAKEPIT_RELEASE";
/// How many failed rollouts per pool a node remembers, so that it can report their causes.
const FAILURES_KEPT: usize = 16;

snakepit_machine::text_enum! {
    /// A node's state in a rollout, as reported in `RolloutProgress`.
    enum RolloutState as name {
        Waiting = "waiting",
        Installing = "installing",
        Checking = "checking",
        Starting = "starting",
        Blocked = "blocked",
        Ready = "ready",
        Serving = "serving",
        Failed = "failed",
        NotPlaced = "not_placed",
        Stopping = "stopping",
        Unreachable = "unreachable",
    }
}

/// This node's work on one rollout. Dropping it cancels the installation and stops the standby workers.
struct Preparation {
    rollout: String,
    desired: u32,
    stage: Arc<Mutex<Stage>>,
    /// The tools that this release removes although they have unfinished jobs, as last reported before the pool
    /// switched to the release. The list is kept because the deploying client may not ask until after the switch.
    orphaned_tools: Mutex<Vec<String>>,
    job_check: Arc<CheckStatus>,
    task: Option<AbortOnDropHandle<()>>,
}

impl Preparation {
    fn new(release: &Release, desired: u32, stage: Stage) -> Self {
        Self {
            rollout: release.rollout.clone(),
            desired,
            stage: Arc::new(Mutex::new(stage)),
            orphaned_tools: Mutex::default(),
            job_check: Arc::default(),
            task: None,
        }
    }
}

/// This node's preparations for one pool.
#[derive(Default)]
struct Preparations {
    current: Option<Preparation>,
    /// The latest candidate. It is kept after a failure, so that the deploying client can ask for the cause.
    candidate: Option<Preparation>,
    /// Earlier failed candidates, newest first.
    failed: Vec<Preparation>,
    /// The latest rollout whose placement labels exclude this node.
    not_placed: String,
}

/// The releases on this node.
pub(crate) struct Releases {
    replica: Arc<Replica>,
    pools: Pools,
    peers: Peers,
    installer: Arc<Installer>,
    preparations: Mutex<BTreeMap<String, Preparations>>,
    /// The releases in the cache, by id.
    cached: Mutex<HashMap<String, Digest>>,
    /// Set during shutdown, when the node no longer takes part in rollouts.
    pub(crate) is_stopping: AtomicBool,
    /// Notified when a preparation has made progress.
    pub(super) changed: Arc<Notify>,
}

impl Releases {
    pub(super) fn new(catalog: &Arc<Catalog>, jobs: Arc<Jobs>) -> Self {
        let changed = Arc::new(Notify::new());
        Self {
            installer: Arc::new(Installer::new(catalog, jobs, changed.clone())),
            replica: catalog.replica.clone(),
            pools: catalog.pools.clone(),
            peers: catalog.peers.clone(),
            preparations: Mutex::default(),
            cached: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            changed,
        }
    }

    /// Runs the `wanted` pools, each deployed one with its current release, and then prepares the candidates. `place`
    /// parses a pool definition, and returns `None` if the pool doesn't belong on this node.
    pub(super) fn apply(
        &self,
        mut wanted: Vec<PoolSettings>,
        row: &ReleasesRow,
        place: impl Fn(&str, &str) -> Result<Option<PoolSettings>, String>,
    ) {
        let mut preparations_by_pool = self.preparations.locked();
        let mut supplies = BTreeMap::new();
        for settings in &mut wanted {
            // Only workers that really run a release may report its id.
            settings.env.remove(RELEASE_VARIABLE);
        }
        for name in row.pools.keys() {
            preparations_by_pool.entry(name.clone()).or_default();
        }
        let no_releases = PoolReleases::default();
        for (name, pool_preparations) in preparations_by_pool.iter_mut() {
            let current = row.pools.get(name).unwrap_or(&no_releases).current.as_ref();
            let settings = wanted.iter_mut().find(|pool| pool.name == *name);
            match current.zip(settings) {
                Some((release, settings)) => {
                    let supply = self.activate_current(pool_preparations, release, settings);
                    supplies.extend(supply.map(|supply| (name.clone(), supply)));
                }
                None => pool_preparations.current = None,
            }
        }
        self.pools.apply_with(wanted, supplies);
        preparations_by_pool.retain(|name, pool_preparations| {
            let releases = row.pools.get(name).unwrap_or(&no_releases);
            self.prepare_candidate(name, pool_preparations, releases, &place);
            row.pools.contains_key(name) || pool_preparations.candidate.is_some()
        });
    }

    /// Makes `settings` run the current release, and starts installing it if necessary. Returns the standby workers for
    /// the pool to take over, if there are any, or `Supply::Withheld` while the release isn't installed.
    fn activate_current(
        &self,
        pool_preparations: &mut Preparations,
        release: &Release,
        settings: &mut PoolSettings,
    ) -> Option<Supply> {
        let is_for_release = |it: &Preparation| it.rollout == release.rollout;
        let is_ready = |it: &Preparation| matches!(*it.stage.locked(), Stage::Installed(..));
        let promoted_candidate = pool_preparations.candidate.take_if(|it| is_for_release(it));
        let current = promoted_candidate.filter(is_ready);
        let current = current.or_else(|| pool_preparations.current.take().filter(is_for_release));
        let current =
            current.unwrap_or_else(|| self.installer.install_current(release, settings.clone()));
        match &mut *pool_preparations.current.insert(current).stage.locked() {
            Stage::Installed(installed, standby, _) => {
                apply_release_to_settings(settings, release, installed);
                standby.take().map(Supply::Standby)
            }
            Stage::Failed(failure) => Some(Supply::Withheld(Some(format!(
                "release {} is not installed: {}",
                release_id(&release.digest),
                failure.reason
            )))),
            _ => Some(Supply::Withheld(None)),
        }
    }

    fn prepare_candidate(
        &self,
        name: &str,
        pool_preparations: &mut Preparations,
        releases: &PoolReleases,
        place: impl Fn(&str, &str) -> Result<Option<PoolSettings>, String>,
    ) {
        let has_failed = |it: &Preparation| matches!(*it.stage.locked(), Stage::Failed(_));
        let Some(release) = releases.candidate.as_ref().filter(|it| it.is_complete()) else {
            pool_preparations.candidate.take_if(|it| !has_failed(it));
            if let Some(failed) = &mut pool_preparations.candidate {
                // A rollback would otherwise keep waiting for its switch.
                failed.task = None;
            }
            return;
        };
        if (pool_preparations.candidate.as_ref()).is_some_and(|it| it.rollout == release.rollout) {
            return;
        }
        if let Some(failed) = pool_preparations.candidate.take().filter(has_failed) {
            pool_preparations.failed.insert(0, failed);
            pool_preparations.failed.truncate(FAILURES_KEPT);
        }
        let failed_preparation = |reason| {
            let log = String::new();
            Preparation::new(release, 0, Stage::Failed(StartFailure { reason, log }))
        };
        let clashes_with_existing_pool =
            releases.current.is_none() && self.pools.affinity(name).is_some();
        pool_preparations.candidate = match place(name, &release.definition_json) {
            _ if self.is_stopping.load(Ordering::Relaxed) => None,
            Err(problem) => Some(failed_preparation(problem)),
            Ok(None) => {
                pool_preparations.not_placed.clone_from(&release.rollout);
                None
            }
            Ok(Some(_)) if clashes_with_existing_pool => Some(failed_preparation(format!(
                "pool {name} exists on this node, and was not deployed; hint: rename the project"
            ))),
            Ok(Some(settings)) => Some(self.installer.stage(
                release,
                releases.current.clone(),
                settings,
            )),
        };
    }

    /// Deletes the cached releases that are neither listed in `row` nor used by a worker.
    pub(super) async fn trim_cache(&self, row: &ReleasesRow) {
        let listed_releases = row.pools.values().flat_map(PoolReleases::all);
        let listed_releases = listed_releases.filter_map(|release| {
            let digest = Digest::try_from(release.digest.as_slice()).ok()?;
            Some((release_id(&digest), digest))
        });
        let listed_releases: HashMap<_, _> = listed_releases.collect();
        let ids_in_use = self.pools.variable_values(RELEASE_VARIABLE);
        let keep: Vec<_> = {
            let mut cached = self.cached.locked();
            let previous_count = cached.len();
            cached.retain(|id, _| listed_releases.contains_key(id) || ids_in_use.contains(id));
            let has_removed = cached.len() < previous_count;
            cached.extend(listed_releases);
            if !has_removed && previous_count > 0 || row.last_ended == 0 {
                return;
            }
            cached.values().copied().collect()
        };
        self.installer.prune_cache(keep).await;
    }

    /// This node's progress in a rollout.
    pub(crate) fn progress(&self, pool: &str, rollout: &str) -> RolloutProgress {
        let mut progress = RolloutProgress {
            node_id: self.replica.id(),
            ..RolloutProgress::default()
        };
        let preparations_by_pool = self.preparations.locked();
        let pool_preparations = preparations_by_pool.get(pool);
        let live = pool_preparations
            .iter()
            .flat_map(|it| [&it.current, &it.candidate]);
        let failed = pool_preparations.iter().flat_map(|it| &it.failed);
        let mut known_preparations = live.flatten().chain(failed);
        let state = match known_preparations.find(|it| it.rollout == rollout) {
            _ if self.is_stopping.load(Ordering::Relaxed) => RolloutState::Stopping,
            Some(preparation) => {
                progress.desired = preparation.desired;
                let is_current = pool_preparations.and_then(|it| it.current.as_ref());
                let is_current = is_current.is_some_and(|it| it.rollout == rollout);
                let mut stage = preparation.stage.locked();
                let state =
                    self.describe_stage(pool, rollout, &mut stage, is_current, &mut progress);
                if let Stage::Installed(_, _, warnings) = &*stage {
                    progress.warnings.clone_from(warnings);
                }
                progress.job_check = preparation.job_check.locked().clone();
                let mut orphaned_tools = preparation.orphaned_tools.locked();
                match is_current {
                    true => progress.orphaned_tools.clone_from(&orphaned_tools),
                    false => orphaned_tools.clone_from(&progress.orphaned_tools),
                }
                state
            }
            None if pool_preparations.is_some_and(|it| it.not_placed == rollout) => {
                RolloutState::NotPlaced
            }
            None => RolloutState::Waiting,
        };
        progress.state = state.name().into();
        progress
    }

    /// Adds the details of a stage to `progress`, and returns the state to report for it.
    fn describe_stage(
        &self,
        pool: &str,
        rollout: &str,
        stage: &mut Stage,
        is_current: bool,
        progress: &mut RolloutProgress,
    ) -> RolloutState {
        if let Stage::Installed(_, Some(standby), _) = stage
            && let Some(failure) = standby.failure()
        {
            *stage = Stage::Failed(failure);
        }
        match stage {
            Stage::Installing => RolloutState::Installing,
            Stage::Checking => RolloutState::Checking,
            Stage::Starting { ready } => {
                progress.ready = *ready;
                RolloutState::Starting
            }
            Stage::Failed(failure) => {
                progress.problem.clone_from(&failure.reason);
                progress.problem_log.clone_from(&failure.log);
                RolloutState::Failed
            }
            Stage::Installed(..) if is_current => {
                let stats = self.pools.stats().into_iter().find(|it| it.name == pool);
                let (stats, ready) = (stats.unwrap_or_default(), self.pools.up_to_date(pool));
                progress.desired = stats.desired;
                progress.ready = ready.unwrap_or(0) as u32;
                (progress.problem, progress.problem_log) = (stats.problem, stats.problem_log);
                match ready == Some(stats.desired as usize) {
                    true => RolloutState::Serving,
                    false => RolloutState::Ready,
                }
            }
            Stage::Installed(_, standby, _) => {
                progress.ready = progress.desired;
                let mut tools = self.tools_with_jobs(pool);
                tools.retain(|tool| standby.as_ref().is_some_and(|it| !it.offers(tool)));
                progress.orphaned_tools = tools.into_iter().collect();
                let is_rollback = rollout.starts_with(ROLLBACK_PREFIX);
                match self.pools.can_replace(pool, is_rollback) {
                    true => RolloutState::Ready,
                    false => RolloutState::Blocked,
                }
            }
        }
    }

    /// The tools of a pool that have unfinished jobs.
    fn tools_with_jobs(&self, pool: &str) -> BTreeSet<String> {
        let names = self.pools.tool_names().into_iter();
        let tools = names.filter(|(name, _)| name == pool);
        let rows = self.replica.state.rows();
        let has_jobs = |tool: &String| {
            let jobs = rows.tool_jobs(tool);
            jobs.is_ok_and(|jobs| jobs != ToolJobsRow::default())
        };
        let tools = tools.filter_map(|(_, tools)| tools).flatten();
        tools.filter(has_jobs).collect()
    }
}

/// Changes the settings so that workers run an installed release.
fn apply_release_to_settings(
    settings: &mut PoolSettings,
    release: &Release,
    installed: &Installed,
) {
    settings.venv = installed.venv.display().to_string();
    settings.cwd = installed.source.join(&settings.cwd).display().to_string();
    // Inheriting the node's PYTHONPATH would shadow the locked dependencies.
    settings.env.entry("PYTHONPATH".into()).or_default();
    settings.env.extend(installed.env.clone());
    let id = release_id(&release.digest);
    settings.env.insert(RELEASE_VARIABLE.into(), id);
    let seed = hash_seed(&release.rollout).to_string();
    settings.env.insert(HASH_SEED_VARIABLE.into(), seed);
}

/// Journals can depend on this seed, so its derivation must never change.
fn hash_seed(rollout: &str) -> u32 {
    let source = rollout_seed(rollout).unwrap_or(rollout);
    let [a, b, c, d, ..] = *blake3::hash(source.as_bytes()).as_bytes();
    u32::from_le_bytes([a, b, c, d])
}
