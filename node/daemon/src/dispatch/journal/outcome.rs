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

/// Builds a call's completion record, without the result itself. [`build_end_command`] adds the remaining fields.
pub(crate) fn completion_without_result(result: &Result<ExecuteToolResponse, Failure>) -> EndCall {
    match result {
        Ok(response) => EndCall {
            outcome: LoggedOutcome::from_result(result).as_str().to_owned(),
            error_type: truncate_label(response.error.as_ref().map_or("", |error| &error.r#type)),
            worker: worker_label(response),
            node: response.node_id,
            duration_us: response.execution_time_us,
            queued_us: response.queued_us,
            attempts: response.attempts,
            ..EndCall::default()
        },
        Err(failure) => completion_from_failure(failure),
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

/// Fills in the worker for a call that reached one but got no response. `local_node` is this node.
pub(super) fn add_worker(end: &mut EndCall, reads: Option<&Arc<Reads>>, local_node: u64) {
    let is_missing = end.worker.is_empty() && end.outcome != LoggedOutcome::Refused.as_str();
    if let Some((node, label)) = reads.filter(|_| is_missing).map(|reads| reads.worker())
        && !label.is_empty()
    {
        (end.node, end.worker) = (node.unwrap_or(local_node), (*label).to_owned());
    }
}

/// Builds a call's completion record, including its encoded response.
pub(crate) fn completion_with_result(result: &Result<ExecuteToolResponse, Failure>) -> EndCall {
    let response = result.as_ref().ok();
    EndCall {
        result: response.map_or_else(Vec::new, ExecuteToolResponse::encode_to_vec),
        ..completion_without_result(result)
    }
}

/// Builds the completion record for a call that has no response.
pub(crate) fn completion_from_failure(failure: &Failure) -> EndCall {
    let error_type = match failure {
        Failure::Call(error) => format!("{:?}", error.kind()),
        Failure::Remote(status) => format!("{:?}", status.code()),
        _ => String::new(),
    };
    LoggedOutcome::from_failure(failure).into_completion(&error_type)
}

/// Builds the completion record for a call whose node has forgotten it or is unreachable.
pub(crate) fn completion_for_lost_node() -> EndCall {
    LoggedOutcome::Lost.into_completion("NodeLost")
}

/// The error for a call whose caller has disconnected.
pub(crate) fn cancelled_error() -> Failure {
    CallError::Cancelled { maybe: true }.into()
}

/// Fills in the details of the call, so that `end` can be proposed.
pub(crate) fn build_end_command(call: &ToolCall, mut end: EndCall) -> EndCall {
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

pub(super) fn truncate_label(text: &str) -> String {
    text[..text.floor_char_boundary(LABEL_BYTES_MAX)].to_owned()
}

impl LoggedOutcome {
    /// A completion record with only this outcome and an error type, which may be empty.
    pub(crate) fn into_completion(self, error_type: &str) -> EndCall {
        EndCall {
            outcome: self.as_str().to_owned(),
            error_type: truncate_label(error_type),
            ..EndCall::default()
        }
    }
}
