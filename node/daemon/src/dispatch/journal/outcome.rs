//! How calls end.

use std::sync::Arc;

use prost::Message as _;
use snakepit_machine::{EndCall, WorkerLabel};
use snakepit_pool::{CallError, CallErrorKind, Reads, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use tonic::{Code, Status};

use super::reads::snapshot;
use crate::failure::{ErrorKind, Failure, error_kind, maybe_done};

snakepit_machine::text_enum! {
    /// How a call ended. The log contains the text, see [`snakepit_machine::CALL_OUTCOMES`].
    pub(crate) enum LoggedOutcome as as_str {
        Ok = "ok",
        /// The tool raised an exception.
        Raised = "raised",
        /// It may have run, and its result is lost.
        Lost = "lost",
        Cancelled = "cancelled",
        /// Its deadline has passed.
        Deadline = "deadline",
        /// It did not run.
        Refused = "refused",
    }
}

/// Maximum length of an error's type in the log, in bytes.
const LABEL_BYTES_MAX: usize = 256;

/// How a call ended, without its result and the fields that [`end_command`] adds.
pub(crate) fn ending(result: &Result<ExecuteToolResponse, Failure>) -> EndCall {
    match result {
        Ok(response) => EndCall {
            outcome: outcome_of_response(response).as_str().to_owned(),
            error_type: clip(response.error.as_ref().map_or("", |error| &error.r#type)),
            worker: label_of(response),
            node: response.node_id,
            duration_us: response.execution_time_us,
            queued_us: response.queued_us,
            attempts: response.attempts,
            ..EndCall::default()
        },
        Err(failure) => failed(failure),
    }
}

/// The worker of a response and its code, for commands.
pub(crate) fn label_of(response: &ExecuteToolResponse) -> String {
    let label = WorkerLabel {
        worker: &response.worker_id,
        code: &response.code,
        tool_version: &response.tool_version,
    };
    label.encode()
}

/// Adds the worker to the end of a call that got one, but has no response. `own_node` is this node.
pub(super) fn add_worker(end: &mut EndCall, reads: Option<&Arc<Reads>>, own_node: u64) {
    let is_missing = end.worker.is_empty() && end.outcome != LoggedOutcome::Refused.as_str();
    if let Some((node, label)) = reads.filter(|_| is_missing).map(|reads| reads.worker())
        && !label.is_empty()
    {
        (end.node, end.worker) = (node.unwrap_or(own_node), (*label).to_owned());
    }
}

/// How a call ended, with its response.
pub(crate) fn ending_with_result(result: &Result<ExecuteToolResponse, Failure>) -> EndCall {
    let response = result.as_ref().ok();
    EndCall {
        result: response.map_or_else(Vec::new, ExecuteToolResponse::encode_to_vec),
        ..ending(result)
    }
}

/// Like [`ending`], for a call without a response.
pub(crate) fn failed(failure: &Failure) -> EndCall {
    let error_type = match failure {
        Failure::Call(error) => format!("{:?}", error.kind()),
        Failure::Remote(status) => format!("{:?}", status.code()),
        _ => String::new(),
    };
    EndCall {
        outcome: outcome_of_failure(failure).as_str().to_owned(),
        error_type,
        ..EndCall::default()
    }
}

/// The end of a call whose node has forgotten it, or does not answer.
pub(crate) fn lost_with_node() -> EndCall {
    EndCall {
        outcome: LoggedOutcome::Lost.as_str().to_owned(),
        error_type: "NodeLost".into(),
        ..EndCall::default()
    }
}

/// The failure of a call whose caller has gone away.
pub(crate) fn cancelled() -> Failure {
    CallError::Cancelled { maybe: true }.into()
}

fn outcome_of_response(response: &ExecuteToolResponse) -> LoggedOutcome {
    match response.success {
        true => LoggedOutcome::Ok,
        false => LoggedOutcome::Raised,
    }
}

pub(crate) fn outcome_of_failure(failure: &Failure) -> LoggedOutcome {
    match failure {
        Failure::Call(error) => match error.kind() {
            CallErrorKind::Unknown => LoggedOutcome::Lost,
            CallErrorKind::Deadline => LoggedOutcome::Deadline,
            CallErrorKind::Cancelled => LoggedOutcome::Cancelled,
            CallErrorKind::Tool => LoggedOutcome::Raised,
            _ => LoggedOutcome::Refused,
        },
        Failure::Remote(status) => outcome_of_status(status),
        _ if failure.maybe_done() => LoggedOutcome::Lost,
        _ => LoggedOutcome::Refused,
    }
}

/// The outcome for the status of another node or of a stream.
pub(crate) fn outcome_of_status(status: &Status) -> LoggedOutcome {
    match status.code() {
        _ if error_kind(status) == Some(ErrorKind::Tool) => LoggedOutcome::Raised,
        Code::DeadlineExceeded => LoggedOutcome::Deadline,
        Code::Cancelled => LoggedOutcome::Cancelled,
        _ if maybe_done(status) == Some(true) => LoggedOutcome::Lost,
        _ => LoggedOutcome::Refused,
    }
}

/// The command that logs the end of a call.
pub(crate) fn end_command(call: &ToolCall, mut ending: EndCall) -> EndCall {
    add_worker(&mut ending, call.reads.as_ref(), call.origin);
    let result_digest = match &*ending.result {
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
        ..ending
    }
}

pub(super) fn clip(text: &str) -> String {
    text[..text.floor_char_boundary(LABEL_BYTES_MAX)].to_owned()
}
