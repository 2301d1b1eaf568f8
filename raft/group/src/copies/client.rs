use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::SegmentRow;
use snakepit_proto::peer;
use snakepit_proto::peer::copies_client::CopiesClient;
use snakepit_storage::tree::Hash;
use snakepit_storage::{EntryId, NodeAddress, StateStore};
use tokio::io::AsyncWriteExt as _;
use tonic::{Code, Status};

use crate::peers::channels::{PeerChannel, new_channel};
use crate::peers::local_node::LocalNode;
use crate::store::convert::{self, wire};
use crate::store::snapshot_parts;

/// Maximum time for another node to respond to a quick request.
const TIMEOUT: Duration = Duration::from_millis(2_000);
/// Maximum time for another node to check up to 256 large events.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// Why data could not be copied from another node.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The other node does not respond, or refuses the request.
    #[error("{}", .0.message())]
    Peer(Box<Status>),
    /// The received data cannot be stored, or is invalid.
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl From<Status> for CopyError {
    fn from(status: Status) -> Self {
        Self::Peer(Box::new(status))
    }
}

impl CopyError {
    /// Whether the other node responded that it does not have the requested data.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Peer(status) if status.code() == Code::NotFound)
    }
}

/// The head of the tree over a node's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TreeHead {
    /// Node id.
    pub node_id: u64,
    /// Number of events in the tree.
    pub size: u64,
    /// Root hash of the tree.
    pub root: Hash,
    /// Last applied log index.
    pub applied: u64,
    /// Number of events at that index.
    pub position: u64,
    /// Whether the node has found its own data wrong.
    pub out_of_service: bool,
}

/// Copies data from another node. It connects with the first request.
#[derive(Clone, Debug)]
pub struct CopyClient {
    client: CopiesClient<PeerChannel>,
}

impl CopyClient {
    /// A client of another node.
    pub fn new(local: &LocalNode, node: u64, address: &NodeAddress) -> Self {
        let channel = new_channel(local, node, address, Arc::default());
        Self {
            client: CopiesClient::new(channel),
        }
    }

    /// The head of the tree over the first `size_max` events of the node, or over all events if it has fewer.
    pub async fn tree_head(&self, size_max: u64) -> Result<TreeHead, CopyError> {
        let request = peer::TreeHeadRequest {
            size_max,
            intact_position: 0,
        };
        self.request_tree_head(request, TIMEOUT).await
    }

    /// Whether this node can replace its state with that of the other node, because the events around `position` are
    /// damaged: they are intact there, the other node finds no error in its data, and its state covers a log index.
    pub async fn has_intact_copy(&self, position: u64, at_least_index: u64) -> bool {
        let request = peer::TreeHeadRequest {
            size_max: 0,
            intact_position: position,
        };
        let head = self.request_tree_head(request, CHECK_TIMEOUT).await;
        head.is_ok_and(|head| !head.out_of_service && head.applied >= at_least_index)
    }

    async fn request_tree_head(
        &self,
        request: peer::TreeHeadRequest,
        timeout: Duration,
    ) -> Result<TreeHead, CopyError> {
        let mut request = tonic::Request::new(request);
        request.set_timeout(timeout);
        let mut client = self.client.clone();
        let response = client.tree_head(request);
        let head = tokio::time::timeout(timeout, response)
            .await
            .map_err(|_| Status::deadline_exceeded("the node does not respond"))??
            .into_inner();
        let root = Hash::try_from(head.root.as_ref())
            .map_err(|_| Status::internal("the root of the tree is not a valid hash"))?;
        Ok(TreeHead {
            node_id: head.node_id,
            size: head.size,
            root,
            applied: head.applied,
            position: head.position,
            out_of_service: head.out_of_service,
        })
    }

    /// Copy a snapshot that covers a log index into the staging folder of a store, and return the folder. The node
    /// refuses if its log has a different entry at the index of `committed`: then its state has a different history.
    pub async fn pull_snapshot(
        &self,
        store: &StateStore,
        at_least_index: u64,
        committed: Option<EntryId>,
    ) -> Result<PathBuf, CopyError> {
        let request = peer::PullSnapshotRequest {
            at_least_index,
            committed: committed.map(|id| wire::id(&convert::log_id(id))),
        };
        let mut parts = self
            .client
            .clone()
            .pull_snapshot(request)
            .await?
            .into_inner();
        Ok(snapshot_parts::receive(store, &mut parts).await?.folder)
    }

    /// Copy a segment into the archive of a store, if it matches its description in the log.
    pub async fn pull_segment(
        &self,
        store: &StateStore,
        segment: &SegmentRow,
    ) -> Result<(), CopyError> {
        let request = peer::PullSegmentRequest {
            first: segment.first,
            last: segment.last,
        };
        let mut parts = self
            .client
            .clone()
            .pull_segment(request)
            .await?
            .into_inner();
        let path = store.receive_segment(segment.first, segment.last)?;
        let mut file = tokio::fs::File::create_new(&path).await?;
        let received: Result<(), CopyError> = async {
            while let Some(part) = parts.message().await? {
                file.write_all(&part.bytes).await?;
            }
            Ok(file.flush().await?)
        }
        .await;
        if received.is_err() {
            // Otherwise each attempt would leave a file, even on a full disk.
            let _ = tokio::fs::remove_file(&path).await;
            return received;
        }
        drop(file);
        let (store, segment) = (store.clone(), segment.clone());
        tokio::task::spawn_blocking(move || store.adopt_segment(&path, &segment))
            .await
            .map_err(io::Error::other)??;
        Ok(())
    }
}
