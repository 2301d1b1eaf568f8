//! Streams stored events from a given position, and optionally follows the log.

use snakepit_evidence::newest;
use snakepit_evidence::selection::Selection;
use snakepit_evidence::source::stored;
use snakepit_proto::cluster::{self, ReadEventsRequest};
use snakepit_storage::StateStore;
use tokio::sync::mpsc;
use tonic::Status;

use crate::failure::Failure;
use crate::request::Requester;
use crate::services::Node;

/// Sends the events that `request` selects.
pub(super) async fn send(
    node: &Node,
    request: ReadEventsRequest,
    stream: &mpsc::Sender<Result<cluster::StoredEvent, Status>>,
) -> Result<(), Failure> {
    if request.newest_first {
        return send_newest(node, request, stream).await;
    }
    let follow = request.follow;
    let mut selection = Selection::new(request).map_err(Failure::Invalid)?;
    let mut applied = node.replica.group.applied_index();
    let _demand = follow.then(|| applied.follow());
    loop {
        let read = node.replica.read_blocking(move |state| {
            let events = selection.read(state)?;
            Ok((selection, events))
        });
        let (read, events) = read.await?;
        selection = read;
        if let Some(events) = events {
            for event in events {
                if stream.send(Ok(stored(event))).await.is_err() {
                    return Ok(());
                }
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
    request: ReadEventsRequest,
    stream: &mpsc::Sender<Result<cluster::StoredEvent, Status>>,
) -> Result<(), Failure> {
    newest::check(&request).map_err(Failure::Invalid)?;
    let search = |state: &StateStore| Ok(newest::search(state, request)?);
    let search_result = node.replica.read_blocking(search).await?;
    let next = search_result.next.map(|position| cluster::StoredEvent {
        position,
        ..Default::default()
    });
    for message in search_result.events.into_iter().map(stored).chain(next) {
        if stream.send(Ok(message)).await.is_err() {
            break;
        }
    }
    Ok(())
}
