//! Installs releases in the background, and starts the standby workers of candidates.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_client::{STRICT_ROLLOUT, is_forced};
use snakepit_config::{Settings, parse_pool};
use snakepit_machine::wording::join_hint;
use snakepit_machine::{Principal, Release, RowsExt as _};
use snakepit_pool::{CodeSource, PoolKind, PoolSettings, Pools, Standby, StartFailure};
use snakepit_proto::ROLLBACK_PREFIX;
use snakepit_proto::cluster::JobCheck;
use snakepit_release::{Cache, Digest, Installed, Runtime};
use snakepit_report::{Error, Result, failed};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::shared_check::{self, CheckStatus, refusal, strict_refusal};
use super::{Preparation, RELEASE_VARIABLE, apply_release_to_settings};
use crate::jobs::Jobs;
use crate::locks::Locked as _;
use crate::replica::Replica;
use crate::tasks;
use crate::tools::Catalog;
use crate::tools::job_check::{Baseline, JobChecker};
use crate::tools::schedules::find_unrunnable;

/// The cache's folder in the data directory.
const CACHE_FOLDER: &str = "releases";
/// The delay before asking the leader about a rollout again.
const BARRIER_RETRY: Duration = Duration::from_millis(50);
/// The keys in a tool's metadata under which a worker reports the problems of its release.
const DEPLOY_ERROR: &str = "snakepit.deploy_error";
const DEPLOY_WARNING: &str = "snakepit.deploy_warning";
/// The delay before retrying the installation of the current release.
const INSTALL_RETRY: Duration = Duration::from_secs(10);

pub(super) enum Stage {
    Installing,
    Checking,
    Starting {
        ready: u32,
    },
    /// For a candidate, this holds the standby workers until the pool takes them over, and warnings for the deploying
    /// client.
    Installed(Installed, Option<Standby>, Vec<String>),
    Failed(StartFailure),
}

pub(super) struct Installer {
    replica: Arc<Replica>,
    checker: JobChecker,
    pools: Pools,
    cache: Cache,
    changed: Arc<Notify>,
}

/// The interpreter used to build a pool's environments. A project rarely knows the paths on the nodes, so this defaults
/// to the interpreter of the node's own pools, or else the one that the node was installed with.
pub(crate) fn interpreter(node: &Settings, pool: &PoolSettings) -> String {
    let default = PoolSettings::default().python;
    let mut configured_python = [pool]
        .into_iter()
        .chain(&node.pools)
        .map(PoolSettings::interpreter);
    let next_to_binary = || {
        let python = std::env::current_exe().ok()?.with_file_name("python3");
        let is_environment = python.parent()?.with_file_name("pyvenv.cfg").exists();
        (is_environment && default == "python3").then(|| python.display().to_string())
    };
    let configured_python = configured_python.find(|python| *python != default);
    configured_python.or_else(next_to_binary).unwrap_or(default)
}

impl Installer {
    pub(super) fn new(catalog: &Arc<Catalog>, jobs: Arc<Jobs>, changed: Arc<Notify>) -> Self {
        let settings = &catalog.replica.settings;
        let dir = settings.node.data_dir.join(CACHE_FOLDER);
        let dir = std::path::absolute(&dir).unwrap_or(dir);
        Self {
            replica: catalog.replica.clone(),
            checker: JobChecker {
                catalog: catalog.clone(),
                jobs,
            },
            pools: catalog.pools.clone(),
            cache: Cache::new(dir, settings.limits.disk_reserve_bytes),
            changed,
        }
    }

    /// Installs a candidate, checks the open jobs and starts its standby workers, in the background. A failure is final.
    pub(super) fn stage(
        self: &Arc<Self>,
        release: &Release,
        replaced: Option<Release>,
        pool: PoolSettings,
    ) -> Preparation {
        let mut preparation = Preparation::new(release, pool.size as u32, Stage::Installing);
        let (this, release, stage) = (self.clone(), release.clone(), preparation.stage.clone());
        let check = preparation.job_check.clone();
        *check.locked() = Some(JobCheck::default());
        preparation.task = Some(AbortOnDropHandle::new(tasks::spawn(async move {
            this.wait_until_live(&pool.name, &release).await;
            if let Err(failure) = this.prepare(&release, replaced, pool, &stage, &check).await {
                this.finish(&release, &stage, Stage::Failed(failure));
            }
            check.locked().take_if(|it| !it.is_done);
        })));
        preparation
    }

