//! Starts [standby workers](crate::pool::standby), and follows how they replace the workers of a pool.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::connection::Credentials;
use crate::old_packages::OldPackage;
use crate::pool::Pool;
use crate::pool::shared::{GateEntry, Shared};
use crate::pool::standby::{Gate, Standby, StandbyWorker, StartFailure};
use crate::pools::Pools;
use crate::problem::Problem;
use crate::process::zygote::Zygote;
use crate::settings::PoolSettings;

impl Shared {
    async fn start_standby_worker(
        self: &Arc<Self>,
        zygote: &Zygote,
        settings: &Arc<PoolSettings>,
        place: usize,
    ) -> Result<StandbyWorker, Problem> {
        let credentials = Credentials::new(&settings.name, self.node_id, place);
        let (hellos, mut received) = mpsc::channel(1);
        let entry = GateEntry {
            credentials: credentials.clone(),
            hellos,
            opened: CancellationToken::new(),
        };
        self.gates
            .lock()
            .insert(credentials.worker_id.clone(), entry);
        let gate = Gate {
            shared: self.clone(),
            credentials,
        };
        let mut variables = self.variables(settings, &gate.credentials, place);
        variables.push(("SNAKEPIT_WORKER_STANDBY", "1".to_owned()));
        let spawned = self.spawn(zygote, settings, &gate.credentials, variables);
        let mut process = spawned.await?;
        let timeout = Duration::from_millis(settings.start_timeout_ms);
        let hello = tokio::select! {
            hello = received.recv() => hello,
            () = process.exited() => None,
            () = tokio::time::sleep(timeout) => {
                process.end().await;
                return Err(Problem::start_timeout(timeout, process.recent_output()));
            }
        };
        let Some(hello) = hello else {
            let status = process.end().await;
            return Err(Problem::start_failure(status, process.recent_output()));
        };
        if let Some(package) = OldPackage::of(&hello) {
            // This lets the node answer the hello.
            drop(gate);
            return Err(package.end_worker(process).await);
        }
        Ok(StandbyWorker {
            place,
            settings: settings.clone(),
            process,
            gate,
            tools: hello.tools,
        })
    }
}

impl Pools {
    /// Start standby workers with valid settings. `on_ready` is called for each one that is ready.
    pub async fn start_standby(
        &self,
        settings: PoolSettings,
        on_ready: impl Fn() + Sync,
    ) -> Result<Standby, StartFailure> {
        let (settings, zygote) = (Arc::new(settings), Zygote::default());
        let shared = &self.inner.shared;
        let starts = stream::iter(0..settings.size)
            .map(|place| shared.start_standby_worker(&zygote, &settings, place))
            .buffer_unordered(settings.start_batch)
            .inspect_ok(|_| on_ready());
        let workers = starts.try_collect().await;
        zygote.end().await;
        Ok(Standby(workers?))
    }

    /// Whether all workers of a pool can be replaced now. Each place keeps only a few replaced workers that still finish
    /// their calls, and a few more for rollbacks.
    pub fn can_replace(&self, pool: &str, is_rollback: bool) -> bool {
        self.find(pool).is_none_or(|pool| {
            let children = pool.children.lock();
            children.iter().all(|it| it.replaced.has_room(is_rollback))
        })
    }

    /// How many places of a pool have a worker with its latest settings. `None` while older workers still accept calls.
    pub fn up_to_date(&self, pool: &str) -> Option<usize> {
        let pool = self.find(pool)?;
        let generation = pool.generation.load(std::sync::atomic::Ordering::Relaxed);
        let children = pool.children.lock().clone();
        let current = children.iter().filter(|child| {
            let status = child.status();
            !child.is_quarantine && status.connection.is_some() && status.generation == generation
        });
        Some(current.count()).filter(|count| *count >= pool.ready())
    }

    /// The values of an environment variable in the settings of all workers, including those that finish their calls.
    pub fn variable_values(&self, name: &str) -> BTreeSet<String> {
        let workers = self.inner.shared.expected_workers.lock();
        let values = workers.values().filter_map(|it| it.settings.env.get(name));
        values.cloned().collect()
    }
}

impl Pool {
    /// The standby worker for a place, if it has the current settings.
    pub(crate) fn take_standby(&self, place: usize) -> Option<StandbyWorker> {
        let settings = self.settings();
        let fits = |worker: &StandbyWorker| {
            worker.place == place && !settings.needs_new_workers(&worker.settings)
        };
        let mut workers = self.standby.lock();
        let index = workers.iter().position(fits)?;
        Some(workers.swap_remove(index))
    }
}
