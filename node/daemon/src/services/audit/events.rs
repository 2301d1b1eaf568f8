//! Streams stored events from a given position, and optionally follows the log.

use snakepit_evidence::selection::{Selection, includes_calls};
use snakepit_evidence::source::stored;
use snakepit_evidence::{filter, newest, resume};
use snakepit_proto::cluster::{self, ReadEventsRequest};
use snakepit_storage::StateStore;
use tokio::sync::mpsc;
use tonic::Status;

use crate::failure::Failure;
use crate::request::Requester;
use crate::services::{Node, Scope};
use crate::telemetry::access::Kind;

/// Events are passed to the response in batches, which saves a wake-up for every few events.
type Batches = mpsc::Sender<Result<Vec<cluster::StoredEvent>, Status>>;

/// Records in the node's log who reads which events.
pub(super) fn record_access(scope: &Scope, request: &ReadEventsRequest) {
    let (from, to) = (request.from_position.max(1), request.to_position);
    let mut detail = match to {
        0 => format!("events from {from}"),
        to => format!("events {from} to {to}"),
    };
    if !request.journal_of.is_empty() {
        detail += &format!(" of call {}", request.journal_of);
    }
    if request
        .filter
        .as_ref()
        .is_some_and(|it| !filter::is_open(it))
    {
        detail += ", filtered";
    }
    if request.limit > 0 {
        detail += &format!(", at most {}", request.limit);
    }
    if request.follow {
        detail += ", and new ones";
    }
    let is_lookup = request.limit == 1 || from == to || !request.journal_of.is_empty();
    let kind = if is_lookup {
        Kind::Lookup
    } else if to > 0 && request.limit == to && !request.session_id.is_empty() {
        Kind::Diff
    } else {
        Kind::Export
    };
    scope
        .context
        .record_access(kind, &request.session_id, &detail);
}

/// Fails unless the event at `position` is the one that the reader has seen.
async fn check_previous(scope: &Scope, position: u64, hash: bytes::Bytes) -> Result<(), Failure> {
    let replica = &scope.node.replica;
    if hash.len() != 32 {
        return Err(Failure::Invalid(
            "previous_hash must have 32 bytes; hint: pass the hash of the last event that you have read".into(),
        ));
    }
    if position > replica.state.head().position {
        // This node may only be behind the one that the reader has used before.
        replica.catch_up_for(&scope.context).await?;
    }
    let check =
        replica.read_blocking(
            move |state| match resume::has_event(state, position, &hash)? {
                true => Ok(()),
                false => Err(Failure::log_replaced(state, position)),
            },
        );
    check.await
}

/// Sends the events that `request` selects.
pub(super) async fn send(
    scope: &Scope,
    request: ReadEventsRequest,
    stream: &Batches,
) -> Result<(), Failure> {
    let node = &scope.node;
    if request.newest_first {
        return send_newest(node, request, stream).await;
    }
    let position = request.from_position.saturating_sub(1);
    if !request.previous_hash.is_empty() {
        check_previous(scope, position, request.previous_hash.clone()).await?;
    }
    if request.with_previous && (1..=node.replica.state.head().position).contains(&position) {
        let hash = node
            .replica
            .read_blocking(move |state| Ok(state.chain_hash(position)?));
        // The reader hasn't asked for this event, so it doesn't matter if it is unavailable.
        if let Ok(hash) = hash.await {
            let previous = cluster::StoredEvent {
                position,
                hash: hash.to_vec().into(),
                ..Default::default()
            };
            let _ = stream.send(Ok(vec![previous])).await;
        }
    }
    let follow = request.follow;
    let mut selection = Selection::new(request).map_err(Failure::Invalid)?;
    let mut applied = node.replica.group.applied_index();
    let _demand = follow.then(|| applied.follow());
    loop {
        let Ok(room) = stream.reserve().await else {
            return Ok(());
        };
        let read = node.replica.read_blocking(move |state| {
            let events = selection.read(state)?;
            Ok((selection, events))
        });
        let (read, events) = read.await?;
        selection = read;
        if let Some(events) = events {
            if !events.is_empty() {
                room.send(Ok(events.into_iter().map(stored).collect()));
            }
            continue;
        }
        if !follow || selection.is_complete() {
            return Ok(());
        }
        let changed = node
            .replica
            .unless_released(Requester::Client, applied.changed());
        tokio::select! {
            () = stream.closed() => return Ok(()),
            changed = changed => if changed?.is_err() { return Ok(()) },
        }
    }
}

async fn send_newest(
    node: &Node,
    mut request: ReadEventsRequest,
    stream: &Batches,
) -> Result<(), Failure> {
    newest::check(&request).map_err(Failure::Invalid)?;
    while !stream.is_closed() {
        let part = request.clone();
        let search = |state: &StateStore| Ok(newest::search(state, part)?);
        let found = node.replica.read_blocking(search).await?;
        request.limit = request.limit.saturating_sub(found.events.len() as u64);
        let events = found.events.into_iter().map(stored);
        let _ = stream.send(Ok(events.collect())).await;
        let Some(position) = found.next else { break };
        // The calls of other sessions must not shorten a session's page.
        if request.limit == 0 || !includes_calls(&request) {
            let next = cluster::StoredEvent {
                position,
                ..Default::default()
            };
            let _ = stream.send(Ok(vec![next])).await;
            break;
        }
        request.to_position = position;
    }
    Ok(())
}
