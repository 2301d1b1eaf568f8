//! Opens the logs to verify: those of running nodes, of stopped nodes and of backups.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_bucket::{is_backup, open_backup};
use snakepit_client::{Client, Consistency, is_member};
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::loss;
use snakepit_storage::restore::StoppedNodes;
use snakepit_storage::tree::empty_root;

use super::{NodeLog, NodeState, events_between};
use crate::source::{self, LogSource};

/// Time within which a node must respond to a first short request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time within which a node must get the latest writes. After that, it is verified as far as it is.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Running nodes: those of the client if the user has named them, or else all members. Each node is in the
/// result once, although several endpoints may lead to it. A tunnel or a proxy stands for all members, because the user
/// cannot name those behind it. Each node's state includes all writes that were acknowledged before, or else it gets a fault.
pub async fn running_nodes(
    client: &Client,
    are_named: bool,
    has_checkpoint: bool,
    notes: Notes,
) -> Result<Vec<NodeLog>> {
    let members = match client.status().await {
        Ok(status) => status.members,
        Err(error) if !are_named => return Err(error.into()),
        Err(_) => Vec::new(),
    };
    let count = members.len();
    let uses_all = !are_named && count > 0;
    let mut members = client.locate(members).await;
    members.retain(|(_, reached)| match reached {
        Ok(reached) => uses_all || reached.client.is_relayed(),
        Err(_) => uses_all,
    });
    let mut clients: Vec<(String, Result<Client>)> = Vec::new();
    for endpoint in client.endpoints().iter().filter(|_| !uses_all) {
        // A proxy may send each request to another node, so its members are read by their ids.
        let is_proxy = |status| members.iter().any(|(member, _)| is_member(&status, member));
        if members.is_empty() || !client.status_at(endpoint).await.is_ok_and(is_proxy) {
            clients.push((endpoint.to_string(), Ok(client.at(endpoint)?)));
        }
    }
    for (member, reached) in members {
        let reached = reached.map_err(|error| Error::unavailable(error.message()));
        clients.push((member.client_address, reached.map(|node| node.client)));
    }
    // A node may lack the last events of the checkpoint for a moment.
    let at_least_index = match has_checkpoint {
        true => source::last_index(client).await.unwrap_or(0),
        false => 0,
    };
    let requests = clients.into_iter().map(|(name, client)| async move {
        let node = async { running_node(client?, at_least_index).await };
        node.await.unwrap_or_else(|error: Error| NodeLog {
            name,
            fault: Some(error),
            ..Default::default()
        })
    });
    let mut nodes = join_all(requests).await;
    let mut ids = BTreeSet::new();
    nodes.retain(|node| node.id == 0 || ids.insert(node.id));
    if ids.is_empty() {
        let fault = nodes.into_iter().find_map(|node| node.fault);
        let reason = fault.map_or(String::new(), |fault| format!(": {}", fault.message));
        return Err(Error::unavailable(format!("no node answers{reason}")).hint(
            "pass running nodes with --endpoints, or directories of stopped nodes with --dir",
        ));
    }
    if nodes.len() < count {
        let verified = nodes.len();
        tell!(
            notes,
            "verifying only {verified} of {count} nodes, because --endpoints does not list the others"
        );
    }
    mark_uncovered(&mut nodes);
    Ok(nodes)
}

/// Mark the nodes on which the verification may miss acknowledged writes.
fn mark_uncovered(nodes: &mut [NodeLog]) {
    let acknowledged = nodes.iter().filter_map(|node| node.confirmed_index).min();
    let last = nodes.iter().map(|node| node.state.position).max();
    let last = last.unwrap_or(0);
    for node in nodes {
        let position = node.state.position;
        let problem = match acknowledged {
            None => "no leader has confirmed that the node has all acknowledged writes".to_owned(),
            Some(index) if node.applied_index < index && position < last => {
                format!(
                    "the node is behind, so only {position} of {last} events are verified on it"
                )
            }
            Some(_) => continue,
        };
        node.loss.get_or_insert(Error::unavailable(problem));
    }
}

