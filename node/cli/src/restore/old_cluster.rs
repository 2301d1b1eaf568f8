//! Checks that the old cluster is down. Otherwise two clusters would continue the same data, and clients would write to
//! either of them.

use std::time::Duration;

use futures_util::future::join_all;
use snakepit_client::{Client, ClientOptions, Endpoint, StatusResponse};
use snakepit_node::config::Settings;
use snakepit_storage::restore::Source;

use crate::{Result, failed, note};

/// Time limit for the old nodes to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Refuse data directories if a node of their cluster still has a leader. A backup only gets a warning, because people
/// also restore it to try it out.
pub(super) async fn check(source: &Source, settings: &Settings, is_copy: bool) -> Result {
    let (is_backup, cluster_id) = (matches!(source, Source::Backup(_)), source.cluster_id());
    if is_backup && (is_copy || settings.node.cluster_id != cluster_id) {
        return Ok(());
    }
    let addresses = source.client_addresses();
    let endpoints = addresses.iter().filter_map(|address| address.parse().ok());
    let endpoints: Vec<Endpoint> = endpoints.collect();
    if endpoints.is_empty() {
        return Ok(());
    }
    let access = match settings.node.access() {
        // The new node key may not exist yet.
        Err(_) if is_backup => return Ok(()),
        access => access?,
    };
    let options = ClientOptions {
        access,
        attempt_timeout: RESPONSE_TIMEOUT,
        ..ClientOptions::default()
    };
    let client = Client::new(endpoints.clone(), options)?;
    let statuses = join_all(endpoints.iter().map(|endpoint| client.status_at(endpoint))).await;
    let has_leader =
        |status: &StatusResponse| status.cluster_id == cluster_id && status.leader_id != 0;
    let mut statuses = endpoints.iter().zip(statuses);
    let running = statuses.find(|(_, status)| status.as_ref().is_ok_and(has_leader));
    match running {
        None => Ok(()),
        Some((endpoint, _)) if is_backup => {
            note!(
                "warning: cluster {cluster_id} still runs at {endpoint}, and the restored one will replace it\nhint: stop its nodes before you start this one; for a test, restore with --copy instead"
            );
            Ok(())
        }
        Some((endpoint, _)) => Err(failed!(
            "cluster {cluster_id} still runs: the node at {endpoint} knows its leader"
        )
        .hint("stop all its nodes first; a running cluster replaces lost nodes with `snakepit cluster replace`")),
    }
}
