//! One pool: its state behind a lock, its children, and the side effects of each change.

pub(crate) mod shared;
pub(crate) mod standby;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::shared::Shared;
use self::standby::{StandbyWorker, Supply};
use crate::child::{Child, ChildStatus};
use crate::connection::WorkerKey;
use crate::error::CallError;
use crate::events;
use crate::kind::PoolKind;
use crate::metrics::Meters;
use crate::problem::Problem;
use crate::process::zygote::Zygote;
use crate::reasons::RetireReason;
use crate::settings::PoolSettings;
use crate::state::{CallKey, State, Worker};
use crate::throttle::Throttle;

/// Time after the deadline to kill and reap processes and read their last output.
pub(crate) const STOP_MARGIN: Duration = Duration::from_secs(3);

pub(crate) struct Pool {
    pub(crate) name: String,
    pub(crate) kind: PoolKind,
    pub(crate) shared: Arc<Shared>,
    pub(crate) meters: Meters,
    state: Mutex<State>,
    /// The supervised workers.
    pub(crate) children: Mutex<Vec<Arc<Child>>>,
    /// Increases when the settings change in a way that needs new workers.
    pub(crate) generation: AtomicU64,
    /// Decides when a worker may start.
    pub(crate) throttle: Throttle,
    pub(crate) zygote: Zygote,
    /// Ready workers that the children take instead of starting new ones.
    pub(crate) standby: Mutex<Vec<StandbyWorker>>,
    /// Set while the pool may have no workers, with the problem if there is one; see [`Supply::Withheld`].
    withheld: Mutex<Option<Option<String>>>,
    /// Wakes the watchdog when calls wait at a worker.
    pub(crate) worker_queues: Notify,
    /// Notified when a job has freed capacity.
    pub(crate) job_left: Notify,
    /// The supervisors, and tasks that end replaced workers.
    pub(crate) tasks: Mutex<JoinSet<()>>,
    /// Stops the watchdog.
    pub(crate) stop: CancellationToken,
    created_at: Instant,
    /// Whether all workers have been ready at the same time.
    initialized: AtomicBool,
}

/// The key and the first timer of an admitted call.
pub(crate) struct Admitted {
    pub(crate) key: CallKey,
    pub(crate) wake_at: Instant,
}

impl Pool {
    /// A pool without workers, and its watchdog.
    pub(crate) fn new(settings: PoolSettings, shared: Arc<Shared>, kind: PoolKind) -> Arc<Self> {
        let pool = Arc::new(Self {
            name: settings.name.clone(),
            kind,
            shared,
            meters: Meters::new(&settings.name),
            children: Mutex::default(),
            generation: AtomicU64::new(1),
            throttle: Throttle::new(settings.start_batch),
            state: Mutex::new(State::new(Arc::new(settings), kind)),
            zygote: Zygote::default(),
            standby: Mutex::default(),
            withheld: Mutex::default(),
            worker_queues: Notify::new(),
            job_left: Notify::new(),
            tasks: Mutex::default(),
            stop: CancellationToken::new(),
            created_at: Instant::now(),
            initialized: AtomicBool::new(false),
        });
        tokio::spawn(pool.clone().run_watchdog());
        pool
    }

    /// The current settings. Do not call this while you hold the lock of the state.
    pub(crate) fn settings(&self) -> Arc<PoolSettings> {
        self.state().settings.clone()
    }

    /// Change the settings and the number of workers. If workers need a restart for this, they are replaced; each
    /// old worker continues until its successor is ready.
    pub(crate) fn set_settings(self: &Arc<Self>, settings: PoolSettings, supply: Option<Supply>) {
        let previous = self.settings();
        let (withheld, standby) = match supply {
            Some(Supply::Withheld(problem)) => (Some(problem), None),
            Some(Supply::Standby(standby)) => (None, Some(standby.0)),
            None => (None, None),
        };
        let was_withheld = std::mem::replace(&mut *self.withheld.lock(), withheld.clone());
        if *previous != settings {
            tracing::info!(pool = self.name, "pool settings changed");
        } else if standby.is_none() && was_withheld == withheld {
            return self.resize();
        }
        if previous.start_batch != settings.start_batch {
            self.throttle.set_batch(settings.start_batch);
        }
        let is_release = standby.is_some();
        let needs_new_workers = settings.needs_new_workers(&previous) || is_release;
        let mut waiting = self.standby.lock();
        waiting.retain(|it| !needs_new_workers && it.place < settings.size);
        waiting.extend(standby.into_iter().flatten());
        drop(waiting);
        self.state().settings = Arc::new(settings);
        if withheld.is_some() {
            // The old workers must get no successors.
            self.resize();
        }
        if needs_new_workers {
            self.generation.fetch_add(1, Ordering::Relaxed);
            self.prepare_renewal();
            for child in self.children.lock().iter() {
                // The leader has already decided that this rollout need not wait.
                if is_release {
                    child.replaced.make_room();
                }
                child.renewals.send_replace(RetireReason::Settings);
            }
        }
        if was_withheld.is_some() || withheld.is_some() {
            self.update(|state| state.set_start_failure(withheld.flatten()));
        }
        self.resize();
    }

