//! Waits until all nodes are back, for example after one of them was upgraded.

use std::time::Duration;

use snakepit_client::{Client, ClientError};
use snakepit_local::NodeRecord;
use tokio::time::{Instant, sleep};

use crate::problems::two_histories;
use crate::status::{NodeStatus, fetch};

/// Pause between two requests to all nodes.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// Time without a response after which the leader does not reach a node, in milliseconds.
const SILENCE_MS: u64 = 5_000;

/// Wait until all nodes respond, have caught up and have their workers, and no node joins or leaves. Returns the status
/// of the nodes, and what is still missing when the time is over.
pub async fn until_complete(
    client: &Client,
    known: &[NodeRecord],
    are_named: bool,
    limit: Duration,
) -> (Vec<NodeStatus>, Option<String>) {
    let started = Instant::now();
    let mut goal = None;
    loop {
        let nodes = fetch(client, known, are_named).await;
        let missing = missing(&nodes, &mut goal);
        let mut refusals = nodes.iter().filter_map(|node| node.refusal.as_ref());
        let is_denied = refusals.any(|error| matches!(error, ClientError::Denied(_)));
        let is_split = two_histories(&nodes).is_some();
        if missing.is_none() || is_denied || is_split || started.elapsed() >= limit {
            return (nodes, missing);
        }
        sleep(RETRY_AFTER).await;
    }
}

/// What the first incomplete node lacks. `goal` is the entry that all nodes must have applied: the last one when all of
/// them first responded. Under load, no node ever has all entries.
fn missing(nodes: &[NodeStatus], goal: &mut Option<u64>) -> Option<String> {
    let mut statuses = Vec::new();
    for node in nodes {
        match &node.status {
            Some(status) => statuses.push(status),
            // The connection string may name a node that was removed.
            None if !node.is_member
                && !node.is_local
                && nodes.iter().any(|node| node.is_member) => {}
            None => return Some(format!("{} does not answer", node.client)),
        }
    }
    let newest = statuses.iter().map(|status| status.committed_index).max();
    let goal = *goal.get_or_insert(newest.unwrap_or(0));
    let incomplete = statuses.iter().find_map(|status| {
        let (node, applied) = (status.node_id, status.applied_index);
        let (ready, workers) = (status.workers_ready, status.workers);
        if status.members.is_empty() {
            Some(format!("node {node} does not belong to a cluster"))
        } else if status.leader_id == 0 {
            Some(format!("node {node} has no known leader"))
        } else if applied < goal {
            Some(format!(
                "node {node} has applied {applied} of {goal} entries"
            ))
        } else if !status.unready_reason.is_empty() {
            Some(format!(
                "node {node} is not ready: {}",
                status.unready_reason
            ))
        } else if let Some(missing) = status.missing.filter(|missing| missing.is_copying()) {
            Some(format!("node {node} {}", missing.describe()))
        } else if status
            .missing
            .is_some_and(|missing| missing.checked_index < goal)
        {
            Some(format!(
                "node {node} has not checked its keys and segments yet"
            ))
        } else if ready < workers {
            Some(format!("node {node} has {ready} of {workers} workers"))
        } else {
            None
        }
    });
    let mut changing = nodes.iter().filter(|node| !node.change.is_empty());
    let unreached = nodes.iter().find(|node| {
        let uptime_ms = node.status.as_ref().map_or(0, |status| status.uptime_ms);
        // The leader may have heard only from the process before a restart.
        node.silent_ms
            .is_some_and(|silent_ms| silent_ms > uptime_ms.min(SILENCE_MS))
    });
    let unreached = unreached.map(|node| format!("the leader cannot reach node {}", node.id));
    incomplete.or(unreached).or_else(|| {
        let node = changing.next()?;
        Some(format!("node {} {}", node.id, node.change))
    })
}

#[cfg(test)]
mod tests {
    use snakepit_client::{Member, StatusResponse};

    use super::*;

    fn node(id: u64, change: impl FnOnce(&mut StatusResponse)) -> NodeStatus {
        let mut status = StatusResponse {
            node_id: id,
            leader_id: 1,
            committed_index: 10,
            applied_index: 10,
            members: vec![Member::default()],
            workers: 2,
            workers_ready: 2,
            ..Default::default()
        };
        change(&mut status);
        NodeStatus {
            id,
            status: Some(status),
            ..Default::default()
        }
    }

    #[test]
    fn each_node_must_be_complete() {
        let check = |change: fn(&mut StatusResponse)| {
            missing(&[node(1, |_| {}), node(2, change)], &mut None).unwrap_or_default()
        };
        assert_eq!(check(|_| {}), "");
        assert_eq!(
            check(|status| status.applied_index = 9),
            "node 2 has applied 9 of 10 entries"
        );
        assert_eq!(
            check(|status| status.workers_ready = 1),
            "node 2 has 1 of 2 workers"
        );
        assert_eq!(
            check(|status| status.leader_id = 0),
            "node 2 has no known leader"
        );
        assert_eq!(
            check(|status| status.members.clear()),
            "node 2 does not belong to a cluster"
        );
        let joining = NodeStatus {
            change: "joins".into(),
            ..node(2, |_| {})
        };
        let unfinished = missing(&[node(1, |_| {}), joining], &mut None);
        assert_eq!(unfinished.unwrap(), "node 2 joins");
        let behind_firewall = NodeStatus {
            silent_ms: Some(1),
            ..node(2, |_| {})
        };
        let unreached = missing(&[node(1, |_| {}), behind_firewall], &mut None);
        assert_eq!(unreached.unwrap(), "the leader cannot reach node 2");
        let down = NodeStatus {
            client: "b:7001".into(),
            is_member: true,
            ..Default::default()
        };
        let missing = missing(&[node(1, |_| {}), down], &mut None);
        assert_eq!(missing.unwrap(), "b:7001 does not answer");
    }

    #[test]
    fn later_entries_do_not_count() {
        let mut goal = None;
        let behind = node(2, |status| status.applied_index = 9);
        assert!(missing(&[node(1, |_| {}), behind], &mut goal).is_some());
        let busy = |id| {
            node(id, |status| {
                status.committed_index = 20;
                status.applied_index = 12;
            })
        };
        assert_eq!(missing(&[busy(1), busy(2)], &mut goal), None);
    }
}
