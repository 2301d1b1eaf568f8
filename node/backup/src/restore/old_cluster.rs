//! Checks that the old cluster is down. Otherwise two clusters would continue the same data, or the restored one would stop
//! a healthy one.

use std::time::Duration;

use futures_util::future::join_all;
use snakepit_client::{Client, ClientOptions, Endpoint, StatusResponse};
use snakepit_config::Settings;
use snakepit_evidence::source::last_index;
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::restore::{Purpose, RestoreSource};

/// Time limit for the old nodes to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Refuse data directories if a node of their cluster still has a leader. People also restore a backup to try it out, so
/// then the restored cluster only replaces nothing. Returns what it is for.
pub(super) async fn check(
    source: &RestoreSource,
    settings: &Settings,
    purpose: Purpose,
    notes: Notes,
) -> Result<Purpose> {
    let (is_backup, cluster_id) = (
        matches!(source, RestoreSource::Backup(_)),
        source.cluster_id(),
    );
    let replaces = purpose == Purpose::Replace && settings.node.cluster_id == cluster_id;
    if purpose == Purpose::Copy || (is_backup && !replaces) {
        return Ok(purpose);
    }
    let mut addresses = source.client_addresses();
    if addresses.is_empty() && is_backup {
        tell!(
            notes,
            "warning: this backup does not list the old nodes; any that are still running will stop when they contact the restored node\nhint: if only one node is lost, replace it instead"
        );
    }
    addresses.extend(settings.members.iter().map(|member| member.client.clone()));
    let joined = settings.node.join.split(',');
    addresses.extend(joined.map(|address| address.trim().to_owned()));
    let endpoints = addresses.iter().filter_map(|address| address.parse().ok());
    let endpoints: Vec<Endpoint> = endpoints.collect();
    let access = match settings.node.access() {
        _ if endpoints.is_empty() => return Ok(purpose),
        // The new node key may not exist yet.
        Err(_) if is_backup => return Ok(purpose),
        access => access?,
    };
    let options = ClientOptions {
        access,
        timeout: RESPONSE_TIMEOUT,
        ..ClientOptions::default()
    };
    let client = Client::new(endpoints.clone(), options)?;
    let line = source
        .history()
        .map_err(Error::failed)?
        .map(|history| history.line);
    // A cluster that was founded again after the loss is not in danger.
    let is_related = |status: &StatusResponse| match &status.history {
        Some(history) => Some(&history.line) == line.as_ref(),
        None => status.position > 0,
    };
    let runs = endpoints.iter().map(async |endpoint| {
        let status = client.status_at(endpoint).await.ok()?;
        if status.cluster_id != cluster_id || status.leader_id == 0 {
            return None;
        }
        if is_backup {
            // A leader keeps its role without a majority.
            let node = client.at(endpoint).ok().filter(|_| is_related(&status))?;
            last_index(&node).await.ok()?;
        }
        Some(endpoint)
    });
    match join_all(runs).await.into_iter().flatten().next() {
        None => Ok(purpose),
        Some(endpoint) if is_backup => {
            tell!(notes, "warning: cluster {cluster_id} is still running at {endpoint}, so the restored one does not replace it\nhint: to replace it, stop all its nodes and restore again; to replace lost nodes of a running cluster, use `snakepit cluster replace`");
            Ok(Purpose::Beside)
        }
        Some(endpoint) => Err(failed!("cluster {cluster_id} is still running: the node at {endpoint} reports a leader")
            .hint("stop all its nodes first; to replace lost nodes of a running cluster, use `snakepit cluster replace`")),
    }
}
