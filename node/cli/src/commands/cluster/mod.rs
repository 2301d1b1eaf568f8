//! `snakepit cluster`: runs a cluster on this machine, and manages the nodes of any cluster.

mod invite;
mod join;
mod members;
mod monitor;
mod node_key;
mod status;
mod up;
mod workers;

use std::time::Duration;

use serde_json::json;
use snakepit_client::Client;
use snakepit_local::{Layout, Record, spawn, stop};
use tokio::time::{Instant, sleep};

use crate::input::duration;
use crate::output::{Cell, Column, print_note};
use crate::shared::local_cluster::ClusterDir;
use crate::{Context, Error, Result, failed};

/// Time limit for a transfer of the leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Start the local cluster, creating it if needed, and run it until Ctrl-C
    Up(up::Args),
    /// Show the status of all nodes
    Status(status::Args),
    /// Kill a local node to simulate a crash
    Kill {
        /// Node id
        node: u64,
        #[command(flatten)]
        cluster: ClusterDir,
    },
    /// Start a stopped local node
    Start {
        /// Node id
        node: u64,
        /// Maximum time to wait for the node to be ready; 0 returns immediately
        #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
        wait: Duration,
        #[command(flatten)]
        cluster: ClusterDir,
    },
    /// Stop all nodes of the local cluster
    Down(ClusterDir),
    /// Transfer leadership to another node
    Transfer {
        /// Id of the new leader [default: the most up-to-date follower]
        node: Option<u64>,
        #[command(flatten)]
        cluster: ClusterDir,
    },
    /// Bootstrap a cluster from the nodes in --endpoints, which must be running with empty data directories
    ///
    /// It waits until all of them respond, for at most --timeout.
    Init,
    /// Generate a node key, the secret shared by all nodes of an encrypted cluster
    Keygen(node_key::Args),
    /// Print the root TLS certificate of an encrypted cluster, for clients such as curl and Prometheus
    Certificate,
    /// Add nodes; they become voters once they have caught up
    Add(members::Add),
    /// Print a time-limited command that lets other machines join the cluster
    Invite(invite::Args),
    /// Join a cluster by invitation: start a node on this machine and run it until Ctrl-C
    Join(join::Args),
    /// Remove nodes from the cluster and stop them
    ///
    /// Their running jobs first get time to finish: the longest `drain_timeout_ms` that is set on the node's pools, or
    /// 5 s. The command names the jobs that it interrupts after that.
    Remove(members::Remove),
    /// Replace a running or lost node with a new one
    Replace(members::Replace),
    /// Re-enable a data directory that was wrongly rejected as a stale copy or as superseded by a restore, or accept that its Raft log has lost writes
    Reinstate(members::Reinstate),
}

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    match verb {
        Verb::Up(args) => up::run(context, args).await,
        Verb::Status(args) => status::run(context, &args).await,
        Verb::Kill { node, cluster } => {
            let pid = stop::kill(&cluster.layout()?, node).await?;
            let sentence = format!("killed node {node}, process {pid}");
            context.done(&sentence, &json!({ "node": node, "pid": pid }))
        }
        Verb::Start {
            node,
            wait,
            cluster,
        } => start(context, &cluster.layout()?, node, wait).await,
        Verb::Down(cluster) => down(context, &cluster.layout()?).await,
        Verb::Transfer { node, cluster } => {
            let (client, _) = cluster.connect(context)?;
            transfer(context, &client, node.unwrap_or(0)).await
        }
        Verb::Init => init(context).await,
        Verb::Keygen(args) => node_key::create(context, &args),
        Verb::Certificate => node_key::print_certificate(context),
        Verb::Add(args) => members::add(context, &args).await,
        Verb::Invite(args) => invite::run(context, &args).await,
        Verb::Join(args) => join::run(context, &args).await,
        Verb::Remove(args) => members::remove(context, &args).await,
        Verb::Replace(args) => members::replace(context, &args).await,
        Verb::Reinstate(args) => members::reinstate(context, &args),
    }
}

async fn start(context: &Context, layout: &Layout, id: u64, wait: Duration) -> Result {
    let record = Record::load(layout)?;
    let node = record.node(id)?;
    if let Some(process) = node.running() {
        return Err(failed!(
            "node {id} is already running, process {}",
            process.pid
        ));
    }
    let pid = spawn::start_ready(layout, node, wait, print_note).await?;
    let client = &node.client;
    let json = json!({ "node": id, "pid": pid, "client": client });
    context.done(&format!("started node {id} on {client}"), &json)
}

async fn down(context: &Context, layout: &Layout) -> Result {
    const COLUMNS: &[Column<(u64, &str)>] = &[
        ("node", "node", |(id, _)| Cell::number(id)),
        ("result", "fate", |(_, result)| {
            Cell::state(result, &[], &[stop::KILLED])
        }),
    ];
    let record = Record::load(layout)?;
    let members = context.members(Duration::ZERO);
    let results = members.stop_all(&record, std::future::pending()).await?;
    context.table(COLUMNS, &results)
}

/// Transfer the leadership to a node; 0 is the most up-to-date follower.
async fn transfer(context: &Context, client: &Client, target: u64) -> Result {
    let before = client.status().await?.leader_id;
    if target != before {
        client.transfer_leader(target).await?;
    }
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    loop {
        let leader = client.status().await?.leader_id;
        let is_done = match target {
            0 => leader != before,
            target => leader == target,
        };
        if leader != 0 && is_done {
            let sentence = format!("node {leader} is the leader; previously it was node {before}");
            return context.done(&sentence, &json!({ "leader": leader, "before": before }));
        }
        if Instant::now() >= deadline {
            let s = TRANSFER_TIMEOUT.as_secs();
            return Err(failed!("after {s} s, the leader is node {leader}")
                .hint("the node may not have all log entries yet: see `snakepit cluster status`"));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

async fn init(context: &Context) -> Result {
    if !context.names_endpoints() {
        return Err(Error::usage("--endpoints is missing").hint(
            "pass all nodes of the new cluster with --endpoints; a cluster started with `snakepit cluster up` does not need this command",
        ));
    }
    let members = context.client()?.initialize_cluster().await?;
    let ids: Vec<_> = members.iter().map(|member| member.node_id).collect();
    let sentence = format!("the cluster is running with nodes {ids:?}");
    context.done(&sentence, &json!({ "nodes": ids }))
}
