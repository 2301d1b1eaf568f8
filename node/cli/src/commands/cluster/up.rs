//! `snakepit cluster up`: starts a cluster.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use snakepit_admin::Connect as _;
use snakepit_admin::pools::PoolStatus;
use snakepit_admin::status;
use snakepit_backup::restore::RestorePlan;
use snakepit_client::Client;
use snakepit_local::spawn::{self, Started, Unready};
use snakepit_local::{
    BASE_PORT, Layout, NODES, RaftSpec, Record, check_ports, lock, settings, stop,
};
use snakepit_proto::transport::NodeKeys;
use tokio::sync::watch;

use super::from::OldData;
use super::pool_args::PoolArgs;
use super::status::COLUMNS;
use super::{from, monitor, workers};
use crate::input::signals::{stop_requested, stop_signals};
use crate::input::{ClusterDir, MomentArg, duration, login};
use crate::output::{objects, print_note};
use crate::{Context, Error, Result, failed, note};

/// Titles of the columns that are printed when the nodes are ready.
const TITLES: [&str; 5] = ["node", "role", "workers", "client", "http"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: ClusterDir,
    /// Number of nodes of a new cluster [default: 3; 1 with --address; with --from, as in the stopped cluster]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=99), value_name = "N")]
    nodes: Option<u16>,
    /// Client port of the first node; the next nodes use the next ports. Ports between nodes are 100 higher, HTTP ports
    /// 200 higher, and ports for MCP clients and browsers 300 higher [default: 7001]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=65_000), value_name = "PORT")]
    base_port: Option<u16>,
    #[command(flatten)]
    pool: PoolArgs,
    /// Host name or IP address at which other machines reach this one. They need a user or an invitation, and all
    /// connections are encrypted
    #[arg(long, value_parser = settings::host, value_name = "HOST")]
    address: Option<String>,
    /// Time between the leader's heartbeats, in milliseconds; after 12 to 16 missed ones, the leader is replaced
    #[arg(long, value_parser = clap::value_parser!(u64).range(10..=60_000), value_name = "MS")]
    heartbeat_ms: Option<u64>,
    /// Number of log entries after which a node takes a snapshot (raft.snapshot_entries)
    #[arg(long, hide = true, value_name = "N")]
    snapshot_entries: Option<u64>,
    /// Number of log entries that a node keeps after a snapshot (raft.log_entries_kept)
    #[arg(long, hide = true, value_name = "N")]
    log_entries_kept: Option<u64>,
    /// Begin the new cluster with the data of a backup or of a stopped cluster, which stay as they are
    #[arg(long, value_name = "SOURCE")]
    from: Option<PathBuf>,
    /// Leave out everything after this moment: a position in the log, or a time such as 2026-11-26T12:00:00Z
    #[arg(long, value_name = "POSITION|TIME", requires = "from")]
    at: Option<MomentArg>,
    /// Folder with the copies of keys that `snakepit backup --keys` has made
    #[arg(long, value_name = "DIR", requires = "from")]
    keys: Option<PathBuf>,
    /// Return when the cluster is ready, and leave it running
    #[arg(long)]
    detach: bool,
    /// Maximum time for the nodes to become ready; workers may take longer
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    wait: Duration,
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let layout = args.cluster.layout()?;
    let dir = layout.dir();
    fs::create_dir_all(dir).map_err(Error::file("create directory", dir))?;
    let record = prepare(&layout, &args).await?;
    let client = context.client_of(&record)?;
    let stop = stop_signals()?;
    note!("starting {} nodes in {}", record.nodes.len(), dir.display());
    let mut nodes = Vec::new();
    let started = tokio::select! {
        started = start(&layout, &record, &client, &mut nodes, &args) => started,
        () = stop_requested(stop.clone(), 1) => {
            Err(failed!("stopped before the cluster was ready"))
        }
    };
    let unready = started.inspect_err(|_| nodes.iter_mut().for_each(Started::kill))?;
    // The cluster is ready even if its workers do not start.
    let pools = tokio::select! {
        pools = workers::wait(&client) => pools.unwrap_or_else(|error| {
            note!("{error}");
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
        note!("{error}");
    }
    run_until_stopped(&layout, &client, stop).await
}

/// Run the nodes on this machine until Ctrl-C, and then stop them.
pub(super) async fn run_until_stopped(
    layout: &Layout,
    client: &Client,
    stop: watch::Receiver<u32>,
) -> Result {
    note!("press Ctrl-C to stop the cluster");
    monitor::until_stopped(layout, client, stop.clone()).await?;
    note!("stopping the cluster; press Ctrl-C again to kill the nodes");
    // Other commands may have started nodes, too.
    let record = Record::load(layout)?;
    for (id, result) in stop::all(&record, stop_requested(stop, 2)).await? {
        note!("node {id} {result}");
    }
    Ok(())
}

/// Create the record of a new cluster, or apply the options to the existing one.
async fn prepare(layout: &Layout, args: &Args) -> Result<Record> {
    let _lock = lock(layout)?;
    let existing = Record::find(layout)?;
    if let Some(existing) = &existing {
        check_existing(layout, existing, args)?;
        if args.cluster.is_default() {
            note_other_folder(existing);
        }
    }
    let old_data = args.from.as_deref().map(OldData::open).transpose()?;
    let (nodes, base_port) = (args.nodes, args.base_port);
    let mut record = match (&existing, &old_data) {
        (Some(existing), _) => existing.clone(),
        (None, Some(old_data)) => old_data.record(nodes, base_port),
        (None, None) => {
            // The other nodes of a cluster on several machines join it.
            let default = if args.address.is_some() { 1 } else { NODES };
            Record::new(nodes.unwrap_or(default), base_port.unwrap_or(BASE_PORT))
        }
    };
    if let Some(address) = &args.address {
        record.address = Some(address.clone());
        let path = layout.node_key();
        if !path.exists() {
            NodeKeys::create(&path).map_err(Error::failed)?;
        }
        record.node_key = Some(path);
    }
    if existing.is_none() || args.pool.is_given() {
        record.pool = args.pool.spec(record.pool).await?;
    }
    let old = record.raft;
    record.raft = RaftSpec {
        heartbeat_interval_ms: args.heartbeat_ms.or(old.heartbeat_interval_ms),
        snapshot_entries: args.snapshot_entries.or(old.snapshot_entries),
        log_entries_kept: args.log_entries_kept.or(old.log_entries_kept),
    };
    let hint = match existing {
        Some(_) => "stop the program that uses this port",
        None => {
            "choose different ports with --base-port, or stop the program that uses this port; another cluster also uses the ports 100, 200 and 300 above its base port, the last ones only if SNAKEPIT_LISTEN__WEB is not set"
        }
    };
    let mut nodes = record.nodes.iter();
    nodes
        .try_for_each(check_ports)
        .map_err(|error| error.hint(hint))?;
    if let Some(old_data) = old_data {
        let plan = RestorePlan {
            at: args.at.map(|at| at.0),
            keys: args.keys.clone(),
            without_pools: args.pool.workers == Some(0),
            purpose: snakepit_storage::restore::Purpose::Beside,
        };
        old_data.restore(layout, &record, plan).await?;
    }
    // Keep manual changes to the settings files, unless the options change.
    if existing.as_ref() != Some(&record) {
        if let Some(existing) = &existing {
            for copy in settings::keep_changed(layout, existing)? {
                note!(
                    "warning: the new options replace a settings file that was changed; your version is now {}",
                    copy.display()
                );
            }
        }
        settings::write(layout, &record)?;
        record.save(layout)?;
    }
    Ok(record)
}

/// Say so if the user's only cluster was created in another folder, because it may belong to another project.
fn note_other_folder(record: &Record) {
    let is_other = record.folder != std::env::current_dir().ok();
    if let Some(folder) = record.folder.as_ref().filter(|_| is_other) {
        note!(
            "this cluster was created for {}, and has its sessions and pools\nhint: for a cluster of your own here, stop this one, and use --dir or SNAKEPIT_CLUSTER_DIR",
            folder.display()
        );
    }
}

/// Check that an existing cluster is down, and has the given number of nodes and base port.
fn check_existing(layout: &Layout, record: &Record, args: &Args) -> Result {
    let (dir, count, port) = (layout.dir().display(), record.nodes.len(), record.base_port);
    if args.from.is_some() {
        return Err(failed!("there is a cluster in {dir} already")
            .hint("remove --from to start it, or choose a new directory with --dir"));
    }
    if let Some(node) = record.nodes.iter().find(|node| node.running().is_some()) {
        let id = node.id;
        return Err(
            failed!("the cluster in {dir} is already running: node {id} is up").hint(
                "check it with `snakepit cluster status`, or stop it with `snakepit cluster down`",
            ),
        );
    }
    if record.nodes.is_empty() {
        return Err(
            failed!("the nodes in {dir} were removed from their cluster").hint(
                "join it again with `snakepit cluster join`, or choose a new directory with --dir",
            ),
        );
    }
    if args.nodes.is_some_and(|nodes| usize::from(nodes) != count) {
        return Err(failed!("the cluster in {dir} has {count} nodes")
            .hint("remove --nodes, or start a new cluster with a different --dir"));
    }
    if args.base_port.is_some_and(|base_port| base_port != port) {
        return Err(failed!("the cluster in {dir} has base port {port}")
            .hint("remove --base-port, or start a new cluster with a different --dir"));
    }
    Ok(())
}

/// Start all nodes and wait until they are ready. If only some are, return the error of one that is not. After an error,
/// the caller kills `nodes`.
async fn start(
    layout: &Layout,
    record: &Record,
    client: &Client,
    nodes: &mut Vec<Started>,
    args: &Args,
) -> Result<Option<Error>> {
    for node in &record.nodes {
        nodes.push(spawn::start(layout, node, print_note)?);
    }
    if !record.begun {
        begin(client, layout, record, nodes, args.wait).await?;
    }
    loop {
        let unready = spawn::wait_for_start(nodes, args.wait).await;
        let Some(first) = unready.first() else {
            return Ok(None);
        };
        let mut error = first.error(layout, args.wait, print_note);
        if unready.len() < nodes.len() {
            error.message += "; the other nodes are ready";
            return Ok(Some(error));
        }
        if unready.iter().any(Unready::has_ended) {
            return Err(error);
        }
        if args.detach {
            // The nodes continue to start.
            nodes.clear();
            return Err(error);
        }
        note!("{error}");
    }
}

/// Create the cluster as soon as all new nodes answer, or let them join the restored one. Return an error if one of them
/// ends.
async fn begin(
    client: &Client,
    layout: &Layout,
    record: &Record,
    nodes: &mut [Started],
    time_limit: Duration,
) -> Result {
    let client = client.clone().with_timeout(time_limit);
    let begun = async {
        match record.restored {
            true => from::join(&client, record, time_limit).await,
            false => Ok(client.initialize_cluster().await.map(drop)?),
        }
    };
    tokio::select! {
        begun = begun => begun?,
        error = spawn::first_failure(layout, nodes, print_note) => return Err(error),
    };
    Record::change(layout, |record| record.begun = true)
}

/// Print the nodes, and how to connect to them.
async fn print(
    context: &Context,
    layout: &Layout,
    record: &Record,
    client: &Client,
    pools: &[PoolStatus],
) -> Result {
    let nodes = status::fetch(
        client,
        &Record::load(layout)?.nodes,
        context.names_endpoints(),
    )
    .await;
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
    note!("\nto connect clients: export SNAKEPIT_ENDPOINTS={endpoints}");
    if let Some(web) = nodes.iter().find_map(status::NodeStatus::web) {
        note!("in a browser:       http://{web}/");
        let server = json!({"type": "http", "url": format!("http://{web}/mcp")});
        note!(
            "for MCP clients:    {}",
            json!({"mcpServers": {"snakepit": server}})
        );
    }
    if record.address.is_some() {
        note!("to add other machines: snakepit cluster invite");
    }
    if login::exists() {
        note!(
            "warning: without this variable, commands connect to the cluster of your login; `snakepit logout` removes the login"
        );
    }
    Ok(())
}
