//! Lets an empty node join the cluster of the nodes in `node.join`, so that it needs no `snakepit cluster add`.

use std::sync::Arc;
use std::time::Duration;

use snakepit_client::{Client, ClientError, ClientOptions, Member};
use tokio_util::sync::CancellationToken;

use crate::services::Node;
use crate::services::cluster::own_member;

/// Pause between two attempts.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Time limit for the nodes to return their status, and for the leader to add this node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Ask to be added until this node has the data of a cluster. It never creates one.
pub(crate) async fn join_listed_cluster(node: Arc<Node>, stop: CancellationToken) {
    if node.replica.settings.node.join.trim().is_empty() {
        return;
    }
    let mut last_problem = String::new();
    let join = async {
        while node.replica.group.status().members.is_empty() {
            if let Err(error) = ask(&node).await
                && std::mem::replace(&mut last_problem, error.to_string()) != last_problem
            {
                tracing::warn!(%error, "cannot join the cluster in node.join yet");
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    };
    stop.run_until_cancelled(join).await;
}

async fn ask(node: &Node) -> Result<(), ClientError> {
    let settings = &node.replica.settings.node;
    let options = ClientOptions {
        access: settings.access()?,
        timeout: STATUS_TIMEOUT,
        ..ClientOptions::default()
    };
    let client = Client::new(settings.join_endpoints()?, options.clone())?;
    let mut nodes = Vec::new();
    for (endpoint, status) in client.status_all().await {
        let is_ours = |status: &snakepit_client::StatusResponse| {
            status.cluster_id == settings.cluster_id && !status.members.is_empty()
        };
        nodes.extend(status.ok().filter(is_ours).map(|status| (endpoint, status)));
    }
    // Old nodes may still run after a restore.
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
    let own = own_member(node);
    let is_expected = |member: &Member| {
        member.incarnation == own.incarnation && (member.voter || !member.change.is_empty())
    };
    if status.members.iter().any(is_expected) {
        return Ok(());
    }
    let cluster = Client::new([endpoint.clone()], options)?.with_timeout(CHANGE_TIMEOUT);
    let voter = Member { voter: true, ..own };
    let ids = cluster.change_nodes(vec![voter], Vec::new()).await?;
    tracing::info!(?ids, "the cluster has added this node");
    Ok(())
}
