//! `snakepit log verify`: replays the log of each node. The result must equal the current state of the node, and all
//! nodes must have the same history.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use snakepit_client::{Client, EventQuery, SessionQuery};
use snakepit_evidence::checkpoint::{Checkpoint, VerifyingKey};
use snakepit_evidence::format::without_byte_order_mark;
use snakepit_storage::Replay;
use snakepit_storage::backup::is_backup;
use snakepit_storage::replay::{Replayed, in_threads};
use tokio::runtime::Handle;

use super::export;
use super::source::{self, Events, for_replay};
use crate::error::{FAILED, UNAVAILABLE};
use crate::output::{Cell, Column, Tone, hex, short_hash};
use crate::{CliError, Context, Result, failed, note};

/// Time within which a node must respond to a first short request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of events in a batch for the replay.
const BATCH_EVENTS: usize = 256;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// File that `log export --out` wrote, with its manifest in the same folder [default: the logs of the nodes]. This
    /// runs `python -m snakepit.verify`
    #[arg(conflicts_with = "dir")]
    export: Option<PathBuf>,
    /// Data directory of a stopped node, the directory of a stopped local cluster, or a backup; may be repeated
    #[arg(long, value_name = "DIR")]
    dir: Vec<PathBuf>,
    /// Signed checkpoint that the log must match
    #[arg(long, value_name = "FILE", requires = "key")]
    checkpoint: Option<PathBuf>,
    /// Public key that verifies the checkpoint or the export: its text, or a file that contains it
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
}

/// The state that a node reports, at one position.
#[derive(Clone, Default)]
struct NodeState {
    position: u64,
    chain_head: Vec<u8>,
    /// Root of the Merkle tree of all events.
    root: Vec<u8>,
    /// Empty for a backup, which has no rows.
    rows_digest: Vec<u8>,
    rows: u64,
}

/// A node whose log is verified.
#[derive(Default)]
struct Node {
    /// 0 if it is unknown.
    id: u64,
    name: String,
    state: NodeState,
    /// The log, until it is verified; `None` if the node did not respond.
    events: Option<Events>,
    /// Hash of the last event that all nodes have.
    common_hash: Option<[u8; 32]>,
    /// The first problem found. Its code is [`UNAVAILABLE`] if the node did not respond.
    fault: Option<CliError>,
}

const COLUMNS: &[Column<Node>] = &[
    ("node", "node", |n| Cell::text(&n.name)),
    ("events", "events", |n| Cell::number(n.state.position)),
    ("chain head", "chain_head", |n| {
        Cell::hash(&n.state.chain_head)
    }),
    ("root", "root", |n| Cell::hash(&n.state.root)),
    ("rows", "rows", |n| Cell::number(n.state.rows)),
    ("rows digest", "rows_digest", |n| {
        Cell::hash(&n.state.rows_digest)
    }),
    ("verdict", "fault", |n| match &n.fault {
        None => Cell::toned("ok", Tone::Good).with_json(()),
        Some(fault) => Cell::toned(&fault.message, Tone::Bad),
    }),
    ("", "ok", |n| Cell::json(n.fault.is_none())),
];

