//! Replays the log of each node. The result must equal the current state of the node, and all nodes must have the same
//! history. Events of a newer release cannot be replayed, so from the first one on only their hashes are checked.
//! Nodes with equal chains share one replay, but the events of every node are read and hashed, all at the same time.

mod coverage;
mod digests;
mod rewrite;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::{join_all, ready};
use futures_util::{StreamExt as _, TryStreamExt as _};
use snakepit_bucket::{is_backup, open_backup};
use snakepit_client::{Client, Consistency, EventQuery, Moment, is_member};
use snakepit_machine::Removal;
use snakepit_proto::hex;
use snakepit_report::format::short_hash;
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::base::{Base, Claims};
use snakepit_storage::replay::{Replayed, VerifiedHead, continue_in_threads};
use snakepit_storage::restore::StoppedNodes;
use snakepit_storage::tree::empty_root;
use snakepit_storage::{Replay, ReplayError, ReplayedRows, RowsDigest, StoredEvent, loss};
use tokio::task::{JoinHandle, spawn_blocking};

use self::coverage::Coverage;
use self::digests::Digests;
pub use self::rewrite::{VerifiedRewrite, open_longest, verify_rewrite};
use crate::bases::is_before;
use crate::batches::Batches;
use crate::checkpoint::{Checkpoint, NoteError, VerifyingKey};
use crate::export::unknown_field;
use crate::removal::remark;
use crate::source;
use crate::source::{Events, LogSource};

/// Time within which a node must respond to a first short request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time within which a node must get the latest writes. After that, it is verified as far as it is.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that a node reports, at one position.
#[derive(Clone, Default)]
pub struct NodeState {
    /// Position of the last event.
    pub position: u64,
    /// Hash of the last event.
    pub chain_head: Vec<u8>,
    /// Root of the Merkle tree of all events.
    pub root: Vec<u8>,
    /// Empty for a backup, which has no rows.
    pub rows_digest: Vec<u8>,
    /// Number of rows.
    pub rows: u64,
}

/// A node whose log is verified.
#[derive(Default)]
pub struct NodeLog {
    /// 0 if it is unknown.
    id: u64,
    /// Its number and address, or its directory.
    pub name: String,
    /// What it reports.
    pub state: NodeState,
    /// Its events, once the beginning of the replay is chosen.
    events: Option<Events>,
    /// All its events, to hash them during the replay of another node.
    early_events: Option<Events>,
    /// The result of that. It is used if that replay has passed this node's last event.
    early_hashes: Option<JoinHandle<Pass>>,
    /// The log, until it is verified; `None` if the node did not respond.
    source: Option<LogSource>,
    /// The base at which the replay begins.
    start: Replay,
    /// What later bases say.
    claims: Claims,
    /// Position of that base; 0 if all events are replayed.
    pub base: u64,
    /// The index of the last log entry that a running node has applied.
    applied_index: u64,
    /// A log index that covers all writes that were acknowledged before the node was asked, if it got one from the leader.
    confirmed_index: Option<u64>,
    /// Its chain's hashes at the last events of all nodes, as far as the replay got.
    hashes: BTreeMap<u64, [u8; 32]>,
    /// How the node or its cluster has lost writes, or why the node may lack some. Its events are verified anyway.
    loss: Option<Error>,
    /// The first problem found. It has the kind `Unavailable` if the node did not respond, or may lack acknowledged writes.
    pub fault: Option<Error>,
    /// Whether the only problem is an event with a field that this release does not know.
    pub needs_newer_verifier: bool,
    /// The records of removed history in the verified events.
    pub removals: Vec<Removal>,
    /// Number of events at the end of the log before the last removal that this one lacks, if the two were compared.
    pub lacking_events: u64,
    /// The ids that this removal has named, if the two were compared.
    pub removed_sessions: Vec<String>,
}

/// The result of one pass over a node's events.
struct Pass {
    replayed: Replayed,
    /// The first unknown field.
    unknown: Option<String>,
    coverage: Coverage,
    read_error: Option<Error>,
}

