//! Validates a client's request, and turns it into a [`ToolCall`] with an id and a deadline.
//!
//! A call's session must exist. Checking that normally takes a read barrier, whose index is kept so that prefetching
//! needs no second one.

use std::time::{Duration, Instant};

use snakepit_json::READS_JSON;
use snakepit_machine::{ID_BYTES_MAX, POOL_NAME_BYTES_MAX, attempt_of};
use snakepit_pool::{Provider, ToolCall};
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_raft::Consistency;

use super::Router;
use super::plan::CallMode;
use crate::failure::{Failure, check_length};
use crate::replica::is_sealed;
use crate::request::RequestContext;
use crate::telemetry::correlation;
use crate::telemetry::trace::{self, keys};

/// Maximum length of a tool's name, in bytes.
const TOOL_BYTES_MAX: usize = 256;
/// Keys in a call's metadata.
const TIMEOUT_MS_KEY: &str = "timeout_ms";
pub(super) const POOL_KEY: &str = "pool";
pub(super) const IDEMPOTENCY_KEY: &str = "idempotency_key";

impl Router {
    /// Validates a request, and checks that its session exists, if it has one.
    pub(super) async fn accept(
        &self,
        context: &mut RequestContext,
        mut request: ExecuteToolRequest,
        mode: CallMode,
    ) -> Result<ToolCall, Failure> {
        // A key that stays in the context belongs to a write, which refuses it.
        let key_in_header = std::mem::take(&mut context.idempotency_key);
        // The log records whether a call returns a stream.
        request.stream = mode != CallMode::Unary;
        let correlation_id = correlation::resolve_for_call(&mut request, &context.correlation_id)?;
        trace::set(keys::TOOL, || request.tool_name.clone());
        let name = &request.tool_name;
        if name.is_empty() || name.len() > TOOL_BYTES_MAX {
            return Err(Failure::Invalid(format!(
                "tool_name has {} bytes; hint: use 1 to {TOOL_BYTES_MAX}",
                name.len()
            )));
        }
        let mut read_index = 0;
        let (replica, session_id) = (&self.replica, &request.session_id);
        let skips_barrier =
            session_id.is_empty() || self.can_skip_barrier(context, &request, mode).await;
        if !skips_barrier {
            let read = replica.read_rows(context, session_id, |_, _, _| Ok(()));
            let (index, ()) = Box::pin(read).await?;
            if context.consistency == Consistency::Linearizable {
                read_index = index;
            }
        }
        let timeouts = [parse_timeout(&request)?, context.timeout];
        let timeout = timeouts.into_iter().flatten().min();
        let pool = request.metadata.get(POOL_KEY).cloned().unwrap_or_default();
        let idempotency_key = match key_in_header.as_str() {
            "" => id_from_metadata(&request, IDEMPOTENCY_KEY, ID_BYTES_MAX)?,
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
            deadline: timeout.map(|timeout| Instant::now() + timeout),
            origin: self.replica.id(),
            pool,
            idempotency_key,
            is_nested: context.call.is_some(),
            read_index,
            ..ToolCall::default()
        };
        if !call.request.parameters_if_declared.is_empty() {
            Box::pin(self.resolve_keywords(&mut call, context)).await?;
        }
        // Check the length of the pool's name last. If `pool` turned out to be an argument of the tool, it has been
        // removed from the metadata, and the limit doesn't apply.
        id_from_metadata(&call.request, POOL_KEY, POOL_NAME_BYTES_MAX)?;
        Ok(call)
    }

    /// Whether a call that will become a job can be accepted on a stale read of its session, which saves a round trip
    /// to the leader. This is safe because the submit fails if the session has disappeared since.
    async fn can_skip_barrier(
        &self,
        context: &mut RequestContext,
        request: &ExecuteToolRequest,
        mode: CallMode,
    ) -> bool {
        let pool = request.metadata.get(POOL_KEY).map_or("", String::as_str);
        let tool = &request.tool_name;
        let is_job = match mode {
            CallMode::Unary => {
                let is_durable = |provider: Provider<'_>| provider.durable().is_some();
                self.catalog
                    .read_providers(tool, pool, is_durable)
                    .any(|it| it)
            }
            CallMode::StreamOrJob => self.catalog.is_marked_serial(tool, pool) == Some(true),
            CallMode::Stream => false,
        };
        // A sealed session may have been recreated with a different subject.
        if !is_job || !request.resume_call_id.is_empty() || is_sealed(&request.session_id) {
            return false;
        }
        let consistency = std::mem::replace(&mut context.consistency, Consistency::Stale);
        let (replica, id) = (&self.replica, &request.session_id);
        let is_valid = Box::pin(replica.read_rows(context, id, |_, _, _| Ok(())))
            .await
            .is_ok();
        context.consistency = consistency;
        is_valid
    }
}

/// Generates a call id. `parent_call_id` is empty for a top-level call. Calls nested in a job, at any depth, are
/// prefixed with the attempt's id, so that their writes are fenced once the attempt is over.
pub(super) fn new_call_id(parent_call_id: &str) -> String {
    let id = uuid::Uuid::now_v7();
    match attempt_of(parent_call_id) {
        Some(attempt) => format!("{attempt}/{id}"),
        None => id.to_string(),
    }
}

/// Reads a name or an id from a call's metadata, and checks its length. Empty if it is missing.
fn id_from_metadata(
    request: &ExecuteToolRequest,
    key: &str,
    bytes_max: usize,
) -> Result<String, Failure> {
    let id = request.metadata.get(key).cloned().unwrap_or_default();
    check_length(format_args!("metadata {key}"), &id, bytes_max)?;
    Ok(id)
}

fn parse_timeout(request: &ExecuteToolRequest) -> Result<Option<Duration>, Failure> {
    let Some(text) = request.metadata.get(TIMEOUT_MS_KEY) else {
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
}
