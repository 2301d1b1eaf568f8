//! `snakepit cluster replace`: replaces a node with a new one.

use std::time::Duration;

use serde_json::json;
use snakepit_admin::Connect as _;
use snakepit_admin::change;
use snakepit_client::{Client, Endpoint, Member};
use snakepit_local::{Layout, NodeRecord, Record, lock, settings, spawn, stop};
use tokio::time::Instant;

use crate::input::{ClusterDir, duration};
use crate::output::print_note;
use crate::{Context, Error, Result, failed, note};

/// Time limit for the lost node to return its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of the old node, which may be lost or running
    node: u64,
    /// Client address of the new node, which must have an empty data directory [default: start a node
    /// on this machine]
    #[arg(long, value_name = "HOST:PORT")]
    with: Option<Endpoint>,
    /// Maximum time for the new node to copy all data
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(crate) async fn run(context: &Context, args: &Args) -> Result {
    let (new, is_lost) = match &args.with {
        Some(endpoint) => {
            let (client, _) = args.cluster.connect(context)?;
            replace(&client, args, endpoint).await?
        }
        None => {
            let layout = args.cluster.layout()?;
            if Record::find(&layout)?.is_none() {
                let dir = layout.dir().display();
                return Err(failed!("there is no cluster in {dir} to start a new node for").hint(
                    "start the new node yourself, and name its client address with --with HOST:PORT",
                ));
            }
            replace_here(context, &layout, args).await?
        }
    };
    let (lost, id) = (args.node, new.node_id);
    let sentence = format!("node {id} has replaced node {lost}");
    let json =
        json!({ "lost": lost, "node": id, "client": new.client_address, "lacks_data": is_lost });
    context.done(&sentence, &json)
}

/// Replace the old node with a running one. Also returns whether no member has some keys or segments.
async fn replace(client: &Client, args: &Args, new: &Endpoint) -> Result<(Member, bool)> {
    let deadline = Instant::now() + args.wait;
    change::find_remaining(client, client.status().await?.members, &[args.node]).await;
    let mut member = change::new_member(client, new, deadline).await?;
    // The directories of nodes on this machine have their ids in their names.
    member.takes_any_id &= args.with.is_some();
    let patient = client.clone().with_timeout(args.wait);
    member.node_id = patient.replace_node(args.node, member.clone()).await?;
    change::wait(client, &[member.node_id], &[args.node], deadline).await?;
    Ok((member, change::warn_if_lost(client, print_note).await))
}

/// Start a node here. It gets the addresses of a lost one, so that clients need no new addresses.
async fn replace_here(context: &Context, layout: &Layout, args: &Args) -> Result<(Member, bool)> {
    stop_without_data(context, layout, args.node).await?;
    let others = match context.names_endpoints() {
        true => context.client()?,
        false => context.client_of(&Record::load(layout)?)?,
    };
    let status = others.with_timeout(STATUS_TIMEOUT).status().await;
    let highest_id = status.map_or(0, |status| status.highest_node_id);
    let (record, node) = prepare(layout, args.node, highest_id)?;
    let client = client_of_others(context, &record, node.id)?;
    if node.running().is_none() {
        spawn::start(layout, &node, print_note)?;
    }
    let (member, is_lost) = replace(&client, args, &node.client.parse()?).await?;
    if let Ok(old) = record.node(args.node) {
        // It stops by itself as soon as it has no vote.
        stop::wait_until_ended(std::slice::from_ref(old), args.wait).await?;
        Record::remove_nodes(layout, &[args.node])?;
    }
    Record::change(layout, |record| {
        if let Some(new) = record.nodes.iter_mut().find(|other| other.id == node.id) {
            new.replaces = None;
        }
    })?;
    let advice = match is_lost {
        true => "keep it",
        false => "delete it when you no longer need it",
    };
    let (lost, dir) = (args.node, layout.node(args.node));
    note!(
        "the data of node {lost} remains in {}; {advice}",
        dir.display()
    );
    Ok((member, is_lost))
}

/// A client of the nodes that the new one joins.
fn client_of_others(context: &Context, record: &Record, new: u64) -> Result<Client> {
    let others = record.nodes.iter().filter(|other| other.id != new);
    let others = others.map(|other| other.client.parse());
    let mut others = others.collect::<Result<Vec<Endpoint>, _>>()?;
    if others.is_empty() {
        if !context.names_endpoints() {
            return Err(Error::usage("--endpoints is missing")
                .hint("all other nodes run on other machines: name one of them with --endpoints"));
        }
        others = context.client()?.endpoints();
    }
    context.client_at(record, others)
}

/// Stop the lost node if it runs with an empty directory. It has no vote, so the cluster does not need it.
async fn stop_without_data(context: &Context, layout: &Layout, lost: u64) -> Result {
    let record = Record::load(layout)?;
    let mut nodes = record.nodes.iter();
    let running = nodes.find(|node| node.id == lost && node.running().is_some());
    if let Some(node) = running.filter(|_| record.begun) {
        let client = context.client_at(&record, vec![node.client.parse()?])?;
        let status = client.with_timeout(STATUS_TIMEOUT).status().await;
        if status.is_ok_and(|status| status.members.is_empty()) {
            stop::kill(layout, lost).await?;
        }
    }
    Ok(())
}

/// Record a new node, unless an interrupted command has already done so.
fn prepare(layout: &Layout, lost: u64, highest_id: u64) -> Result<(Record, NodeRecord)> {
    let _lock = lock(layout)?;
    let mut record = Record::load(layout)?;
    let existing = record.nodes.iter().find(|node| node.replaces == Some(lost));
    if let Some(node) = existing.cloned() {
        return Ok((record, node));
    }
    let old = record.node(lost)?.clone();
    record.skip_ids(highest_id);
    let mut node = old.clone();
    match old.running() {
        Some(_) => node = record.add_node()?,
        None => (node.id, node.process) = (record.new_id(), None),
    }
    node.replaces = Some(lost);
    // A lost node makes room for the new one, and a running one stays until it has stopped.
    record
        .nodes
        .retain(|other| other.id != node.id && other.client != node.client);
    record.nodes.push(node.clone());
    settings::write_node(layout, &record, &node)?;
    record.save(layout)?;
    Ok((record, node))
}
