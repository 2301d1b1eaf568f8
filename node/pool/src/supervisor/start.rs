//! Starts a worker and waits for its hello.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::RunningWorker;
use crate::child::{Child, IdleState};
use crate::connection::Credentials;
use crate::events;
use crate::pool::Pool;
use crate::pool::shared::Shared;
use crate::pool::standby::StandbyWorker;
use crate::problem::Problem;
use crate::process::spawn::Variables;
use crate::process::worker_process::Process;
use crate::process::zygote::Zygote;
use crate::reasons::{ExitReason, RetireReason};
use crate::settings::{Instance, PoolSettings};
use crate::stream::endpoints;
use crate::stream::registration::Registration;

/// Number of failed starts in a row after which a new zygote is used.
const ZYGOTE_FAILURES_MAX: u32 = 5;

/// Why a worker did not become ready.
enum StartError {
    /// The child was stopped, or needs a worker with newer settings or code.
    Aborted,
    Failed(Problem),
}

impl From<Problem> for StartError {
    fn from(problem: Problem) -> Self {
        Self::Failed(problem)
    }
}

impl Pool {
    /// Start a worker and wait until it is ready. Waits for a permit first. None if the start failed or was aborted.
    /// `is_renewal` says that it replaces a serving worker on request, so it should check its adapter thoroughly.
    pub(crate) async fn start_worker(
        self: &Arc<Self>,
        child: &Child,
        is_renewal: bool,
    ) -> Option<Box<RunningWorker>> {
        // It is held until a failure is recorded. Otherwise, the next child would start without a pause.
        let _permit = tokio::select! {
            () = child.stop.cancelled() => return None,
            permit = self.throttle.wait_for_permit(child) => permit,
        };
        let (pool, started_at) = (&self.name, Instant::now());
        // Subscribe before reading the settings, so that no later change is missed.
        let renewals = child.renewals.subscribe();
        let standby = (!child.is_quarantine).then(|| self.take_standby(child.index));
        let standby = standby.flatten();
        let credentials = match &standby {
            Some(worker) => worker.gate.credentials.clone(),
            None => Credentials::new(pool, self.shared.node_id, child.index),
        };
        let worker_id = credentials.worker_id.clone();
        child.status().set_starting(&worker_id);
        let result = self
            .try_start(child, credentials, standby, renewals, is_renewal)
            .await;
        child.status().start = None;
        match result {
            Ok(worker) => {
                self.throttle.clear();
                let (duration, pid) = (started_at.elapsed(), worker.process.pid());
                self.meters.start_seconds.record(duration.as_secs_f64());
                tracing::info!(worker = worker_id, pool, pid, "worker ready");
                events::worker_ready(pool, duration, &worker_id);
                Some(worker)
            }
            Err(StartError::Aborted) => None,
            Err(StartError::Failed(problem)) => {
                self.record_start_failure(child, &worker_id, problem, started_at);
                None
            }
        }
    }

    async fn try_start(
        self: &Arc<Self>,
        child: &Child,
        credentials: Credentials,
        standby: Option<StandbyWorker>,
        mut renewals: watch::Receiver<RetireReason>,
        is_renewal: bool,
    ) -> Result<Box<RunningWorker>, StartError> {
        let generation = self.generation.load(Ordering::Relaxed);
        let settings = self.settings();
        let mut registration =
            Registration::new(self, settings.clone(), credentials.clone(), child);
        let mut process = match standby {
            // It drops its gate, and connects.
            Some(worker) if !settings.needs_new_workers(&worker.settings) => worker.process,
            Some(_) => return Err(StartError::Aborted),
            None => {
                let shared = &self.shared;
                let mut variables = shared.variables(&settings, &credentials, child.index);
                if is_renewal {
                    variables.push(("SNAKEPIT_WORKER_REPLACES", "1".to_owned()));
                }
                tokio::select! {
                    process = shared.spawn(&self.zygote, &settings, &credentials, variables) => process?,
                    _ = renewals.changed() => return Err(StartError::Aborted),
                }
            }
        };
        let (worker, pool, pid) = (&registration.worker_id, &self.name, process.pid());
        tracing::debug!(worker, pool, pid, "worker starting");
        self.meters.starts.increment(1);
        events::worker_spawned(pool, worker);
        child.status().set_pid(pid);
        let timeout = Duration::from_millis(settings.start_timeout_ms);
        let arrival = tokio::select! {
            biased;
            arrival = &mut registration.arrival => arrival.ok(),
            () = process.exited() => None,
            () = tokio::time::sleep(timeout) => {
                process.end().await;
                return Err(Problem::start_timeout(timeout, process.recent_output()).into());
            }
            _ = renewals.changed() => {
                process.end().await;
                self.meters.exit(ExitReason::Stopped);
                return Err(StartError::Aborted);
            }
            () = child.stop.cancelled() => {
                // It must not wait for its admission.
                drop(registration);
                process.terminate();
                self.wait_for_exit(&process).await;
                process.end().await;
                self.meters.exit(ExitReason::Stopped);
                return Err(StartError::Aborted);
            }
        };
        let arrival = match arrival {
            Some(Ok(arrival)) => arrival,
            Some(Err(package)) => {
                // The zygote has imported the old package, and would hide an upgrade.
                self.zygote.renew();
                return Err(package.end_worker(process).await.into());
            }
            None => {
                let status = process.end().await;
                return Err(Problem::start_failure(status, process.recent_output()).into());
            }
        };
        // From here on, every path must reach `serve`, which lets the worker finish its calls.
        let connection = arrival.admit(self);
        Ok(Box::new(RunningWorker {
            process,
            registration,
            connection,
            ready_at: Instant::now(),
            generation,
            renewals,
            reconnect_deadline: None,
        }))
    }

