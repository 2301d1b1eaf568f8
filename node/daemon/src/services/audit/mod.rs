//! The `Audit` service: stored events, their Merkle tree, and raw rows.
//!
//! Events and the tree include every write that was acknowledged before the request, provided that a leader confirms
//! this in time. Rows are read locally, without that check. To be sure that they include a write, first request a
//! digest at its log index.

use std::io;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use snakepit_machine::{Body, LogBackup};
use snakepit_proto::cluster::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::serve::service;
use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope, row_streams};
use crate::tasks;
use crate::telemetry::access::Kind;

mod bases;
mod events;
mod tree;

/// How many messages are buffered for the client.
const MESSAGE_BUFFER: usize = 256;

service! {
    impl audit_server::Audit {
        type ReadEventsStream = ResponseStream<StoredEvent>;
        type ReadBaseStream = ResponseStream<BasePart>;
        type ReadRowsStream = ResponseStream<RowBytes>;
    }
    "ReadEvents" read_events(ReadEventsRequest) -> ResponseStream<StoredEvent> = read_events;
    "Digest" digest(DigestRequest) -> DigestResponse = digest;
    "GetCheckpoint" get_checkpoint(GetCheckpointRequest)
        -> GetCheckpointResponse = tree::checkpoint;
    "ProveInclusion" prove_inclusion(ProveInclusionRequest)
        -> ProveInclusionResponse = tree::inclusion;
    "ProveConsistency" prove_consistency(ProveConsistencyRequest)
        -> ProveConsistencyResponse = tree::consistency;
    "ArchiveEvents" archive_events(ArchiveEventsRequest) -> ArchiveEventsResponse = archive_events;
    "LogBackup" log_backup(LogBackupRequest) -> LogBackupResponse = log_backup;
    "ReadRows" read_rows(ReadRowsRequest) -> ResponseStream<RowBytes> = read_rows;
    "ListBases" list_bases(ListBasesRequest) -> ListBasesResponse = bases::list;
    "ReadBase" read_base(ReadBaseRequest) -> ResponseStream<BasePart> = bases::read;
    always "ListSegments" list_segments(ListSegmentsRequest)
        -> ListSegmentsResponse = list_segments;
}

pub(crate) async fn read_events(
    scope: Scope,
    request: ReadEventsRequest,
) -> Reply<ResponseStream<StoredEvent>> {
    let key = request.filter.as_ref().map(|it| &it.idempotency_key);
    if key.is_some_and(|key| !key.is_empty()) {
        // Require a leader. If this node lacks recent events, the reader may repeat a request that took effect.
        scope.node.replica.barrier(&scope.context).await?;
    }
    events::record_access(&scope, &request);
    // One batch is read while the one before it is sent.
    let (messages, outgoing) = mpsc::channel(1);
    tasks::spawn(async move {
        let replica = &scope.node.replica;
        replica.wait_for_latest(&scope.context).await;
        if let Err(failure) = events::send(&scope, request, &messages).await {
            let _ = messages.send(Err(replica.status(failure))).await;
        }
    });
    let batches = ReceiverStream::new(outgoing).map_ok(|batch| stream::iter(batch).map(Ok));
    Ok((0, Box::pin(batches.try_flatten())))
}

async fn archive_events(
    scope: Scope,
    request: ArchiveEventsRequest,
) -> Reply<ArchiveEventsResponse> {
    let (archive, context) = (&scope.node.archive, &scope.context);
    archive.archive_events(context, request.through).await
}

/// Records that the caller has backed up the events through a position.
async fn log_backup(scope: Scope, request: LogBackupRequest) -> Reply<LogBackupResponse> {
    let (position, mut index) = (request.position, 0);
    if position > 0 || request.keys_copied_ms == 0 {
        let body = Body::LogBackup(LogBackup { position });
        (index, _) = scope.propose_and_check_existed(body).await?;
    }
    scope.node.backups.record(request).await?;
    Ok((index, LogBackupResponse {}))
}

async fn list_segments(scope: Scope, _: ListSegmentsRequest) -> Reply<ListSegmentsResponse> {
    Ok((0, scope.node.archive.list_segments().await?))
}

async fn read_rows(scope: Scope, _: ReadRowsRequest) -> Reply<ResponseStream<RowBytes>> {
    let permit = row_streams::acquire_permit(&scope)?;
    scope.context.record_access(Kind::Export, "", "all rows");
    let (rows, outgoing) = mpsc::channel(MESSAGE_BUFFER);
    tasks::spawn_blocking(move || {
        // Until the last row is sent, the stream counts both as a request in flight and as a bulk read.
        let _permits = (scope.context, permit);
        let replica = &scope.node.replica;
        let result = replica.state.with_view(|state| {
            for row in state.row_bytes() {
                let row = row?;
                let message = RowBytes {
                    // Unique across all rows. The digest uses the same key.
                    key: [&[row.column as u8], &*row.key].concat().into(),
                    value: row.value.into(),
                };
                if !row_streams::send(&rows, message) {
                    break;
                }
            }
            Ok::<_, io::Error>(())
        });
        if let Err(error) = result {
            let _ = rows.try_send(Err(replica.status(error.into())));
        }
    });
    Ok((0, Box::pin(ReceiverStream::new(outgoing))))
}

async fn digest(scope: Scope, request: DigestRequest) -> Reply<DigestResponse> {
    let (replica, node_id) = (&scope.node.replica, scope.node.replica.id());
    let applied = replica.wait_until_applied(&scope.context, request.at_least_index);
    applied.await?;
    let digest = replica.read_view(move |_, state| {
        let applied = state.applied()?;
        let (position, chain_head) = state.chain_head()?;
        let digest = state.rows_digest()?;
        Ok(DigestResponse {
            node_id,
            applied_index: applied.last.map_or(0, |id| id.index),
            position,
            chain_head: chain_head.to_vec().into(),
            rows_digest: digest.hash.to_vec().into(),
            rows: digest.rows,
        })
    });
    Ok((0, digest.await?))
}
