//! Streaming calls. A client never receives the output of two different runs as if it were one.
//!
//! | Module | Purpose |
//! |---|---|
//! | `job` | Streams the items of a job, such as the tokens of a chat turn |
//! | `job_chunks` | Presents them as ordinary chunks, for a client that can't follow jobs |
//! | `chunk_log` | Logs the chunks of a direct stream, for `journal = "full"` |
//! | `resume` | Resumes such a stream from the log |
//! | `replay` | Checks that a rerun yields the same chunks as the lost run |

mod chunk_log;
mod job;
mod job_chunks;
mod replay;
mod resume;

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use snakepit_pool::{Journal, ToolCall};
use snakepit_proto::bridge::{ExecuteToolRequest, ToolChunk};
use snakepit_proto::session::JobUpdate;
use snakepit_proto::values::Arrays;

use self::replay::ReplayCheck;
use super::Router;
use super::plan::{CallMode, CallPlan, is_resumed};
use crate::dispatch::journal::CallRecorder;
use crate::dispatch::{on_stream_end, strip_return_value};
use crate::failure::Failure;
use crate::messages::convert::ResponseStream;
use crate::messages::outcome::LoggedOutcome;
use crate::request::RequestContext;

/// The maximum number of chunks buffered for a client.
const BUFFERED_CHUNKS_MAX: usize = 64;

/// The response to a streaming call. Each protocol encodes it in its own way.
pub(crate) enum CallStream {
    Chunks(ResponseStream<ToolChunk>),
    /// The call became a job, and the client can follow it.
    Job {
        updates: ResponseStream<JobUpdate>,
        /// Whether the client should cancel the job when it leaves. A node can't tell that from a lost connection.
        ends_with_reader: bool,
    },
}

impl Router {
    /// Runs a streaming call, or resumes a journaled one.
    pub(crate) async fn stream(
        self: &Arc<Self>,
        mut context: RequestContext,
        mut request: ExecuteToolRequest,
    ) -> Result<CallStream, Failure> {
        let with_result = std::mem::take(&mut request.with_result);
        let job_key = std::mem::take(&mut request.job_key);
        let mode = match std::mem::take(&mut request.with_job) {
            true => CallMode::StreamOrJob,
            false => CallMode::Stream,
        };
        let mut call = self.accept(&mut context, request, mode).await?;
        let arrays = context.arrays;
        let chunks = match self.plan(&mut call, mode, &context).await? {
            CallPlan::Job => {
                let tool = call.tool().to_owned();
                // An HTTP client that only knows direct streams would skip `gap` and `restart`, and take the `end` of a
                // failed job for a success. A key shows that it expects a job.
                let is_unlimited = self.catalog.is_limited(&tool, &call.pool) == Some(false);
                let expects_chunks =
                    context.reads_json && call.idempotency_key.is_empty() && is_unlimited;
                let has_key = !call.idempotency_key.is_empty() || !job_key.is_empty();
                // Clients of gRPC make up a request id if their user has set none.
                let has_own_id = context.reads_json && !call.request_id.is_empty();
                let principal = call.principal.clone();
                let (id, updates) = Box::pin(self.stream_as_job(call, job_key, context)).await?;
                if mode == CallMode::StreamOrJob && !expects_chunks {
                    let ends_with_reader = is_unlimited && !has_key;
                    return Ok(CallStream::Job {
                        updates,
                        ends_with_reader,
                    });
                }
                let guard = (!has_key && !has_own_id).then(|| self.cancel_on_drop(id, principal));
                job_chunks::to_chunks(tool, updates, guard)
            }
            CallPlan::Direct { .. } if is_resumed(&call) => self.resume(call).await?,
            CallPlan::Direct { journal, .. } => match journal {
                Journal::Off => self.dispatcher.start_stream(&call).await?,
                Journal::Outcome => self.stream_with_outcome_record(&call).await?,
                Journal::Full => {
                    self.stream_with_full_journal(call, ReplayCheck::default())
                        .await?
                }
            },
        };
        Ok(CallStream::Chunks(match with_result {
            true => self.with_final_result(chunks, arrays),
            false => strip_return_value(chunks),
        }))
    }

    /// Starts a stream, and records how it ends. A stream that is dropped early is recorded as cancelled.
    async fn stream_with_outcome_record(
        &self,
        call: &ToolCall,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let recorder = CallRecorder::start(&self.journal, call);
        match self.dispatcher.start_stream(call).await {
            Ok(chunks) => Ok(on_stream_end(chunks, |error| {
                recorder
                    .record_outcome(error.map_or(LoggedOutcome::Ok, LoggedOutcome::from_status));
            })),
            Err(failure) => {
                recorder.record_outcome(LoggedOutcome::from_failure(&failure));
                Err(failure)
            }
        }
    }

    /// Holds back the generator's return value until the stream has ended, and converts its arrays. A client may stop
    /// reading at that chunk, and an unfinished stream would then count as cancelled.
    fn with_final_result(
        &self,
        chunks: ResponseStream<ToolChunk>,
        arrays: Arrays,
    ) -> ResponseStream<ToolChunk> {
        let state = (chunks.fuse(), self.dispatcher.clone());
        let chunks = stream::unfold(state, move |(mut chunks, dispatcher)| async move {
            let mut item = chunks.next().await?;
            if let Some(result) = item.as_mut().ok().and_then(|chunk| chunk.result.take()) {
                item = match chunks.next().await {
                    Some(error) => error,
                    None => Ok(ToolChunk::of_result(
                        Box::pin(dispatcher.convert_arrays(*result, arrays)).await,
                    )),
                };
            }
            Some((item, (chunks, dispatcher)))
        });
        Box::pin(chunks)
    }
}
