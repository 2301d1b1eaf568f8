//! Streams that continue on a different node if their node fails.

use std::pin::Pin;
use std::time::Duration;

use futures_util::{Stream, stream};
use snakepit_proto::headers;
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};

use crate::attempt::FailedAttempt;
use crate::error::Result;
use crate::{Client, ClientError};

/// Wait before a stream is reopened, multiplied by the number of earlier failures without a message in between.
const REOPEN_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of consecutive failures without a message in between.
const FAILURES_MAX: u32 = 5;
/// A stream that was open for this time resets the number of failures.
const STABLE_AFTER: Duration = Duration::from_secs(5);

/// Items in order, without duplicates. After an error, the stream ends.
pub type ItemStream<T> = Pin<Box<dyn Stream<Item = Result<T, ClientError>> + Send>>;

/// The position in a stream, and how to continue there.
pub(crate) trait Resumable: Send + 'static {
    /// The messages of a node.
    type Message: Send + 'static;
    type Item: Send + 'static;

    /// Open a stream that starts after the last message.
    fn open(
        &mut self,
        client: &Client,
    ) -> impl Future<Output = Result<Streaming<Self::Message>>> + Send;

    /// Record the position of a message, and convert it. Returns `None` if an earlier stream already returned it.
    fn receive(&mut self, message: Self::Message) -> Result<Option<Self::Item>>;

    /// Whether a node ends the stream after the last message. If not, the end means that the node stops.
    fn is_finite(&self) -> bool {
        false
    }

    /// Whether the stream can continue after a transient failure.
    fn can_continue(&mut self, _: &FailedAttempt) -> bool {
        true
    }
}

struct Reader<S: Resumable> {
    client: Client,
    source: S,
    open: Option<OpenStream<S::Message>>,
    failures: u32,
}

struct OpenStream<M> {
    messages: Streaming<M>,
    since: Instant,
    /// Index of the node among the connections.
    node: usize,
}

/// All items of a source. To cancel the request, drop the stream.
pub(crate) fn stream_of<S: Resumable>(client: &Client, source: S) -> ItemStream<S::Item> {
    let reader = Reader {
        client: client.clone(),
        source,
        open: None,
        failures: 0,
    };
    // The reader and its future are moved for each item, so their large parts are boxed.
    Box::pin(stream::try_unfold(Box::new(reader), async |mut reader| {
        Ok(reader.next().await?.map(|item| (item, reader)))
    }))
}

impl<S: Resumable> Reader<S> {
    async fn next(&mut self) -> Result<Option<S::Item>> {
        loop {
            let mut open = match self.open.take() {
                Some(open) => open,
                None => OpenStream {
                    messages: Box::pin(self.source.open(&self.client)).await?,
                    since: Instant::now(),
                    node: self.client.node().0,
                },
            };
            let result = open.messages.message().await;
            if let Ok(Some(message)) = result {
                self.open = Some(open);
                self.failures = 0;
                match self.source.receive(message)? {
                    Some(item) => return Ok(Some(item)),
                    None => continue,
                }
            }
            let endpoint = self.client.connections.node(open.node).endpoint;
            if result.as_ref().is_err_and(is_not_ready) {
                // The node is running and may recover, so this failure is never the last.
                self.failures = self.failures.min(FAILURES_MAX - 1);
            }
            let failure = match result {
                Ok(_) if self.source.is_finite() => return Ok(None),
                Ok(_) => FailedAttempt::ended(&endpoint),
                Err(status) => FailedAttempt::from_status(&endpoint, &status),
            };
            if open.since.elapsed() >= STABLE_AFTER {
                self.failures = 0;
            }
            self.failures += 1;
            let is_permanent = !failure.transient || self.failures > FAILURES_MAX;
            if is_permanent || !self.source.can_continue(&failure) {
                return Err(failure.error);
            }
            self.client.switch_node(open.node, &failure);
            sleep(REOPEN_DELAY * (self.failures - 1)).await;
        }
    }
}

fn is_not_ready(status: &Status) -> bool {
    let reason = status.metadata().get(headers::REASON);
    reason.is_some_and(|reason| reason.as_bytes() == b"not_ready")
}
