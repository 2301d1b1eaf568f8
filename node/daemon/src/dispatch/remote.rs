//! Both sides of forwarding a call to another node.
//!
//! The node that accepted the call stays responsible for its retries, its idempotency key and its journal. The other
//! node only runs it, and reports back which worker ran it and which variables it read.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use snakepit_machine::Principal;
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk};
use snakepit_proto::peer;
use tonic::Status;

use super::journal::reads::{
    attach_reads, attach_stream_reads, extract_reads, extract_stream_reads,
};
use super::journal::stream_worker::{extract_worker, prepend_worker_chunk};
use super::{Dispatcher, strip_return_value};
use crate::failure::{ErrorKind, Failure, error_kind, maybe_done};
use crate::messages::convert::ResponseStream;

impl Dispatcher {
    /// Makes one attempt of a call on `node`, where `None` is this node.
    pub(crate) async fn run_on(
        &self,
        node: Option<u64>,
        call: ToolCall,
    ) -> Result<ExecuteToolResponse, Failure> {
        let Some(node) = node else {
            return self.run_locally(call).await;
        };
        let reads = call.reads.clone();
        if let Some(reads) = &reads {
            reads.set_worker(Some(node), Arc::default());
        }
        // Boxed because this future is large, and would otherwise inflate that of every local call.
        let mut result = Box::pin(self.peers.execute(node, to_peer(call))).await;
        extract_reads(reads.as_ref(), &mut result);
        result.map_err(Failure::Remote)
    }

    /// Starts a stream on a suitable worker of any node. Once its tool has started, it is never retried. But if the worker
    /// rejects the arguments, each other version gets a try.
    pub(crate) async fn start_stream(
        self: &Arc<Self>,
        call: &ToolCall,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let mut chunks = self.start_version(call).await?;
        let mut others = self.catalog.for_other_versions(call, "");
        if others.is_empty() {
            return Ok(chunks);
        }
        let this = self.clone();
        let accepted = async move {
            loop {
                let first = chunks.next().await;
                let Some(call) = others.pop().filter(|_| is_rejection(&first)) else {
                    let rest = first.is_some().then_some(chunks);
                    return stream::iter(first).chain(stream::iter(rest).flatten());
                };
                chunks = this.start_version(&call).await.unwrap_or_else(|failure| {
                    Box::pin(stream::iter([Err(this.replica.status(failure))]))
                });
            }
        };
        Ok(Box::pin(stream::once(accepted).flatten()))
    }

    async fn start_version(&self, call: &ToolCall) -> Result<ResponseStream<ToolChunk>, Failure> {
        let run = |node, call| self.stream_on(node, call);
        Ok(self.run_with_retries(call, None, run).await?.0)
    }

    async fn stream_on(
        &self,
        node: Option<u64>,
        mut call: ToolCall,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let Some(node) = node else {
            return self.stream_locally(call).await;
        };
        let (reads, assignment) = (call.reads.clone(), call.assignment.clone());
        call.request.with_result = true;
        let chunks = self.peers.execute_stream(node, to_peer(call)).await;
        let chunks = extract_worker(assignment, node, chunks.map_err(Failure::Remote)?);
        Ok(extract_stream_reads(reads, chunks))
    }

    /// Runs a call that another node has forwarded.
    pub(crate) async fn serve_call(
        &self,
        call: peer::RoutedCall,
    ) -> Result<ExecuteToolResponse, Failure> {
        let call = from_peer(call)?;
        let reads = call.reads.clone();
        let result = self.run_locally(call).await;
        let mut result = result.map_err(|failure| self.replica.status(failure));
        attach_reads(reads.as_ref(), &mut result);
        result.map_err(Failure::Remote)
    }

    /// Starts a stream that another node has forwarded.
    pub(crate) async fn serve_stream(
        &self,
        call: peer::RoutedCall,
    ) -> Result<ResponseStream<ToolChunk>, Failure> {
        let mut call = from_peer(call)?;
        let reads = call.reads.clone();
        // Only a node that records the call expects extra chunks that aren't meant for its client.
        let assignment = reads.is_some().then(Arc::default);
        call.assignment.clone_from(&assignment);
        let with_result = call.request.with_result;
        let mut chunks = self.stream_locally(call).await?;
        if !with_result {
            chunks = strip_return_value(chunks);
        }
        Ok(attach_stream_reads(
            reads,
            prepend_worker_chunk(assignment, chunks),
        ))
    }
}

/// Whether the first item of a stream says that the worker has rejected the arguments.
fn is_rejection(first: &Option<Result<ToolChunk, Status>>) -> bool {
    matches!(first, Some(Err(status))
        if error_kind(status) == Some(ErrorKind::Tool) && maybe_done(status) == Some(false))
}

/// Decodes a forwarded call.
fn from_peer(call: peer::RoutedCall) -> Result<ToolCall, Failure> {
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
        version: call.version,
        refuse_if_busy: call.refuse_if_busy,
        may_move: call.may_move,
        // The node that accepted the call handles the key.
        idempotency_key: String::new(),
        reads: call.note_reads.then(Default::default),
        atomic: call.atomic,
        read_index: call.read_index,
        ..ToolCall::default()
    })
}

/// Encodes a call for forwarding. The deadline is sent as the remaining time, because clocks differ.
fn to_peer(call: ToolCall) -> peer::RoutedCall {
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
        version: call.version,
        refuse_if_busy: call.refuse_if_busy,
        may_move: call.may_move,
        note_reads: call.reads.is_some(),
        atomic: call.atomic,
        read_index: call.read_index,
        may_submit: true,
    }
}

#[cfg(test)]
mod tests {
    use snakepit_proto::bridge::ExecuteToolRequest;

    use super::*;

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
