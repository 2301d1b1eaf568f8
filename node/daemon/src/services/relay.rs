//! Forwards operator requests to another node, authenticated with the node key. Clients can't always reach that node
//! themselves: an empty node knows no users, and a proxy may hide the leader.

use std::time::Duration;

use snakepit_client::{Client, ClientError, ClientOptions};
use snakepit_proto::cluster::*;
use snakepit_raft::ProposeError;
use tokio::time::Instant;

use crate::failure::Failure;
use crate::services::{Reply, Scope};

/// The timeout for fetching another node's status or worker output.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A client for the node at `address` that acts on the caller's behalf.
fn client(scope: &Scope, address: &str, timeout: Duration) -> Result<Client, Failure> {
    let options = ClientOptions {
        access: scope.node.replica.settings.node.access()?,
        principal: scope.context.origin.principal.name.clone(),
        timeout,
        ..ClientOptions::default()
    };
    Ok(Client::new([address.parse()?], options)?)
}

/// A client for the leader, unless this node leads or the request has already been forwarded once.
pub(super) fn leader_client(scope: &Scope, is_forwarded: bool) -> Result<Option<Client>, Failure> {
    let status = scope.node.replica.group.status();
    let remote_leader = status
        .leader
        .filter(|id| *id != status.node_id && !is_forwarded);
    let address = remote_leader.and_then(|leader| status.address_of(leader));
    let timeout = (scope.context.deadline).saturating_duration_since(Instant::now());
    let leader = address.map(|address| client(scope, &address.client, timeout));
    leader.transpose()
}

async fn status_at(scope: &Scope, address: &str) -> Reply<StatusResponse> {
    let client = client(scope, address, STATUS_TIMEOUT)?;
    let status = client.status_at(&client.endpoint()).await;
    let status = status.map_err(|error| {
        Failure::Refused(format!(
            "the cluster gets no answer from {address}: {}",
            error.message()
        ))
    })?;
    let relayed = true;
    Ok((0, StatusResponse { relayed, ..status }))
}

/// A member's client address.
fn member_address(scope: &Scope, id: u64) -> Result<String, Failure> {
    let status = scope.node.replica.group.status();
    let not_member_error = || {
        Failure::Invalid(format!(
            "node {id} is not a member; hint: see `snakepit cluster status`"
        ))
    };
    Ok(status
        .address_of(id)
        .ok_or_else(not_member_error)?
        .client
        .clone())
}

/// The status of whichever node answers at a member's address.
pub(super) async fn member_status(scope: &Scope, id: u64) -> Reply<StatusResponse> {
    status_at(scope, &member_address(scope, id)?).await
}

/// Recent output from a member's workers.
pub(super) async fn worker_logs(
    scope: &Scope,
    id: u64,
    after: WorkerLogCursor,
) -> Reply<ReadWorkerLogsResponse> {
    let address = member_address(scope, id)?;
    let client = client(scope, &address, STATUS_TIMEOUT)?;
    let problem = match client.worker_logs(0, after).await {
        Ok(logs) if logs.node_id == id => return Ok((0, logs)),
        Ok(logs) => format!("node {} has its address, {address}", logs.node_id),
        Err(error) => format!("it is unreachable: {}", error.message()),
    };
    Err(Failure::Refused(problem))
}

pub(super) async fn describe_node(
    scope: Scope,
    request: DescribeNodeRequest,
) -> Reply<StatusResponse> {
    status_at(&scope, &request.client_address).await
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let message = error.message().to_owned();
        match error {
            ClientError::Invalid(_) => Self::Invalid(message),
            ClientError::Unavailable(_) => Self::Unavailable(message),
            _ if error.maybe_done() => Self::Propose(ProposeError::Unknown(message)),
            _ => Self::Refused(message),
        }
    }
}
