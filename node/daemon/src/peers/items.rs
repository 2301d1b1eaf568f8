//! Streams the items that a job yields from the node that runs it. After a broken connection, the stream resumes where
//! it left off.

use std::time::Duration;

use futures_util::{Stream, stream};
use snakepit_proto::peer::{ReadItemsRequest, ReadItemsResponse};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::Peers;
use crate::tasks;

/// The delay before retrying a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a batch may wait for its reader before the stream is closed. Unread data uses up the flow-control window
/// that all streams on a connection share.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);

impl Peers {
    /// Streams an attempt's item batches from another node, reconnecting as needed. Ends if that node runs a release
    /// that doesn't buffer items.
    pub(crate) fn read_items(
        &self,
        node: u64,
        mut request: ReadItemsRequest,
    ) -> impl Stream<Item = ReadItemsResponse> + Send + use<> {
        let (peers, (sender, mut receiver)) = (self.clone(), mpsc::channel(1));
        let task = AbortOnDropHandle::new(tasks::spawn(async move {
            loop {
                match peers.forward_items(node, &mut request, &sender).await {
                    Ok(()) => {}
                    Err(status) if status.code() == Code::Unimplemented => return,
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            }
        }));
        stream::poll_fn(move |context| {
            let _task = &task;
            receiver.poll_recv(context)
        })
    }

    /// Forwards batches to `sender`, and advances `request` past them. If the reader stalls, closes the stream and
    /// returns `Ok` once the reader resumes.
    async fn forward_items(
        &self,
        node: u64,
        request: &mut ReadItemsRequest,
        sender: &mpsc::Sender<ReadItemsResponse>,
    ) -> Result<(), Status> {
        let peer = self.peer(node)?;
        let mut client = peer.items[rand::random_range(..peer.items.len())].clone();
        let mut batches = client.read_items(request.clone()).await?.into_inner();
        while let Some(batch) = batches.message().await? {
            (request.run, request.from) = (batch.run, batch.first + batch.items.len() as u64);
            let Ok(Ok(slot)) = timeout(STALL_TIMEOUT, sender.reserve()).await else {
                drop(batches);
                let sent = sender.send(batch).await;
                return sent.map_err(|_| Status::cancelled("the reader has left"));
            };
            slot.send(batch);
        }
        Err(Status::unavailable("the stream of items has ended"))
    }
}
