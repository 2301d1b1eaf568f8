//! Tool calls that another node has accepted and this node runs.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::StreamExt as _;
use prost::Message as _;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk};
use snakepit_proto::peer::*;

use super::bridge::tools::without_result;
use super::serve::service;
use crate::calls::from_peer;
use crate::dispatch::journal::{send_reads, send_stream_reads, send_worker};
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
    let call = from_peer(request)?;
    let reads = call.reads.clone();
    let result = scope.node.router.dispatcher.run_here(call).await;
    let mut result = result.map_err(|failure| scope.node.replica.status(failure));
    send_reads(reads.as_ref(), &mut result);
    Ok((0, result.map_err(Failure::Remote)?))
}

async fn execute_stream(scope: Scope, request: RoutedCall) -> Reply<ResponseStream<ToolChunk>> {
    let mut call = from_peer(request)?;
    let reads = call.reads.clone();
    // Only a node that records the call expects chunks that are not for its caller.
    let assignment = reads.is_some().then(Arc::default);
    call.assignment.clone_from(&assignment);
    let with_result = call.request.with_result;
    let mut chunks = scope.node.router.streams.stream_here(call).await?;
    if !with_result {
        chunks = without_result(chunks);
    }
    let chunks = send_worker(assignment, chunks);
    Ok((0, send_stream_reads(reads, chunks)))
}

async fn capacity(scope: Scope, request: CapacityRequest) -> Reply<CapacityResponse> {
    let mut report = CapacityResponse {
        pools: scope.node.router.pools.capacities(),
        web_address: scope.node.replica.settings.web_address(),
        tools_digest: 0,
        is_draining: scope.node.is_draining.load(Ordering::Relaxed),
    };
    known_tools::leave_out(&mut report, request.tools_digest);
    Ok((0, report))
}

async fn call_state(scope: Scope, request: CallStateRequest) -> Reply<CallStateResponse> {
    let (router, call_id) = (&scope.node.router, &request.call_id);
    let progress = request
        .with_progress
        .then(|| router.pools.job_progress(call_id));
    let progress = progress.flatten().map(|progress| progress.encode_to_vec());
    let response = CallStateResponse {
        known: router.dispatcher.has_call(call_id),
        progress: progress.unwrap_or_default().into(),
        unstarted_jobs: match request.with_unstarted_jobs {
            true => router.pools.unstarted_jobs(),
            false => Vec::new(),
        },
    };
    Ok((0, response))
}

async fn read_items(
    scope: Scope,
    request: ReadItemsRequest,
) -> Reply<ResponseStream<ReadItemsResponse>> {
    let batches = scope.node.router.job_streams.items.read(request);
    Ok((0, Box::pin(batches.map(Ok))))
}

async fn turn(scope: Scope, request: TurnRequest) -> Reply<TurnResponse> {
    Ok((0, scope.node.router.queues.give_turn(request).await))
}
