//! Keeps a worker running for each child: starts it, watches it, and replaces it until the child is stopped.
//!
//! ```text
//! starting ─ hello ─> ready <─> busy ─ retire: start a successor, then ─> draining ─> stopped
//!    │ fails             │  └ stream breaks ─> reconnecting ─ connects again ─> ready
//!    └─> backing off <───┴ crashes; too often: tainted
//! ```

mod start;
mod watchdog;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, watch};

use crate::child::{Child, IdleState};
use crate::connection::Connection;
use crate::events;
use crate::pool::Pool;
use crate::problem::{Problem, exit_with_stack};
use crate::process::worker_process::Process;
use crate::reasons::{ExitReason, ExitStatus, KillReason, RetireReason};
use crate::stream::registration::Registration;
use crate::throttle::pause_after;

/// Maximum wait until the last messages of a dead worker are processed.
const READER_TIMEOUT: Duration = Duration::from_secs(1);
/// Extra time for a worker to exit after its drain deadline.
const DRAIN_MARGIN: Duration = Duration::from_millis(250);
/// A worker that crashes after this uptime is restarted without a pause.
const STABLE_UPTIME: Duration = Duration::from_secs(1);

/// A worker that has sent its hello. Dropping it kills the process and its descendants.
pub(crate) struct RunningWorker {
    pub(crate) process: Process,
    pub(crate) registration: Registration,
    pub(crate) connection: Arc<Connection>,
    pub(crate) ready_at: Instant,
    /// The generation of the settings with which it was started.
    pub(crate) generation: u64,
    /// The child's requests for a new worker since this one was started.
    pub(crate) renewals: watch::Receiver<RetireReason>,
    /// If the stream is broken: until when the worker may connect again.
    pub(crate) reconnect_deadline: Option<Instant>,
}

impl RunningWorker {
    pub(crate) fn id(&self) -> &str {
        &self.registration.worker_id
    }

    fn record_ready(&self, child: &Child) {
        let mut status = child.status();
        self.id().clone_into(&mut status.worker_id);
        status.pid = self.process.pid();
        status.generation = self.generation;
        status.secrets = self.process.secrets.clone();
        status.started = Some(self.ready_at);
        status.connection = Some(self.connection.clone());
    }

    /// Wait until the last messages are processed, at most [`READER_TIMEOUT`].
    async fn wait_for_reader(&self) {
        let _ = tokio::time::timeout(READER_TIMEOUT, self.connection.closed()).await;
    }
}

/// The start of a worker's successor. It also returns the permit with which the old worker may drain.
type SuccessorStart = BoxFuture<'static, Option<(Box<RunningWorker>, OwnedSemaphorePermit)>>;

/// Why a child needs another worker.
enum WorkerExit {
    /// A successor is ready. The old worker drains in the background.
    Replaced(Box<RunningWorker>),
    /// Drained or killed on request. The next worker starts at once.
    Deliberate,
    /// Ended unexpectedly.
    Crashed { uptime: Duration, had_jobs: bool },
}

impl Child {
    /// Wait for a successor that is loading, although it no longer has a worker to replace.
    async fn adopt(&self, start: SuccessorStart) -> Option<Box<RunningWorker>> {
        {
            let mut status = self.status();
            status.set_idle(IdleState::Starting);
            status.show_start();
        }
        let (worker, permit) = start.await?;
        self.replaced.release(permit);
        Some(worker)
    }
}