    /// Replace the workers of matching children, so that they load current code. Returns the ids of the old workers.
    pub(crate) fn renew(&self, matches: impl Fn(&ChildStatus) -> bool) -> Vec<String> {
        let mut children = self.children.lock().clone();
        children.retain(|child| matches(&child.status()));
        if !children.is_empty() {
            self.prepare_renewal();
        }
        let renew = |child: &Arc<Child>| {
            child.renewals.send_replace(RetireReason::Asked);
            child.status().worker_id.clone()
        };
        children.iter().map(renew).collect()
    }

    /// Before new workers start with different settings or code: use a new zygote, and forget failed starts, because
    /// the next start may succeed. It begins at once, and calls wait for it.
    fn prepare_renewal(&self) {
        self.zygote.renew();
        self.throttle.clear();
        self.update(|state| state.set_start_failure(None));
    }

    /// Adjust the number of supervised workers to the settings, and start or stop the extra worker for suspect jobs.
    pub(crate) fn resize(self: &Arc<Self>) {
        let mut children = self.children.lock();
        let is_withheld = self.withheld.lock().is_some();
        let state = self.state();
        let (size, needs_quarantine) = match is_withheld {
            true => (0, false),
            false => (state.settings.size, state.needs_quarantine(Instant::now())),
        };
        drop(state);
        let start = |index, is_quarantine| {
            let child = Arc::new(Child::new(index, is_quarantine));
            self.spawn_task(self.clone().run_child(child.clone()));
            child
        };
        let quarantine = children.pop_if(|child| child.is_quarantine);
        for index in children.len()..size {
            children.push(start(index, false));
        }
        // While the remaining places load, a surplus one keeps serving. The watchdog stops it later.
        let is_serving = |child: &Arc<Child>| size > 0 && child.status().connection.is_some();
        let first_serving = children.iter().position(is_serving);
        let kept = first_serving.map_or(size, |index| size.max(index + 1));
        for child in children.drain(kept..) {
            child.stop.cancel();
        }
        if needs_quarantine {
            children.push(quarantine.unwrap_or_else(|| {
                tracing::warn!(
                    pool = self.name,
                    "starting an extra worker for jobs that may crash their worker"
                );
                // Adapters choose a GPU by the place, so it must be one of the usual ones.
                start(0, true)
            }));
        } else if let Some(child) = quarantine {
            child.stop.cancel();
        }
    }

    /// Run a background task of the pool. Also removes finished tasks.
    pub(crate) fn spawn_task(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }

