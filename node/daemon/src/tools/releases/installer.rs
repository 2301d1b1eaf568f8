//! Installs releases in the background, and starts the standby workers of candidates.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_client::STRICT_ROLLOUT;
use snakepit_config::Settings;
use snakepit_machine::wording::join_hint;
use snakepit_machine::{Principal, Release, RowsExt as _};
use snakepit_pool::{PoolSettings, Pools, Standby, StartFailure};
use snakepit_release::{Cache, Digest, Installed, Runtime};
use snakepit_report::{Error, Result, failed};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::{Preparation, open_jobs, point_at};
use crate::failure::invalid_data;
use crate::jobs::Jobs;
use crate::locks::Locked as _;
use crate::replica::Replica;

/// The cache's folder in the data directory.
const CACHE_FOLDER: &str = "releases";
/// Pause before a node asks the leader about a rollout again.
const BARRIER_RETRY: Duration = Duration::from_millis(50);
/// Pause before a node tries to install the current release again.
const INSTALL_RETRY: Duration = Duration::from_secs(10);

pub(super) enum Stage {
    Installing,
    Starting {
        ready: u32,
    },
    /// A candidate has standby workers, until its pool takes them, and warnings for the deployer.
    Installed(Installed, Option<Standby>, Vec<String>),
    Failed(StartFailure),
}

pub(super) struct Installer {
    replica: Arc<Replica>,
    jobs: Arc<Jobs>,
    pools: Pools,
    cache: Cache,
    changed: Arc<Notify>,
}

/// The interpreter from which a pool's environments are built. A project rarely knows the paths on the nodes, so by default
/// this is the one that the node's own pools use, or the one that the node was installed with.
pub(crate) fn interpreter(node: &Settings, pool: &PoolSettings) -> String {
    let default = PoolSettings::default().python;
    let mut named = [pool]
        .into_iter()
        .chain(&node.pools)
        .map(PoolSettings::interpreter);
    let beside_program = || {
        let python = std::env::current_exe().ok()?.with_file_name("python3");
        let is_environment = python.parent()?.with_file_name("pyvenv.cfg").exists();
        (is_environment && default == "python3").then(|| python.display().to_string())
    };
    let named = named.find(|python| *python != default);
    named.or_else(beside_program).unwrap_or(default)
}

impl Installer {
    pub(super) fn new(
        replica: &Arc<Replica>,
        jobs: Arc<Jobs>,
        pools: &Pools,
        changed: &Arc<Notify>,
    ) -> Self {
        let settings = &replica.settings;
        let dir = settings.node.data_dir.join(CACHE_FOLDER);
        let dir = std::path::absolute(&dir).unwrap_or(dir);
        Self {
            replica: replica.clone(),
            jobs,
            pools: pools.clone(),
            cache: Cache::new(dir, settings.limits.disk_reserve_bytes),
            changed: changed.clone(),
        }
    }

    /// Install a candidate, and start its standby workers. This is tried once.
    pub(super) fn stage(
        self: &Arc<Self>,
        release: &Release,
        settings: PoolSettings,
    ) -> Preparation {
        self.spawn(
            release,
            settings,
            |this, release, mut settings, stage| async move {
                this.confirm(&settings.name, &release).await;
                let result = async {
                    let installed = this.install(&release, &settings).await?;
                    point_at(&mut settings, &release, &installed);
                    *stage.locked() = Stage::Starting { ready: 0 };
                    let count = || {
                        if let Stage::Starting { ready } = &mut *stage.locked() {
                            *ready += 1;
                        }
                    };
                    let (pool, about_env) = (settings.name.clone(), settings.env_file_warning());
                    let standby = this.pools.start_standby(settings, count).await?;
                    let node = (&*this.replica, &*this.jobs, &this.pools);
                    let mut warnings = open_jobs::unfit(node, &pool, standby.tools()).await;
                    warnings.extend(about_env);
                    // Otherwise the deployer reports these after the switch, for the whole cluster.
                    if release.rollout.ends_with(STRICT_ROLLOUT) {
                        warnings.extend(this.overlaps(&pool, &standby));
                    }
                    Ok(Stage::Installed(installed, Some(standby), warnings))
                };
                let result = result.await.unwrap_or_else(Stage::Failed);
                this.finish(&release, &stage, result);
            },
        )
    }

