//! Operator requests that create a cluster or change its membership.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use snakepit_config::is_address;
use snakepit_proto::cluster::*;
use snakepit_raft::{MembershipError, Newcomer, ProposeError};
use snakepit_storage::NodeAddress;

use super::relay;
use crate::failure::Failure;
use crate::services::{Node, Reply, Scope};

/// How long a new cluster may take to elect a leader, and how often to check.
const FIRST_LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) async fn initialize(
    scope: Scope,
    request: InitializeRequest,
) -> Reply<InitializeResponse> {
    let members = request.members.into_iter().map(parse_member);
    let members = members.collect::<Result<_, _>>()?;
    create_cluster(&scope.node, members).await?;
    Ok((0, InitializeResponse {}))
}

/// Creates a cluster and waits for its first leader. If it already exists with these members, this only updates their
/// addresses and waits.
async fn create_cluster(node: &Node, members: BTreeMap<u64, NodeAddress>) -> Result<(), Failure> {
    let group = &node.replica.group;
    match group.initialize(members.clone()).await {
        Ok(()) => tracing::info!(nodes = ?members.keys(), "a new cluster was created"),
        Err(MembershipError::Begun) if group.find_members(&members) => {}
        Err(error) => return Err(error.into()),
    }
    let election = async {
        while group.status().leader.is_none() {
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
        }
    };
    let result = tokio::time::timeout(FIRST_LEADER_TIMEOUT, election).await;
    result.map_err(|_| {
        Failure::Unavailable(
            "the cluster was created, but too few of its nodes respond to form a quorum; hint: start the other nodes".into(),
        )
    })
}

pub(crate) async fn change_nodes(
    scope: Scope,
    request: ChangeNodesRequest,
) -> Reply<ChangeNodesResponse> {
    if let Some(leader) = relay::leader_client(&scope, request.forwarded)? {
        return Ok((0, leader.forward_change(request).await?));
    }
    let newcomers = request
        .put
        .into_iter()
        .map(|node| validate_newcomer(&scope, node));
    let newcomers = newcomers.collect::<Result<Vec<_>, Failure>>()?;
    let remove = request.remove.into_iter().collect();
    let (group, context) = (&scope.node.replica.group, &scope.context);
    let origin = (*context.origin).clone();
    let node_ids = group
        .admit(origin, &newcomers, remove, context.deadline)
        .await?;
    Ok((0, ChangeNodesResponse { node_ids }))
}

/// Validates a node that is to be added or updated.
fn validate_newcomer(scope: &Scope, member: Member) -> Result<Newcomer, Failure> {
    let version = scope.node.replica.machine_version();
    if member.machine_version < version {
        return Err(Failure::Refused(format!(
            "node {} runs an earlier release, which does not support version {version} of the state machine; \
             hint: install the same release as on the other nodes",
            member.node_id
        )));
    }
    let (voter, takes_any_id) = (member.voter, member.takes_any_id);
    let (id, address) = parse_member(member)?;
    Ok(Newcomer {
        id,
        address,
        voter,
        takes_any_id,
    })
}

/// Gives a new node the ids and keys that it needs to join.
pub(crate) async fn join(scope: Scope, _: JoinRequest) -> Reply<JoinResponse> {
    let replica = &scope.node.replica;
    let settings = &replica.settings;
    let node_key = read_key_file(&settings.node.key).await?;
    if node_key.is_empty() {
        return Err(Failure::Refused(
            "this cluster has no node key, so other machines cannot join it safely; hint: create one with `snakepit cluster keygen`, copy it to all nodes, and set node.key there".into(),
        ));
    }
    let response = JoinResponse {
        cluster_id: settings.node.cluster_id.clone(),
        node_id: replica.group.new_id(),
        node_key,
        signing_key: read_key_file(&settings.audit.signing_key).await?,
    };
    Ok((0, response))
}

/// Reads a key file. Returns an empty string if no path is set.
async fn read_key_file(path: &Path) -> Result<String, Failure> {
    match path.as_os_str().is_empty() {
        true => Ok(String::new()),
        false => Ok(snakepit_proto::text::read_from(
            &*tokio::fs::read(path).await?,
        )?),
    }
}

pub(crate) async fn replace_node(
    scope: Scope,
    request: ReplaceNodeRequest,
) -> Reply<ReplaceNodeResponse> {
    if let Some(leader) = relay::leader_client(&scope, request.forwarded)? {
        return Ok((0, leader.forward_replacement(request).await?));
    }
    let missing_field_error =
        || Failure::Invalid("the field `by` is missing; hint: name the new node".into());
    let newcomer = request.by.ok_or_else(missing_field_error)?;
    let newcomer = validate_newcomer(&scope, newcomer)?;
    let (group, context) = (&scope.node.replica.group, &scope.context);
    let origin = (*context.origin).clone();
    let replacement = group.replace_member(origin, request.lost, &newcomer, context.deadline);
    let node_id = replacement.await?;
    Ok((0, ReplaceNodeResponse { node_id }))
}

/// Converts a member to its message.
pub(super) fn to_message(id: u64, address: NodeAddress) -> Member {
    Member {
        node_id: id,
        client_address: address.client,
        peer_address: address.peer,
        http_address: address.http,
        incarnation: address.incarnation,
        ..Default::default()
    }
}

/// Validates a member from a request, and returns its id and addresses.
fn parse_member(member: Member) -> Result<(u64, NodeAddress), Failure> {
    let id = member.node_id;
    let address = NodeAddress {
        incarnation: member.incarnation,
        client: member.client_address,
        peer: member.peer_address,
        http: member.http_address,
    };
    let addresses = [&address.client, &address.peer, &address.http];
    let has_addresses = addresses.iter().all(|address| is_address(address));
    if id == 0 || address.incarnation.is_empty() || !has_addresses {
        return Err(Failure::Invalid(format!(
            "the addresses of node {id} are incomplete; hint: set its listen or advertise addresses, with a port that is not 0"
        )));
    }
    Ok((id, address))
}

impl From<MembershipError> for Failure {
    fn from(error: MembershipError) -> Self {
        match &error {
            MembershipError::NotLeader { .. } => Self::Unavailable(error.to_string()),
            // The change is still in progress, so the caller may retry.
            MembershipError::Interrupted(_) | MembershipError::NotCaughtUp(_) => {
                Self::Propose(ProposeError::Unknown(error.to_string()))
            }
            _ => Self::Refused(error.to_string()),
        }
    }
}