impl Pool {
    /// Keep a worker running until the child is stopped. Then no process of this child is left.
    pub(crate) async fn run_child(self: Arc<Self>, child: Arc<Child>) {
        let mut crashes = 0u32;
        let mut successor = None;
        while successor.is_some() || !child.stop.is_cancelled() {
            let worker = match successor.take() {
                Some(worker) => worker,
                None => match self.start_worker(&child, false).await {
                    Some(worker) => worker,
                    None => continue,
                },
            };
            let mut renewals = worker.renewals.clone();
            let mut pause = Duration::ZERO;
            let mut start = None;
            match self.serve(&child, worker, &mut start).await {
                WorkerExit::Replaced(worker) => successor = Some(worker),
                WorkerExit::Deliberate => crashes = 0,
                WorkerExit::Crashed { uptime, had_jobs } => {
                    let settings = self.settings();
                    let backoff_max = Duration::from_millis(settings.backoff_max_ms);
                    let was_stable = uptime >= backoff_max.min(STABLE_UPTIME);
                    crashes = if was_stable {
                        0
                    } else {
                        crashes.saturating_add(1)
                    };
                    pause = pause_after(crashes, &settings);
                    if had_jobs {
                        // Lost jobs back off themselves, and calls must not wait for them.
                        pause = pause.min(STABLE_UPTIME);
                    }
                }
            }
            if child.stop.is_cancelled() {
                continue;
            }
            // The worker has ended before its successor was ready. Loading another one could take minutes.
            if let Some(start) = start {
                self.record_restart(&child, Duration::ZERO);
                successor = child.adopt(start).await;
                continue;
            }
            self.record_restart(&child, pause);
            if successor.is_none() {
                let idle_state = if pause.is_zero() {
                    IdleState::Waiting
                } else {
                    IdleState::BackingOff
                };
                child.status().set_idle(idle_state);
            }
            tokio::select! {
                () = child.stop.cancelled() => {}
                () = tokio::time::sleep(pause) => {}
                _ = renewals.changed() => {}
            }
        }
        child.status().set_idle(IdleState::Stopped);
    }

    pub(crate) fn record_restart(&self, child: &Child, pause: Duration) {
        self.meters.restarts.increment();
        let mut status = child.status();
        status.restarts = status.restarts.saturating_add(1);
        let (restarts, id) = (status.restarts, &status.worker_id);
        let problem = status.problem.as_ref();
        let reason = problem.map_or("replaced", |problem| &problem.reason);
        events::worker_restarted(&self.name, restarts, pause, id, reason);
    }

    /// Serve with a worker from its hello until it ends or a successor is ready. An unfinished start stays in `successor`.
    async fn serve(
        self: &Arc<Self>,
        child: &Arc<Child>,
        mut worker: Box<RunningWorker>,
        successor: &mut Option<SuccessorStart>,
    ) -> WorkerExit {
        worker.record_ready(child);
        let mut renewals = worker.renewals.clone();
        let mut is_retired = false;
        let kill_reason = loop {
            if is_retired && successor.is_none() {
                let (pool, child, replaced) = (
                    self.clone(),
                    child.clone(),
                    child.replaced.semaphore.clone(),
                );
                let requests = worker.renewals.clone();
                *successor = Some(Box::pin(async move {
                    let permit = replaced.acquire_owned().await.ok()?;
                    let is_renewal = requests.has_changed().unwrap_or(false);
                    Some((pool.start_worker(&child, is_renewal).await?, permit))
                }));
            }
            let connection = worker.connection.clone();
            tokio::select! {
                // Each round waits for requests through the current connection.
                end = self.watch_connection(child, &mut worker) => {
                    if let ControlFlow::Break(kill_reason) = end {
                        break kill_reason;
                    }
                }
                () = child.stop.cancelled() => {
                    // A successor would get calls, and end with the child.
                    *successor = None;
                    self.drain_and_end(child, worker, ExitReason::Stopped).await;
                    return WorkerExit::Deliberate;
                }
                _ = connection.drain_request.wait() => {
                    child.status().problem = None;
                    let is_loading = child.status().start.is_some();
                    let (pool, child) = (self.clone(), child.clone());
                    let drain = async move {
                        pool.drain_and_end(&child, worker, ExitReason::Drained).await;
                    };
                    // A successor needs its supervisor as soon as it is ready.
                    match is_loading {
                        true => self.spawn_task(drain),
                        false => {
                            *successor = None;
                            drain.await;
                        }
                    }
                    return WorkerExit::Deliberate;
                }
                // A request through `connection` would be lost if the worker connects again at this moment.
                Ok(()) = renewals.changed(), if !is_retired => {
                    self.record_recycling(&worker, *renewals.borrow());
                    is_retired = true;
                }
                &reason = connection.retire_reason.wait(), if !is_retired => {
                    self.record_recycling(&worker, reason);
                    is_retired = true;
                }
                next = async { successor.as_mut().expect("it is set").await },
                    if successor.is_some() =>
                {
                    *successor = None;
                    // If the start failed, the old worker continues.
                    if let Some((next, permit)) = next {
                        child.status().problem = None;
                        let (pool, child) = (self.clone(), child.clone());
                        self.spawn_task(async move {
                            pool.drain_and_end(&child, worker, ExitReason::Recycled).await;
                            child.replaced.release(permit);
                        });
                        return WorkerExit::Replaced(next);
                    }
                }
            }
        };
        // One that still waits for a permit would block the starts of other children.
        successor.take_if(|_| child.status().start.is_none());
        self.clean_up(child, worker, kill_reason).await
    }

