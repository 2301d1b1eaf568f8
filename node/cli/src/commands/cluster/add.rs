//! `snakepit cluster add`: adds nodes to a running cluster.

use std::time::Duration;

use serde_json::json;
use snakepit_admin::Connect as _;
use snakepit_admin::change;
use snakepit_client::{Client, Endpoint, Member};
use snakepit_local::spawn::{self, Started};
use snakepit_local::{Layout, NodeRecord, Record, lock, settings};
use tokio::time::Instant;

use crate::input::{ClusterDir, duration};
use crate::output::print_note;
use crate::{Context, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Client addresses of the new nodes, which must run with empty data directories [default: start
    /// nodes on this machine]
    #[arg(value_name = "HOST:PORT")]
    addresses: Vec<Endpoint>,
    /// Number of nodes to start on this machine
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=99), conflicts_with = "addresses", value_name = "N")]
    nodes: u16,
    /// Give the new nodes a copy of the data, but no vote
    #[arg(long)]
    no_vote: bool,
    /// Maximum time for the new nodes to copy all data
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(crate) async fn run(context: &Context, args: &Args) -> Result {
    if !args.addresses.is_empty() {
        let (client, _) = args.cluster.connect(context)?;
        let members = propose(&client, args, &args.addresses).await?;
        return finish(context, &client, args, &members).await;
    }
    let layout = args.cluster.layout()?;
    let record = Record::find(&layout)?.ok_or_else(|| {
        let dir = layout.dir().display();
        failed!("there is no cluster in {dir} to start new nodes for")
            .hint("start the new nodes yourself, and name their client addresses")
    })?;
    let client = context.client_of(&record)?;
    let highest = client.status().await?.highest_node_id;
    let nodes = prepare(&layout, args.nodes, highest)?;
    let mut started = Vec::new();
    let members = start(&client, args, &layout, &nodes, &mut started).await;
    if members.is_err() {
        // The cluster does not know them.
        started.iter_mut().for_each(Started::kill);
        let ids: Vec<u64> = nodes.iter().map(|node| node.id).collect();
        Record::remove_nodes(&layout, &ids)?;
    }
    finish(context, &client, args, &members?).await
}

/// Start nodes, and add them to the cluster. After an error, the caller kills `started`.
async fn start(
    client: &Client,
    args: &Args,
    layout: &Layout,
    nodes: &[NodeRecord],
    started: &mut Vec<Started>,
) -> Result<Vec<u64>> {
    for node in nodes {
        started.push(spawn::start(layout, node, print_note)?);
    }
    let endpoints = nodes.iter().map(|node| node.client.parse());
    let endpoints = endpoints.collect::<Result<Vec<Endpoint>, _>>()?;
    propose(client, args, &endpoints).await
}

/// Record new nodes, and write their settings.
fn prepare(layout: &Layout, count: u16, highest_id: u64) -> Result<Vec<NodeRecord>> {
    let _lock = lock(layout)?;
    let mut record = Record::load(layout)?;
    record.skip_ids(highest_id);
    let nodes = (0..count).map(|_| record.add_node());
    let nodes = nodes.collect::<Result<Vec<_>>>()?;
    for node in &nodes {
        settings::write_node(layout, &record, node)?;
    }
    record.save(layout)?;
    Ok(nodes)
}

/// Tell the cluster about the new nodes as soon as they answer. Returns their numbers.
async fn propose(client: &Client, args: &Args, endpoints: &[Endpoint]) -> Result<Vec<u64>> {
    let deadline = Instant::now() + args.wait;
    let mut members = Vec::new();
    for endpoint in endpoints {
        let member = change::new_member(client, endpoint, deadline).await?;
        members.push(Member {
            voter: !args.no_vote,
            // The directories of nodes on this machine have their ids in their names.
            takes_any_id: member.takes_any_id && !args.addresses.is_empty(),
            ..member
        });
    }
    let before = client.status().await?.members;
    let ids = client.change_nodes(members.clone(), Vec::new()).await?;
    for (new, id) in members.iter().zip(&ids) {
        if new.node_id != *id {
            note!("the node at {} gets the id {id}", new.client_address);
        }
        let is_old = |old: &&Member| old.peer_address == new.peer_address && old.node_id != *id;
        for old in before.iter().filter(is_old) {
            note!(
                "node {id} has the address of node {}, and replaces it if it is lost",
                old.node_id
            );
        }
    }
    Ok(ids)
}

/// Wait until the new nodes have joined.
async fn finish(context: &Context, client: &Client, args: &Args, ids: &[u64]) -> Result {
    let deadline = Instant::now() + args.wait;
    let members = change::wait(client, ids, &[], deadline).await?;
    if !args.no_vote {
        change::check_votes(&members, ids)?;
    }
    change::warn_if_lost(client, print_note).await;
    let sentence = format!(
        "{} joined: {}",
        change::subject(ids),
        change::votes(&members)
    );
    context.done(&sentence, &json!({ "nodes": ids }))
}