    async fn prepare(
        &self,
        release: &Release,
        replaced: Option<Release>,
        mut settings: PoolSettings,
        stage: &Mutex<Stage>,
        check: &CheckStatus,
    ) -> Result<(), StartFailure> {
        let installed = self.install(release, &settings).await?;
        apply_release_to_settings(&mut settings, release, &installed);
        let pool = &settings.name;
        let baseline = self.baseline(pool, replaced, self.pools.serving_environment(pool));
        let start = self.start_candidate(release, settings.clone(), installed, stage);
        if release.rollout.starts_with(ROLLBACK_PREFIX) {
            // Nothing may delay a rollback, so its check follows the switch.
            self.finish(release, stage, start.await?);
            self.wait_until_current(pool, release).await;
            if let Ok(backlog) = self.checker.backlog(pool).await {
                shared_check::run(&self.checker, backlog, release, &settings, baseline, check)
                    .await;
            }
            return Ok(());
        }
        if let Ok(backlog) = self.checker.backlog(pool).await {
            if !backlog.is_empty() {
                *stage.locked() = Stage::Checking;
            }
            shared_check::run(&self.checker, backlog, release, &settings, baseline, check).await;
        }
        let is_protected = !is_forced(&release.rollout);
        let refusal = check.locked().as_ref().and_then(refusal);
        if let Some(reason) = refusal.filter(|_| is_protected) {
            return Err(StartFailure {
                reason,
                log: String::new(),
            });
        }
        // If the release can't start at all, its own error says more than a refusal.
        let started = start.await?;
        let refusal = strict_refusal(check.locked().as_ref());
        if let Some(reason) = refusal.filter(|_| is_protected) {
            let log = String::new();
            return Err(StartFailure { reason, log });
        }
        self.finish(release, stage, started);
        Ok(())
    }

    /// The release that a rollout replaces, with the `environment` of the workers that serve it.
    async fn baseline(
        &self,
        pool: &str,
        replaced: Option<Release>,
        environment: Option<BTreeMap<String, String>>,
    ) -> Baseline {
        let Some(release) = replaced else {
            return Baseline::Absent;
        };
        let Ok(mut settings) = parse_pool(pool, &release.definition_json) else {
            return Baseline::Unavailable;
        };
        let Ok(installed) = self.install(&release, &settings).await else {
            return Baseline::Unavailable;
        };
        apply_release_to_settings(&mut settings, &release, &installed);
        if let Some(environment) = environment
            && environment.get(RELEASE_VARIABLE) == settings.env.get(RELEASE_VARIABLE)
        {
            settings.env = environment;
            settings.env_file.clear();
        }
        Baseline::Installed(Box::new(settings))
    }

    async fn wait_until_current(&self, pool: &str, release: &Release) {
        let is_current = || {
            let row = self.replica.state.rows().releases().unwrap_or_default();
            let current = row.pools.get(pool).and_then(|it| it.current.as_ref());
            current.is_some_and(|it| it.rollout == release.rollout)
        };
        while !is_current() {
            tokio::time::sleep(BARRIER_RETRY).await;
        }
    }

    async fn start_candidate(
        &self,
        release: &Release,
        settings: PoolSettings,
        installed: Installed,
        stage: &Mutex<Stage>,
    ) -> Result<Stage, StartFailure> {
        *stage.locked() = Stage::Starting { ready: 0 };
        let count_ready_worker = || {
            if let Stage::Starting { ready } = &mut *stage.locked() {
                *ready += 1;
            }
        };
        let env_warning = settings.env_file_warning();
        let schedules = settings.schedules.clone();
        let source = CodeSource::of(&settings, PoolKind::Managed);
        let standby = self
            .pools
            .start_standby(settings, count_ready_worker)
            .await?;
        let tools = standby.tools();
        let reported = |key: &str| tools.iter().find_map(|it| it.metadata.get(key).cloned());
        let is_rollback = release.rollout.starts_with(ROLLBACK_PREFIX);
        let overlaps = self.checker.catalog.new_overlaps(&source, tools);
        let problem = reported(DEPLOY_ERROR)
            .or_else(|| find_unrunnable(&schedules, tools))
            .or_else(|| {
                let reason = overlaps
                    .refusal()
                    .filter(|_| !is_forced(&release.rollout))?;
                Some(format!(
                    "{reason}; --force also turns off the protection of open jobs"
                ))
            });
        if let Some(reason) = problem.filter(|_| !is_rollback) {
            let log = String::new();
            return Err(StartFailure { reason, log });
        }
        let mut warnings = Vec::from_iter(env_warning);
        warnings.extend_from_slice(&installed.warnings);
        warnings.extend(overlaps.warning());
        if !release.rollout.ends_with(STRICT_ROLLOUT) {
            // A project may do these things on purpose, so they must not fail --strict.
            let lines = reported(DEPLOY_WARNING).unwrap_or_default();
            warnings.extend(lines.lines().map(str::to_owned));
        }
        Ok(Stage::Installed(installed, Some(standby), warnings))
    }

