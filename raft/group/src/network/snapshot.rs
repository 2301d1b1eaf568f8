//! Sends a snapshot: offers its files, and sends the parts that the other node lacks.

use openraft::errors::{NetworkError, StreamingError};
use openraft::raft::SnapshotResponse;
use snakepit_storage::SnapshotManifest;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Connection, wire};
use crate::runtime;
use crate::store::snapshot_parts::{self, PARTS_AHEAD};
use crate::types::{Snapshot, TypeConfig, Vote};

fn failed(error: impl ToString) -> StreamingError<TypeConfig> {
    StreamingError::Network(NetworkError::from_string(error))
}

pub(super) async fn send(
    connection: &Connection,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
    if !connection.trust.may_be_copied() {
        return Err(failed(
            "this node's data is or may be damaged, so it sends no snapshots",
        ));
    }
    let last = snapshot
        .meta
        .last_log_id
        .as_ref()
        .map_or(0, |id| id.index());
    connection.channels.record_snapshot(connection.target, last);
    let folder = snapshot.snapshot.path.clone();
    let manifest = runtime::blocking(move || SnapshotManifest::read(&folder))
        .await
        .map_err(failed)?;
    let offer = snapshot_parts::offer(&manifest, Some(wire::vote(&vote))).map_err(failed)?;
    let mut client = connection.client(connection.purpose);
    let wants = client
        .offer_snapshot(offer.clone())
        .await
        .map_err(failed)?
        .into_inner();

    tracing::info!(
        target = connection.target,
        snapshot = manifest.id,
        bytes = manifest.bytes(),
        files = manifest.files.len(),
        wanted = wants.files.len(),
        "sending a snapshot"
    );
    let (parts, outgoing) = mpsc::channel(PARTS_AHEAD);
    let folder = snapshot.snapshot.path;
    let sender = snapshot_parts::send(folder, offer, wants.files, parts, |part| part);
    let sender = runtime::spawn(sender);
    let result = client.send_snapshot(ReceiverStream::new(outgoing)).await;
    sender.await.map_err(failed)?.map_err(failed)?;
    let result = result.map_err(failed)?.into_inner();
    let their_vote = wire::from_vote(result.vote).map_err(failed)?;
    if !result.installed && their_vote <= vote {
        return Err(failed(result.reason));
    }
    Ok(SnapshotResponse::new(their_vote))
}
