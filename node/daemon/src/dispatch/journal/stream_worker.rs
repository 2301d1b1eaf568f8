//! Where and how long a stream ran, on the way from the node that runs it to the log.

use std::sync::Arc;
use std::time::Instant;

use futures_util::{Stream, StreamExt as _, stream};
use snakepit_machine::{EndCall, WorkerLabel};
use snakepit_pool::{Assigned, Assignment, ToolCall};
use snakepit_proto::bridge::ToolChunk;
use tonic::Status;

use super::LoggedOutcome;
use crate::messages::convert::ResponseStream;

/// An encoded `CallReads` with `left_out = 0`. Nodes of all releases keep a chunk with reads from their caller.
const NO_READS: &[u8] = &[0x10, 0];
/// Keys in the metadata of this chunk.
const POOL: &str = "pool";
const WORKER: &str = "worker";
const CODE: &str = "code";
const TOOL_VERSION: &str = "tool_version";
const QUEUED_US: &str = "queued_us";

/// Measures a stream on the node that records it.
pub(crate) struct StreamRun {
    node: u64,
    began: Instant,
    assignment: Arc<Assignment>,
}

impl StreamRun {
    /// Begins to measure, if the call notes its worker. `node` is this node.
    pub(crate) fn begin(call: &ToolCall, node: u64) -> Option<Self> {
        call.assignment.clone().map(|assignment| Self {
            node,
            began: Instant::now(),
            assignment,
        })
    }

    /// Adds the worker and the times to the end of the stream.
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

/// Adds the worker to a stream for another node, before its first item. A node that dies later cannot send it any more.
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
    // Earlier releases would log a label as the id.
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

/// Notes the worker in the stream of another node.
pub(crate) fn note_worker<S>(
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
