//! Replays the log of each node. The result must equal the current state of the node, and all nodes must have the same
//! history. Events of a newer release cannot be replayed, so from the first one on only their hashes are checked.
//! Nodes with equal chains share one replay, but the events of every node are read and hashed, all at the same time.

mod coverage;
mod digests;
mod nodes;
mod pass;
mod rewrite;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem;

use futures_util::future::ready;
use futures_util::{StreamExt as _, TryStreamExt as _};
use snakepit_client::{EventQuery, Moment};
use snakepit_machine::Removal;
use snakepit_proto::hex;
use snakepit_report::format::short_hash;
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::base::{Base, Claims};
use snakepit_storage::{Replay, RowsDigest};
use tokio::task::{JoinHandle, spawn_blocking};

use self::digests::Digests;
pub use self::nodes::{diverged_node, running_nodes, stopped_nodes};
use self::pass::{Pass, replay, spawn_rehash};
pub use self::rewrite::{VerifiedRewrite, open_longest, verify_rewrite};
use crate::bases::is_before;
use crate::batches::Batches;
use crate::checkpoint::Checkpoint;
use crate::removal::remark;
use crate::source::{self, Events, LogSource};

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