    /// A warning for each other pool that has one of a candidate's tools.
    fn overlaps(&self, pool: &str, standby: &Standby) -> Vec<String> {
        let others = self
            .pools
            .tool_names()
            .into_iter()
            .filter(|(name, _)| name != pool);
        let overlaps = others.filter_map(|(other, tools)| {
            let (tools, mut own) = (tools?, standby.tools().iter());
            let tool = &own.find(|it| tools.contains(&it.name))?.name;
            Some(format!("the pool {other} also has the tool {tool}"))
        });
        overlaps.collect()
    }

    /// Install the current release on a node that has missed its rollout, or has restarted. This is tried until it works.
    pub(super) fn catch_up(
        self: &Arc<Self>,
        release: &Release,
        settings: &PoolSettings,
    ) -> Preparation {
        self.spawn(
            release,
            settings.clone(),
            |this, release, settings, stage| async move {
                this.confirm(&settings.name, &release).await;
                loop {
                    match this.install(&release, &settings).await {
                        Ok(it) => {
                            return this.finish(
                                &release,
                                &stage,
                                Stage::Installed(it, None, Vec::new()),
                            );
                        }
                        Err(failure) => this.finish(&release, &stage, Stage::Failed(failure)),
                    }
                    tokio::time::sleep(INSTALL_RETRY).await;
                }
            },
        )
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        release: &Release,
        settings: PoolSettings,
        work: impl FnOnce(Arc<Self>, Release, PoolSettings, Arc<Mutex<Stage>>) -> F,
    ) -> Preparation {
        let (desired, stage) = (
            settings.size as u32,
            Arc::new(Mutex::new(Stage::Installing)),
        );
        let task = tokio::spawn(work(self.clone(), release.clone(), settings, stage.clone()));
        Preparation {
            rollout: release.rollout.clone(),
            desired,
            stage,
            orphaned_tools: Mutex::default(),
            _task: Some(AbortOnDropHandle::new(task)),
        }
    }

    fn finish(&self, release: &Release, stage: &Mutex<Stage>, result: Stage) {
        if let Stage::Failed(failure) = &result {
            let release = snakepit_proto::release_id(&release.digest);
            tracing::warn!(release, "the release cannot run: {}", failure.reason);
        }
        *stage.locked() = result;
        self.changed.notify_one();
    }

    /// Wait until the leader confirms that a rollout is current or in progress. The rows of a node that was down may be old.
    async fn confirm(&self, pool: &str, release: &Release) {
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
                let live = row
                    .pools
                    .get(pool)
                    .into_iter()
                    .flat_map(|it| [&it.current, &it.candidate]);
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
            // Further lines are the output of uv.
            let (first, log) = error
                .message
                .split_once('\n')
                .unwrap_or((&error.message, ""));
            StartFailure {
                reason: error
                    .hint
                    .as_ref()
                    .map_or_else(|| first.to_owned(), |hint| join_hint(first, hint)),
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
            let bundle = state.rows().bundle(&release).map_err(invalid_data)?;
            Ok(bundle.filter(|bundle| snakepit_release::digest(bundle) == digest))
        });
        let bundle = bundle.await.map_err(Error::failed)?;
        let bundle = bundle.ok_or_else(|| failed!("the bundle does not match its digest"))?;
        self.cache.install(bundle, &runtime).await
    }

    pub(super) async fn retain(self: &Arc<Self>, keep: Vec<Digest>) {
        let this = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || this.cache.retain(&keep)).await
        {
            tracing::warn!("cannot clean the cache of releases: {}", error.message);
        }
    }
}