    /// Wait until a worker has ended, or must be killed for the returned reason. Meanwhile it may connect again.
    async fn watch(&self, child: &Child, worker: &mut RunningWorker) -> Option<KillReason> {
        loop {
            if let ControlFlow::Break(reason) = self.watch_connection(child, worker).await {
                return reason;
            }
        }
    }

    /// Like [`Self::watch`], but also return when the worker's connection changes.
    async fn watch_connection(
        &self,
        child: &Child,
        worker: &mut RunningWorker,
    ) -> ControlFlow<Option<KillReason>> {
        let connection = worker.connection.clone();
        let deadline = worker.reconnect_deadline;
        tokio::select! {
            () = worker.process.exited() => return ControlFlow::Break(None),
            &reason = connection.kill_reason.wait() => return ControlFlow::Break(Some(reason)),
            () = connection.closed(), if deadline.is_none() => {
                if connection.drained() {
                    return ControlFlow::Break(None);
                }
                tracing::warn!(worker = worker.id(), pool = self.name, "worker reconnecting");
                let timeout = Duration::from_millis(connection.settings.reconnect_ms);
                worker.reconnect_deadline = Some(Instant::now() + timeout);
            }
            () = tokio::time::sleep_until(deadline.unwrap_or(worker.ready_at).into()),
                if deadline.is_some() => return ControlFlow::Break(None),
            Some(new) = worker.registration.connections.recv() => {
                tracing::info!(worker = worker.id(), pool = self.name, "worker reconnected");
                worker.reconnect_deadline = None;
                worker.connection = new;
                let mut status = child.status();
                // The status of a replaced worker's child describes its successor.
                if status.worker_id == worker.id() {
                    status.connection = Some(worker.connection.clone());
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn record_recycling(&self, worker: &RunningWorker, reason: RetireReason) {
        self.meters.recycled(reason);
        let (id, pool, reason) = (worker.id(), &self.name, reason.as_str());
        tracing::info!(worker = id, pool, reason, "replacing worker");
        let (_, calls_answered) = self.call_counts(worker);
        events::worker_recycled(pool, calls_answered, id, reason);
    }

    /// How many calls a worker runs, and how many it has answered.
    fn call_counts(&self, worker: &RunningWorker) -> (usize, u64) {
        let mut state = self.state();
        let worker = state.worker_mut(worker.connection.key);
        worker.map_or((0, 0), |worker| (worker.running(), worker.calls))
    }

    /// Clean up after a worker that has exited or must be killed.
    async fn clean_up(
        &self,
        child: &Child,
        mut worker: Box<RunningWorker>,
        kill_reason: Option<KillReason>,
    ) -> WorkerExit {
        let uptime = worker.ready_at.elapsed();
        let (calls_lost, _) = self.call_counts(&worker);
        let key = worker.connection.key;
        let had_jobs = self.state().worker_mut(key).is_some_and(|it| it.jobs > 0);
        if kill_reason.is_none() && worker.connection.drained() {
            self.wait_for_exit(&worker.process).await;
        }
        worker.process.record_exit();
        let (status, cause) = self.end_process(&mut worker, kill_reason).await;
        let drained = status.success() && worker.connection.drained();
        let output = worker.process.recent_output();
        let (reason, problem) = match kill_reason {
            _ if child.stop.is_cancelled() => (ExitReason::Stopped, None),
            Some(KillReason::Silent) => (
                ExitReason::Silent,
                Problem::kill(KillReason::Silent, output),
            ),
            Some(reason) => (ExitReason::Killed, Problem::kill(reason, output)),
            None if drained => (ExitReason::Drained, None),
            None => (ExitReason::Crashed, Some(Problem::crash(status, output))),
        };
        if let Some(problem) = problem.as_ref().filter(|_| had_jobs)
            && let Some(worker) = self.state().worker_mut(key)
        {
            worker.keep_output_of_jobs(&problem.log);
        }
        let problem = problem.map(Arc::new);
        child.status().problem.clone_from(&problem);
        let exit = match problem {
            Some(problem) if reason == ExitReason::Crashed => {
                let (id, pool) = (worker.id(), &self.name);
                tracing::warn!(worker = id, pool, "worker crashed: {problem}");
                events::worker_crash(pool, calls_lost, id, &problem.reason);
                self.record_crash(child, id, reason);
                WorkerExit::Crashed { uptime, had_jobs }
            }
            _ => WorkerExit::Deliberate,
        };
        self.remove_ended_worker(&worker, reason, &cause);
        exit
    }

    async fn drain_and_end(
        &self,
        child: &Child,
        mut worker: Box<RunningWorker>,
        reason: ExitReason,
    ) {
        tracing::info!(
            worker = worker.id(),
            pool = self.name,
            reason = reason.as_str(),
            "worker draining"
        );
        let timeout = self.drain_worker(worker.connection.key);
        let kill_reason = tokio::select! {
            kill_reason = async {
                let kill_reason = self.watch(child, &mut worker).await;
                if kill_reason.is_none() && worker.connection.drained() {
                    // After its goodbye, the worker cleans up its adapter.
                    self.wait_for_exit(&worker.process).await;
                }
                kill_reason
            } => kill_reason,
            () = self.wait_for_timeout(timeout) => Some(KillReason::Slow),
        };
        let (_, cause) = self.end_process(&mut worker, kill_reason).await;
        if kill_reason == Some(KillReason::Stuck) {
            let problem = Problem::kill(KillReason::Stuck, worker.process.recent_output());
            child.status().problem = problem.map(Arc::new);
        }
        self.remove_ended_worker(&worker, reason, &cause);
    }

    /// End the process of a worker. Returns its exit status, and why its remaining calls are lost.
    async fn end_process(
        &self,
        worker: &mut RunningWorker,
        kill_reason: Option<KillReason>,
    ) -> (ExitStatus, String) {
        let status = worker.process.end().await;
        worker.wait_for_reader().await;
        if kill_reason == Some(KillReason::Stuck) {
            let (worker, pool) = (worker.id(), &self.name);
            tracing::warn!(
                worker,
                pool,
                "worker killed: a cancelled call did not end; hint: to keep the worker, raise cancel_grace_ms"
            );
        }
        let cause = match kill_reason {
            Some(reason @ KillReason::Stuck) => {
                format!("{} within cancel_grace_ms", reason.as_str())
            }
            Some(reason) => reason.as_str().to_owned(),
            None => exit_with_stack(status, &worker.process.recent_output()),
        };
        let key = worker.connection.key;
        let calls = self.state().worker_mut(key).map(|it| it.call_names());
        if let Some(calls) = calls.filter(|calls| !calls.is_empty()) {
            let (worker, pool) = (worker.id(), &self.name);
            tracing::error!(worker, pool, calls, "worker died during calls: {cause}");
        }
        (status, cause)
    }

    /// Remove a worker from the pool. Its remaining calls fail, and `cause` tells their callers why.
    fn remove_ended_worker(&self, worker: &RunningWorker, reason: ExitReason, cause: &str) {
        self.meters.exit(reason);
        let (uptime, reason) = (worker.ready_at.elapsed(), reason.as_str());
        events::worker_terminated(&self.name, uptime, worker.id(), reason);
        let cause = format!("died during the call: {cause}");
        self.remove_worker(worker.connection.key, false, &cause);
        worker.connection.close();
    }

    /// Wait until a process that was asked to end has ended, at most for the pool's `drain_timeout_ms`.
    pub(crate) async fn wait_for_exit(&self, process: &Process) {
        tokio::select! {
            () = process.exited() => {}
            () = self.wait_for_timeout(self.drain_timeout()) => {}
        }
    }

    /// Wait until a worker had enough time to end. If the node stops, it has less.
    async fn wait_for_timeout(&self, timeout: Duration) {
        tokio::select! {
            () = tokio::time::sleep(timeout + DRAIN_MARGIN) => {}
            () = async {
                self.shared.stop.cancelled().await;
                tokio::time::sleep(self.drain_timeout() + DRAIN_MARGIN).await;
            } => {}
        }
    }

    /// Count a crash of a child. Too many crashes taint it.
    pub(crate) fn record_crash(&self, child: &Child, worker: &str, reason: ExitReason) {
        let settings = self.settings();
        let (pool, period) = (&self.name, Duration::from_millis(settings.taint_ms));
        let mut status = child.status();
        let is_tainted = status.record_crash(settings.taint_crashes, period, Instant::now());
        drop(status);
        if is_tainted {
            let place = child.index;
            tracing::warn!(pool, place, "place tainted: its workers crash repeatedly");
            events::worker_tainted(pool, period, worker, reason.as_str());
            self.meters.tainted();
        }
    }
}
