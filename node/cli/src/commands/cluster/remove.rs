//! `snakepit cluster remove`: removes nodes from a running cluster.

use std::time::Duration;

use serde_json::json;
use snakepit_admin::change;
use snakepit_local::{Layout, NodeRecord, Record, stop};
use tokio::time::Instant;

use crate::input::{ClusterDir, duration};
use crate::output::print_note;
use crate::{Context, Result, note};

/// Time without a response after which a node may not learn that it is removed, in milliseconds.
const SILENCE_MS: u64 = 2_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Numbers of the nodes
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<u64>,
    /// Maximum time for the nodes to leave and stop
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(crate) async fn run(context: &Context, args: &Args) -> Result {
    let (client, _) = args.cluster.connect(context)?;
    let layout = args.cluster.layout()?;
    let status = client.status().await?;
    let removed = on_this_machine(&layout, &status.cluster_id, &args.nodes)?;
    change::find_remaining(&client, status.members, &args.nodes).await;
    let deadline = Instant::now() + args.wait;
    let members = client.leader_status().await?.members;
    let mut are_stopped = true;
    let is_elsewhere = |id: &&u64| removed.iter().all(|node| node.id != **id);
    for id in args.nodes.iter().filter(is_elsewhere) {
        match members.iter().find(|member| member.node_id == *id) {
            Some(member) if member.silent_ms.is_none_or(|time_ms| time_ms < SILENCE_MS) => continue,
            Some(_) => note!("node {id} does not respond; if it returns, it stops by itself"),
            None => note!("node {id} is no member"),
        }
        are_stopped = false;
    }
    let were_members = members
        .iter()
        .any(|member| args.nodes.contains(&member.node_id));
    client.change_nodes(Vec::new(), args.nodes.clone()).await?;
    let members = change::wait(&client, &[], &args.nodes, deadline).await?;
    let is_lost = change::warn_if_lost(&client, print_note).await;
    if removed.is_empty() && were_members && !is_lost {
        note!(
            "delete the data directories of removed nodes: they still have the keys of sealed sessions"
        );
    }
    if !removed.is_empty() {
        stop::wait_until_ended(&removed, args.wait).await?;
        Record::remove_nodes(&layout, &args.nodes)?;
        for node in removed.iter().filter(|_| !is_lost) {
            note!(
                "delete {}: it still has the data of node {}, and the keys of sealed sessions",
                layout.node(node.id).display(),
                node.id
            );
        }
    }
    let votes = change::votes(&members);
    let verbs = if are_stopped {
        "left and stopped"
    } else {
        "left"
    };
    let sentence = format!("{} {verbs}: {votes}", change::subject(&args.nodes));
    context.done(
        &sentence,
        &json!({ "nodes": args.nodes, "lacks_data": is_lost }),
    )
}

/// Those of the nodes that the directory has started for this cluster.
fn on_this_machine(layout: &Layout, cluster_id: &str, ids: &[u64]) -> Result<Vec<NodeRecord>> {
    let record = Record::find(layout)?.filter(|record| record.cluster_id == cluster_id);
    let nodes = record.into_iter().flat_map(|record| record.nodes);
    Ok(nodes.filter(|node| ids.contains(&node.id)).collect())
}