    /// Record a failed start, and decide when the next one begins.
    fn record_start_failure(
        &self,
        child: &Child,
        worker: &str,
        problem: Problem,
        started_at: Instant,
    ) {
        let pool = &self.name;
        if !problem.persistent {
            // A persistent problem comes from the adapter, so it does not taint the place.
            self.record_crash(child, worker, ExitReason::StartFailed);
        }
        self.meters.exit(ExitReason::StartFailed);
        tracing::warn!(worker, pool, "worker failed to start: {problem}");
        let mut status = child.status();
        status.problem = Some(Arc::new(problem.clone()));
        let has_worker = status.connection.is_some();
        drop(status);
        let settings = self.settings();
        let (failures, pause) = self.throttle.record_failure(problem, started_at, &settings);
        if !has_worker {
            self.record_restart(child, pause);
            child.status().set_idle(IdleState::BackingOff);
        }
        if failures.is_multiple_of(ZYGOTE_FAILURES_MAX) {
            // Its imported code may have been corrected since.
            self.zygote.renew();
        }
        if let Some(problem) = self.throttle.persistent_problem() {
            // Refuse waiting and new calls with the reason.
            self.update(|state| state.set_start_failure(Some(problem.reason.clone())));
        }
        self.shared.changed.send_replace(());
    }
}

impl Shared {
    pub(crate) async fn spawn(
        &self,
        zygote: &Zygote,
        settings: &PoolSettings,
        credentials: &Credentials,
        variables: Variables,
    ) -> Result<Process, Problem> {
        let (spawner, worker_id) = (&self.spawner, &credentials.worker_id);
        let result = if settings.forks() {
            zygote.fork(spawner, settings, worker_id, variables).await
        } else {
            spawner.spawn(settings, worker_id, variables).await
        };
        result.map_err(|error| match error.downcast::<Problem>() {
            Ok(problem) => problem,
            Err(_) if !settings.cwd.is_empty() && !Path::new(&settings.cwd).is_dir() => {
                let hint = "create it on this node, or change that setting";
                let cwd = &settings.cwd;
                let reason = format!("the pool's cwd {cwd} is not a directory; hint: {hint}");
                Problem::new(reason, String::new(), true)
            }
            Err(error) => {
                let python = settings.interpreter();
                let hint =
                    "check that this Python is installed; `snakepit doctor` shows what is missing";
                let reason = format!("{python}: {error}; hint: {hint}");
                Problem::new(reason, String::new(), true)
            }
        })
    }

    /// The environment variables of a worker.
    pub(crate) fn variables(
        &self,
        settings: &PoolSettings,
        credentials: &Credentials,
        place: usize,
    ) -> Variables {
        let path = |path: &Path| path.display().to_string();
        let socket = &self.socket;
        let mut variables = vec![
            ("SNAKEPIT_PROCESS", "worker".to_owned()),
            ("SNAKEPIT_WORKER_SOCKET", path(socket)),
            (
                "SNAKEPIT_WORKER_FRAMES",
                path(&endpoints::frame_socket_path(socket)),
            ),
            ("SNAKEPIT_WORKER_TOKEN", credentials.token.clone()),
            ("SNAKEPIT_WORKER_ID", credentials.worker_id.clone()),
            ("SNAKEPIT_WORKER_ADAPTER", settings.adapter.clone()),
            ("SNAKEPIT_WORKER_SLOTS", settings.slots.to_string()),
            ("SNAKEPIT_WORKER_CREDITS", settings.credits().to_string()),
            (
                "SNAKEPIT_WORKER_CONCURRENCY",
                settings.concurrency.name().to_owned(),
            ),
            (
                "SNAKEPIT_WORKER_RECONNECT_MS",
                settings.reconnect_ms.to_string(),
            ),
            (
                "SNAKEPIT_MESSAGE_BYTES_MAX",
                settings.message_bytes_max.to_string(),
            ),
            ("SNAKEPIT_NODE_PID", std::process::id().to_string()),
            ("SNAKEPIT_NODE_ID", self.node_id.to_string()),
            ("SNAKEPIT_POOL", settings.name.clone()),
            ("SNAKEPIT_WORKER_PLACE", place.to_string()),
        ];
        if settings.instance != Instance::Adapter {
            let instance = settings.instance.name().to_owned();
            variables.push(("SNAKEPIT_WORKER_INSTANCE", instance));
        }
        if settings.typed_results {
            variables.push(("SNAKEPIT_WORKER_TYPED_RESULTS", "1".to_owned()));
        }
        variables
    }
}
