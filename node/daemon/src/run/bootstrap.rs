//! Brings an empty node into a cluster without an operator's command. It either bootstraps the cluster that
//! `[[member]]` lists, instead of `snakepit cluster init`, or joins the one in `node.join`, instead of `snakepit
//! cluster add`.

use std::sync::Arc;
use std::time::Duration;

use snakepit_client::{Client, ClientError, ClientOptions, Endpoint, Member};
use snakepit_config::Settings;

use crate::services::Node;
use crate::services::cluster::local_member;

/// How often to log that nodes are still missing.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Bootstraps the cluster once all listed nodes respond, if this node has the lowest id among them. Does nothing if any
/// of them already belongs to a cluster: nodes that have lost their disks must not outvote those that have the data.
pub(crate) async fn bootstrap_configured_cluster(node: Arc<Node>) {
    let settings = &node.replica.settings;
    let lowest = settings.members.iter().map(|member| member.id).min();
    if lowest != Some(settings.node.id) {
        return;
    }
    if let Err(error) = bootstrap(&node).await {
        tracing::error!(%error, "cannot bootstrap the cluster from [[member]]");
    }
}

async fn bootstrap(node: &Node) -> Result<(), ClientError> {
    let client = client(&node.replica.settings)?;
    while node.replica.group.status().members.is_empty() {
        match client.initialize_cluster().await {
            Err(error @ (ClientError::Unavailable(_) | ClientError::Unknown(_))) => {
                tracing::warn!(%error, "waiting for all nodes in [[member]] before bootstrapping the cluster");
            }
            result => return result.map(drop),
        }
    }
    Ok(())
}

/// A client for all listed nodes.
fn client(settings: &Settings) -> Result<Client, ClientError> {
    let endpoints = settings.members.iter().map(|member| member.client.parse());
    let endpoints = endpoints.collect::<Result<Vec<Endpoint>, _>>()?;
    let options = ClientOptions {
        access: settings.node.access()?,
        timeout: REPORT_INTERVAL,
        ..ClientOptions::default()
    };
    Client::new(endpoints, options)
}

/// The pause between attempts to join.
const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The timeouts for the nodes to report their status, and for the leader to add this node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Keeps asking the nodes in `node.join` to add this one, until it has a cluster's data. Never creates a cluster.
pub(crate) async fn join_configured_cluster(node: Arc<Node>) {
    if node.replica.settings.node.join.trim().is_empty() {
        return;
    }
    let mut last_problem = String::new();

    while node.replica.group.status().members.is_empty() {
        if let Err(error) = request_join(&node).await
            && std::mem::replace(&mut last_problem, error.to_string()) != last_problem
        {
            tracing::warn!(%error, "cannot join the cluster in node.join yet");
        }
        tokio::time::sleep(JOIN_RETRY_INTERVAL).await;
    }
}

async fn request_join(node: &Node) -> Result<(), ClientError> {
    let settings = &node.replica.settings.node;
    let options = ClientOptions {
        access: settings.access()?,
        timeout: STATUS_TIMEOUT,
        ..ClientOptions::default()
    };
    let client = Client::new(settings.join_endpoints()?, options.clone())?;
    let mut nodes = Vec::new();
    for (endpoint, status) in client.status_all().await {
        let is_in_our_cluster = |status: &snakepit_client::StatusResponse| {
            status.cluster_id == settings.cluster_id && !status.members.is_empty()
        };
        nodes.extend(
            status
                .ok()
                .filter(is_in_our_cluster)
                .map(|status| (endpoint, status)),
        );
    }
    // Nodes from before a restore may still be running, so ask the node with the newest history.
    let newest = nodes.iter().max_by_key(|(_, status)| {
        let rank = status.history.as_ref().map(|history| history.rank);
        (rank, status.leader_id != 0, status.applied_index)
    });
    let Some((endpoint, status)) = newest else {
        let reason = format!(
            "none of these nodes belongs to cluster {}",
            settings.cluster_id
        );
        return Err(ClientError::Unavailable(reason.into()));
    };
    let local = local_member(node);
    let is_already_added = |member: &Member| {
        let is_done = member.voter || !settings.vote || !member.change.is_empty();
        member.incarnation == local.incarnation && is_done
    };
    if status.members.iter().any(is_already_added) {
        return Ok(());
    }
    let cluster = Client::new([endpoint.clone()], options)?.with_timeout(CHANGE_TIMEOUT);
    let member = Member {
        voter: settings.vote,
        ..local
    };
    let ids = cluster.change_nodes(vec![member], Vec::new()).await?;
    tracing::info!(?ids, "the cluster has added this node");
    if settings.vote {
        tracing::info!(
            "it is a voter, so remove it from the cluster before you stop it for good; hint: give autoscaled nodes node.vote = false"
        );
    }
    Ok(())
}
