//! `snakepit cluster add`, `remove`, `replace` and `reinstate`: change which nodes belong to a cluster.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use snakepit_admin::change::{subject, votes};
use snakepit_client::Endpoint;
use snakepit_storage::identity::{DataDir, DataLock};
use snakepit_storage::{Identity, loss};

use crate::input::duration;
use crate::shared::local_cluster::ClusterDir;
use crate::{Context, Error, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Add {
    /// Client addresses of the new nodes, which must be running with empty data directories [default: start nodes on
    /// this machine]
    #[arg(value_name = "HOST:PORT")]
    addresses: Vec<Endpoint>,
    /// Number of nodes to start on this machine
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=99), conflicts_with = "addresses", value_name = "N")]
    nodes: u16,
    /// Add the nodes as non-voters, which replicate the data but do not count toward quorum
    #[arg(long)]
    no_vote: bool,
    /// Maximum time to wait for the new nodes to catch up
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Remove {
    /// Ids of the nodes to remove
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<u64>,
    /// Maximum time to wait for the nodes to leave and stop
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Replace {
    /// Id of the node to replace, whether it is running or lost
    node: u64,
    /// Client address of the new node, which must have an empty data directory [default: start a node
    /// on this machine]
    #[arg(long, value_name = "HOST:PORT")]
    with: Option<Endpoint>,
    /// Maximum time to wait for the new node to catch up
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(super) async fn add(context: &Context, args: &Add) -> Result {
    let (members, vote) = (context.members(args.wait), !args.no_vote);
    let (ids, all) = if args.addresses.is_empty() {
        let layout = args.cluster.layout()?;
        members.add_here(&layout, args.nodes, vote).await?
    } else {
        let (client, _) = args.cluster.connect(context)?;
        members.add(&client, &args.addresses, vote).await?
    };
    let sentence = format!("{} joined: {}", subject(&ids), votes(&all));
    context.done(&sentence, &json!({ "nodes": ids }))
}

pub(super) async fn remove(context: &Context, args: &Remove) -> Result {
    let (client, _) = args.cluster.connect(context)?;
    let (layout, ids) = (args.cluster.layout()?, &args.nodes);
    let members = context.members(args.wait);
    let removed = members.remove(&client, &layout, ids).await?;
    let verbs = match removed.are_stopped {
        true => "left and stopped",
        false => "left",
    };
    let sentence = format!("{} {verbs}: {}", subject(ids), votes(&removed.members));
    let jobs = Vec::from_iter(removed.interrupted.iter().map(ToString::to_string));
    let json = json!({ "nodes": ids, "lacks_data": removed.is_lost, "interrupted_jobs": jobs });
    context.done(&sentence, &json)
}

pub(super) async fn replace(context: &Context, args: &Replace) -> Result {
    let (members, lost) = (context.members(args.wait), args.node);
    let (new, is_lost) = match &args.with {
        Some(endpoint) => {
            let (client, _) = args.cluster.connect(context)?;
            members.replace(&client, lost, endpoint, false).await?
        }
        None => members.replace_here(&args.cluster.layout()?, lost).await?,
    };
    let id = new.node_id;
    let sentence = format!("node {id} has replaced node {lost}");
    let json =
        json!({ "lost": lost, "node": id, "client": new.client_address, "lacks_data": is_lost });
    context.done(&sentence, &json)
}

#[derive(Debug, clap::Args)]
pub(crate) struct Reinstate {
    /// Data directory of the node; stop the node first
    data_dir: PathBuf,
}

/// Let a node use a data directory again that was rejected as a stale copy, as superseded by a restore, or for a shortened log.
pub(super) fn reinstate(context: &Context, args: &Reinstate) -> Result {
    let dir = args.data_dir.display();
    let Some(identity) = Identity::read(&args.data_dir).map_err(Error::failed)? else {
        return Err(failed!("{dir} is not the data directory of a node"));
    };
    let _lock = DataLock::acquire(&args.data_dir).map_err(Error::failed)?;
    if let Some(loss) = loss::reinstate(&args.data_dir, &identity).map_err(Error::failed)? {
        let marker = DataDir::new(&args.data_dir).reinstated();
        let marker = marker.display();
        note!(
            "warning: the Raft log has lost synced writes, and the node will continue without them: {loss}\nwarning: its vote can now elect a leader that lacks acknowledged writes, and nodes that still have them will stop\nhint: if the cluster has other nodes, undo this by deleting {marker} before the node starts; then replace it, or restore from all data directories"
        );
    }
    if identity.replaced_by > 0 {
        note!(
            "warning: this node has none of the changes made in the restored cluster\nhint: repeat any subject erasures and user removals that were made there"
        );
    }
    let id = identity.node_id;
    let sentence = format!("node {id} can use {dir} again");
    context.done(&sentence, &json!({ "node": id, "was": identity.retired }))
}
