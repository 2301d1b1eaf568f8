use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use snakepit_proto::peer::{self, copies_server, snapshot_wants};
use snakepit_storage::{
    LogStorage, LogStore, SnapshotManifest, SnapshotRef, StateStorage, StateStore,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;
use tonic::{Request, Response, Status};

use crate::peers::local_node::SharedTrust;
use crate::runtime;
use crate::server::ResponseStream;
use crate::store::convert::{self, wire};
use crate::store::snapshot_parts::{self, PART_BYTES, PARTS_AHEAD, disk_error};

/// Serves [`peer::copies_server::Copies`].
pub struct CopiesService {
    pub(crate) node_id: u64,
    pub(crate) store: Arc<StateStore>,
    pub(crate) log: Arc<LogStore>,
    pub(crate) trust: SharedTrust,
}

impl CopiesService {
    fn check_trusted(&self) -> Result<(), Status> {
        if self.trust.may_be_copied() {
            return Ok(());
        }
        Err(Status::unavailable(
            "this node's data is or may be damaged; hint: copy from another node",
        ))
    }
}

#[tonic::async_trait]
impl copies_server::Copies for CopiesService {
    async fn tree_head(
        &self,
        request: Request<peer::TreeHeadRequest>,
    ) -> Result<Response<peer::TreeHeadResponse>, Status> {
        let request = request.into_inner();
        if request.intact_position > 0 {
            self.check_trusted()?;
        }
        let store = self.store.clone();
        let read = runtime::blocking(move || {
            if request.intact_position > 0 {
                store.check_block(request.intact_position)?;
            }
            let head = store.head();
            let size = head.position.min(request.size_max);
            Ok((head, size, store.tree_root(size)?))
        });
        let (head, size, root) = read.await.map_err(disk_error)?;
        Ok(Response::new(peer::TreeHeadResponse {
            node_id: self.node_id,
            size,
            root: Bytes::copy_from_slice(&root),
            applied: head.applied.map_or(0, |id| id.index),
            position: head.position,
            out_of_service: self.trust.is_wrong(),
        }))
    }

    type PullSnapshotStream = ResponseStream<peer::SnapshotPart>;

    async fn pull_snapshot(
        &self,
        request: Request<peer::PullSnapshotRequest>,
    ) -> Result<Response<Self::PullSnapshotStream>, Status> {
        let request = request.into_inner();
        self.check_trusted()?;
        let (log, committed) = (self.log.clone(), request.committed);
        let agrees = runtime::blocking(move || has_entry(&log, committed));
        if !agrees.await.map_err(disk_error)? {
            return Err(Status::failed_precondition(format!(
                "the log of this node has a different entry at {committed:?}, which was committed; hint: do not replace the state, compare both nodes with `snakepit log verify`"
            )));
        }
        let (store, at_least_index) = (self.store.clone(), request.at_least_index);
        let (parts, outgoing) = mpsc::channel(PARTS_AHEAD);
        tokio::spawn(async move {
            if let Err(error) = send_snapshot(store, at_least_index, parts.clone()).await {
                let _ = parts.send(Err(disk_error(error))).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing))))
    }

    type PullSegmentStream = ResponseStream<peer::SegmentPart>;

    async fn pull_segment(
        &self,
        request: Request<peer::PullSegmentRequest>,
    ) -> Result<Response<Self::PullSegmentStream>, Status> {
        let request = request.into_inner();
        self.check_trusted()?;
        let (first, last) = (request.first, request.last);
        let Some(path) = self.store.segment_file(first, last) else {
            if self.store.holds(first, last) {
                return Err(Status::unavailable(
                    "this node has the events, but has not written their segment yet",
                ));
            }
            return Err(Status::not_found(format!(
                "this node has no segment of events {first} to {last}; hint: ask another node"
            )));
        };
        let file = tokio::fs::File::open(path).await.map_err(disk_error)?;
        let parts = ReaderStream::with_capacity(file, PART_BYTES).map(|bytes| match bytes {
            Ok(bytes) => Ok(peer::SegmentPart { bytes }),
            Err(error) => Err(disk_error(error)),
        });
        Ok(Response::new(Box::pin(parts)))
    }
}

/// Whether the log contains an entry. A purged one counts as contained, unless its term rules that out.
fn has_entry(log: &LogStore, expected: Option<peer::LogId>) -> io::Result<bool> {
    let Some(expected) = expected else {
        return Ok(true);
    };
    let (purged, last) = log.bounds()?;
    if let Some(purged) = purged.filter(|purged| expected.index <= purged.index) {
        return Ok(!purged.conflicts_with(convert::entry_id(&wire::from_id(expected))));
    }
    if last.is_none_or(|last| expected.index > last.index) {
        return Ok(false);
    }
    let result = log.entries(expected.index..=expected.index, 0)?;
    Ok(result
        .first()
        .is_some_and(|entry| entry.id.index == expected.index && entry.id.term == expected.term))
}

/// The current snapshot if it covers an index, else a new one.
fn snapshot(store: &StateStore, at_least_index: u64) -> io::Result<SnapshotRef> {
    let covers = |snapshot: &SnapshotRef| {
        let last = snapshot.state.last;
        last.is_some_and(|last| last.index >= at_least_index)
    };
    if let Some(current) = store.current_snapshot()?.filter(covers) {
        return Ok(current);
    }
    let built = store.build_snapshot()?;
    if covers(&built) {
        return Ok(built);
    }
    Err(io::Error::other(format!(
        "this node has applied entries up to {:?}, but the requested snapshot must cover entry {at_least_index}",
        built.state.last
    )))
}

/// Send a complete snapshot that covers an index.
async fn send_snapshot(
    store: Arc<StateStore>,
    at_least_index: u64,
    parts: mpsc::Sender<Result<peer::SnapshotPart, Status>>,
) -> io::Result<()> {
    let result = runtime::blocking(move || {
        let snapshot = snapshot(&store, at_least_index)?;
        let manifest = SnapshotManifest::read(&snapshot.path)?;
        Ok((snapshot, manifest))
    });
    let (snapshot, manifest) = result.await?;
    tracing::info!(
        snapshot = manifest.id,
        bytes = manifest.bytes(),
        "another node is copying a snapshot"
    );
    let wants = manifest.files.iter().map(|file| snapshot_wants::Want {
        name: file.name.clone(),
        offset: 0,
    });
    let offer = snapshot_parts::offer(&manifest, None)?;
    snapshot_parts::send(snapshot.path, offer, wants.collect(), parts, Ok).await
}
