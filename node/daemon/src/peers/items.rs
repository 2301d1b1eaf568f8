//! Streams the items that a job yields from the node that runs it. After a broken connection, the stream resumes where
//! it left off. If the link to that node is broken, a third node relays the items.

use std::time::Duration;

use futures_util::{Stream, stream};
use rand::seq::IteratorRandom as _;
use snakepit_proto::peer::{ReadItemsRequest, ReadItemsResponse};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

use super::{POLL_INTERVAL, Peers};
use crate::locks::Locked as _;
use crate::tasks;

/// The delay before retrying a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a batch may wait for its reader before the stream is closed. Unread data uses up the flow-control window
/// that all streams on a connection share.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);

impl Peers {
    /// Streams an attempt's item batches from another node, reconnecting as needed.
    pub(crate) fn read_items(
        &self,
        node: u64,
        mut request: ReadItemsRequest,
    ) -> impl Stream<Item = ReadItemsResponse> + Send + use<> {
        let (peers, (sender, mut receiver)) = (self.clone(), mpsc::channel(1));
        let task = AbortOnDropHandle::new(tasks::spawn(async move {
            loop {
                let source = peers.relay_for(node).unwrap_or(node);
                let result = tokio::select! {
                    result = peers.forward_items(source, &mut request, &sender) => result,
                    () = peers.until_relay_needed(source) => continue,
                };
                if result.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
            }
        }));
        stream::poll_fn(move |context| {
            let _task = &task;
            receiver.poll_recv(context)
        })
    }

    /// Picks a ready node to ask instead of `node`, if that is silent.
    fn relay_for(&self, node: u64) -> Option<u64> {
        if !self.is_silent(node) {
            return None;
        }
        let peers = self.all();
        let ready = (peers.iter()).filter(|(_, peer)| peer.load.locked().is_ready());
        ready.map(|(id, _)| *id).choose(&mut rand::rng())
    }

    async fn until_relay_needed(&self, node: u64) {
        while self.relay_for(node).is_none() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Requests an attempt's item batches from a node, once.
    pub(crate) async fn open_items(
        &self,
        node: u64,
        request: ReadItemsRequest,
    ) -> Result<Streaming<ReadItemsResponse>, Status> {
        let peer = self.peer(node)?;
        let mut client = peer.items[rand::random_range(..peer.items.len())].clone();
        Ok(client.read_items(request).await?.into_inner())
    }

    /// Forwards batches to `sender`, and advances `request` past them. If the reader stalls, closes the stream and
    /// returns `Ok` once the reader resumes. Safe to cancel.
    async fn forward_items(
        &self,
        node: u64,
        request: &mut ReadItemsRequest,
        sender: &mpsc::Sender<ReadItemsResponse>,
    ) -> Result<(), Status> {
        let mut batches = self.open_items(node, request.clone()).await?;
        while let Some(batch) = batches.message().await? {
            let next = (batch.run, batch.first + batch.items.len() as u64);
            let Ok(Ok(slot)) = timeout(STALL_TIMEOUT, sender.reserve()).await else {
                drop(batches);
                let sent = sender.send(batch).await;
                (request.run, request.from) = next;
                return sent.map_err(|_| Status::cancelled("the reader has left"));
            };
            slot.send(batch);
            (request.run, request.from) = next;
        }
        Err(Status::unavailable("the stream of items has ended"))
    }
}
