//! Continues a stream from a chunk number, on any node, with the chunks in the log. If the original call stopped early,
//! an idempotent tool runs again for the missing chunks. It must repeat the earlier ones.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use snakepit_machine::{Answer, Payload, stored};
use snakepit_pool::{Journal, ToolCall};
use snakepit_proto::bridge::{ExecuteToolRequest, ExecuteToolResponse, ToolChunk, ToolError};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::chunk_log::batch_id;
use super::repetition::{ChunkDigest, Repetition};
use super::{BUFFERED_CHUNKS_MAX, Streams};
use crate::dispatch::journal::{end_id, note_reads, start_id};
use crate::dispatch::{CallJournal, LoggedOutcome};
use crate::failure::{ErrorKind, Failure, request_id_reused};
use crate::messages::convert::ResponseStream;

/// Time between two checks for new chunks in the log.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Streams {
    /// Continues a stream. The request names the call, and the log has its arguments.
    pub(crate) async fn resume(
        self: &Arc<Self>,
        mut call: ToolCall,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let call_id = call.request.resume_call_id.clone();
        let from = call.request.resume_from;
        let not_found = || {
            Failure::Invalid(format!(
                "no stream of call {call_id} is in the log of this session; hint: only streams of pools with journal full are resumed, within ten minutes, by the principal that started them"
            ))
        };
        let Some(Answer::CallStarted { node, position, .. }) = self
            .journal
            .logged_answer(&call, &start_id(&call_id))
            .await?
        else {
            return Err(not_found());
        };
        let start = self.journal.event_at(position).await?;
        if start.principal.name != call.principal.name {
            return Err(not_found());
        }
        let Payload::CallStarted(stored::CallStarted {
            arguments, pool, ..
        }) = start.payload
        else {
            return Err(request_id_reused());
        };
        let arguments = self.journal.open(&call, &call_id, arguments).await?;
        let request = ExecuteToolRequest::decode(arguments.as_slice())?;
        // The caller may use the session that it has named, but perhaps not another one.
        if request.session_id != call.session_id() {
            return Err(not_found());
        }
        // The pool in the request can be an argument of the tool.
        (call.request, call.pool) = (request, pool);
        note_reads(&mut call, Journal::Full);
        let (client, response) = mpsc::channel(BUFFERED_CHUNKS_MAX);
        let streams = self.clone();
        tokio::spawn(async move {
            if let Err(failure) = streams.follow(call, &call_id, node, from, &client).await {
                let _ = client.send(Err(streams.replica.status(failure))).await;
            }
        });
        Ok(Box::pin(ReceiverStream::new(response)))
    }

    /// Sends the chunks of the original call, `call_id`, as they appear in the log, from number `from` on.
    async fn follow(
        self: &Arc<Self>,
        call: ToolCall,
        call_id: &str,
        node: u64,
        from: u64,
        client: &mpsc::Sender<Result<ToolChunk, Status>>,
    ) -> Result<(), Failure> {
        let mut next = from;
        let (mut batch, mut logged) = (0, ChunkDigest::default());
        let mut original = self.idempotency.other_call(node, call_id, &call);
        loop {
            // Check these first: what the call logs before it ends is then found below.
            let may_run = self.idempotency.may_run(&mut original).await;
            let end = self.journal.logged_end(&call, &end_id(call_id)).await?;
            while let Some(Answer::CallChunksPut { position, .. }) = self
                .journal
                .logged_answer(&call, &batch_id(call_id, batch))
                .await?
            {
                batch += 1;
                let payload = self.journal.event_at(position).await?.payload;
                let Payload::CallChunksPut(stored::CallChunksPut { chunks, .. }) = payload else {
                    return Err(request_id_reused());
                };
                for bytes in chunks {
                    let bytes = self.journal.open(&call, call_id, bytes).await?;
                    let chunk = ToolChunk::decode(bytes.as_slice())?;
                    logged.add(&chunk);
                    if chunk.number < next {
                        continue;
                    }
                    next = chunk.number + 1;
                    if client.send(Ok(chunk)).await.is_err() {
                        return Ok(());
                    }
                }
            }
            match end {
                Some((outcome, _)) if outcome == LoggedOutcome::Ok.as_str() => {
                    if let Some(result) = returned(&self.journal, &call, call_id).await? {
                        let _ = client.send(Ok(ToolChunk::of_result(result))).await;
                    }
                    return Ok(());
                }
                Some((outcome, result)) if outcome == LoggedOutcome::Raised.as_str() => {
                    let message = self.journal.open(&call, call_id, result).await?;
                    let message = String::from_utf8_lossy(&message);
                    return Err(Failure::uncertain(ErrorKind::Tool, message));
                }
                None if may_run => {}
                _ => {
                    return self
                        .run_again_from(call, call_id, logged, next, client)
                        .await;
                }
            }
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = client.closed() => return Ok(()),
            }
        }
    }

    /// Runs the tool again, and sends the chunks that the client does not have yet.
    async fn run_again_from(
        self: &Arc<Self>,
        call: ToolCall,
        call_id: &str,
        logged: ChunkDigest,
        next: u64,
        client: &mpsc::Sender<Result<ToolChunk, Status>>,
    ) -> Result<(), Failure> {
        if !self.idempotency.may_run_again(&call).await? {
            let message = format!(
                "the stream of call {call_id} was lost before chunk {next}; the call may have run; hint: start a new stream if that is safe; to resume automatically, mark the tool as idempotent, but only if it yields the same chunks on every run"
            );
            return Err(Failure::uncertain(ErrorKind::Lost, message));
        }
        tracing::info!(
            call_id,
            next,
            "rerunning a lost stream to get the missing chunks"
        );
        let repetition = Repetition::new(call_id, logged, next);
        let mut chunks = self.stream_with_log(call, repetition).await?;
        // While the tool repeats its chunks, nothing is sent.
        while let Some(chunk) = tokio::select! {
            chunk = chunks.next() => chunk,
            () = client.closed() => None,
        } {
            if client.send(chunk).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// What the generator of a stream that has ended well has returned.
async fn returned(
    journal: &CallJournal,
    call: &ToolCall,
    call_id: &str,
) -> Result<Option<ExecuteToolResponse>, Failure> {
    let Some(Answer::CallEnded {
        result, position, ..
    }) = journal.stored_answer(call, &end_id(call_id)).await?
    else {
        return Err(request_id_reused());
    };
    if !result.is_empty() {
        return Ok(Some(
            journal.recorded_response(call, call_id, result).await?,
        ));
    }
    let ended = journal.event_at(position).await?.payload;
    let is_left_out = matches!(ended, Payload::CallEnded(end) if !end.result_digest.is_empty());
    Ok(is_left_out.then(|| ExecuteToolResponse {
        error: Some(ToolError {
            r#type: "Lost".into(),
            message: "the stream was resumed, and its return value is too large for the log".into(),
            hint: "return less than limits.value_bytes_max".into(),
            ..ToolError::default()
        }),
        ..ExecuteToolResponse::default()
    }))
}
