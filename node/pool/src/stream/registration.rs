//! Lets the workers that the node has started connect.

use std::sync::Arc;
use std::time::Instant;

use snakepit_proto::worker::Hello;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::child::Child;
use crate::connection::{Connection, Credentials};
use crate::old_packages::OldPackage;
use crate::pool::Pool;
use crate::pool::shared::{Arrival, ExpectedWorker, Shared};
use crate::settings::PoolSettings;
use crate::state::Worker;

/// Maximum number of new connections of one worker that its supervisor has not processed yet.
const CONNECTIONS_MAX: usize = 4;

/// Lets a worker connect. Dropping it makes the worker unknown.
pub(crate) struct Registration {
    shared: Arc<Shared>,
    pub(crate) worker_id: String,
    pub(crate) arrival: oneshot::Receiver<Result<Arrival, OldPackage>>,
    /// The later connections of the worker.
    pub(crate) connections: mpsc::Receiver<Arc<Connection>>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let worker = self.shared.expected_workers.lock().remove(&self.worker_id);
        if let Some(worker) = worker {
            let cause = "ended while it started";
            worker.pool.remove_worker(worker.key, false, cause);
        }
    }
}

impl Registration {
    pub(crate) fn new(
        pool: &Arc<Pool>,
        settings: Arc<PoolSettings>,
        credentials: Credentials,
        child: &Child,
    ) -> Self {
        let shared = pool.shared.clone();
        let worker_id = credentials.worker_id.clone();
        let (sender, connections) = mpsc::channel(CONNECTIONS_MAX);
        let (arrival_sender, arrival) = oneshot::channel();
        let worker = ExpectedWorker {
            credentials,
            pool: pool.clone(),
            settings,
            tainted_until: child.status().tainted_until(Instant::now()),
            is_quarantine: child.is_quarantine,
            connections: sender,
            key: shared.new_key(),
            arrival: Some(arrival_sender),
        };
        let mut workers = shared.expected_workers.lock();
        workers.insert(worker_id.clone(), worker);
        drop(workers);
        Self {
            shared,
            worker_id,
            arrival,
            connections,
        }
    }
}

impl Shared {
    /// Accept a worker that has sent its hello. A new one waits for its supervisor.
    pub(crate) async fn accept(
        &self,
        hello: Hello,
    ) -> Result<(Arc<Pool>, Arc<Connection>), Status> {
        let not_needed = || Status::unavailable("the worker is no longer needed");
        let (admitted, admission) = oneshot::channel();
        let (pool, connection) = {
            let mut workers = self.expected_workers.lock();
            let expected = workers.get_mut(&hello.worker_id).filter(|worker| {
                worker.credentials.matches(&hello) && worker.arrival.is_none() == hello.again
            });
            // A standby worker isn't expected, but must be told why it is refused too.
            if let Some(package) = OldPackage::of(&hello) {
                let status = package.status();
                if let Some(arrival) = expected.and_then(|it| it.arrival.take()) {
                    let _ = arrival.send(Err(package));
                }
                return Err(status);
            }
            let Some(expected) = expected else {
                return Err(Status::permission_denied(
                    "unknown worker; hint: only the node starts workers, other processes can offer tools on its client address",
                ));
            };
            let connection = Arc::new(Connection::new(expected.key, expected.settings.clone()));
            let pool = expected.pool.clone();
            let Some(arrival) = expected.arrival.take() else {
                let sent = expected.connections.try_send(connection.clone());
                sent.map_err(|_| not_needed())?;
                drop(workers);
                let now = Instant::now();
                let is_known =
                    pool.update(|state| state.resume_worker(&connection, &hello.held, now));
                pool.workers_changed();
                return is_known
                    .then_some((pool, connection))
                    .ok_or_else(not_needed);
            };
            let (tainted_until, is_quarantine) = (expected.tainted_until, expected.is_quarantine);
            drop(workers);
            let id = hello.worker_id.clone();
            let mut worker = Worker::new(connection.clone(), pool.kind, id, hello, Instant::now());
            (worker.tainted_until, worker.is_quarantine) = (tainted_until, is_quarantine);
            // If the start was aborted, this drops `admitted`.
            let _ = arrival.send(Ok(Arrival { worker, admitted }));
            (pool, connection)
        };
        admission.await.map_err(|_| not_needed())?;
        Ok((pool, connection))
    }
}
