//! Calls that return a stream. A stream that has started is not started again.

mod chunk_log;
mod job;
mod offset;
mod repetition;
mod resume;

use std::sync::Arc;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use snakepit_machine::ID_BYTES_MAX;
use snakepit_pool::{CallError, Journal, Pools, ToolCall};
use snakepit_proto::bridge::ToolChunk;
use tonic::{Code, Status};

pub(crate) use self::job::JobStreams;
use self::repetition::Repetition;
use super::accept::{IDEMPOTENCY_KEY, start_span, to_peer};
use crate::calls::durable::DurableCalls;
use crate::calls::idempotency::Idempotency;
use crate::calls::intake::Intake;
use crate::dispatch::journal::{
    note_reads, note_worker, outcome_of_failure, outcome_of_status, take_stream_reads,
};
use crate::dispatch::{CallJournal, CallRecorder, Dispatcher, LoggedOutcome};
use crate::failure::{Failure, check_length};
use crate::messages::convert::ResponseStream;
use crate::peers::Peers;
use crate::replica::{Replica, RequestContext};
use crate::tools::Catalog;

/// Name of the span of a stream on this node's workers.
const SPAN: &str = "ToolStream";
/// Maximum number of chunks that wait for the client.
const BUFFERED_CHUNKS_MAX: usize = 64;

/// Runs streaming calls.
pub(crate) struct Streams {
    pub(super) replica: Arc<Replica>,
    pub(super) pools: Pools,
    pub(super) peers: Peers,
    pub(super) journal: Arc<CallJournal>,
    pub(super) catalog: Arc<Catalog>,
    pub(super) intake: Arc<Intake>,
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) idempotency: Arc<Idempotency>,
    pub(super) durable: Arc<DurableCalls>,
    pub(super) job_streams: Arc<JobStreams>,
}

impl Streams {
    /// Whether the stream of a caller that can follow jobs is one. Only these can have an idempotency key.
    pub(crate) async fn is_job(&self, call: &ToolCall) -> Result<bool, Failure> {
        let has_key = !call.idempotency_key.is_empty();
        let mut is_serial = Some(false);
        if call.request.resume_call_id.is_empty() {
            self.intake.wait_for_pool_of(call).await?;
            // That does not wait with a key. But only a job that exists can do without its tool.
            if has_key && !self.durable.is_job(call, false).await? {
                let (tool, pool) = (call.tool(), &call.pool);
                Box::pin(self.catalog.wait_for_tool(tool, pool, call.deadline)).await?;
            }
            is_serial = self.durable.is_serial(call);
        }
        match is_serial {
            Some(false) if has_key => Err(Failure::Invalid(format!(
                "tool {} is not serial, so its stream cannot have an idempotency key; hint: omit the key, or submit a job and stream that",
                call.tool()
            ))),
            known => Ok(known.unwrap_or(has_key)),
        }
    }

    /// Submits the call of a serial tool as a job, and follows it. For `job_key`, see [`ExecuteToolRequest`].
    ///
    /// [`ExecuteToolRequest`]: snakepit_proto::bridge::ExecuteToolRequest
    pub(crate) async fn stream_as_job(
        &self,
        mut call: ToolCall,
        job_key: String,
        mut context: RequestContext,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        if call.idempotency_key.is_empty() && !job_key.is_empty() {
            check_length(IDEMPOTENCY_KEY, &job_key, ID_BYTES_MAX)?;
            call.idempotency_key = job_key;
            let argument = call.request.parameters.remove_entry(IDEMPOTENCY_KEY);
            call.request.parameters_if_declared.extend(argument);
        }
        context.check_may_wait()?;
        let permit = self.replica.watch_permit(&context)?;
        let job = self.durable.submit_call(&mut call, &mut context).await?;
        let updates = self
            .job_streams
            .follow_submitted(context, permit, job, call.deadline);
        Ok(Box::pin(updates.map_ok(|update| ToolChunk {
            job_update: update.encode_to_vec().into(),
            ..ToolChunk::default()
        })))
    }

