//! Builds the response to a call, and adapts responses and streams to what the client understands.

use std::future::ready;
use std::time::Instant;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use snakepit_machine::WorkerLabel;
use snakepit_pool::CallOutcome;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk, ToolError};
use snakepit_proto::values::{self, Arrays};
use tonic::Status;

use super::Dispatcher;
use crate::messages::convert;
use crate::messages::convert::ResponseStream;
use crate::tasks;

/// Larger arrays are converted to JSON on a blocking thread.
const BLOCKING_THRESHOLD_BYTES: usize = 256 * 1024;
/// The part of the message size limit that is reserved for a response's other fields.
const RESPONSE_OVERHEAD_BYTES: usize = 1024;

impl Dispatcher {
    /// Converts a raw array in the response to JSON, unless the caller accepts raw arrays. If this fails or the JSON is
    /// too large, the response contains an error instead of the result. The log stores the raw array.
    pub(crate) async fn convert_arrays(
        &self,
        mut response: ExecuteToolResponse,
        arrays: Arrays,
    ) -> ExecuteToolResponse {
        if arrays == Arrays::Raw || !response.result.as_ref().is_some_and(values::is_raw) {
            return response;
        }
        let raw = response.result.take().unwrap_or_default();
        let payload = std::mem::take(&mut response.binary_result);
        let is_large = payload.len() > BLOCKING_THRESHOLD_BYTES;
        let limit = self.replica.settings.limits.message_bytes_max - RESPONSE_OVERHEAD_BYTES;
        let to_json = move || values::without_raw_within(&raw, &payload, limit);
        let json = if is_large {
            let json = tasks::spawn_blocking(to_json).await;
            json.unwrap_or_else(|error| Err(values::BadValue(error.to_string())))
        } else {
            to_json()
        };
        let problem = match json {
            Ok((any, _)) => {
                response.result = Some(any);
                return response;
            }
            Err(error) => error.0,
        };
        response.success = false;
        response.error_message.clone_from(&problem);
        response.error = Some(ToolError {
            r#type: "Exhausted".into(),
            message: problem,
            ..ToolError::default()
        });
        response
    }

    /// Builds the response for a call that a worker of this node has answered.
    pub(super) fn response(
        &self,
        call_id: String,
        started: Instant,
        call: CallOutcome,
    ) -> ExecuteToolResponse {
        let outcome = call.result;
        let execution_ms = outcome.execution_time_us / 1_000;
        let total_ms = convert::elapsed_ms(started);
        let error_message = outcome.error.as_ref().map(|error| error.message.clone());
        let mut metadata = outcome.metadata;
        metadata.insert("execution_time".into(), execution_ms.to_string());
        metadata.insert("total_time_ms".into(), total_ms.to_string());
        metadata.insert("tool_type".into(), "remote".into());
        let label = WorkerLabel::parse(&call.label);
        ExecuteToolResponse {
            success: outcome.success,
            result: outcome.value,
            error_message: error_message.unwrap_or_default(),
            metadata,
            execution_time_ms: i64::try_from(execution_ms).unwrap_or(i64::MAX),
            binary_result: outcome.binary_value,
            error: outcome.error,
            node_id: self.replica.id(),
            pool: call.pool,
            worker_id: call.worker_id,
            call_id,
            stdout: outcome.stdout,
            stderr: outcome.stderr,
            execution_time_us: outcome.execution_time_us,
            queued_us: call.queued_us,
            recorded: false,
            attempts: 1,
            call_reads: Default::default(),
            commit: outcome.commit,
            outdated: outcome.outdated,
            code: label.code.to_owned(),
            tool_version: label.tool_version.to_owned(),
        }
    }
}

/// Drops the chunk with the generator's return value, for a client or node that would mistake it for a yielded value.
pub(crate) fn strip_return_value(chunks: ResponseStream<ToolChunk>) -> ResponseStream<ToolChunk> {
    Box::pin(chunks.try_filter(|chunk| ready(chunk.result.is_none())))
}

/// Calls `on_end` once: with the stream's first error, or with `None` when it ends. If the stream is dropped earlier,
/// `on_end` is dropped without being called.
pub(crate) fn on_stream_end(
    chunks: impl Stream<Item = Result<ToolChunk, Status>> + Send + 'static,
    on_end: impl FnOnce(Option<&Status>) + Send + 'static,
) -> ResponseStream<ToolChunk> {
    let mut on_end = Some(on_end);
    let with_end = chunks.map(Some).chain(stream::iter([None]));
    Box::pin(with_end.filter_map(move |item| {
        if let Some(on_end) = on_end.take_if(|_| !matches!(item, Some(Ok(_)))) {
            on_end(item.as_ref().and_then(|item| item.as_ref().err()));
        }
        ready(item)
    }))
}