async fn running_node(client: Client, at_least_index: u64) -> Result<NodeLog> {
    // Computing the digest takes long. The short status request finds out quickly whether the node is reachable.
    let status = client.with_timeout_at_most(PROBE_TIMEOUT).status().await?;
    // After a linearizable read, the node has applied every acknowledged write.
    let reader = client.with_timeout_at_most(CATCH_UP_TIMEOUT);
    let reader = reader.with_consistency(Consistency::Linearizable);
    let confirmed_index = source::last_index(&reader).await.ok();
    let digest = client.digest(at_least_index).await?;
    let position = digest.position;
    let root = match position {
        // The size 0 would ask for all events, including those since the digest.
        0 => empty_root().to_vec(),
        size => client.checkpoint(size).await?.root.to_vec(),
    };
    let name = format!("{} ({})", digest.node_id, client.endpoint());
    let source = LogSource::Cluster(client);
    Ok(NodeLog {
        id: digest.node_id,
        name,
        state: NodeState {
            position,
            chain_head: digest.chain_head.to_vec(),
            root,
            rows_digest: digest.rows_digest.to_vec(),
            rows: digest.rows,
        },
        early_events: Some(events_between(&source, 1, position)?),
        source: Some(source),
        applied_index: digest.applied_index,
        confirmed_index,
        loss: status.diverged_nodes.first().copied().map(diverged_node),
        ..Default::default()
    })
}

/// The error about a member with commits that the others have lost.
pub fn diverged_node(node: u64) -> Error {
    failed!("node {node} is out of service, because it has committed writes that the other nodes have lost").hint(format!(
        "keep its data directory; to keep these writes and drop what the others have accepted since, stop all nodes and \
         run `snakepit restore --config FILE` with that directory alone; to give them up, run `snakepit cluster replace {node}`"
    ))
}

/// A backup.
fn backup(path: &Path, notes: Notes) -> Result<NodeLog> {
    let backup = open_backup(path).map_err(Error::failed)?;
    source::warn_left_out(&backup, notes);
    let head = backup.log_head(0).map_err(Error::failed)?;
    Ok(NodeLog {
        name: path.display().to_string(),
        state: NodeState {
            position: head.size,
            chain_head: head.chain_hash.to_vec(),
            root: head.root.to_vec(),
            ..Default::default()
        },
        source: Some(LogSource::Backup(backup)),
        ..Default::default()
    })
}

/// The stopped nodes and the backups in these directories.
pub fn stopped_nodes(dirs: &[PathBuf], notes: Notes) -> Result<Vec<NodeLog>> {
    let data_dirs = dirs.iter().filter(|dir| !is_backup(dir));
    let data_dirs = data_dirs.map(|dir| source::data_dirs(dir));
    // Equal events up to the shortest log don't show that all nodes have the same commits.
    let stopped = StoppedNodes::open(&data_dirs.collect::<Result<Vec<_>>>()?.concat());
    let (conflict, removed) = stopped
        .map(|nodes| (nodes.check_commits().err(), nodes.removed()))
        .unwrap_or_default();
    let mut nodes = Vec::new();
    for dir in dirs {
        if is_backup(dir) {
            nodes.push(backup(dir, notes)?);
            continue;
        }
        for dir in source::data_dirs(dir)? {
            let store = source::open(&dir)?;
            let loss = loss::check(&dir).err().map(Error::failed);
            let loss = loss.filter(|_| !removed.contains(&dir));
            let (_, root) = store.tree_head();
            let state = store.with_view(|view| {
                let (position, chain_head) = view.chain_head()?;
                let digest = view.rows_digest()?;
                Ok::<_, std::io::Error>(NodeState {
                    position,
                    chain_head: chain_head.to_vec(),
                    root: root.to_vec(),
                    rows_digest: digest.hash.to_vec(),
                    rows: digest.rows,
                })
            });
            let (name, state) = (dir.display().to_string(), state.map_err(Error::failed)?);
            let source = LogSource::Node(store, dir);
            nodes.push(NodeLog {
                name,
                early_events: Some(events_between(&source, 1, state.position)?),
                state,
                source: Some(source),
                loss,
                ..Default::default()
            });
        }
    }
    if let Some(node) = nodes.iter_mut().max_by_key(|node| node.state.position) {
        node.loss = node.loss.take().or(conflict.map(Error::failed));
    }
    Ok(nodes)
}