pub(super) async fn run(context: &Context, args: &Args) -> Result {
    if let Some(export) = &args.export {
        return verify_export(context, export, args);
    }
    if args.key.is_some() && args.checkpoint.is_none() {
        return Err(CliError::usage("--key verifies a checkpoint or an export")
            .hint("add --checkpoint FILE, or the file of the export"));
    }
    let checkpoint = match (&args.checkpoint, &args.key) {
        (Some(path), Some(key)) => Some(read_checkpoint(path, &verifying_key(key)?)?),
        _ => None,
    };
    let mut nodes = match args.dir.is_empty() {
        true => running_nodes(context, checkpoint.is_some()).await?,
        false => stopped_nodes(&args.dir)?,
    };
    let with_events = nodes.iter().filter(|node| node.events.is_some());
    let common = with_events.map(|node| node.state.position).min();
    let common = common.unwrap_or(0);
    for node in &mut nodes {
        if let Some(events) = node.events.take() {
            let verified = verify(node, events, common, checkpoint.as_ref()).await;
            node.fault = verified.err();
        }
    }
    compare(&mut nodes, common);
    context.table(COLUMNS, &nodes)?;
    let faults = nodes.iter().filter_map(|node| node.fault.as_ref());
    let (unreachable, faulty): (Vec<_>, Vec<_>) =
        faults.partition(|fault| fault.code == UNAVAILABLE);
    if !faulty.is_empty() {
        if !context.is_json() {
            note!("error: {} of {} logs are faulty", faulty.len(), nodes.len());
        }
        return Err(CliError::silent(FAILED));
    }
    if unreachable.is_empty() {
        return Ok(());
    }
    Err(CliError::unavailable("some nodes did not respond")
        .hint("verify them when they run again, or verify their directories with --dir"))
}

/// Run the verifier of exports, which shares no code with the nodes.
fn verify_export(context: &Context, export: &Path, args: &Args) -> Result {
    // The verifier reads lines. Keep the folder until it has ended.
    let folder = export::unpacked(export)?;
    let lines = folder
        .as_ref()
        .map(|folder| folder.path().join(export::UNPACKED));
    let export = lines.as_deref().unwrap_or(export);
    let python = crate::cluster::python::default();
    let mut command = Command::new(&python);
    command.args(["-m", "snakepit.verify"]).arg(export);
    if let Some(path) = &args.checkpoint {
        command.arg("--checkpoint").arg(path);
    }
    if let Some(key) = &args.key {
        command.arg("--key").arg(key);
    }
    if context.is_json() {
        command.arg("--json");
    }
    let status = command.status().map_err(|error| {
        failed!("cannot run {python}: {error}")
            .hint("set SNAKEPIT_PYTHON to a Python that has the package snakepit-cluster")
    })?;
    match status.code() {
        Some(0) => Ok(()),
        code => Err(CliError::silent(
            code.and_then(|code| u8::try_from(code).ok())
                .unwrap_or(FAILED),
        )),
    }
}

fn read_checkpoint(path: &Path, key: &VerifyingKey) -> Result<Checkpoint> {
    let note = std::fs::read_to_string(path).map_err(CliError::file("read", path))?;
    Checkpoint::open(without_byte_order_mark(&note), key).map_err(|error| {
        failed!("{}: {error}", path.display())
            .hint("get the checkpoint and the key from a source that you trust")
    })
}

fn verifying_key(argument: &str) -> Result<VerifyingKey> {
    let path = Path::new(argument);
    let text = match path.exists() {
        true => std::fs::read_to_string(path).map_err(CliError::file("read", path))?,
        false => argument.to_owned(),
    };
    VerifyingKey::parse(without_byte_order_mark(&text).trim()).map_err(|error| {
        CliError::usage(format!(
            "{text}: {error}; hint: use the key that `snakepit log checkpoint -o json` prints"
        ))
    })
}