    /// Lock the state. Use [`Self::update`] for changes that have effects.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Change the state. Then, without the lock, record metrics, answer callers and wake workers.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let jobs = state.job_count();
        let result = change(&mut state);
        let effects = std::mem::take(&mut state.effects);
        let (queued, running) = (state.queued(), state.running());
        let (has_prefetched, has_job_left) = (state.has_prefetched(), state.job_count() < jobs);
        drop(state);
        self.meters.queued.set(queued as f64);
        self.meters.running.set(running as f64);
        if has_prefetched {
            self.worker_queues.notify_one();
        }
        if has_job_left {
            self.job_left.notify_waiters();
        }
        self.meters.record(&effects);
        effects.apply();
        result
    }

    pub(crate) fn add_worker(&self, worker: Worker) {
        self.update(|state| state.add_worker(worker, Instant::now()));
        self.workers_changed();
        let size = self.settings().size;
        let is_complete = !self.kind.is_external() && self.ready() >= size;
        if is_complete && !self.initialized.swap(true, Ordering::Relaxed) {
            events::pool_initialized(&self.name, size, self.created_at.elapsed());
        }
    }

    /// A worker's connection or process has ended for good. Can be called more than once.
    pub(crate) fn remove_worker(&self, worker: WorkerKey, drained: bool, cause: &str) {
        self.update(|state| state.remove_worker(worker, drained, cause, Instant::now()));
        self.workers_changed();
    }

    /// Report a change of the workers that accept calls.
    pub(crate) fn workers_changed(&self) {
        self.meters.ready.set(self.ready() as f64);
        self.shared.changed.send_replace(());
    }

    /// How long a worker may take to end after its calls. If the node stops, this includes the calls.
    pub(crate) fn drain_timeout(&self) -> Duration {
        let timeout = self.settings().drain_timeout_ms;
        match self.shared.stop.deadline() {
            None => Duration::from_millis(timeout.into()),
            Some(deadline) => timeout
                .at_stop()
                .min(deadline.saturating_duration_since(Instant::now())),
        }
    }

    /// Ask a worker to finish its calls and disconnect. Returns how long it may take.
    pub(crate) fn drain_worker(&self, worker: WorkerKey) -> Duration {
        let mut timeout = self.drain_timeout();
        self.update(|state| {
            let now = Instant::now();
            if !self.shared.stop.is_cancelled() {
                timeout += state.time_for_calls(worker, now);
            }
            state.drain(worker, timeout.as_millis().max(1) as u64, now);
        });
        self.workers_changed();
        timeout
    }

    /// Ask all workers to finish their calls and disconnect.
    pub(crate) fn drain_workers(&self) {
        let workers: Vec<_> = self.state().workers.iter().map(Worker::key).collect();
        for worker in workers {
            self.drain_worker(worker);
        }
    }

    /// Number of workers that accept calls.
    pub(crate) fn ready(&self) -> usize {
        self.state().ready().count()
    }

    /// Whether the pool's tools are known, because a worker has ever been ready.
    pub(crate) fn has_started(&self) -> bool {
        let state = self.state();
        state.settings.size == 0 || state.started
    }

    /// The error for a call that waited until a deadline and did not get a worker. If there is no worker, it says why:
    /// that workers are loading, or why they don't start. A crash says nothing about the next worker.
    pub(crate) fn wait_error(&self, waited: Duration, deadline_passed: bool) -> CallError {
        let pool = self.name.clone();
        if self.state().workers.is_empty() {
            if let Some(error) = self.state().no_workers_error() {
                return error;
            }
            if self.kind == PoolKind::Fleet {
                return CallError::EmptyFleet {
                    pool,
                    deadline_passed,
                };
            }
            if let Some(elapsed) = self.start_elapsed() {
                return CallError::StillStarting {
                    pool,
                    elapsed,
                    deadline_passed,
                };
            }
            if let Some(problem) = self.throttle.problem() {
                let reason = problem.reason.clone();
                return CallError::NoWorkers { pool, reason };
            }
        }
        match deadline_passed {
            true => CallError::DeadlineExceeded { maybe: false },
            false => CallError::QueueTimeout { pool, waited },
        }
    }

    /// Why the last start failed, or why a child has no worker.
    pub(crate) fn problem(&self) -> Option<Arc<Problem>> {
        let child_problem = |child: &Arc<Child>| {
            let status = child.status();
            let problem = status.problem.clone();
            problem.filter(|_| status.connection.is_none())
        };
        if let Some(Some(reason)) = &*self.withheld.lock() {
            return Some(Arc::new(Problem::new(reason, String::new(), true)));
        }
        let start_problem = self.throttle.problem();
        start_problem.or_else(|| self.children.lock().iter().find_map(child_problem))
    }

    /// How long the oldest current start has taken so far.
    pub(crate) fn start_elapsed(&self) -> Option<Duration> {
        let now = Instant::now();
        let children = self.children.lock();
        let starts = children
            .iter()
            .map(|child| child.status().start_elapsed(now));
        starts.flatten().max()
    }

    pub(crate) fn has_several_calls(&self) -> bool {
        let state = self.state();
        state.running() + state.queued() > 1
    }

    /// Free slots minus waiting calls.
    pub(crate) fn room(&self) -> i64 {
        let state = self.state();
        match state.no_workers_error() {
            Some(_) => i64::MIN,
            None => state.free(Instant::now()) as i64 - state.queued() as i64,
        }
    }

    /// Let running calls finish, then end the workers. If the node stops, its deadline applies. Afterwards no worker
    /// process is left.
    pub(crate) async fn end(&self) {
        for child in self.children.lock().iter() {
            child.stop.cancel();
        }
        if self.kind == PoolKind::Fleet {
            self.drain_workers();
        }
        self.standby.lock().clear();
        let (name, workers) = (&self.name, self.state().workers.len());
        let started = Instant::now();
        events::cleanup_start(name, workers);
        let mut tasks = JoinSet::new();
        tokio::select! {
            () = self.join_tasks(&mut tasks) => {}
            deadline = self.shared.stop.cancelled() => {
                let limit = deadline.max(Instant::now()) + STOP_MARGIN;
                let _ = tokio::time::timeout_at(limit.into(), self.join_tasks(&mut tasks)).await;
            }
        }
        self.stop.cancel();
        if tasks.is_empty() {
            events::cleanup_success(name, workers, started.elapsed());
        } else {
            events::cleanup_timeout(name, tasks.len(), started.elapsed());
        }
        // An aborted task drops its process, which kills the process group.
        tasks.shutdown().await;
        std::mem::swap(&mut tasks, &mut *self.tasks.lock());
        tasks.shutdown().await;
        self.zygote.end().await;
    }

    /// Wait for all tasks, including those that begin meanwhile. If this is interrupted, `tasks` has the rest.
    async fn join_tasks(&self, tasks: &mut JoinSet<()>) {
        loop {
            while tasks.join_next().await.is_some() {}
            std::mem::swap(tasks, &mut *self.tasks.lock());
            if tasks.is_empty() {
                return;
            }
        }
    }
}
