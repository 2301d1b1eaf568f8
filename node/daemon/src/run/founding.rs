//! Creates the cluster that `[[member]]` lists, so that nodes with the same list need no `snakepit cluster init`.

use std::sync::Arc;
use std::time::Duration;

use snakepit_client::{Client, ClientError, ClientOptions, Endpoint};
use snakepit_config::Settings;
use tokio_util::sync::CancellationToken;

use crate::services::Node;

/// Time after which a log record says that nodes are still missing.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Create the cluster if this node has the lowest id in the list, as soon as all listed nodes respond. Does nothing if
/// one of them belongs to a cluster: nodes that have lost their disks must not outvote those that have the data.
pub(crate) async fn create_listed_cluster(node: Arc<Node>, stop: CancellationToken) {
    let settings = &node.replica.settings;
    let lowest = settings.members.iter().map(|member| member.id).min();
    if lowest != Some(settings.node.id) {
        return;
    }
    let client = match client(settings) {
        Ok(client) => client,
        Err(error) => {
            return tracing::error!(%error, "cannot bootstrap the cluster from [[member]]");
        }
    };
    while node.replica.group.status().members.is_empty() {
        match stop.run_until_cancelled(client.initialize_cluster()).await {
            None | Some(Ok(_)) => return,
            Some(Err(error @ (ClientError::Unavailable(_) | ClientError::Unknown(_)))) => {
                tracing::warn!(%error, "waiting for all nodes in [[member]] before bootstrapping the cluster");
            }
            Some(Err(error)) => {
                return tracing::error!(%error, "cannot bootstrap the cluster from [[member]]");
            }
        }
    }
}

/// A client of all listed nodes.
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