/// Running nodes: those of --endpoints, or all members of the cluster if --endpoints is not given. Each node is in the
/// result once, although several endpoints may lead to it.
async fn running_nodes(context: &Context, has_checkpoint: bool) -> Result<Vec<Node>> {
    let client = context.client()?;
    let members = match client.status().await {
        Ok(status) => status.members,
        Err(error) if !context.names_endpoints() => return Err(error.into()),
        Err(_) => Vec::new(),
    };
    let count = members.len();
    let mut endpoints = client.endpoints();
    if !context.names_endpoints() && count > 0 {
        let located = client.locate(members).await.into_iter();
        let located = located.filter_map(|(member, endpoint)| {
            let own = || member.client_address.parse().ok();
            endpoint.ok().or_else(own)
        });
        endpoints = located.collect();
    }
    // A node may lack the last events of the checkpoint for a moment.
    let at_least_index = match has_checkpoint {
        true => last_index(&client).await,
        false => 0,
    };
    let requests = endpoints.iter().map(|endpoint| async {
        let node = async { running_node(client.at(endpoint)?, at_least_index).await };
        node.await.unwrap_or_else(|error: CliError| Node {
            name: endpoint.to_string(),
            fault: Some(error),
            ..Default::default()
        })
    });
    let mut nodes = join_all(requests).await;
    let mut ids = BTreeSet::new();
    nodes.retain(|node| node.id == 0 || ids.insert(node.id));
    if ids.is_empty() {
        let fault = nodes.into_iter().find_map(|node| node.fault);
        let reason = fault.map_or(String::new(), |fault| format!(": {}", fault.message));
        return Err(
            CliError::unavailable(format!("no node answers{reason}")).hint(
                "pass running nodes with --endpoints, or directories of stopped nodes with --dir",
            ),
        );
    }
    if nodes.len() < count {
        let verified = nodes.len();
        note!(
            "this verifies {verified} of {count} nodes, because --endpoints does not name the others"
        );
    }
    Ok(nodes)
}

/// The index of the last acknowledged log entry; 0 if no majority confirms it.
async fn last_index(client: &Client) -> u64 {
    let read = client.find_sessions(&SessionQuery::default(), 1, "").await;
    read.map_or(0, |answer| answer.index)
}

async fn running_node(client: Client, at_least_index: u64) -> Result<Node> {
    // Computing the digest takes long. The short status request finds out quickly whether the node is reachable.
    let timeout = client.options().timeout.min(PROBE_TIMEOUT);
    client.clone().with_timeout(timeout).status().await?;
    let digest = client.digest(at_least_index).await?;
    let position = digest.position;
    let events = source::online(client.read_events(EventQuery {
        limit: position,
        ..Default::default()
    }));
    // The limit 0 would be none.
    let events = events.take(usize::try_from(position).unwrap_or(usize::MAX));
    Ok(Node {
        id: digest.node_id,
        name: format!("{} ({})", digest.node_id, client.endpoint()),
        state: NodeState {
            position,
            chain_head: digest.chain_head.to_vec(),
            root: client.checkpoint(position).await?.root.to_vec(),
            rows_digest: digest.rows_digest.to_vec(),
            rows: digest.rows,
        },
        events: Some(Box::pin(events)),
        ..Default::default()
    })
}

/// A backup.
fn backup(path: &Path) -> Result<Node> {
    let backup = source::open_backup(path)?;
    crate::restore::warn_left_out(&backup);
    let head = backup.log_head(0).map_err(CliError::failed)?;
    Ok(Node {
        name: path.display().to_string(),
        state: NodeState {
            position: head.size,
            chain_head: head.chain_hash.to_vec(),
            root: head.root.to_vec(),
            ..Default::default()
        },
        events: Some(source::offline(backup, EventQuery::default())?),
        ..Default::default()
    })
}

fn stopped_nodes(dirs: &[PathBuf]) -> Result<Vec<Node>> {
    let mut nodes = Vec::new();
    for dir in dirs {
        if is_backup(dir) {
            nodes.push(backup(dir)?);
            continue;
        }
        for dir in source::data_dirs(dir)? {
            let store = source::open(&dir)?;
            let (_, root) = store.tree_head();
            let state = store.with_view(|view| {
                let (position, chain_head) = view.chain_head()?;
                let digest = view.rows_digest()?;
                Ok::<_, std::io::Error>(NodeState {
                    position,
                    chain_head: chain_head.to_vec(),
                    root: root.to_vec(),
                    rows_digest: digest.hash.to_vec(),
                    rows: digest.rows,
                })
            });
            nodes.push(Node {
                name: dir.display().to_string(),
                state: state.map_err(CliError::failed)?,
                events: Some(source::offline(store, EventQuery::default())?),
                ..Default::default()
            });
        }
    }
    Ok(nodes)
}

