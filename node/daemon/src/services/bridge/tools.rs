//! Calls, lists and registers tools.

use std::collections::BTreeMap;
use std::future::ready;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use snakepit_machine::{Answer, Body, RegisterTools, RejectionKind};
use snakepit_pool::CallErrorKind;
use snakepit_proto::bridge::{
    ExecuteElixirToolRequest, ExecuteElixirToolResponse, ExecuteToolRequest, ExecuteToolResponse,
    GetExposedElixirToolsRequest, GetExposedElixirToolsResponse, RegisterToolsRequest,
    RegisterToolsResponse, ToolChunk, ToolRegistration, ToolSpec,
};

use crate::failure::{Failure, request_id_reused};
use crate::messages::convert::ResponseStream;
use crate::services::room::Room;
use crate::services::{Reply, Scope};
use crate::telemetry::trace;

pub(crate) async fn execute_tool(
    mut scope: Scope,
    mut request: ExecuteToolRequest,
) -> Reply<ExecuteToolResponse> {
    // The log records whether a call returns a stream.
    request.stream = false;
    let router = &scope.node.router;
    let call = router.accept(&scope.context, request, false).await?;
    let response = router.execute(call, &mut scope.context).await?;
    let response = router
        .dispatcher
        .convert_arrays(response, scope.context.arrays)
        .await;
    trace::set(trace::keys::CALL_ID, || response.call_id.clone());
    Ok((0, response))
}

pub(crate) async fn execute_streaming_tool(
    mut scope: Scope,
    mut request: ExecuteToolRequest,
) -> Reply<ResponseStream<ToolChunk>> {
    // The log records whether a call returns a stream.
    request.stream = true;
    let with_result = std::mem::take(&mut request.with_result);
    let with_job = std::mem::take(&mut request.with_job);
    let job_key = std::mem::take(&mut request.job_key);
    let router = &scope.node.router;
    let is_checked = with_job
        && router
            .may_submit_at_once(&mut scope.context, &request)
            .await;
    let call = router.accept(&scope.context, request, is_checked).await?;
    if with_job && router.streams.is_job(&call).await? {
        let chunks = router.streams.stream_as_job(call, job_key, scope.context);
        return Ok((0, Box::pin(chunks).await?));
    }
    let chunks = router.streams.stream(call).await?;
    if !with_result {
        return Ok((0, without_result(chunks)));
    }
    let arrays = scope.context.arrays;
    let state = (chunks.fuse(), router.clone());
    let chunks = stream::unfold(state, move |(mut chunks, router)| async move {
        let item = match chunks.next().await? {
            // A reader may stop at the result, so the stream must have ended by then, or it would count as cancelled.
            Ok(ToolChunk {
                result: Some(result),
                ..
            }) => match chunks.next().await {
                Some(error) => error,
                None => Ok(ToolChunk::of_result(
                    Box::pin(router.dispatcher.convert_arrays(*result, arrays)).await,
                )),
            },
            item => item,
        };
        Some((item, (chunks, router)))
    });
    Ok((0, Box::pin(chunks)))
}

/// A stream for a client or a node that would take the chunk with the return value for a yielded one.
pub(crate) fn without_result(chunks: ResponseStream<ToolChunk>) -> ResponseStream<ToolChunk> {
    Box::pin(chunks.try_filter(|chunk| ready(chunk.result.is_none())))
}

/// Runs a tool of any pool of the cluster. As in Snakepit, the response reports an unknown tool. It is not an error.
pub(crate) async fn execute_elixir_tool(
    scope: Scope,
    request: ExecuteElixirToolRequest,
) -> Reply<ExecuteElixirToolResponse> {
    let response = match execute_tool(scope, request.into()).await {
        Ok((_, response)) => ExecuteElixirToolResponse {
            success: response.success,
            result: response.result,
            error_message: response.error_message,
            metadata: response.metadata,
            execution_time_ms: response.execution_time_ms,
            binary_result: response.binary_result,
        },
        Err(Failure::Call(error)) if error.kind() == CallErrorKind::NotFound => {
            ExecuteElixirToolResponse {
                error_message: error.to_string(),
                ..Default::default()
            }
        }
        Err(failure) => return Err(failure),
    };
    Ok((0, response))
}

/// Lists the tools that other tools can call: those of all pools of the cluster. If the request names a session, it
/// must exist.
pub(crate) async fn get_exposed_elixir_tools(
    scope: Scope,
    request: GetExposedElixirToolsRequest,
) -> Reply<GetExposedElixirToolsResponse> {
    if !request.session_id.is_empty() {
        scope
            .read_rows(&request.session_id, |_, _, _| Ok(()))
            .await?;
    }
    let mut tools = scope.node.cluster_tools();
    let tools_left_out = Room::new(scope.context.message_bytes_max).shorten(&mut tools);
    Ok((
        0,
        GetExposedElixirToolsResponse {
            tools,
            tools_left_out,
        },
    ))
}

/// Limits for the metadata of one tool, as in Snakepit.
const METADATA_ENTRIES_MAX: usize = 32;
const METADATA_BYTES_MAX: usize = 4_096;

/// As in Snakepit, the response reports an unknown session and a name that another worker has registered. They are not
/// errors.
pub(crate) async fn register_tools(
    scope: Scope,
    request: RegisterToolsRequest,
) -> Reply<RegisterToolsResponse> {
    let refused = |error_message| RegisterToolsResponse {
        error_message,
        ..Default::default()
    };
    let (mut tools, mut tool_ids) = (BTreeMap::new(), BTreeMap::new());
    for registration in request.tools {
        check_metadata(&registration)?;
        let name = registration.name.clone();
        let id = format!("{}:{name}", request.session_id);
        if tool_ids.insert(name.clone(), id).is_some() {
            let problem = format!("duplicate_tool: the request contains {name} twice");
            return Ok((0, refused(problem)));
        }
        tools.insert(name, spec(registration).encode_to_vec());
    }
    let body = RegisterTools {
        session_id: request.session_id,
        worker_id: request.worker_id,
        tools,
    };
    match scope.propose(Body::RegisterTools(body)).await {
        Ok((index, Answer::Done { .. })) => {
            let response = RegisterToolsResponse {
                success: true,
                tool_ids,
                ..Default::default()
            };
            Ok((index, response))
        }
        Ok(_) => Err(request_id_reused()),
        Err(Failure::Rejected(rejection))
            if matches!(
                rejection.kind,
                RejectionKind::NotFound | RejectionKind::AlreadyExists
            ) =>
        {
            Ok((0, refused(rejection.message)))
        }
        Err(failure) => Err(failure),
    }
}

fn spec(registration: ToolRegistration) -> ToolSpec {
    ToolSpec {
        name: registration.name,
        description: registration.description,
        parameters: registration.parameters,
        metadata: registration.metadata,
        supports_streaming: registration.supports_streaming,
        ..ToolSpec::default()
    }
}

fn check_metadata(registration: &ToolRegistration) -> Result<(), Failure> {
    let metadata = &registration.metadata;
    let bytes: usize = metadata
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if metadata.len() <= METADATA_ENTRIES_MAX && bytes <= METADATA_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::Invalid(format!(
        "metadata of tool {} has {} entries and {bytes} bytes, the limits are {METADATA_ENTRIES_MAX} and {METADATA_BYTES_MAX}; hint: shorten it",
        registration.name,
        metadata.len()
    )))
}
