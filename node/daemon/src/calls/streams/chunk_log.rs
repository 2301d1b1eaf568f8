//! Streams of pools with `journal = "full"`: a chunk is in the log before the client receives it. While one entry is
//! written, the chunks for the next one are collected.

use std::sync::Arc;

use futures_util::StreamExt as _;
use prost::Message as _;
use snakepit_machine::{Body, EndCall, PutChunks};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::repetition::Repetition;
use super::{BUFFERED_CHUNKS_MAX, Streams};
use crate::dispatch::journal::{cancelled, failed};
use crate::dispatch::{LoggedOutcome, OpenCall, StreamRun};
use crate::failure::Failure;
use crate::messages::convert::ResponseStream;

/// Maximum number of chunks in one entry of the log.
const ENTRY_CHUNKS_MAX: usize = 256;

/// The request id for an entry with chunks.
pub(super) fn batch_id(call_id: &str, batch: u64) -> String {
    format!("call:{call_id}:chunks:{batch}")
}

impl Streams {
    /// Runs a streaming call and logs its chunks. Returns the chunks after those that it repeats.
    pub(super) async fn stream_with_log(
        self: &Arc<Self>,
        call: ToolCall,
        repetition: Repetition,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let call = Arc::new(call);
        let open = OpenCall::start(&self.journal, &call, self.catalog.tool_version(&call)).await?;
        let run = StreamRun::begin(&call, self.replica.id());
        let chunks = match self.start_stream(&call).await {
            Ok(chunks) => chunks,
            Err(failure) => {
                open.end(failed(&failure)).await?;
                return Err(failure);
            }
        };
        let (client, response) = mpsc::channel(BUFFERED_CHUNKS_MAX);
        let streams = self.clone();
        tokio::spawn(async move {
            let mut count = 0;
            let result = streams
                .log_chunks(&call, chunks, &client, repetition, &mut count)
                .await;
            let mut ending = match &result {
                Ok(returned) => EndCall {
                    outcome: LoggedOutcome::Ok.as_str().to_owned(),
                    // Among the chunks, a node of an earlier release would resume it as a yielded value.
                    result: (returned.as_ref())
                        .map_or_else(Vec::new, ExecuteToolResponse::encode_to_vec),
                    ..EndCall::default()
                },
                Err(failure) => EndCall {
                    // A client that resumes the stream gets this message.
                    result: failure.to_string().into_bytes(),
                    ..failed(failure)
                },
            };
            ending.chunks = count;
            if let Some(run) = run {
                run.add_to_end(&mut ending);
            }
            let logged = open.end(ending).await;
            // The client sees the end of the stream only after the log has it.
            if let Some(last) = logged.and(result).transpose() {
                let last = last.map_err(|failure| streams.replica.status(failure));
                let _ = client.send(last.map(ToolChunk::of_result)).await;
            }
        });
        Ok(Box::pin(ReceiverStream::new(response)))
    }

    /// Logs the chunks of a stream, and sends those after the repeated ones to the client. `count` is the number of chunks
    /// in the log, also after an error. Returns what the generator has returned.
    async fn log_chunks(
        &self,
        call: &ToolCall,
        chunks: ResponseStream<ToolChunk>,
        client: &mpsc::Sender<Result<ToolChunk, Status>>,
        mut repetition: Repetition,
        count: &mut u64,
    ) -> Result<Option<ExecuteToolResponse>, Failure> {
        let mut chunks = chunks.ready_chunks(ENTRY_CHUNKS_MAX);
        let (mut batch, mut returned) = (0, None);
        loop {
            let results = tokio::select! {
                results = chunks.next() => results,
                () = client.closed() => return Err(cancelled()),
            };
            let Some(results) = results else {
                return repetition.check().map(|()| returned);
            };
            let first = *count;
            let mut new_chunks = Vec::with_capacity(results.len());
            let mut error = None;
            for result in results {
                match result {
                    Ok(ToolChunk {
                        result: Some(result),
                        ..
                    }) => returned = Some(*result),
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
                let request_id = batch_id(&call.call_id, batch);
                let logged = self
                    .replica
                    .propose_for(&call.principal, &request_id, body)
                    .await;
                logged.map_err(|failure| self.journal.not_logged(call, failure))?;
                batch += 1;
            }
            for chunk in new_chunks {
                if repetition.is_new(&chunk)? && client.send(Ok(chunk)).await.is_err() {
                    return Err(cancelled());
                }
            }
            if let Some(status) = error {
                return Err(Failure::Remote(status));
            }
        }
    }
}