/// Replay a node's events, and compare the result with its state. All nodes have the events up to `common`.
async fn verify(
    node: &mut Node,
    events: Events,
    common: u64,
    checkpoint: Option<&Checkpoint>,
) -> Result {
    let mut positions = vec![common];
    if let Some(checkpoint) = checkpoint {
        let (size, position) = (checkpoint.size, node.state.position);
        if size > position {
            return Err(failed!(
                "the checkpoint covers {size} events, the node has only {position}"
            ));
        }
        positions.push(size);
    }
    let (replayed, read_error) = replay(events, positions).await?;
    let head_at = |position| {
        let mut heads = replayed.checked.iter();
        heads.find(|head| head.position == position)
    };
    node.common_hash = head_at(common).map(|head| head.chain_head);
    if let Some(checkpoint) = checkpoint
        && let Some(head) = head_at(checkpoint.size)
        && head.root != checkpoint.root
    {
        return Err(failed!(
            "the first {} events differ from the checkpoint: their root is {}, not {}",
            checkpoint.size,
            hex(&head.root),
            hex(&checkpoint.root)
        ));
    }
    let replay = replayed.end.map_err(CliError::failed)?;
    if let Some(error) = read_error {
        return Err(error);
    }
    if node.state.rows_digest.is_empty() {
        // Show the rows that a restore gives.
        let digest = replay.rows_digest().map_err(CliError::failed)?;
        (node.state.rows, node.state.rows_digest) = (digest.rows, digest.hash.to_vec());
    }
    compare_with_state(&replay, &node.state)
}

/// Replay events in other threads. The result includes the hash and the root at `positions`, and the error that ended the
/// log early, if any.
async fn replay(events: Events, positions: Vec<u64>) -> Result<(Replayed, Option<CliError>)> {
    let runtime = Handle::current();
    let task = tokio::task::spawn_blocking(move || {
        let mut batches = events.ready_chunks(BATCH_EVENTS);
        let mut read_error = None;
        let next_batch = || {
            let batch = runtime.block_on(batches.next())?.into_iter();
            let batch: Result<_> = batch.map(|event| for_replay(event?)).collect();
            batch.map_err(|error| read_error = Some(error)).ok()
        };
        let replayed = in_threads(next_batch, &positions);
        (replayed, read_error)
    });
    task.await.map_err(CliError::failed)
}

fn compare_with_state(replay: &Replay, state: &NodeState) -> Result {
    let (position, expected) = (replay.position(), state.position);
    if position != expected {
        return Err(failed!(
            "the log ends at event {position}, the node is at event {expected}"
        ));
    }
    if replay.chain_head()[..] != state.chain_head {
        return Err(failed!(
            "the chain head of the node differs from the replay"
        ));
    }
    if replay.tree_root()[..] != state.root {
        return Err(failed!("the tree root of the node differs from the replay"));
    }
    let digest = replay.rows_digest().map_err(CliError::failed)?;
    if digest.hash[..] != state.rows_digest || digest.rows != state.rows {
        return Err(failed!(
            "the rows of the node differ from the replay: the node has {} rows with digest {}, \
             the replay has {} rows with digest {}",
            state.rows,
            short_hash(&state.rows_digest),
            digest.rows,
            short_hash(&digest.hash)
        ));
    }
    Ok(())
}

/// Check that all nodes have the same history up to event `common`. Its hash covers all events before it.
fn compare(nodes: &mut [Node], common: u64) {
    let first = nodes
        .iter()
        .find_map(|node| Some((node.name.clone(), node.common_hash?)));
    let Some((reference, expected)) = first else {
        return;
    };
    for node in nodes {
        if node.common_hash.is_some_and(|hash| hash != expected) {
            node.fault.get_or_insert_with(|| {
                failed!("its history up to event {common} differs from that of {reference}")
            });
        }
    }
}

#[cfg(test)]
mod tests;
