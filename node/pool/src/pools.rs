//! The public handle of all pools of a node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use parking_lot::{Mutex, RwLock};
use snakepit_proto::cluster::{ReadWorkerLogsResponse, WorkerLogCursor};
use snakepit_proto::worker::worker_service_server::WorkerServiceServer;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::appends::AppendService;
use crate::call::{CallContext, CallOutcome, ToolCall};
use crate::chunks::CallStream;
use crate::error::CallError;
use crate::kind::PoolKind;
use crate::old_packages::Refusals;
use crate::pool::shared::Shared;
use crate::pool::standby::Supply;
use crate::pool::{Pool, STOP_MARGIN};
use crate::process::orphans;
use crate::process::spawn::Spawner;
use crate::settings::{CREDITS_MAX, MESSAGE_BYTES_MAX, PoolSettings, STOP_GRACE_DEFAULT};
use crate::state::{CallKey, ResultSender, split_token};
use crate::stream::endpoints::{self, WorkerEndpoint};
use crate::stream::socket::listen_unix;

/// Maximum number of calls that wait for a tool that no pool offers yet.
pub(crate) const EARLY_CALLS_MAX: usize = 1_000;

/// All pools of a node. Cheap to clone.
///
/// Use [`Pools::drain_and_stop`] to stop. If the last clone is dropped instead, all workers are killed.
#[derive(Clone)]
pub struct Pools {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) shared: Arc<Shared>,
    /// The node's own pools, then fleets, then offers, each sorted by name.
    pools: RwLock<Arc<[Arc<Pool>]>>,
    /// Names of all pools of the cluster.
    pub(crate) reserved: Mutex<BTreeSet<String>>,
    /// Held while an external worker is admitted, so that two cannot pass a limit together.
    pub(crate) offer_admission: Mutex<()>,
    pub(crate) refusals: Mutex<Refusals>,
    /// Limits calls that wait for a tool that no pool offers yet.
    pub(crate) early_calls: Semaphore,
    /// Tasks that end the workers of removed pools.
    removals: Mutex<JoinSet<()>>,
    /// The removed pools. They exist until their calls have ended.
    removed_pools: Mutex<Vec<Weak<Pool>>>,
    /// Accepts the connections of workers.
    _frame_server: AbortOnDropHandle<()>,
}

/// Cancels a call when the caller drops its future.
struct CancelOnDrop<'a> {
    pool: &'a Arc<Pool>,
    key: CallKey,
    armed: bool,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if self.armed {
            self.pool.abandon(self.key);
        }
    }
}

