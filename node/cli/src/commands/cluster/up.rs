//! `snakepit cluster up`: starts a cluster.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use snakepit_admin::members::ClusterOptions;
use snakepit_admin::pools::PoolStatus;
use snakepit_admin::{Connect as _, status};
use snakepit_backup::restore::RestorePlan;
use snakepit_client::Client;
use snakepit_local::{Layout, Record, settings};
use snakepit_storage::restore::Purpose;
use tokio::sync::watch;

use super::status::COLUMNS;
use super::workers::PoolArgs;
use super::{monitor, workers};
use crate::input::signals::{stop_requested, stop_signals};
use crate::input::{MomentArg, RemovalArgs, duration};
use crate::output::{objects, print_note};
use crate::shared::local_cluster::{ClusterDir, note_addresses, stop_nodes};
use crate::{Context, Error, Result, note};

/// Titles of the columns that are printed when the nodes are ready.
const TITLES: [&str; 5] = ["node", "role", "workers", "client", "web"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: ClusterDir,
    /// Number of nodes in a new cluster [default: 3; 1 with --address; with --from, as many as the stopped cluster had]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=99), value_name = "N")]
    nodes: Option<u16>,
    /// Client port of the first node; further nodes use consecutive ports. Peer ports are 100 higher, metrics ports 200
    /// higher, and web ports (HTTP API, MCP and console) 300 higher [default: 7001]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=65_000), value_name = "PORT")]
    base_port: Option<u16>,
    #[command(flatten)]
    pool: PoolArgs,
    /// Accept connections from other machines at this host name or IP address. They must authenticate as a user or with
    /// an invitation, and all connections are encrypted
    #[arg(long, value_parser = settings::host, value_name = "HOST")]
    address: Option<String>,
    /// Leader heartbeat interval in milliseconds; a new leader is elected after 12 to 16 missed heartbeats
    #[arg(long, value_parser = clap::value_parser!(u64).range(10..=60_000), value_name = "MS")]
    heartbeat_ms: Option<u64>,
    /// Create the cluster from a backup (a directory or an s3:// URL) or a stopped cluster; the source is not modified. A
    /// stopped cluster's keys, addresses, pools and settings are kept, except for its archives and what other options set
    #[arg(long, value_name = "SOURCE")]
    from: Option<PathBuf>,
    /// Restore to this point in time: a log position, or a time such as 2026-11-26T12:00:00Z
    #[arg(long, value_name = "POSITION|TIME", requires = "from")]
    at: Option<MomentArg>,
    /// Key directory written by `snakepit backup --keys`
    #[arg(long, value_name = "DIR", requires = "from")]
    keys: Option<PathBuf>,
    #[command(flatten)]
    removal: RemovalArgs,
    /// Return once the cluster is ready, and leave it running in the background
    #[arg(long)]
    detach: bool,
    /// Maximum time to wait for the nodes to be ready; workers may take longer
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    wait: Duration,
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let remove = args.removal.history();
    if remove.is_some() && args.from.is_none() {
        return Err(Error::usage("history is only removed during a restore")
            .hint("stop the cluster, pass its directory with --from, and a new one with --dir"));
    }
    let layout = args.cluster.layout()?;
    let plan = RestorePlan {
        at: args.at.map(MomentArg::moment),
        keys: args.keys,
        without_pools: args.pool.workers == Some(0),
        purpose: Purpose::Beside,
        remove,
    };
    let options = ClusterOptions {
        nodes: args.nodes,
        base_port: args.base_port,
        address: args.address,
        heartbeat_interval_ms: args.heartbeat_ms,
        from: args.from.map(|source| (source, plan)),
        pool_settings: args.pool.settings(),
        is_default_dir: args.cluster.is_default(),
    };
    let members = context.members(args.wait);
    let pool = async |old| args.pool.spec(old).await;
    let record = members.prepare_cluster(&layout, options, pool).await?;
    let client = context.client_of(&record)?;
    let stop = stop_signals()?;
    let stopped = stop_requested(stop.clone(), 1);
    let unready = members
        .start_cluster(&layout, &record, &client, args.detach, stopped)
        .await?;
    // The cluster is ready even if its workers do not start.
    let pools = tokio::select! {
        pools = workers::wait(&client) => pools.unwrap_or_else(|error| {
            error.tell("error", print_note);
            Vec::new()
        }),
        () = stop_requested(stop.clone(), 1) => Vec::new(),
    };
    print(context, &layout, &record, &client, &pools).await?;
    let broken = workers::report_broken(&pools, args.pool.is_given());
    if args.detach {
        let option = args.cluster.option();
        note!("stop the cluster with `snakepit cluster down{option}`");
        return broken.or(unready).map_or(Ok(()), Err);
    }
    for error in [broken, unready].into_iter().flatten() {
        error.tell("error", print_note);
    }
    run_until_stopped(context, &layout, &client, stop).await
}

/// Run the nodes on this machine until Ctrl-C, and then stop them.
pub(super) async fn run_until_stopped(
    context: &Context,
    layout: &Layout,
    client: &Client,
    stop: watch::Receiver<u32>,
) -> Result {
    note!("press Ctrl-C to stop the cluster");
    monitor::until_stopped(layout, client, stop.clone()).await?;
    // Other commands may have started nodes, too.
    stop_nodes(context, &Record::load(layout)?, stop).await
}

/// Print the nodes, and how to connect to them.
async fn print(
    context: &Context,
    layout: &Layout,
    record: &Record,
    client: &Client,
    pools: &[PoolStatus],
) -> Result {
    let known = Record::load(layout)?.nodes;
    let nodes = status::fetch(client, &known, context.names_endpoints()).await;
    let endpoints = record.endpoints();
    if context.is_json() {
        context.json(&json!({
            "cluster_id": record.cluster_id,
            "dir": layout.dir(),
            "endpoints": endpoints,
            "nodes": objects(COLUMNS, &nodes),
            "pools": pools.iter().map(PoolStatus::readiness_json).collect::<Vec<_>>(),
        }))?;
    } else {
        context.table_of(&TITLES, COLUMNS, &nodes)?;
    }
    note_addresses(record, &nodes);
    Ok(())
}