/// Read a checkpoint that one of the `keys` has signed. Each is the text of a public key, or the path of a file with it.
pub fn read_checkpoint(path: &Path, keys: &[String]) -> Result<Checkpoint> {
    let keys = keys.iter().map(|key| verifying_key(key));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    let note = read_note(path)?;
    let mut results = keys.iter().map(|key| Checkpoint::open(&note, key));
    let result = results.find(|result| *result != Err(NoteError::Unsigned));
    result.unwrap_or(Err(NoteError::Unsigned)).map_err(|error| {
        failed!("{}: {error}", path.display())
            .hint("get the checkpoint and the key from a source that you trust")
    })
}

/// Read a checkpoint file, and restore the line endings of a signed note. PowerShell writes CRLF, and `jq -r` adds a line.
pub(crate) fn read_note(path: &Path) -> Result<String> {
    let text = snakepit_proto::text::read(path).map_err(Error::file("read", path))?;
    Ok(text.trim_ascii_end().replace("\r\n", "\n") + "\n")
}

fn verifying_key(argument: &str) -> Result<VerifyingKey> {
    let path = Path::new(argument);
    let text = match path.exists() {
        true => snakepit_proto::text::read(path).map_err(Error::file("read", path))?,
        false => argument.to_owned(),
    };
    VerifyingKey::parse(text.trim()).map_err(|error| {
        Error::usage(format!(
            "{text}: {error}; hint: use the key that `snakepit log checkpoint -o json` prints"
        ))
    })
}

