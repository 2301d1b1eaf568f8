//! Accepts tool calls, and converts them for other nodes.

use std::time::{Duration, Instant};

use snakepit_json::READS_JSON;
use snakepit_machine::{ID_BYTES_MAX, POOL_NAME_BYTES_MAX, Principal, attempt_of};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::peer;
use snakepit_raft::Consistency;

use crate::calls::Router;
use crate::failure::{Failure, check_length};
use crate::replica::{RequestContext, is_sealed};
use crate::telemetry::correlation;
use crate::telemetry::trace::{
    self, RequestSpan, SpanKind, TRACEPARENT, TRACESTATE, TraceContext, keys,
};

/// Maximum length of a tool's name, in bytes.
const TOOL_BYTES_MAX: usize = 256;
/// Keys in the metadata of a call.
const TIMEOUT_MS: &str = "timeout_ms";
pub(crate) const POOL: &str = "pool";
pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency_key";

impl Router {
    /// Whether the stream of a caller that can follow jobs can be accepted without a barrier. Its tool is serial, and this
    /// node's state passes all checks of its session. The submit notices if the session has gone since.
    pub(crate) async fn may_submit_at_once(
        &self,
        context: &mut RequestContext,
        request: &ExecuteToolRequest,
    ) -> bool {
        let pool = request.metadata.get(POOL).map_or("", String::as_str);
        // A sealed session may have been created again with another subject.
        if !request.resume_call_id.is_empty()
            || request.session_id.is_empty()
            || is_sealed(&request.session_id)
            || self.job_tools.is_marked_serial(&request.tool_name, pool) != Some(true)
        {
            return false;
        }
        let consistency = std::mem::replace(&mut context.consistency, Consistency::Stale);
        let (replica, id) = (&self.replica, &request.session_id);
        let passes = Box::pin(replica.read_rows(context, id, |_, _, _| Ok(())))
            .await
            .is_ok();
        context.consistency = consistency;
        passes
    }

    /// Accepts the call of a client. Its session, if any, must exist. `is_checked`: see [`Self::may_submit_at_once`].
    pub(crate) async fn accept(
        &self,
        context: &RequestContext,
        mut request: ExecuteToolRequest,
        is_checked: bool,
    ) -> Result<ToolCall, Failure> {
        let correlation_id = correlation::of_call(&mut request, &context.correlation_id)?;
        trace::set(keys::TOOL, || request.tool_name.clone());
        let name = &request.tool_name;
        if name.is_empty() || name.len() > TOOL_BYTES_MAX {
            return Err(Failure::Invalid(format!(
                "tool_name has {} bytes; hint: use 1 to {TOOL_BYTES_MAX}",
                name.len()
            )));
        }
        let mut read_index = 0;
        if !is_checked && !request.session_id.is_empty() {
            let session_id = &request.session_id;
            let read = self
                .replica
                .read_rows(context, session_id, |_, _, _| Ok(()));
            let (index, ()) = Box::pin(read).await?;
            if context.consistency == Consistency::Linearizable {
                read_index = index;
            }
        }
        let limits = [timeout_ms(&request)?, context.time_limit];
        let time_limit = limits.into_iter().flatten().min();
        let pool = request.metadata.get(POOL).cloned().unwrap_or_default();
        let idempotency_key = match context.idempotency_key.as_str() {
            "" => metadata_id(&request, IDEMPOTENCY_KEY, ID_BYTES_MAX)?,
            key => key.to_owned(),
        };
        if context.reads_json {
            request.metadata.insert(READS_JSON.into(), String::new());
        }
        let mut call = ToolCall {
            request,
            call_id: new_call_id(&context.origin.call_id),
            principal: context.origin.principal.clone(),
            request_id: context.origin.request_id.clone(),
            correlation_id,
            traceparent: context.trace.parent.clone(),
            tracestate: context.trace.state.clone(),
            deadline: time_limit.map(|limit| Instant::now() + limit),
            origin: self.replica.id(),
            pool,
            idempotency_key,
            is_nested: context.call.is_some(),
            read_index,
            may_submit: true,
            ..ToolCall::default()
        };
        if !call.request.parameters_if_declared.is_empty() {
            Box::pin(self.intake.add_declared_arguments(&mut call, false)).await?;
        }
        // As an argument of the tool, it may be longer.
        metadata_id(&call.request, POOL, POOL_NAME_BYTES_MAX)?;
        Ok(call)
    }
}

/// The id of a new call. `caller` is the id of the call that makes it, if any. The calls of a job begin with the id of its
/// attempt, at any depth, so that the cluster refuses their writes after its end.
pub(crate) fn new_call_id(caller: &str) -> String {
    let id = uuid::Uuid::now_v7();
    match attempt_of(caller) {
        Some(attempt) => format!("{attempt}/{id}"),
        None => id.to_string(),
    }
}

