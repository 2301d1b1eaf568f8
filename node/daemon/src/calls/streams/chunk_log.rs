//! Logs the chunks of a stream whose pool has `journal = "full"`.
//!
//! A chunk is in the log before the client receives it, so the stream can be resumed on any node. While one log entry
//! is being written, the chunks for the next one accumulate.

use std::sync::Arc;

use futures_util::StreamExt as _;
use prost::Message as _;
use snakepit_machine::{Body, EndCall, PutChunks};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::BUFFERED_CHUNKS_MAX;
use super::replay::ReplayCheck;
use crate::calls::Router;
use crate::dispatch::journal::{OpenCall, StreamTimer, cancelled_error, completion_from_failure};
use crate::failure::Failure;
use crate::messages::convert::ResponseStream;
use crate::messages::outcome::LoggedOutcome;
use crate::tasks;

/// The maximum number of chunks in one log entry.
const ENTRY_CHUNKS_MAX: usize = 256;

/// The request id for a batch of chunks.
pub(super) fn batch_request_id(call_id: &str, batch: u64) -> String {
    format!("call:{call_id}:chunks:{batch}")
}

impl Router {
    /// Runs a stream, and logs its chunks. The chunks that `replay` expects to be repeated aren't sent to the client.
    pub(super) async fn stream_with_full_journal(
        self: &Arc<Self>,
        call: ToolCall,
        replay: ReplayCheck,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let call = Arc::new(call);
        let open_call =
            OpenCall::start(&self.journal, &call, self.catalog.tool_version(&call)).await?;
        let timer = StreamTimer::begin(&call, self.replica.id());
        let chunks = match self.dispatcher.start_stream(&call).await {
            Ok(chunks) => chunks,
            Err(failure) => {
                open_call.end(completion_from_failure(&failure)).await?;
                return Err(failure);
            }
        };
        let (client, response) = mpsc::channel(BUFFERED_CHUNKS_MAX);
        let router = self.clone();
        tasks::spawn(async move {
            let mut count = 0;
            let logged = router.log_chunks(&call, chunks, &client, replay, &mut count);
            let result = logged.await;
            let mut end = match &result {
                Ok(return_value) => EndCall {
                    // Store the return value here. If it were a chunk, a node would resume it as a yielded
                    // value.
                    result: (return_value.as_ref())
                        .map_or_else(Vec::new, ExecuteToolResponse::encode_to_vec),
                    ..LoggedOutcome::Ok.into_completion("")
                },
                Err(failure) => EndCall {
                    // A client that resumes the stream gets this message.
                    result: failure.to_string().into_bytes(),
                    ..completion_from_failure(failure)
                },
            };
            end.chunks = count;
            if let Some(timer) = timer {
                timer.add_to_completion(&mut end);
            }
            let logged = open_call.end(end).await;
            // The client only sees the end of the stream once it is logged.
            if let Some(last) = logged.and(result).transpose() {
                let last = last.map_err(|failure| router.replica.status(failure));
                let _ = client.send(last.map(ToolChunk::of_result)).await;
            }
        });
        Ok(Box::pin(ReceiverStream::new(response)))
    }

    /// Logs each batch of chunks, and then sends the new ones to the client. Returns the generator's return value.
    /// `count` is the number of chunks, and is valid even after an error.
    async fn log_chunks(
        &self,
        call: &ToolCall,
        chunks: ResponseStream<ToolChunk>,
        client: &mpsc::Sender<Result<ToolChunk, Status>>,
        mut replay: ReplayCheck,
        count: &mut u64,
    ) -> Result<Option<ExecuteToolResponse>, Failure> {
        let mut chunks = chunks.ready_chunks(ENTRY_CHUNKS_MAX);
        let (mut batch, mut return_value) = (0, None);
        loop {
            let results = tokio::select! {
                results = chunks.next() => results,
                () = client.closed() => return Err(cancelled_error()),
            };
            let Some(results) = results else {
                return replay.check().map(|()| return_value);
            };
            let first = *count;
            let mut new_chunks = Vec::with_capacity(results.len());
            let mut error = None;
            for result in results {
                match result {
                    Ok(ToolChunk {
                        result: Some(result),
                        ..
                    }) => return_value = Some(*result),
                    Ok(mut chunk) => {
                        chunk.number = *count;
                        chunk.call_id.clone_from(&call.call_id);
                        *count += 1;
                        new_chunks.push(chunk);
                    }
                    Err(status) => {
                        error = Some(status);
                        break;
                    }
                }
            }
            if !new_chunks.is_empty() {
                let body = Body::PutChunks(PutChunks {
                    session_id: call.session_id().to_owned(),
                    of_session: call.session_id().to_owned(),
                    call_id: call.call_id.clone(),
                    batch,
                    first,
                    chunks: new_chunks.iter().map(ToolChunk::encode_to_vec).collect(),
                });
                let request_id = batch_request_id(&call.call_id, batch);
                let logged = self.replica.propose_for_call(call, &request_id, body);
                logged
                    .await
                    .map_err(|failure| self.journal.not_logged_error(call, failure))?;
                batch += 1;
            }
            for chunk in new_chunks {
                if replay.is_new(&chunk)? && client.send(Ok(chunk)).await.is_err() {
                    return Err(cancelled_error());
                }
            }
            if let Some(status) = error {
                return Err(Failure::Remote(status));
            }
        }
    }
}
