//! Streaming tool calls.

use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient as Bridge;
use tokio::time::Instant;
use tonic::Streaming;

use crate::attempt::FailedAttempt;
use crate::call::{Retry, Timeout, rpc};
use crate::error::Result;
use crate::resumable::{ItemStream, Resumable, stream_of};
use crate::tool::StreamPosition;
use crate::{CallRequest, Client, ClientError};

/// A part of the result of a streaming tool. Its data is usually JSON text. If the tool returns a value, a last chunk has
/// only `result`.
pub use snakepit_proto::bridge::ToolChunk as Chunk;

/// Chunks in order, without duplicates. After an error, the stream ends.
pub type ChunkStream = ItemStream<Chunk>;

struct Chunks {
    call: CallRequest,
    /// `None` if only the pool limits the call.
    deadline: Option<Instant>,
    has_chunk: bool,
    has_result: bool,
    /// Error of the last stream, until the next chunk arrives.
    last_error: Option<ClientError>,
}

impl Client {
    /// Call a streaming tool. If its node fails, the stream continues on a different node after the last chunk,
    /// provided that the pool stores the chunks (journal `full`). If no chunk has arrived yet, a call that is
    /// idempotent or has an idempotency key starts again. In all other cases, the error is the last item of the stream.
    /// To cancel the call, drop the stream.
    pub fn call_stream(&self, call: CallRequest) -> ChunkStream {
        let client = call.client(self);
        let is_limited = call.timeout() != Timeout::Pool;
        let chunks = Chunks {
            call,
            deadline: is_limited.then(|| Instant::now() + client.options.timeout),
            has_chunk: false,
            has_result: false,
            last_error: None,
        };
        stream_of(&client, chunks)
    }
}

impl Resumable for Chunks {
    type Message = Chunk;
    type Item = Chunk;

    async fn open(&mut self, client: &Client) -> Result<Streaming<Chunk>> {
        let retry = match self.call.resume {
            Some(_) => Retry::Read,
            None => self.call.retry(),
        };
        let mut client = client.clone();
        if let Some(deadline) = self.deadline {
            let remaining = deadline.saturating_duration_since(Instant::now());
            client = client.with_timeout(remaining);
        }
        let timeout = self.call.timeout();
        let request = self.call.clone().into_message(true);
        let send = rpc!(Bridge::execute_streaming_tool);
        match client.call(retry, timeout, request, send).await {
            Ok(answer) => Ok(answer.value),
            // Return the original error, not the failure to continue.
            Err(error) => Err(self.last_error.take().unwrap_or(error)),
        }
    }

    fn receive(&mut self, chunk: Chunk) -> Result<Option<Chunk>> {
        self.has_chunk = true;
        self.last_error = None;
        if chunk.result.is_some() && std::mem::replace(&mut self.has_result, true) {
            return Ok(None);
        }
        if chunk.call_id.is_empty() {
            return Ok(Some(chunk));
        }
        let next = self.call.resume.get_or_insert_with(StreamPosition::default);
        if next.call_id == chunk.call_id && chunk.number < next.number {
            return Ok(None);
        }
        next.call_id.clone_from(&chunk.call_id);
        next.number = chunk.number + 1;
        Ok(Some(chunk))
    }

    fn is_finite(&self) -> bool {
        true
    }

    fn can_continue(&mut self, failure: &FailedAttempt) -> bool {
        self.last_error = Some(failure.error.clone());
        let can_restart =
            !self.has_chunk && (self.call.retry() != Retry::IfNotStarted || !failure.maybe_done);
        let has_time = match self.deadline {
            Some(deadline) => Instant::now() < deadline && !(failure.is_late && failure.maybe_done),
            None => !failure.is_late,
        };
        (self.call.resume.is_some() || can_restart) && has_time
    }
}
