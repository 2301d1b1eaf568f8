//! Reads the items of a job from the node that runs it.

use std::time::Duration;

use futures_util::{Stream, stream};
use snakepit_proto::peer::{ReadItemsRequest, ReadItemsResponse};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::Peers;
use crate::tasks;

/// The pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a batch may wait for its reader. Unread data uses up the flow-control window that all streams of a
/// connection share.
const STALL_MAX: Duration = Duration::from_millis(100);

impl Peers {
    /// The batches of an attempt on another node, across broken connections. Ends if that node's release keeps no items.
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

    /// Forwards batches, and advances the request. Returns once a reader that has stalled reads again.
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
            let Ok(Ok(slot)) = timeout(STALL_MAX, sender.reserve()).await else {
                drop(batches);
                let sent = sender.send(batch).await;
                return sent.map_err(|_| Status::cancelled("the reader has left"));
            };
            slot.send(batch);
        }
        Err(Status::unavailable("the stream of items has ended"))
    }
}
