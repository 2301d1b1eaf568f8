//! Resumes a stream from a chunk number, on any node, using the chunks in the log.
//!
//! If the original call stopped early, an idempotent tool runs again to produce the missing chunks. It must first
//! reproduce the logged ones exactly.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use snakepit_machine::{Answer, Payload, stored};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::{ExecuteToolRequest, ExecuteToolResponse, ToolChunk, ToolError};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::BUFFERED_CHUNKS_MAX;
use super::chunk_log::batch_request_id;
use super::replay::{ChunkDigest, ReplayCheck};
use crate::calls::Router;
use crate::dispatch::journal::{CallJournal, end_request_id, start_request_id};
use crate::failure::{ErrorKind, Failure, request_id_reused};
use crate::messages::convert::ResponseStream;
use crate::messages::outcome::LoggedOutcome;
use crate::tasks;

/// How often to poll the log for new chunks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Router {
    /// Resumes the stream of the call that the request names. Its arguments come from the log.
    pub(super) async fn resume(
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
        let request_id = start_request_id(&call_id);
        let answer = self
            .journal
            .find_answer_linearizable(&call, &request_id)
            .await?;
        let Some(Answer::CallStarted { node, position, .. }) = answer else {
            return Err(not_found());
        };
        let start = self.journal.event_at(position).await?;
        if start.principal.name != call.principal.name {
            return Err(not_found());
        }
        let Payload::CallStarted(started) = start.payload else {
            return Err(request_id_reused());
        };
        let arguments = self.journal.decrypt(&call, &call_id, started.arguments);
        let request = ExecuteToolRequest::decode(arguments.await?.as_slice())?;
        // The caller's access was only checked for the session that it named.
        if request.session_id != call.session_id() {
            return Err(not_found());
        }
        // Use the logged pool, because `pool` in the request may be an argument of the tool.
        (call.request, call.pool) = (request, started.pool);

        let (client, response) = mpsc::channel(BUFFERED_CHUNKS_MAX);
        let router = self.clone();
        tasks::spawn(async move {
            if let Err(failure) = router.follow_log(call, &call_id, node, from, &client).await {
                let _ = client.send(Err(router.replica.status(failure))).await;
            }
        });
        Ok(Box::pin(ReceiverStream::new(response)))
    }

    /// Sends the chunks of the original call as they appear in the log, starting at number `from`.
    async fn follow_log(
        self: &Arc<Self>,
        call: ToolCall,
        call_id: &str,
        node: u64,
        from: u64,
        client: &mpsc::Sender<Result<ToolChunk, Status>>,
    ) -> Result<(), Failure> {
        let mut next = from;
        let (mut batch, mut logged_digest) = (0, ChunkDigest::default());
        let mut original_probe = self.new_probe(node, call_id, &call);
        loop {
            // Check whether the call has ended before reading its chunks, so that the loop below finds every chunk that
            // was logged before the end.
            let may_be_running = self.may_be_running(&mut original_probe).await;
            let completion = self
                .journal
                .logged_completion(&call, &end_request_id(call_id))
                .await?;
            while let Some(Answer::CallChunksPut { position, .. }) = self
                .journal
                .find_answer_linearizable(&call, &batch_request_id(call_id, batch))
                .await?
            {
                batch += 1;
                let payload = self.journal.event_at(position).await?.payload;
                let Payload::CallChunksPut(stored::CallChunksPut { chunks, .. }) = payload else {
                    return Err(request_id_reused());
                };
                for bytes in chunks {
                    let bytes = self.journal.decrypt(&call, call_id, bytes).await?;
                    let chunk = ToolChunk::decode(bytes.as_slice())?;
                    logged_digest.add(&chunk);
                    if chunk.number < next {
                        continue;
                    }
                    next = chunk.number + 1;
                    if client.send(Ok(chunk)).await.is_err() {
                        return Ok(());
                    }
                }
            }
            match completion.map(|(outcome, result)| (LoggedOutcome::from_name(&outcome), result)) {
                Some((Some(LoggedOutcome::Ok), _)) => {
                    if let Some(result) = return_value(&self.journal, &call, call_id).await? {
                        let _ = client.send(Ok(ToolChunk::of_result(result))).await;
                    }
                    return Ok(());
                }
                Some((Some(LoggedOutcome::Raised), result)) => {
                    let message = self.journal.decrypt(&call, call_id, result).await?;
                    let message = String::from_utf8_lossy(&message);
                    return Err(Failure::uncertain(ErrorKind::Tool, message));
                }
                None if may_be_running => {}
                _ => return self.rerun(call, call_id, logged_digest, next, client).await,
            }
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = client.closed() => return Ok(()),
            }
        }
    }

    /// Runs the tool again, and sends the chunks that the client does not have yet.
    async fn rerun(
        self: &Arc<Self>,
        call: ToolCall,
        call_id: &str,
        logged_digest: ChunkDigest,
        next: u64,
        client: &mpsc::Sender<Result<ToolChunk, Status>>,
    ) -> Result<(), Failure> {
        if !self.may_run_again(&call).await? {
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
        let replay = ReplayCheck::new(call_id, logged_digest, next);
        let mut chunks = self.stream_with_full_journal(call, replay).await?;
        // Watch for a disconnect too, since nothing is sent while the tool replays its earlier chunks.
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

/// The return value of a generator whose stream succeeded.
async fn return_value(
    journal: &CallJournal,
    call: &ToolCall,
    call_id: &str,
) -> Result<Option<ExecuteToolResponse>, Failure> {
    let Some(Answer::CallEnded {
        result, position, ..
    }) = journal
        .find_answer_locally(call, &end_request_id(call_id))
        .await?
    else {
        return Err(request_id_reused());
    };
    if !result.is_empty() {
        let response = journal.recorded_response(call, call_id, result);
        return response.await.map(Some);
    }
    let ended = journal.event_at(position).await?.payload;
    let is_omitted = matches!(ended, Payload::CallEnded(end) if !end.result_digest.is_empty());
    Ok(is_omitted.then(|| ExecuteToolResponse {
        error: Some(ToolError {
            r#type: "Lost".into(),
            message: "the stream was resumed, and its return value is too large for the log".into(),
            hint: "return less than limits.value_bytes_max".into(),
            ..ToolError::default()
        }),
        ..ExecuteToolResponse::default()
    }))
}
