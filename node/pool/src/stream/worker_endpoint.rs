//! The worker protocol over gRPC, on the socket `SNAKEPIT_WORKER_SOCKET`. The package's own workers use the faster
//! [`frames`](super::frames). Workers that a pool starts with its own `command` may use either.

use std::sync::Arc;

use snakepit_proto::worker::FromWorker;
use snakepit_proto::worker::worker_service_server::{WorkerService, WorkerServiceServer};
use tonic::{Request, Response, Status, Streaming};

use crate::pool::shared::Shared;
use crate::pools::Pools;
use crate::settings::MESSAGE_BYTES_MAX;
use crate::stream::messages::{read_hello, read_messages};
use crate::stream::outgoing::Outgoing;

/// The gRPC service for the node's own workers.
#[derive(Clone)]
pub struct WorkerEndpoint {
    shared: Arc<Shared>,
}

impl Pools {
    /// The service for workers of this node, for the server on their socket.
    pub fn worker_service(&self) -> WorkerServiceServer<WorkerEndpoint> {
        let shared = self.inner.shared.clone();
        WorkerServiceServer::new(WorkerEndpoint { shared })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl WorkerService for WorkerEndpoint {
    type ConnectStream = Outgoing;

    async fn connect(
        &self,
        request: Request<Streaming<FromWorker>>,
    ) -> Result<Response<Outgoing>, Status> {
        let mut incoming = request.into_inner();
        let hello = read_hello(&mut incoming).await?;
        self.shared.wait_at_gate(&hello).await;
        let (pool, connection) = self.shared.accept(hello)?;
        let outgoing = Outgoing::new(pool.clone(), connection.clone());
        tokio::spawn(read_messages(incoming, pool, connection));
        Ok(Response::new(outgoing))
    }
}
