//! The peer service for tool calls that another node accepted and forwarded to this one.

use std::sync::atomic::Ordering;

use futures_util::StreamExt as _;
use prost::Message as _;
use snakepit_machine::attempt_node;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk};
use snakepit_proto::peer::*;

use super::serve::service;
use crate::failure::Failure;
use crate::messages::convert::ResponseStream;
use crate::peers::known_tools;
use crate::services::{Reply, Scope};

service! {
    impl calls_server::Calls {
        type ExecuteStreamStream = ResponseStream<ToolChunk>;
        type ReadItemsStream = ResponseStream<ReadItemsResponse>;
    }
    always "Execute" execute(RoutedCall) -> ExecuteToolResponse = execute;
    always "ExecuteStream" execute_stream(RoutedCall) -> ResponseStream<ToolChunk> = execute_stream;
    always "Capacity" capacity(CapacityRequest) -> CapacityResponse = capacity;
    always "CallState" call_state(CallStateRequest) -> CallStateResponse = call_state;
    always "Turn" turn(TurnRequest) -> TurnResponse = turn;
    always "ReadItems" read_items(ReadItemsRequest) -> ResponseStream<ReadItemsResponse> = read_items;
}

async fn execute(scope: Scope, request: RoutedCall) -> Reply<ExecuteToolResponse> {
    Ok((0, scope.node.dispatcher.serve_call(request).await?))
}

async fn execute_stream(scope: Scope, request: RoutedCall) -> Reply<ResponseStream<ToolChunk>> {
    Ok((0, scope.node.dispatcher.serve_stream(request).await?))
}

async fn capacity(scope: Scope, request: CapacityRequest) -> Reply<CapacityResponse> {
    let mut report = CapacityResponse {
        pools: scope.node.pools.capacities(),
        web_address: scope.node.replica.settings.web_address(),
        tools_digest: 0,
        is_draining: scope.node.is_draining.load(Ordering::Relaxed),
        is_ready: Some(scope.node.replica.can_serve_sessions()),
    };
    known_tools::omit_if_known(&mut report, request.tools_digest);
    Ok((0, report))
}

async fn call_state(scope: Scope, request: CallStateRequest) -> Reply<CallStateResponse> {
    let (node, call_id) = (&scope.node, &request.call_id);
    let read_progress = || node.pools.job_progress(call_id);
    let progress = request.with_progress.then(read_progress);
    let progress = progress.flatten().map(|progress| progress.encode_to_vec());
    let response = CallStateResponse {
        known: node.dispatcher.has_call(call_id),
        progress: progress.unwrap_or_default().into(),
        unstarted_jobs: match request.with_unstarted_jobs {
            true => node.pools.unstarted_jobs(),
            false => Vec::new(),
        },
    };
    Ok((0, response))
}

async fn read_items(
    scope: Scope,
    request: ReadItemsRequest,
) -> Reply<ResponseStream<ReadItemsResponse>> {
    // The caller can't reach the attempt's node itself.
    if let Some(owner) = attempt_node(&request.call_id).filter(|id| *id != scope.node.replica.id())
    {
        let batches = scope.node.peers.open_items(owner, request).await;
        return Ok((0, Box::pin(batches.map_err(Failure::Remote)?)));
    }
    let batches = scope.node.job_items.read(request);
    Ok((0, Box::pin(batches.map(Ok))))
}

async fn turn(scope: Scope, request: TurnRequest) -> Reply<TurnResponse> {
    Ok((0, scope.node.transactions.grant_lease(request).await))
}
