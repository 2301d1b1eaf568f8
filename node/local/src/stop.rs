//! Stops and kills nodes.

use std::time::Duration;

use rustix::process::Signal;
use snakepit_report::{Result, failed};
use tokio::time::{Instant, sleep};

use crate::layout::Layout;
use crate::record::{NodeRecord, Record};

/// Time limit for nodes to end after their calls and jobs have had their time.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a killed process to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Result for a node that had to be killed.
pub const KILLED: &str = "killed";

/// Stop all nodes with SIGTERM. `grace` is the time that they give their calls and jobs. Nodes that still run are killed
/// some time after that, or when `kill_now` ends. Returns the number of each node, and what happened to it.
pub async fn all(
    record: &Record,
    grace: Duration,
    kill_now: impl Future<Output = ()>,
) -> Result<Vec<(u64, &'static str)>> {
    let mut results = Vec::new();
    for node in &record.nodes {
        let was_up = signal(node, Signal::TERM)?;
        results.push((node.id, if was_up { "stopped" } else { "was down" }));
    }
    tokio::select! {
        // After the time limit, the nodes are killed.
        _ = wait_until_ended(&record.nodes, grace + EXIT_TIMEOUT) => {}
        () = kill_now => {}
    }
    for (node, (_, result)) in record.nodes.iter().zip(&mut results) {
        if signal(node, Signal::KILL)? {
            *result = KILLED;
        }
    }
    wait_until_ended(&record.nodes, KILL_TIMEOUT).await?;
    Ok(results)
}

/// Kill a node and wait until its process has ended. Returns the process id.
pub async fn kill(layout: &Layout, id: u64) -> Result<u32> {
    let record = Record::load(layout)?;
    let node = record.node(id)?;
    match &node.process {
        Some(process) if signal(node, Signal::KILL)? => {
            wait_until_ended(std::slice::from_ref(node), KILL_TIMEOUT).await?;
            Ok(process.pid)
        }
        _ => Err(failed!("node {id} is already down")
            .hint(format!("start it with `snakepit cluster start {id}`"))),
    }
}

/// Send a signal to a node. Returns false if it does not run.
fn signal(node: &NodeRecord, signal: Signal) -> Result<bool> {
    match &node.process {
        Some(process) => process
            .signal(signal)
            .map_err(|error| failed!("cannot stop node {}: {error}", node.id)),
        None => Ok(false),
    }
}

/// Wait until the processes of these nodes have ended.
pub async fn wait_until_ended(nodes: &[NodeRecord], time_limit: Duration) -> Result {
    let deadline = Instant::now() + time_limit;
    while let Some(node) = nodes.iter().find(|node| node.running().is_some()) {
        if Instant::now() >= deadline {
            return Err(failed!("the process of node {} did not exit", node.id));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
