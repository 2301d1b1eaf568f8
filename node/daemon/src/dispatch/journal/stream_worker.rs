//! Tracks which worker ran a stream and for how long, for the journal. A stream has no response to carry this, so a
//! remote node sends it in an extra first chunk.

use std::sync::Arc;
use std::time::Instant;

use futures_util::{Stream, StreamExt as _, stream};
use snakepit_machine::{EndCall, WorkerLabel};
use snakepit_pool::{Assigned, Assignment, ToolCall};
use snakepit_proto::bridge::ToolChunk;
use tonic::Status;

use crate::messages::convert::ResponseStream;
use crate::messages::outcome::LoggedOutcome;

/// Marks the extra chunk: an encoded `CallReads` with `left_out = 0`. Every release strips chunks with reads before
/// they reach the client.
const WORKER_CHUNK_MARKER: &[u8] = &[0x10, 0];
/// Metadata keys of the extra chunk.
const POOL_KEY: &str = "pool";
const WORKER_KEY: &str = "worker";
const CODE_KEY: &str = "code";
const TOOL_VERSION_KEY: &str = "tool_version";
const QUEUED_US_KEY: &str = "queued_us";

/// Times a stream on the node that records it.
pub(crate) struct StreamTimer {
    node: u64,
    started_at: Instant,
    assignment: Arc<Assignment>,
}

impl StreamTimer {
    /// Starts timing, if the call tracks its worker. `node` is this node.
    pub(crate) fn begin(call: &ToolCall, node: u64) -> Option<Self> {
        call.assignment.clone().map(|assignment| Self {
            node,
            started_at: Instant::now(),
            assignment,
        })
    }

    /// Adds the worker, the queue time and the duration to the stream's completion record.
    pub(crate) fn add_to_completion(&self, end: &mut EndCall) {
        if end.outcome == LoggedOutcome::Refused.as_str() {
            return;
        }
        if let Some(assigned) = self.assignment.get() {
            end.node = assigned.node.unwrap_or(self.node);
            (end.pool, end.worker) = (assigned.pool, (*assigned.label).to_owned());
            end.queued_us = assigned.queued_us;
        }
        let elapsed_us = u64::try_from(self.started_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        end.duration_us = elapsed_us.saturating_sub(end.queued_us);
    }
}

/// Prepends the chunk that identifies the worker. It goes first because this node may die before the stream ends.
pub(crate) fn prepend_worker_chunk(
    mut assignment: Option<Arc<Assignment>>,
    chunks: ResponseStream<ToolChunk>,
) -> ResponseStream<ToolChunk> {
    let chunks = chunks.map(Some).chain(stream::iter([None]));
    Box::pin(chunks.flat_map(move |item| {
        let assigned = assignment.take().and_then(|assignment| assignment.get());
        let first = assigned.map(|assigned| Ok(worker_chunk(assigned)));
        stream::iter(first.into_iter().chain(item))
    }))
}

fn worker_chunk(assigned: Assigned) -> ToolChunk {
    let label = WorkerLabel::parse(&assigned.label);
    let metadata = [
        (POOL_KEY, assigned.pool),
        (WORKER_KEY, label.worker.to_owned()),
        (CODE_KEY, label.code.to_owned()),
        (TOOL_VERSION_KEY, label.tool_version.to_owned()),
        (QUEUED_US_KEY, assigned.queued_us.to_string()),
    ];
    ToolChunk {
        call_reads: WORKER_CHUNK_MARKER.into(),
        metadata: metadata.map(|(key, text)| (key.to_owned(), text)).into(),
        ..ToolChunk::default()
    }
}

/// Reads the worker from another node's stream into `assignment`.
pub(crate) fn extract_worker<S>(
    assignment: Option<Arc<Assignment>>,
    node: u64,
    chunks: S,
) -> impl Stream<Item = Result<ToolChunk, Status>> + Send + 'static
where
    S: Stream<Item = Result<ToolChunk, Status>> + Send + 'static,
{
    chunks.inspect(move |item| {
        if let (Some(assignment), Ok(chunk)) = (&assignment, item)
            && chunk.call_reads == WORKER_CHUNK_MARKER
        {
            let text = |key: &str| chunk.metadata.get(key).map_or("", String::as_str);
            let label = WorkerLabel {
                worker: text(WORKER_KEY),
                code: text(CODE_KEY),
                tool_version: text(TOOL_VERSION_KEY),
            };
            assignment.set(Assigned {
                node: Some(node),
                pool: text(POOL_KEY).to_owned(),
                label: label.encode().into(),
                queued_us: text(QUEUED_US_KEY).parse().unwrap_or(0),
            });
        }
    })
}
