//! The service to which external workers connect. The stream has no request context, because it isn't one request.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use snakepit_pool::{Applicant, Outgoing, PoolKind};
use snakepit_proto::worker::FromWorker;
use snakepit_proto::worker::worker_service_server::WorkerService;
use tonic::{Request, Response, Status, Streaming};

use super::appends::SenderAppends;
use super::{Grpc, Node};
use crate::failure::unavailable;
use crate::gate::StreamToken;
use crate::listen::Remote;
use crate::request::VerifiedUser;
use crate::telemetry::access::Access;

impl WorkerService for Grpc {
    type ConnectStream = Outgoing;

    fn connect<'node, 'future>(
        &'node self,
        request: Request<Streaming<FromWorker>>,
    ) -> BoxFuture<'future, Result<Response<Outgoing>, Status>>
    where
        'node: 'future,
        Self: 'future,
    {
        Box::pin(connect(&self.0, request))
    }
}

async fn connect(
    node: &Arc<Node>,
    request: Request<Streaming<FromWorker>>,
) -> Result<Response<Outgoing>, Status> {
    let user = request.extensions().get::<Arc<VerifiedUser>>().cloned();
    let peer = Remote::address_in(request.extensions());
    let appends = SenderAppends {
        node: Arc::downgrade(node),
        user: user.clone(),
        token: request.extensions().get::<StreamToken>().cloned(),
        peer,
    };
    let user = user.as_ref().map(|user| user.name.as_str());
    let applicant = Applicant::read(request).await?;
    if applicant.kind() == PoolKind::Fleet {
        check_ready_for_fleets(node).await?;
    }
    let record = |status: &Status| {
        Access::at_gate(user.unwrap_or_default(), "Connect", peer).record_error(status);
    };
    let outgoing = node.pools.admit(applicant, user, Arc::new(appends));
    let bytes_max = node.replica.settings.limits.message_bytes_max;
    Ok(Response::new(
        outgoing
            .inspect_err(record)?
            .with_message_bytes_max(bytes_max),
    ))
}

/// A fleet's worker has only this stream, and exits if its pool is unknown. So a node that is behind sends it to another one.
async fn check_ready_for_fleets(node: &Node) -> Result<(), Status> {
    let id = node.replica.id();
    if !node.catalog.wants_fleet_workers() {
        return Err(unavailable(format!(
            "node {id} is paused, or cannot run jobs now"
        )));
    }
    let caught_up = node.catalog.catch_up().await;
    caught_up.map_err(|failure| unavailable(format!("node {id} is not ready: {failure}")))
}