    /// Runs a streaming call and records it as its pool's journal requires, or continues a recorded stream.
    pub(crate) async fn stream(
        self: &Arc<Self>,
        mut call: ToolCall,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        call.assignment = Some(Arc::default());
        if !call.request.resume_call_id.is_empty() {
            return self.resume(call).await;
        }
        self.intake.wait_for_pool_of(&call).await?;
        let (journal, is_durable) = self.catalog.treatment_of(&call);
        if is_durable == Some(true) {
            self.durable.check_may_stream(&call)?;
        }
        note_reads(&mut call, journal);
        match journal {
            Journal::Off => self.start_stream(&call).await,
            Journal::Outcome => {
                let recorder = self.intake.recorder(&call);
                match self.start_stream(&call).await {
                    Ok(chunks) => Ok(record_end(chunks, recorder)),
                    Err(failure) => {
                        recorder.record_outcome(outcome_of_failure(&failure));
                        Err(failure)
                    }
                }
            }
            Journal::Full => self.stream_with_log(call, Repetition::default()).await,
        }
    }

    /// Starts a stream on a suitable worker.
    pub(super) async fn start_stream(
        self: &Arc<Self>,
        call: &ToolCall,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let run = |node, call| self.clone().stream_at(node, call);
        Ok(self.dispatcher.run_with_retries(call, None, run).await?.0)
    }

    async fn stream_at(
        self: Arc<Self>,
        node: Option<u64>,
        mut call: ToolCall,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let Some(node) = node else {
            return self.stream_here(call).await;
        };
        let (reads, assignment) = (call.reads.clone(), call.assignment.clone());
        call.request.with_result = true;
        let chunks = self.peers.execute_stream(node, to_peer(call)).await;
        let chunks = note_worker(assignment, node, chunks.map_err(Failure::Remote)?);
        Ok(take_stream_reads(reads, chunks))
    }

    /// Runs a streaming call on the workers of this node.
    pub(crate) async fn stream_here(
        &self,
        mut call: ToolCall,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let tool = call.tool();
        if self.pools.refuses_stream(&call) {
            return Err(Failure::Remote(Status::unimplemented(format!(
                "Streaming execution is not enabled for tool {tool}; hint: call it without a stream (ExecuteTool). In Python, generators and tools with @tool(supports_streaming=True) can stream"
            ))));
        }
        let span = start_span(&mut call, SPAN);
        let chunks = self.pools.stream(call).await?;
        let replica = self.replica.clone();
        let chunks =
            chunks.map(move |chunk| chunk.map_err(|error: CallError| replica.status(error.into())));
        // The span succeeds only if the stream is read to its end.
        let mut span = Some(span);
        Ok(inspect(chunks, move |chunk| {
            let code = match chunk {
                Some(Ok(_)) => return,
                Some(Err(status)) => status.code(),
                None => Code::Ok,
            };
            if let Some(span) = span.take() {
                span.end(code);
            }
        }))
    }
}

/// Records the end of a stream. A stream that is dropped early is recorded as cancelled.
fn record_end(
    chunks: ResponseStream<ToolChunk>,
    recorder: CallRecorder,
) -> ResponseStream<ToolChunk> {
    let mut recorder = Some(recorder);
    inspect(chunks, move |chunk| {
        let outcome = match chunk {
            None => LoggedOutcome::Ok,
            Some(Err(status)) => outcome_of_status(status),
            Some(Ok(_)) => return,
        };
        if let Some(recorder) = recorder.take() {
            recorder.record_outcome(outcome);
        }
    })
}

/// Calls `inspect` with each item of a stream, and with `None` at its end.
fn inspect<S>(
    chunks: S,
    mut inspect: impl FnMut(Option<&S::Item>) + Send + 'static,
) -> ResponseStream<ToolChunk>
where
    S: Stream<Item = Result<ToolChunk, Status>> + Send + 'static,
{
    let with_end = chunks.map(Some).chain(stream::iter([None]));
    Box::pin(with_end.filter_map(move |item| {
        inspect(item.as_ref());
        std::future::ready(item)
    }))
}
