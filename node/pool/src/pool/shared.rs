//! What all pools of a node use.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use snakepit_proto::worker::Hello;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::Pool;
use crate::appends::AppendService;
use crate::connection::{Connection, Credentials, WorkerKey};
use crate::old_packages::OldPackage;
use crate::process::spawn::Spawner;
use crate::settings::PoolSettings;
use crate::state::{FIRST_KEY, Worker};

pub(crate) struct Shared {
    pub(crate) node_id: u64,
    /// The path of the node's gRPC socket. Tools send their requests there.
    pub(crate) socket: PathBuf,
    pub(crate) spawner: Arc<Spawner>,
    /// The workers that may connect, by id. Each holds its pool, and the pool holds this map. Dropping the worker's
    /// `Registration` opens this ring.
    pub(crate) expected_workers: Mutex<HashMap<String, ExpectedWorker>>,
    /// The standby workers, by id.
    pub(crate) gates: Mutex<HashMap<String, GateEntry>>,
    /// The next key for a call or worker.
    next_key: AtomicU64,
    /// Set when the node stops, with the deadline of all workers.
    pub(crate) stop: Stop,
    /// Notifies when pools or workers join or leave.
    pub(crate) changed: watch::Sender<()>,
    /// Serves the appends of the node's own workers.
    pub(crate) append_service: OnceLock<Arc<dyn AppendService>>,
}

impl Shared {
    pub(crate) fn new(node_id: u64, socket: PathBuf, spawner: Arc<Spawner>) -> Self {
        Self {
            node_id,
            socket,
            spawner,
            expected_workers: Mutex::default(),
            gates: Mutex::default(),
            next_key: AtomicU64::new(FIRST_KEY),
            stop: Stop::default(),
            changed: watch::Sender::default(),
            append_service: OnceLock::new(),
        }
    }

    pub(crate) fn new_key(&self) -> u64 {
        self.next_key.fetch_add(1, Ordering::Relaxed)
    }
}

/// The side of a [`Gate`](crate::pool::standby::Gate) that connections see.
pub(crate) struct GateEntry {
    pub(crate) credentials: Credentials,
    pub(crate) hellos: mpsc::Sender<Hello>,
    pub(crate) opened: CancellationToken,
}

/// A worker that was started. It may connect with its token, and connect again if its stream breaks.
pub(crate) struct ExpectedWorker {
    pub(crate) credentials: Credentials,
    pub(crate) pool: Arc<Pool>,
    /// The settings with which it was started.
    pub(crate) settings: Arc<PoolSettings>,
    pub(crate) tainted_until: Option<Instant>,
    pub(crate) is_quarantine: bool,
    pub(crate) connections: mpsc::Sender<Arc<Connection>>,
    pub(crate) key: WorkerKey,
    /// None once it has connected.
    pub(crate) arrival: Option<oneshot::Sender<Result<Arrival, OldPackage>>>,
}

/// A worker that has sent its first hello. It gets calls only after [`Self::admit`], so aborting its start loses none.
pub(crate) struct Arrival {
    pub(crate) worker: Worker,
    pub(crate) admitted: oneshot::Sender<()>,
}

impl Arrival {
    pub(crate) fn admit(mut self, pool: &Pool) -> Arc<Connection> {
        // It sends no heartbeats while it waits.
        self.worker.last_message = Instant::now();
        let connection = self.worker.connection.clone();
        pool.add_worker(self.worker);
        let _ = self.admitted.send(());
        connection
    }
}

/// The request to stop all pools, with its deadline.
#[derive(Default)]
pub(crate) struct Stop(watch::Sender<Option<Instant>>);

impl Stop {
    pub(crate) fn cancel(&self, deadline: Instant) {
        self.0.send_replace(Some(deadline));
    }

    /// None if the pools are not stopped.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        *self.0.borrow()
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.deadline().is_some()
    }

    /// Wait for the request. Returns the deadline.
    pub(crate) async fn cancelled(&self) -> Instant {
        let mut requests = self.0.subscribe();
        loop {
            if let Some(deadline) = *requests.borrow_and_update() {
                return deadline;
            }
            // Fails only if the sender is dropped, which `self` owns.
            let _ = requests.changed().await;
        }
    }
}
