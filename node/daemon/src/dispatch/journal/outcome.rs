//! Classifies how a call ended, and builds the `EndCall` command that records it.

use std::sync::Arc;

use prost::Message as _;
use snakepit_machine::{EndCall, WorkerLabel};
use snakepit_pool::{CallError, Reads, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;

use super::reads::snapshot;
use crate::failure::Failure;
use crate::messages::outcome::LoggedOutcome;

/// Maximum length of an error's type in the log, in bytes.
const LABEL_BYTES_MAX: usize = 256;

/// Describes how a call ended, without the result itself. [`end_command`] adds the remaining fields.
pub(crate) fn end_without_result(result: &Result<ExecuteToolResponse, Failure>) -> EndCall {
    match result {
        Ok(response) => EndCall {
            outcome: LoggedOutcome::of_result(result).as_str().to_owned(),
            error_type: clip(response.error.as_ref().map_or("", |error| &error.r#type)),
            worker: worker_label(response),
            node: response.node_id,
            duration_us: response.execution_time_us,
            queued_us: response.queued_us,
            attempts: response.attempts,
            ..EndCall::default()
        },
        Err(failure) => end_of_failure(failure),
    }
}

/// Identifies the worker and the code that produced a response, in the form that commands store.
pub(crate) fn worker_label(response: &ExecuteToolResponse) -> String {
    let label = WorkerLabel {
        worker: &response.worker_id,
        code: &response.code,
        tool_version: &response.tool_version,
    };
    label.encode()
}

/// Fills in the worker for a call that reached one but got no response. `own_node` is this node.
pub(super) fn add_worker(end: &mut EndCall, reads: Option<&Arc<Reads>>, own_node: u64) {
    let is_missing = end.worker.is_empty() && end.outcome != LoggedOutcome::Refused.as_str();
    if let Some((node, label)) = reads.filter(|_| is_missing).map(|reads| reads.worker())
        && !label.is_empty()
    {
        (end.node, end.worker) = (node.unwrap_or(own_node), (*label).to_owned());
    }
}

/// Describes how a call ended, including its encoded response.
pub(crate) fn end_with_result(result: &Result<ExecuteToolResponse, Failure>) -> EndCall {
    let response = result.as_ref().ok();
    EndCall {
        result: response.map_or_else(Vec::new, ExecuteToolResponse::encode_to_vec),
        ..end_without_result(result)
    }
}

/// Describes the end of a call that has no response.
pub(crate) fn end_of_failure(failure: &Failure) -> EndCall {
    let error_type = match failure {
        Failure::Call(error) => format!("{:?}", error.kind()),
        Failure::Remote(status) => format!("{:?}", status.code()),
        _ => String::new(),
    };
    LoggedOutcome::of_failure(failure).into_end(&error_type)
}

/// Describes the end of a call whose node has forgotten it or is unreachable.
pub(crate) fn end_of_lost_node() -> EndCall {
    LoggedOutcome::Lost.into_end("NodeLost")
}

/// The error for a call whose caller has disconnected.
pub(crate) fn cancelled() -> Failure {
    CallError::Cancelled { maybe: true }.into()
}

/// Completes `end` with the details of the call, ready to be proposed.
pub(crate) fn end_command(call: &ToolCall, mut end: EndCall) -> EndCall {
    add_worker(&mut end, call.reads.as_ref(), call.origin);
    let result_digest = match &*end.result {
        [] => Vec::new(),
        result => blake3::hash(result).as_bytes().to_vec(),
    };
    EndCall {
        session_id: call.session_id().to_owned(),
        of_session: call.session_id().to_owned(),
        call_id: call.call_id.clone(),
        pool: call.pool.clone(),
        tool: call.tool().to_owned(),
        result_digest,
        idempotency_key: call.idempotency_key.clone(),
        reads: snapshot(call.reads.as_ref()),
        ..end
    }
}

pub(super) fn clip(text: &str) -> String {
    text[..text.floor_char_boundary(LABEL_BYTES_MAX)].to_owned()
}

impl LoggedOutcome {
    /// An end with only this outcome and an error type, which may be empty.
    pub(crate) fn into_end(self, error_type: &str) -> EndCall {
        EndCall {
            outcome: self.as_str().to_owned(),
            error_type: clip(error_type),
            ..EndCall::default()
        }
    }
}
