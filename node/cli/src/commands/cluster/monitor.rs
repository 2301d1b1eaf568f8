//! Monitors a running cluster: prints changes of its nodes until a stop signal arrives.

use std::time::Duration;

use snakepit_client::Client;
use snakepit_local::{Layout, Record};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::input::signals::stop_requested;
use crate::{Result, note};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Time limit for a node to return its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);

/// Print changes of the nodes until a stop signal arrives or all nodes are down.
pub(crate) async fn until_stopped(
    layout: &Layout,
    client: &Client,
    stop: watch::Receiver<u32>,
) -> Result {
    let client = client.clone().with_timeout(STATUS_TIMEOUT);
    let mut last = LastStatus::default();
    loop {
        tokio::select! {
            () = stop_requested(stop.clone(), 1) => return Ok(()),
            () = sleep(POLL_INTERVAL) => {}
        }
        let nodes = Record::load(layout)?.nodes;
        let pids = nodes.iter().map(|node| node.running().map(|p| p.pid));
        let up: Vec<_> = nodes.iter().map(|node| node.id).zip(pids).collect();
        let any_up = up.iter().any(|(_, pid)| pid.is_some());
        let status = match any_up {
            true => client.status().await.ok(),
            false => None,
        };
        let leader = status.map(|status| (status.leader_id, status.term));
        for event in last.update(up, leader) {
            let now = jiff::Timestamp::now().strftime("%H:%M:%SZ").to_string();
            note!("{now} {event}");
        }
        if !any_up {
            note!("all nodes are down");
            return Ok(());
        }
    }
}

/// The process id of each node, and the leader with its term, at the last check.
#[derive(Debug, Default)]
struct LastStatus {
    up: Vec<(u64, Option<u32>)>,
    leader: Option<(u64, u64)>,
}

impl LastStatus {
    /// Replace the status and describe the changes. The first call reports none.
    fn update(&mut self, up: Vec<(u64, Option<u32>)>, leader: Option<(u64, u64)>) -> Vec<String> {
        let mut events = Vec::new();
        for (id, now) in &up {
            // Nodes are added and removed while the cluster runs.
            let before = self.up.iter().find(|(other, _)| other == id);
            match (before.map_or(&None, |(_, pid)| pid), now) {
                (Some(pid), None) => {
                    events.push(format!("node {id} is down, process {pid} has exited"))
                }
                (None, Some(pid)) if !self.up.is_empty() => {
                    events.push(format!("node {id} is up, process {pid}"))
                }
                (Some(old), Some(new)) if old != new => {
                    events.push(format!("node {id} was restarted, process {new}"));
                }
                _ => {}
            }
        }
        self.up = up;
        // Ignore older terms: they come from nodes that do not know the new leader yet.
        if let Some((id, term)) = leader
            && id != 0
            && self.leader.is_none_or(|(_, known)| term >= known)
        {
            if self.leader.is_some_and(|(known, _)| known != id) {
                events.push(format!("node {id} is the leader of term {term}"));
            }
            self.leader = Some((id, term));
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_reported_once() {
        let mut last = LastStatus::default();
        assert!(
            last.update(vec![(1, Some(10)), (2, Some(20))], Some((1, 1)))
                .is_empty()
        );
        let events = last.update(vec![(1, None), (2, Some(20))], Some((2, 2)));
        assert_eq!(
            events,
            [
                "node 1 is down, process 10 has exited",
                "node 2 is the leader of term 2"
            ]
        );
        assert!(
            last.update(vec![(1, None), (2, Some(20))], Some((1, 1)))
                .is_empty()
        );
        assert!(last.update(vec![(1, None), (2, Some(20))], None).is_empty());
        let events = last.update(vec![(1, Some(11)), (2, Some(21))], Some((2, 2)));
        assert_eq!(
            events,
            [
                "node 1 is up, process 11",
                "node 2 was restarted, process 21"
            ]
        );
    }
}