    /// Installs the current release after a restart or a missed rollout, in the background. Retries until it succeeds.
    pub(super) fn install_current(
        self: &Arc<Self>,
        release: &Release,
        pool: PoolSettings,
    ) -> Preparation {
        let mut preparation = Preparation::new(release, pool.size as u32, Stage::Installing);
        let (this, release, stage) = (self.clone(), release.clone(), preparation.stage.clone());
        preparation.task = Some(AbortOnDropHandle::new(tasks::spawn(async move {
            this.wait_until_live(&pool.name, &release).await;
            let installed = loop {
                match this.install(&release, &pool).await {
                    Ok(installed) => break Stage::Installed(installed, None, Vec::new()),
                    Err(failure) => this.finish(&release, &stage, Stage::Failed(failure)),
                }
                tokio::time::sleep(INSTALL_RETRY).await;
            };
            this.finish(&release, &stage, installed);
        })));
        preparation
    }

    fn finish(&self, release: &Release, stage: &Mutex<Stage>, result: Stage) {
        if let Stage::Failed(failure) = &result {
            let release = snakepit_proto::release_id(&release.digest);
            tracing::warn!(release, "the release cannot run: {}", failure.reason);
        }
        *stage.locked() = result;
        self.changed.notify_one();
    }

    /// Waits until a linearizable read confirms that a rollout is current or in progress. The rows of a node that was
    /// down may be stale.
    async fn wait_until_live(&self, pool: &str, release: &Release) {
        while !self.is_live(pool, release).await {
            tokio::time::sleep(BARRIER_RETRY).await;
        }
    }

    async fn is_live(&self, pool: &str, release: &Release) -> bool {
        let Ok(context) = self.replica.internal_context(&Principal::default()) else {
            return false;
        };
        self.replica.barrier(&context).await.is_ok()
            && self.replica.state.rows().releases().is_ok_and(|row| {
                let releases = row.pools.get(pool).into_iter();
                let live = releases.flat_map(|it| [&it.current, &it.candidate]);
                live.flatten().any(|it| it.rollout == release.rollout)
            })
    }

    async fn install(
        &self,
        release: &Release,
        settings: &PoolSettings,
    ) -> Result<Installed, StartFailure> {
        let result = self.try_install(release, settings).await;
        result.map_err(|error: Error| {
            // Any further lines are the output of uv.
            let Error { message, hint, .. } = error;
            let (first_line, log) = message.split_once('\n').unwrap_or((&message, ""));
            StartFailure {
                reason: hint.map_or_else(
                    || first_line.to_owned(),
                    |hint| join_hint(first_line, &hint),
                ),
                log: log.to_owned(),
            }
        })
    }

    async fn try_install(&self, release: &Release, settings: &PoolSettings) -> Result<Installed> {
        let runtime = Runtime::detect(&interpreter(&self.replica.settings, settings)).await?;
        let digest = Digest::try_from(release.digest.as_slice()).unwrap_or_default();
        if let Some(installed) = self.cache.find(&digest, &runtime) {
            return Ok(installed);
        }
        let release = release.clone();
        let bundle = self.replica.read_blocking(move |state| {
            let bundle = state.rows().bundle(&release)?;
            Ok(bundle.filter(|bundle| snakepit_release::digest(bundle) == digest))
        });
        let bundle = bundle.await.map_err(Error::failed)?;
        let bundle = bundle.ok_or_else(|| failed!("the bundle does not match its digest"))?;
        self.cache.install(bundle, &runtime).await
    }

    pub(super) async fn prune_cache(self: &Arc<Self>, keep: Vec<Digest>) {
        let this = self.clone();
        if let Ok(Err(error)) = tasks::spawn_blocking(move || this.cache.retain(&keep)).await {
            tracing::warn!("cannot clean the cache of releases: {}", error.message);
        }
    }
}
