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
const NO_READS: &[u8] = &[0x10, 0];
/// Metadata keys of the extra chunk.
const POOL: &str = "pool";
const WORKER: &str = "worker";
const CODE: &str = "code";
const TOOL_VERSION: &str = "tool_version";
const QUEUED_US: &str = "queued_us";

/// Times a stream on the node that records it.
pub(crate) struct StreamTimer {
    node: u64,
    began: Instant,
    assignment: Arc<Assignment>,
}

impl StreamTimer {
    /// Starts timing, if the call tracks its worker. `node` is this node.
    pub(crate) fn begin(call: &ToolCall, node: u64) -> Option<Self> {
        call.assignment.clone().map(|assignment| Self {
            node,
            began: Instant::now(),
            assignment,
        })
    }

    /// Adds the worker, the queue time and the duration to the stream's end.
    pub(crate) fn add_to_end(&self, end: &mut EndCall) {
        if end.outcome == LoggedOutcome::Refused.as_str() {
            return;
        }
        if let Some(assigned) = self.assignment.get() {
            end.node = assigned.node.unwrap_or(self.node);
            (end.pool, end.worker) = (assigned.pool, (*assigned.label).to_owned());
            end.queued_us = assigned.queued_us;
        }
        let elapsed_us = u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX);
        end.duration_us = elapsed_us.saturating_sub(end.queued_us);
    }
}

/// Prepends the chunk that names the worker. It goes first because this node may die before the stream ends.
pub(crate) fn send_worker(
    mut assignment: Option<Arc<Assignment>>,
    chunks: ResponseStream<ToolChunk>,
) -> ResponseStream<ToolChunk> {
    let chunks = chunks.map(Some).chain(stream::iter([None]));
    Box::pin(chunks.flat_map(move |item| {
        let assigned = assignment.take().and_then(|assignment| assignment.get());
        let first = assigned.map(|assigned| Ok(chunk_of(assigned)));
        stream::iter(first.into_iter().chain(item))
    }))
}

fn chunk_of(assigned: Assigned) -> ToolChunk {
    // Send the parts separately, because earlier releases would log the whole label as the worker's id.
    let label = WorkerLabel::parse(&assigned.label);
    let metadata = [
        (POOL, assigned.pool),
        (WORKER, label.worker.to_owned()),
        (CODE, label.code.to_owned()),
        (TOOL_VERSION, label.tool_version.to_owned()),
        (QUEUED_US, assigned.queued_us.to_string()),
    ];
    ToolChunk {
        call_reads: NO_READS.into(),
        metadata: metadata.map(|(key, text)| (key.to_owned(), text)).into(),
        ..ToolChunk::default()
    }
}

/// Reads the worker from another node's stream into `assignment`.
pub(crate) fn take_worker<S>(
    assignment: Option<Arc<Assignment>>,
    node: u64,
    chunks: S,
) -> impl Stream<Item = Result<ToolChunk, Status>> + Send + 'static
where
    S: Stream<Item = Result<ToolChunk, Status>> + Send + 'static,
{
    chunks.inspect(move |item| {
        if let (Some(assignment), Ok(chunk)) = (&assignment, item)
            && chunk.call_reads == NO_READS
        {
            let text = |key: &str| chunk.metadata.get(key).map_or("", String::as_str);
            let label = WorkerLabel {
                worker: text(WORKER),
                code: text(CODE),
                tool_version: text(TOOL_VERSION),
            };
            assignment.set(Assigned {
                node: Some(node),
                pool: text(POOL).to_owned(),
                label: label.encode().into(),
                queued_us: text(QUEUED_US).parse().unwrap_or(0),
            });
        }
    })
}
