//! Calls that return a stream. A stream that has started is not started again.

mod chunk_log;
mod repetition;
mod resume;

use std::sync::Arc;

use futures_util::{Stream, StreamExt as _, stream};
use snakepit_pool::{CallError, Journal, Pools, ToolCall};
use snakepit_proto::bridge::ToolChunk;
use tonic::{Code, Status};

use self::repetition::Repetition;
use super::call::{start_span, to_peer};
use super::journal::{
    CallRecorder, LoggedOutcome, note_reads, note_worker, outcome_of_failure, outcome_of_status,
    take_stream_reads,
};
use crate::failure::Failure;
use crate::messages::convert::ResponseStream;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::router::attempts::Dispatcher;
use crate::router::catalog::Catalog;
use crate::router::idempotency::Idempotency;
use crate::router::intake::Intake;
use crate::router::jobs::DurableCalls;
use crate::router::journal::CallJournal;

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
}

impl Streams {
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