/// Running nodes: those of the client if the user has named them, or else all members. Each node is in the
/// result once, although several endpoints may lead to it. A tunnel or a proxy stands for all members, because the user
/// cannot name those behind it. Each node's state includes all writes that were acknowledged before, or else it gets a fault.
pub async fn running_nodes(
    client: &Client,
    are_named: bool,
    has_checkpoint: bool,
    notes: Notes,
) -> Result<Vec<NodeLog>> {
    let members = match client.status().await {
        Ok(status) => status.members,
        Err(error) if !are_named => return Err(error.into()),
        Err(_) => Vec::new(),
    };
    let count = members.len();
    let uses_all = !are_named && count > 0;
    let mut members = client.locate(members).await;
    members.retain(|(_, reached)| match reached {
        Ok(reached) => uses_all || reached.client.is_relayed(),
        Err(_) => uses_all,
    });
    let mut clients: Vec<(String, Result<Client>)> = Vec::new();
    for endpoint in client.endpoints().iter().filter(|_| !uses_all) {
        // A proxy may send each request to another node, so its members are read by their ids.
        let is_proxy = |status| members.iter().any(|(member, _)| is_member(&status, member));
        if members.is_empty() || !client.status_at(endpoint).await.is_ok_and(is_proxy) {
            clients.push((endpoint.to_string(), Ok(client.at(endpoint)?)));
        }
    }
    for (member, reached) in members {
        let reached = reached.map_err(|error| Error::unavailable(error.message()));
        clients.push((member.client_address, reached.map(|node| node.client)));
    }
    // A node may lack the last events of the checkpoint for a moment.
    let at_least_index = match has_checkpoint {
        true => source::last_index(client).await.unwrap_or(0),
        false => 0,
    };
    let requests = clients.into_iter().map(|(name, client)| async move {
        let node = async { running_node(client?, at_least_index).await };
        node.await.unwrap_or_else(|error: Error| NodeLog {
            name,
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
        return Err(Error::unavailable(format!("no node answers{reason}")).hint(
            "pass running nodes with --endpoints, or directories of stopped nodes with --dir",
        ));
    }
    if nodes.len() < count {
        let verified = nodes.len();
        tell!(
            notes,
            "verifying only {verified} of {count} nodes, because --endpoints does not list the others"
        );
    }
    mark_uncovered(&mut nodes);
    Ok(nodes)
}

/// Mark the nodes on which the verification may miss acknowledged writes.
fn mark_uncovered(nodes: &mut [NodeLog]) {
    let acknowledged = nodes.iter().filter_map(|node| node.confirmed_index).min();
    let last = nodes.iter().map(|node| node.state.position).max();
    let last = last.unwrap_or(0);
    for node in nodes {
        let position = node.state.position;
        let problem = match acknowledged {
            None => "no leader has confirmed that the node has all acknowledged writes".to_owned(),
            Some(index) if node.applied_index < index && position < last => {
                format!(
                    "the node is behind, so only {position} of {last} events are verified on it"
                )
            }
            Some(_) => continue,
        };
        node.loss.get_or_insert(Error::unavailable(problem));
    }
}

async fn running_node(client: Client, at_least_index: u64) -> Result<NodeLog> {
    // Computing the digest takes long. The short status request finds out quickly whether the node is reachable.
    let status = client.with_timeout_at_most(PROBE_TIMEOUT).status().await?;
    // After a linearizable read, the node has applied every acknowledged write.
    let reader = client.with_timeout_at_most(CATCH_UP_TIMEOUT);
    let reader = reader.with_consistency(Consistency::Linearizable);
    let confirmed_index = source::last_index(&reader).await.ok();
    let digest = client.digest(at_least_index).await?;
    let position = digest.position;
    let root = match position {
        // The size 0 would ask for all events, including those since the digest.
        0 => empty_root().to_vec(),
        size => client.checkpoint(size).await?.root.to_vec(),
    };
    let name = format!("{} ({})", digest.node_id, client.endpoint());
    let source = LogSource::Cluster(client);
    Ok(NodeLog {
        id: digest.node_id,
        name,
        state: NodeState {
            position,
            chain_head: digest.chain_head.to_vec(),
            root,
            rows_digest: digest.rows_digest.to_vec(),
            rows: digest.rows,
        },
        early_events: Some(events_between(&source, 1, position)?),
        source: Some(source),
        applied_index: digest.applied_index,
        confirmed_index,
        loss: status.diverged_nodes.first().copied().map(diverged_node),
        ..Default::default()
    })
}

/// The error about a member with commits that the others have lost.
pub fn diverged_node(node: u64) -> Error {
    failed!("node {node} is out of service, because it has committed writes that the other nodes have lost").hint(format!(
        "keep its data directory; to keep these writes and drop what the others have accepted since, stop all nodes and \
         run `snakepit restore --config FILE` with that directory alone; to give them up, run `snakepit cluster replace {node}`"
    ))
}

/// A backup.
fn backup(path: &Path, notes: Notes) -> Result<NodeLog> {
    let backup = open_backup(path).map_err(Error::failed)?;
    source::warn_left_out(&backup, notes);
    let head = backup.log_head(0).map_err(Error::failed)?;
    Ok(NodeLog {
        name: path.display().to_string(),
        state: NodeState {
            position: head.size,
            chain_head: head.chain_hash.to_vec(),
            root: head.root.to_vec(),
            ..Default::default()
        },
        source: Some(LogSource::Backup(backup)),
        ..Default::default()
    })
}

/// The stopped nodes and the backups in these directories.
pub fn stopped_nodes(dirs: &[PathBuf], notes: Notes) -> Result<Vec<NodeLog>> {
    let data_dirs = dirs.iter().filter(|dir| !is_backup(dir));
    let data_dirs = data_dirs.map(|dir| source::data_dirs(dir));
    // Equal events up to the shortest log don't show that all nodes have the same commits.
    let stopped = StoppedNodes::open(&data_dirs.collect::<Result<Vec<_>>>()?.concat());
    let (conflict, removed) = stopped
        .map(|nodes| (nodes.check_commits().err(), nodes.removed()))
        .unwrap_or_default();
    let mut nodes = Vec::new();
    for dir in dirs {
        if is_backup(dir) {
            nodes.push(backup(dir, notes)?);
            continue;
        }
        for dir in source::data_dirs(dir)? {
            let store = source::open(&dir)?;
            let loss = loss::check(&dir).err().map(Error::failed);
            let loss = loss.filter(|_| !removed.contains(&dir));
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
            let (name, state) = (dir.display().to_string(), state.map_err(Error::failed)?);
            let source = LogSource::Node(store, dir);
            nodes.push(NodeLog {
                name,
                early_events: Some(events_between(&source, 1, state.position)?),
                state,
                source: Some(source),
                loss,
                ..Default::default()
            });
        }
    }
    if let Some(node) = nodes.iter_mut().max_by_key(|node| node.state.position) {
        node.loss = node.loss.take().or(conflict.map(Error::failed));
    }
    Ok(nodes)
}

/// Verify the logs of these nodes, and set their faults. With `since`, each replay begins at the last base before it.
pub async fn verify_all(
    nodes: &mut [NodeLog],
    checkpoint: Option<&Checkpoint>,
    since: Option<Moment>,
    notes: Notes,
) {
    let with_events = nodes.iter().filter(|node| node.fault.is_none());
    let ends: Vec<_> = with_events.map(|node| node.state.position).collect();
    let common = ends.iter().copied().min().unwrap_or(0);
    let mut unknown_fields = Vec::new();
    // The replay must pass the positions at which hashes are compared.
    let start_max = checkpoint.map_or(common, |checkpoint| checkpoint.size.min(common));
    let mut has_checked_archive = false;
    let mut digests = Digests::at(nodes.iter().map(|node| node.state.position));
    // The replay of the longest log passes the positions of all other nodes.
    let mut longest_first: Vec<_> = nodes.iter_mut().enumerate().collect();
    longest_first.sort_by_key(|(_, node)| Reverse(node.state.position));
    for (rank, (_, node)) in longest_first.iter_mut().enumerate() {
        // With `since`, each node needs the memory for its base.
        let events = node.early_events.take();
        let events = events.filter(|_| rank > 0 && since.is_none());
        let positions = compared_positions(&ends, checkpoint);
        node.early_hashes = events.map(|events| spawn_rehash(Replay::new(), events, positions));
    }
    for (index, node) in longest_first {
        let mut files = Ok(());
        if let Some(source) = node.source.take() {
            node.fault = begin(node, &source, since, start_max, notes).await.err();
            // Running nodes share their archive.
            if !(matches!(source, LogSource::Cluster(_))
                && mem::replace(&mut has_checked_archive, true))
            {
                files = source.check_files(node.base, &mut node.claims, notes).await;
            }
        }
        if let Some(events) = node.events.take() {
            match verify(node, events, &ends, checkpoint, &mut digests).await {
                Ok(unknown) => unknown_fields.extend(unknown.map(|unknown| (index, unknown))),
                Err(fault) => node.fault = Some(fault),
            }
        }
        if let Some(unused) = node.early_hashes.take() {
            // A blocking task cannot be aborted.
            let _ = unused.await;
        }
        node.fault = node.fault.take().or(files.err()).or(node.loss.take());
    }
    compare(nodes);
    // This comes last, so that a forged field cannot hide the proof of its forgery.
    for (index, unknown) in unknown_fields {
        let node = &mut nodes[index];
        if node.fault.is_none() {
            node.fault = Some(failed!("needs a newer verifier: {unknown}"));
            node.needs_newer_verifier = true;
        }
    }
}

/// Choose where the replay of a node begins, and open its events from there.
async fn begin(
    node: &mut NodeLog,
    source: &LogSource,
    since: Option<Moment>,
    start_max: u64,
    notes: Notes,
) -> Result {
    let mut from = 1;
    if let Some(since) = since {
        let is_early = |base: &Base| base.position <= start_max && is_before(base, since);
        node.start = source.replay_from(is_early, notes).await;
        from += node.start.position();
    }
    if let LogSource::Backup(backup) = source
        && from < backup.first()
    {
        from = backup.first();
        let own = backup.clone();
        let first = source::blocking(move || own.folder().first_base(own.manifest())).await?;
        let first = first.filter(|first| first.position <= start_max);
        let is_first = |base: &Base| first.as_ref().is_some_and(|own| own.marker == base.marker);
        node.start = source.replay_from(is_first, notes).await;
        if node.start.position() == 0 {
            return Err(failed!(
                "the events before {from} are lost, and no base allows a replay up to event {start_max}"
            ));
        }
        tell!(
            notes,
            "warning: {} lacks the events before {from}, so nothing verifies the rows of its first base",
            node.name
        );
    }
    let (base, to) = (node.start.position(), node.state.position);
    let events = events_between(source, from, to)?;
    let mut progress = Progress::new(notes);
    let events = events.try_filter(move |event| {
        progress.events("verified", event.position, to);
        ready(event.position > base)
    });
    (node.base, node.events) = (base, Some(events.boxed()));
    Ok(())
}

fn events_between(source: &LogSource, from: u64, to: u64) -> Result<Events> {
    let events = source.events(EventQuery::range(from, to))?;
    // The end 0 would be none.
    let count = usize::try_from((to + 1).saturating_sub(from)).unwrap_or(usize::MAX);
    Ok(events.take(count).boxed())
}

/// The positions at which a node's hashes are compared with those of the other nodes, or with the checkpoint.
fn compared_positions(ends: &[u64], checkpoint: Option<&Checkpoint>) -> Vec<u64> {
    let size = checkpoint.map(|checkpoint| checkpoint.size);
    ends.iter().copied().chain(size).collect()
}

/// Replay a node's events, and compare the result with its state. `ends` has the last positions of all nodes. Returns the
/// first unknown field, if there is one. Then the rows were not compared.
async fn verify(
    node: &mut NodeLog,
    events: Events,
    ends: &[u64],
    checkpoint: Option<&Checkpoint>,
    digests: &mut Digests,
) -> Result<Option<String>> {
    let mut positions = compared_positions(ends, checkpoint);
    if let Some(checkpoint) = checkpoint {
        let (size, position) = (checkpoint.size, node.state.position);
        if size > position {
            return Err(failed!(
                "the checkpoint covers {size} events, the node has only {position}"
            ));
        }
    }
    positions.extend(node.claims.positions());
    let (start, mut claims) = (mem::take(&mut node.start), mem::take(&mut node.claims));
    let origin = (
        start.position(),
        start.rows_digest().map_err(Error::failed)?.hash,
    );
    // Only a replay can check the claims of bases.
    let is_shared = claims.positions().next().is_none()
        && digests.get(origin, &node.state.chain_head).is_some();
    let pass = if is_shared {
        let task = node.early_hashes.take();
        let task = task.unwrap_or_else(|| spawn_rehash(start, events, positions));
        task.await.map_err(Error::failed)?
    } else {
        let (batches, mut found) = (Batches::new(events), digests.clone());
        let task = spawn_blocking(move || {
            let pass = Pass::over(batches, |next_batch| {
                replay(start, next_batch, &positions, |event, rows| {
                    claims.observe(event, rows);
                    found.observe(origin, event, rows);
                })
            });
            (pass, claims, found)
        });
        let pass;
        (pass, claims, *digests) = task.await.map_err(Error::failed)?;
        pass
    };
    let Pass {
        replayed,
        unknown,
        coverage,
        read_error,
    } = pass;
    let head_at = |position| {
        let mut heads = replayed.checked.iter();
        heads.find(|head| head.position == position)
    };
    let heads = ends.iter().filter_map(|end| head_at(*end));
    node.hashes = heads.map(|head| (head.position, head.chain_head)).collect();
    if let Some(checkpoint) = checkpoint
        && let Some(head) = head_at(checkpoint.size)
        && head.root != checkpoint.root
    {
        let reason = remark(coverage.claimed()).map_or(String::new(), |remark| {
            format!(
                "; the log says that {remark}, so check an earlier checkpoint with --rewrite-of"
            )
        });
        return Err(failed!(
            "the first {} events differ from the checkpoint: their root is {}, not {}{reason}",
            checkpoint.size,
            hex(&head.root),
            hex(&checkpoint.root)
        ));
    }
    let replay = replayed.end.map_err(Error::failed)?;
    if let Some(error) = read_error {
        return Err(error);
    }
    compare_heads(&replay, &node.state)?;
    if unknown.is_some() {
        return Ok(unknown);
    }
    node.removals = coverage.finish()?;
    let digest = match digests.get(origin, &replay.chain_head()) {
        Some(digest) => digest,
        None => replay.rows_digest().map_err(Error::failed)?,
    };
    if node.state.rows_digest.is_empty() {
        // Show the rows that a restore gives.
        (node.state.rows, node.state.rows_digest) = (digest.rows, digest.hash.to_vec());
    }
    compare_rows(digest, &node.state)?;
    claims.finish(&replayed.checked).map_err(Error::failed)?;
    Ok(None)
}

impl Pass {
    /// Let `check` read the batches. It returns the fields `replayed` and `unknown`.
    fn over(
        mut batches: Batches,
        check: impl FnOnce(&mut dyn FnMut() -> Option<Vec<StoredEvent>>) -> (Replayed, Option<String>),
    ) -> Self {
        let mut coverage = Coverage::default();
        let (replayed, unknown) = check(&mut || {
            let batch = batches.next()?;
            batch.iter().for_each(|event| coverage.observe(event));
            Some(batch)
        });
        Self {
            replayed,
            unknown,
            coverage,
            read_error: batches.error,
        }
    }
}

/// Replay events. The result includes the hash and the root at `positions`, and the first unknown field.
fn replay(
    start: Replay,
    mut next_batch: impl FnMut() -> Option<Vec<StoredEvent>>,
    positions: &[u64],
    observe: impl FnMut(&StoredEvent, &ReplayedRows) + Send,
) -> (Replayed, Option<String>) {
    let (mut unknown, mut rest) = (None, Vec::new());
    let next_known_batch = || {
        let mut batch = unknown.is_none().then(&mut next_batch)??;
        let mut indexed = batch.iter().enumerate();
        let found = indexed.find_map(|(index, event)| Some((index, unknown_field(&event.bytes)?)));
        if let Some((index, field)) = found {
            unknown = Some(format!("in event {}, {field}", batch[index].position));
            rest = batch.split_off(index);
        }
        Some(batch)
    };
    let Replayed {
        mut checked,
        mut end,
    } = continue_in_threads(start, next_known_batch, positions, observe);
    if unknown.is_some() {
        let rest = rest
            .into_iter()
            .chain(std::iter::from_fn(next_batch).flatten());
        end = end.and_then(|replay| check_hashes(replay, rest, positions, &mut checked));
    }
    (Replayed { checked, end }, unknown)
}

/// Like [`replay`], but in another thread, and without applying the events.
fn spawn_rehash(start: Replay, events: Events, positions: Vec<u64>) -> JoinHandle<Pass> {
    let batches = Batches::new(events);
    spawn_blocking(move || {
        Pass::over(batches, |next_batch| {
            let mut checked = Vec::from_iter((start.position() > 0).then(|| head_of(&start)));
            let events = std::iter::from_fn(next_batch).flatten();
            let end = check_hashes(start, events, &positions, &mut checked);
            (Replayed { checked, end }, None)
        })
    })
}

fn head_of(replay: &Replay) -> VerifiedHead {
    VerifiedHead {
        position: replay.position(),
        chain_head: replay.chain_head(),
        root: replay.tree_root(),
    }
}

/// Continue the chain and the tree of a replay without applying the events.
fn check_hashes(
    mut replay: Replay,
    events: impl Iterator<Item = StoredEvent>,
    positions: &[u64],
    checked: &mut Vec<VerifiedHead>,
) -> Result<Replay, ReplayError> {
    for event in events {
        replay.skip(&event)?;
        if positions.contains(&event.position) {
            checked.push(head_of(&replay));
        }
    }
    Ok(replay)
}

fn compare_heads(replay: &Replay, state: &NodeState) -> Result {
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
    Ok(())
}

fn compare_rows(digest: RowsDigest, state: &NodeState) -> Result {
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

/// Check that any two nodes have the same history as far as both have it. An event's hash covers all events before it.
fn compare(nodes: &mut [NodeLog]) {
    // The hash at each position, and the first node that has it.
    let mut agreed: BTreeMap<u64, ([u8; 32], String)> = BTreeMap::new();
    for node in nodes {
        let difference = node.hashes.iter().find_map(|(position, hash)| {
            let (_, reference) = agreed.get(position).filter(|(other, _)| other != hash)?;
            Some(failed!(
                "its history up to event {position} differs from that of {reference}"
            ))
        });
        if let Some(difference) = difference {
            node.fault.get_or_insert(difference);
            continue;
        }
        for (position, hash) in &node.hashes {
            let first = agreed.entry(*position);
            first.or_insert_with(|| (*hash, node.name.clone()));
        }
    }
}

#[cfg(test)]
mod tests;
