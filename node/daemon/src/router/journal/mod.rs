//! What the log contains about a call, as its pool's `journal` setting requires.
//!
//! `outcome`: a record for each call, written after the response (`call_log`). `full`: the arguments before the call
//! starts, and the result before the response.

mod call_log;
mod lost_calls;
mod open_call;
mod outcome;
mod reads;
mod stream_worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use snakepit_machine::{Answer, Body, EndCall, ID_BYTES_MAX, Principal, RejectionKind, StartCall};
use snakepit_pool::{CallError, CallErrorKind, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_raft::ProposeError;
use tokio::task::JoinError;
use tonic::{Code, Status};

pub(super) use self::call_log::{CallLog, CallRecorder, RunningCall};
pub(super) use self::open_call::OpenCall;
pub(super) use self::outcome::LoggedOutcome;
use self::reads::snapshot;
pub(crate) use self::reads::{
    note_reads, send_reads, send_stream_reads, take_reads, take_stream_reads,
};
pub(crate) use self::stream_worker::{StreamRun, note_worker, send_worker};
use crate::error_kind::ErrorKind;
use crate::failure::{Failure, error_kind, marked_status, maybe_done};
use crate::replica::is_sealed;
use crate::router::Router;

/// How long a node tries to log the end of a call with an idempotency key, for example while there is no leader. Without
/// its end, the call counts as lost.
const LOG_END_TIME: Duration = Duration::from_secs(600);
/// The pause between these attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum length of an error's type in the log, in bytes.
const ERROR_TYPE_BYTES_MAX: usize = 256;
/// The options that can change what a tool does. A repeated call may have other time limits and ids.
const DATA_OPTIONS: [&str; 2] = ["metadata", "pool"];

/// How the log gets the end of a call whose changes are committed.
pub(super) enum CallEnd {
    /// It does not.
    Off,
    /// As a record.
    Record(Box<CallRecorder>),
    /// As an event with the result.
    Event,
    /// As an event with the result, for an idempotency key. Other calls with the key use the same request id.
    Shared(String),
    /// The commit has written it.
    Written,
}

/// How a call ended, with its response.
pub(super) fn ending_with_result(result: &Result<ExecuteToolResponse, Failure>) -> EndCall {
    let response = result.as_ref().ok();
    EndCall {
        result: response.map_or_else(Vec::new, ExecuteToolResponse::encode_to_vec),
        ..ending(result)
    }
}

/// The failure of a call whose task has stopped, because the node stops.
pub(super) fn stopped(_: JoinError) -> Failure {
    cancelled()
}

/// The request id for the start of a call.
pub(super) fn start_id(call_id: &str) -> String {
    format!("call:{call_id}:start")
}

/// The request id for the end of a call.
pub(super) fn end_id(call_id: &str) -> String {
    format!("call:{call_id}:end")
}

/// How a call ended, without its result and the fields that [`Router::log_end`] adds.
pub(super) fn ending(result: &Result<ExecuteToolResponse, Failure>) -> EndCall {
    match result {
        Ok(response) => EndCall {
            outcome: outcome_of_response(response).as_str().to_owned(),
            error_type: clip(response.error.as_ref().map_or("", |error| &error.r#type)),
            worker: response.worker_id.clone(),
            node: response.node_id,
            duration_us: response.execution_time_us,
            queued_us: response.queued_us,
            attempts: response.attempts,
            ..EndCall::default()
        },
        Err(failure) => failed(failure),
    }
}

/// Like [`ending`], for a call without a response.
pub(super) fn failed(failure: &Failure) -> EndCall {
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
pub(super) fn lost_with_node() -> EndCall {
    EndCall {
        outcome: LoggedOutcome::Lost.as_str().to_owned(),
        error_type: "NodeLost".into(),
        ..EndCall::default()
    }
}

/// The failure of a call whose caller has gone away.
pub(super) fn cancelled() -> Failure {
    CallError::Cancelled { maybe: true }.into()
}

fn outcome_of_response(response: &ExecuteToolResponse) -> LoggedOutcome {
    match response.success {
        true => LoggedOutcome::Ok,
        false => LoggedOutcome::Raised,
    }
}

pub(super) fn outcome_of_failure(failure: &Failure) -> LoggedOutcome {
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
pub(super) fn outcome_of_status(status: &Status) -> LoggedOutcome {
    match status.code() {
        _ if error_kind(status) == Some(ErrorKind::Tool) => LoggedOutcome::Raised,
        Code::DeadlineExceeded => LoggedOutcome::Deadline,
        Code::Cancelled => LoggedOutcome::Cancelled,
        _ if maybe_done(status) == Some(true) => LoggedOutcome::Lost,
        _ => LoggedOutcome::Refused,
    }
}

/// The command that logs the end of a call.
pub(super) fn end_command(call: &ToolCall, ending: EndCall) -> EndCall {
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

fn clip(text: &str) -> String {
    text[..text.floor_char_boundary(ERROR_TYPE_BYTES_MAX)].to_owned()
}

/// A name that fits into the log. A longer one ends with a hash, so that different names stay different.
pub(super) fn shortened(name: &str) -> String {
    if name.len() <= ID_BYTES_MAX {
        return name.to_owned();
    }
    let hash = blake3::hash(name.as_bytes()).to_hex();
    let end = format!("…{}", &hash[..32]);
    let kept = name.floor_char_boundary(ID_BYTES_MAX - end.len());
    format!("{}{end}", &name[..kept])
}

/// Whether a proposal may succeed if it is repeated.
pub(super) fn is_temporary(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Propose(
            ProposeError::NoLeader { .. } | ProposeError::Exhausted(_) | ProposeError::Unknown(_)
        )
    )
}

/// BLAKE3 of several parts, each with its length before it.
fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize().as_bytes().to_vec()
}

/// BLAKE3 of the tool's name and of the arguments, in the order of their names.
pub(super) fn arguments_digest(call: &ToolCall) -> Vec<u8> {
    let is_declared = |name: &&str| call.request.parameters.contains_key(*name);
    digest_with(
        call,
        &DATA_OPTIONS
            .into_iter()
            .filter(is_declared)
            .collect::<Vec<_>>(),
    )
}

/// The digests that the first attempt of a call with a key can have. Earlier releases give no options to tools, and the
/// tool that decides this may be gone.
pub(super) fn digests_of_same_call(call: &ToolCall) -> Vec<Vec<u8>> {
    let is_sent = |name: &&str| call.optional_arguments.contains_key(*name);
    let sent: Vec<_> = DATA_OPTIONS.into_iter().filter(is_sent).collect();
    let mut choices = vec![&[][..]];
    choices.extend(sent.chunks(1).chain(sent.chunks_exact(2)));
    choices
        .into_iter()
        .map(|options| digest_with(call, options))
        .collect()
}

/// The digest of a call's arguments, with these of its optional ones.
fn digest_with(call: &ToolCall, options: &[&str]) -> Vec<u8> {
    let mut arguments: BTreeMap<_, _> = call.request.parameters.iter().collect();
    for (name, value) in &call.optional_arguments {
        match options.contains(&name.as_str()) {
            true => arguments.insert(name, value),
            false => arguments.remove(name),
        };
    }
    let mut parts = vec![call.tool().as_bytes()];
    for (name, value) in arguments {
        parts.extend([name.as_bytes(), value.type_url.as_bytes(), &value.value]);
    }
    for (name, payload) in &call.request.binary_parameters {
        parts.extend([name.as_bytes(), payload]);
    }
    digest(parts)
}

/// BLAKE3 of the type, the value and the payload that a call returned.
pub(super) fn result_digest(response: &ExecuteToolResponse) -> Vec<u8> {
    let mut parts: Vec<&[u8]> = Vec::with_capacity(3);
    if let Some(value) = &response.result {
        parts.extend([value.type_url.as_bytes(), &value.value]);
    }
    parts.push(&response.binary_result);
    digest(parts)
}

/// The digest, or nothing for a sealed session: a digest would allow others to test guesses about its contents.
pub(super) fn unless_sealed(session_id: &str, digest: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let digest = (!is_sealed(session_id)).then(digest);
    digest.unwrap_or_default()
}

impl Router {
    pub(super) fn tool_version(&self, call: &ToolCall) -> String {
        clip(&self.marked_version(call).unwrap_or_default())
    }

    /// Logs that a call starts.
    pub(super) async fn log_start(
        &self,
        call: &ToolCall,
        request_id: &str,
        attempt: u32,
        with_arguments: bool,
    ) -> Result<Answer, Failure> {
        let remaining = call.deadline.map_or(Duration::ZERO, |deadline| {
            deadline.saturating_duration_since(Instant::now())
        });
        let arguments = with_arguments.then(|| call.request.encode_to_vec());
        let start = StartCall {
            session_id: call.session_id().to_owned(),
            of_session: call.session_id().to_owned(),
            call_id: call.call_id.clone(),
            pool: call.pool.clone(),
            tool: call.tool().to_owned(),
            tool_version: self.tool_version(call),
            idempotency_key: call.idempotency_key.clone(),
            arguments: arguments.unwrap_or_default(),
            arguments_digest: arguments_digest(call),
            deadline_ms: remaining.as_millis() as u64,
            attempt,
        };
        let mut context = self.replica.internal_context(&call.principal)?;
        let origin = Arc::make_mut(&mut context.origin);
        request_id.clone_into(&mut origin.request_id);
        // This tells `lost_calls` that the start is not of an earlier release.
        call.call_id.clone_into(&mut origin.call_id);
        Ok(self
            .replica
            .propose(&context, Body::StartCall(start))
            .await?
            .1)
    }

    /// Logs that a call has ended, with its result.
    pub(super) async fn log_end(
        &self,
        call: &ToolCall,
        request_id: &str,
        ending: EndCall,
    ) -> Result<Answer, Failure> {
        let mut end = end_command(call, ending);
        let began = Instant::now();
        let logged = loop {
            let logged = self.propose_end(call, request_id, &mut end).await;
            let may_succeed = logged.as_ref().is_err_and(is_temporary);
            if !may_succeed || call.idempotency_key.is_empty() || began.elapsed() > LOG_END_TIME {
                break logged;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        logged.map_err(|failure| self.not_logged(call, failure))
    }

    /// Like [`Self::log_end`], if the caller of the tool may not see the failure.
    pub(super) async fn log_end_or_warn(
        &self,
        call: &ToolCall,
        request_id: &str,
        ending: EndCall,
    ) -> Result<(), Failure> {
        let logged = self.log_end(call, request_id, ending).await;
        if let Err(failure) = &logged {
            let call_id = &call.call_id;
            tracing::warn!(?failure, call_id, "the end of a call is not in the log");
        }
        logged.map(drop)
    }

    /// Proposes the end of a call, without the parts that the state machine refuses.
    async fn propose_end(
        &self,
        call: &ToolCall,
        request_id: &str,
        end: &mut EndCall,
    ) -> Result<Answer, Failure> {
        let body = Body::EndCall(end.clone());
        let logged = self.propose_for(&call.principal, request_id, body).await;
        if let Err(Failure::Rejected(rejection)) = &logged {
            let is_changed = match rejection.kind {
                // The session has ended. The end of the call is logged without it.
                RejectionKind::NotFound | RejectionKind::Lost => {
                    !std::mem::take(&mut end.session_id).is_empty()
                }
                // The result is too large for the log. Its digest is enough.
                RejectionKind::Invalid => !std::mem::take(&mut end.result).is_empty(),
                _ => false,
            };
            if is_changed {
                let body = Body::EndCall(end.clone());
                return self.propose_for(&call.principal, request_id, body).await;
            }
        }
        logged
    }

    /// The failure of a call that has run, but whose result is not in the log.
    pub(super) fn not_logged(&self, call: &ToolCall, failure: Failure) -> Failure {
        let message = format!(
            "the result of call {} is not in the log: {}; it may be done; hint: check whether it is",
            call.call_id,
            self.replica.status(failure).message()
        );
        Failure::Remote(marked_status(
            Code::Unknown,
            ErrorKind::Unknown,
            true,
            message,
        ))
    }

    /// Proposes a command in the name of a principal.
    pub(super) async fn propose_for(
        &self,
        principal: &Principal,
        request_id: &str,
        body: Body,
    ) -> Result<Answer, Failure> {
        let mut context = self.replica.internal_context(principal)?;
        Arc::make_mut(&mut context.origin).request_id = request_id.to_owned();
        Ok(self.replica.propose(&context, body).await?.1)
    }
}