impl Pools {
    /// Start the pools' workers. `socket` is the path where the node serves the requests of their tools. Install the
    /// metrics recorder, if any, before.
    ///
    /// Fails if a setting is invalid, or if a thread or socket cannot be created.
    pub fn start(settings: Vec<PoolSettings>, node_id: u64, socket: PathBuf) -> io::Result<Self> {
        let problems: Vec<_> = settings.iter().flat_map(PoolSettings::validate).collect();
        if !problems.is_empty() {
            let problems = problems.join("; ");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, problems));
        }
        let listener = listen_unix(&endpoints::frame_socket_path(&socket))?;
        let spawner = Spawner::start()?;
        tokio::spawn(orphans::run_cleanup(Arc::downgrade(&spawner)));
        let shared = Arc::new(Shared::new(node_id, socket, spawner));
        let frame_server = tokio::spawn(endpoints::serve_frames(listener, shared.clone()));
        let inner = Inner {
            shared,
            pools: RwLock::new(Arc::from([])),
            reserved: Mutex::default(),
            offer_admission: Mutex::default(),
            refusals: Mutex::default(),
            early_calls: Semaphore::new(EARLY_CALLS_MAX),
            removals: Mutex::default(),
            removed_pools: Mutex::default(),
            _frame_server: AbortOnDropHandle::new(frame_server),
        };
        let pools = Self {
            inner: Arc::new(inner),
        };
        pools.apply(settings);
        Ok(pools)
    }

    /// Tell the workers that start from now on where their node serves clients.
    pub fn set_client_address(&self, address: SocketAddr) {
        *self.inner.shared.spawner.client_address.lock() = Some(address);
    }

    /// Start new pools, update the settings of existing ones, and drain and remove all others, except offers.
    /// The settings must be valid and their names unique.
    pub fn apply(&self, wanted: Vec<PoolSettings>) {
        self.apply_with(wanted, BTreeMap::new());
    }

    /// Like [`Self::apply`], but some pools get their workers differently. `supplies` is by name.
    pub fn apply_with(&self, wanted: Vec<PoolSettings>, mut supplies: BTreeMap<String, Supply>) {
        if self.inner.shared.stop.is_cancelled() {
            return;
        }
        let by_name = |settings: PoolSettings| match settings.is_fleet() {
            true => (settings.name.clone(), settings.for_external_workers()),
            false => (settings.name.clone(), settings),
        };
        let mut wanted: BTreeMap<_, _> = wanted.into_iter().map(by_name).collect();
        self.update(|pools| {
            pools.retain(|pool| {
                if pool.kind == PoolKind::Offer {
                    return true;
                }
                // With another owner, it is another pool, and the old workers must leave.
                let has_same_owner = |it: &PoolSettings| it.served_by == pool.settings().served_by;
                let is_kept = wanted.get(&pool.name).is_some_and(has_same_owner);
                let Some(settings) = is_kept.then(|| wanted.remove(&pool.name)).flatten() else {
                    self.remove(pool.clone());
                    return false;
                };
                pool.set_settings(settings, supplies.remove(&pool.name));
                true
            });
            for settings in wanted.into_values() {
                tracing::info!(pool = settings.name, size = settings.size, "pool started");
                let kind = match settings.is_fleet() {
                    true => PoolKind::Fleet,
                    false => PoolKind::Managed,
                };
                let pool = Pool::new(settings.clone(), self.inner.shared.clone(), kind);
                pool.set_settings(settings, supplies.remove(&pool.name));
                pools.push(pool);
            }
        });
    }

    /// Reserve names for the cluster's pools. External processes that offer tools under one of them are drained.
    pub fn reserve(&self, names: BTreeSet<String>) {
        self.update(|pools| {
            pools.retain(|pool| {
                let is_kept = pool.kind != PoolKind::Offer || !names.contains(&pool.name);
                if !is_kept {
                    pool.drain_workers();
                    self.remove(pool.clone());
                }
                is_kept
            });
            *self.inner.reserved.lock() = names;
        });
    }

    /// Change the list of pools under a lock.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Vec<Arc<Pool>>) -> T) -> T {
        let mut current = self.inner.pools.write();
        let mut pools = current.to_vec();
        let result = change(&mut pools);
        pools.sort_by_cached_key(|pool| (Reverse(pool.kind), pool.name.clone()));
        *current = pools.into();
        drop(current);
        self.inner.shared.changed.send_replace(());
        result
    }

    fn remove(&self, pool: Arc<Pool>) {
        tracing::info!(pool = pool.name, "pool removed");
        pool.update(|state| state.close());
        let mut removed_pools = self.inner.removed_pools.lock();
        removed_pools.retain(|pool| pool.strong_count() > 0);
        removed_pools.push(Arc::downgrade(&pool));
        drop(removed_pools);
        let mut removals = self.inner.removals.lock();
        while removals.try_join_next().is_some() {}
        removals.spawn(async move { pool.end().await });
    }

    pub(crate) fn all(&self) -> Arc<[Arc<Pool>]> {
        self.inner.pools.read().clone()
    }

    /// The first result for a pool. Also asks removed pools that still have calls.
    pub(crate) fn find_in_any<T>(&self, find: impl Fn(&Arc<Pool>) -> Option<T>) -> Option<T> {
        self.all().iter().find_map(&find).or_else(|| {
            let removed_pools = self.inner.removed_pools.lock().clone();
            let mut removed_pools = removed_pools.iter().filter_map(Weak::upgrade);
            removed_pools.find_map(|pool| find(&pool))
        })
    }

    /// Run a tool and wait for its result. A Python exception is a result, not an error.
    ///
    /// Dropping the future cancels the call: it leaves the queue, an async tool is cancelled, and the worker of
    /// a sync tool is replaced after `cancel_grace_ms`.
    pub async fn call(&self, call: ToolCall) -> Result<CallOutcome, CallError> {
        let pool = &self.pool_for(&call).await?;
        let (reply, mut answer) = oneshot::channel();
        let job = call.job.clone();
        let admitted = pool.admit(call, ResultSender::Once(reply), None)?;
        let mut cancel_on_drop = CancelOnDrop {
            pool,
            key: admitted.key,
            armed: true,
        };
        let result = tokio::select! {
            biased;
            answer = &mut answer => answer,
            () = pool.enforce_timeouts(&admitted) => answer.await,
        };
        cancel_on_drop.armed = false;
        // The end of an attempt fences its appends, so it must not overtake them.
        if let Some(job) = job {
            job.appends.close();
            job.appends.wait().await;
        }
        // The pool answers every call. If it was dropped, the node stops.
        result.unwrap_or(Err(CallError::Draining))
    }

    /// Run a streaming tool. An error after admission, such as a queue timeout, is the last item. In a fleet, this
    /// returns only once the stream has a worker.
    pub async fn stream(&self, call: ToolCall) -> Result<CallStream, CallError> {
        let pool = self.pool_for(&call).await?;
        // The worker's credits limit the number of chunks. One slot more is for an error or the return value.
        let (reply, chunks) = mpsc::channel(CREDITS_MAX as usize + 1);
        let call_id = call.call_id.clone();
        // A fleet's workers move between nodes, so a queued stream must be able to follow them.
        let (on_assigned, assigned) = (pool.kind == PoolKind::Fleet)
            .then(oneshot::channel)
            .unzip();
        let admitted = pool.admit(call, ResultSender::Stream(reply), on_assigned)?;
        let mut stream = CallStream::new(pool, admitted, call_id, chunks);
        if let Some(assigned) = assigned
            && assigned.await.is_err()
        {
            let error = stream.next().await.and_then(Result::err);
            return Err(error.unwrap_or(CallError::Draining));
        }
        Ok(stream)
    }

    /// How long a new call of a quick tool would wait in a pool. None if the tool is not quick, or the wait is unknown.
    pub fn quick_wait(&self, pool: &str, tool: &str) -> Option<Duration> {
        self.find(pool)?.state().quick_wait(tool, Instant::now())
    }

    /// Whether a tool's calls may ignore their preferred workers in a pool, because that would gain them nothing.
    pub fn needs_no_affinity(&self, pool: &str, tool: &str) -> bool {
        self.find(pool)
            .is_some_and(|pool| pool.state().needs_no_affinity(tool))
    }

    /// Take back the links of a chain that wait at a worker. They fail with [`CallError::NoneFree`].
    pub fn recall_links(&self, chain: u64) {
        for pool in self.all().iter() {
            pool.update(|state| state.recall_links(chain));
        }
    }

    /// The running call of a token. Workers send the token with their state callbacks.
    pub fn context_of_token(&self, token: &str) -> Option<CallContext> {
        let (key, secret) = split_token(token)?;
        self.find_in_any(|pool| pool.state().context(key, secret))
    }

    /// The call of a token, if it was cancelled and its tool has not ended yet.
    pub fn cancelled_call_of_token(&self, token: &str) -> Option<CallContext> {
        let (key, secret) = split_token(token)?;
        self.find_in_any(|pool| pool.state().cancelled_context(key, secret))
    }

    /// Set the service for the appends of this node's own workers, before any job runs. Only the first service counts.
    pub fn serve_appends_with(&self, service: Arc<dyn AppendService>) {
        let _ = self.inner.shared.append_service.set(service);
    }

    /// The service for workers of this node, for the server on their socket.
    pub fn worker_service(&self) -> WorkerServiceServer<WorkerEndpoint> {
        let shared = self.inner.shared.clone();
        WorkerServiceServer::new(WorkerEndpoint { shared })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// The recent output of this node's workers, after a cursor.
    pub fn worker_logs(&self, after: WorkerLogCursor) -> ReadWorkerLogsResponse {
        let shared = &self.inner.shared;
        shared.spawner.output_log.read(shared.node_id, after)
    }

    /// The longest time that a pool gives its running calls when the node stops, but at least the default.
    pub fn stop_grace(&self) -> Duration {
        let removed = self.inner.removed_pools.lock().clone();
        let (all, removed) = (self.all(), removed.iter().filter_map(Weak::upgrade));
        let pools = all.iter().cloned().chain(removed);
        let graces = pools.map(|pool| pool.settings().drain_timeout_ms.at_stop());
        graces.fold(STOP_GRACE_DEFAULT, Duration::max)
    }

    /// Refuse waiting and new calls. Let running calls finish until the deadline or the end of their pool's
    /// grace period, whichever is earlier, then kill the workers. Afterwards no worker process is left.
    pub async fn drain_and_stop(&self, deadline: Instant) {
        self.inner.shared.stop.cancel(deadline);
        let mut ending = std::mem::take(&mut *self.inner.removals.lock());
        for pool in self.all().iter() {
            let pool = pool.clone();
            pool.update(|state| state.close());
            ending.spawn(async move { pool.end().await });
        }
        self.inner.shared.changed.send_replace(());
        let limit = deadline.max(Instant::now()) + 2 * STOP_MARGIN;
        while let Ok(Some(_)) = tokio::time::timeout_at(limit.into(), ending.join_next()).await {}
        ending.shutdown().await;
        let spawner = &self.inner.shared.spawner;
        orphans::kill_all(spawner);
        spawner.guard.lock().end();
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Without drain_and_stop: aborting the tasks drops their processes, which kills them.
        for pool in self.pools.get_mut().iter() {
            pool.stop.cancel();
            pool.tasks.lock().abort_all();
        }
    }
}