/// Reads a call that another node has accepted.
pub(crate) fn from_peer(call: peer::RoutedCall) -> Result<ToolCall, Failure> {
    let request = call
        .request
        .ok_or_else(|| Failure::Invalid("the routed call has no request".into()))?;
    let deadline =
        (call.deadline_ms > 0).then(|| Instant::now() + Duration::from_millis(call.deadline_ms));
    Ok(ToolCall {
        request,
        call_id: call.call_id,
        principal: Principal {
            name: call.principal,
            verified: call.principal_verified,
        },
        request_id: call.request_id,
        correlation_id: call.correlation_id,
        traceparent: call.traceparent,
        tracestate: call.tracestate,
        deadline,
        origin: call.origin,
        pool: call.pool,
        worker: call.worker,
        refuse_if_busy: call.refuse_if_busy,
        may_move: call.may_move,
        // The node that accepted the call handles the key.
        idempotency_key: String::new(),
        reads: call.note_reads.then(Default::default),
        atomic: call.atomic,
        read_index: call.read_index,
        may_submit: call.may_submit,
        ..ToolCall::default()
    })
}

/// The message for another node. Deadlines travel as remaining time, because clocks differ.
pub(crate) fn to_peer(call: ToolCall) -> peer::RoutedCall {
    let remaining_ms = |deadline: Instant| {
        let remaining = deadline.saturating_duration_since(Instant::now());
        u64::try_from(remaining.as_millis().max(1)).unwrap_or(u64::MAX)
    };
    peer::RoutedCall {
        deadline_ms: call.deadline.map_or(0, remaining_ms),
        request: Some(call.request),
        call_id: call.call_id,
        principal: call.principal.name,
        principal_verified: call.principal.verified,
        origin: call.origin,
        request_id: call.request_id,
        correlation_id: call.correlation_id,
        traceparent: call.traceparent,
        tracestate: call.tracestate,
        pool: call.pool,
        worker: call.worker,
        refuse_if_busy: call.refuse_if_busy,
        may_move: call.may_move,
        note_reads: call.reads.is_some(),
        atomic: call.atomic,
        read_index: call.read_index,
        may_submit: call.may_submit,
    }
}

/// Starts the span of a call on this node's workers, and passes its trace context to the tool.
pub(crate) fn start_span(call: &mut ToolCall, name: &'static str) -> RequestSpan {
    let mut trace = TraceContext {
        parent: std::mem::take(&mut call.traceparent),
        state: std::mem::take(&mut call.tracestate),
    };
    let span = RequestSpan::start(name, SpanKind::Internal, &trace);
    span.set(keys::TOOL, || call.tool().to_owned());
    span.set(keys::CALL_ID, || call.call_id.clone());
    span.set(keys::SESSION_ID, || call.session_id().to_owned());
    span.set(keys::CORRELATION_ID, || call.correlation_id.clone());
    if let Some(job) = &call.job {
        span.set(keys::JOB_ID, || job.id().to_owned());
    }
    if let Some(below) = span.below() {
        trace = below;
    }
    if !trace.parent.is_empty() {
        let metadata = &mut call.request.metadata;
        metadata.insert(TRACEPARENT.into(), trace.parent);
        metadata.remove(TRACESTATE);
        if !trace.state.is_empty() {
            metadata.insert(TRACESTATE.into(), trace.state);
        }
    }
    span
}

/// A name or an id in the metadata of a call; empty if it is missing.
fn metadata_id(
    request: &ExecuteToolRequest,
    key: &str,
    bytes_max: usize,
) -> Result<String, Failure> {
    let id = request.metadata.get(key).cloned().unwrap_or_default();
    check_length(format_args!("metadata {key}"), &id, bytes_max)?;
    Ok(id)
}

fn timeout_ms(request: &ExecuteToolRequest) -> Result<Option<Duration>, Failure> {
    let Some(text) = request.metadata.get(TIMEOUT_MS) else {
        return Ok(None);
    };
    match text.parse::<u64>() {
        Ok(ms) if ms > 0 => Ok(Some(Duration::from_millis(ms))),
        _ => Err(Failure::Invalid(format!(
            "metadata timeout_ms is {text:?}; hint: use a positive number of milliseconds"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_a_job_have_its_attempt_at_any_depth() {
        let nested = new_call_id(&new_call_id("job:1:a"));
        assert_eq!(nested.split_once('/').unwrap().0, "job:1:a");
        assert_eq!(nested.matches('/').count(), 1);
        assert!(new_call_id(&new_call_id("")).parse::<uuid::Uuid>().is_ok());
    }

    #[test]
    fn other_nodes_learn_whether_the_caller_is_verified() {
        for verified in [false, true] {
            let principal = Principal {
                name: "ann".into(),
                verified,
            };
            let call = ToolCall {
                principal: principal.clone(),
                ..ToolCall::default()
            };
            assert_eq!(from_peer(to_peer(call)).unwrap().principal, principal);
        }
        let of_earlier_node = peer::RoutedCall {
            request: Some(ExecuteToolRequest::default()),
            principal: "ann".into(),
            ..peer::RoutedCall::default()
        };
        let principal = from_peer(of_earlier_node).unwrap().principal;
        assert!(!principal.verified && principal.name == "ann");
    }
}
