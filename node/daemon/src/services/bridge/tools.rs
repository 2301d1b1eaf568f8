//! Calls, lists and registers tools.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;
use prost::Message as _;
use snakepit_machine::RejectionKind::{AlreadyExists, NotFound};
use snakepit_machine::{Answer, Body, RegisterTools};
use snakepit_pool::CallErrorKind;
use snakepit_proto::bridge::*;

use crate::calls::CallStream;
use crate::failure::{Failure, request_id_reused};
use crate::messages::convert::ResponseStream;
use crate::messages::pages::ResponseBudget;
use crate::services::{Reply, Scope};
use crate::telemetry::trace;

pub(crate) async fn execute_tool(
    mut scope: Scope,
    request: ExecuteToolRequest,
) -> Reply<ExecuteToolResponse> {
    let response = scope.node.router.call(&mut scope.context, request).await?;
    trace::set(trace::keys::CALL_ID, || response.call_id.clone());
    Ok((0, response))
}

/// Runs a streaming call, for protocols that encode job updates themselves.
pub(crate) async fn stream_tool(scope: Scope, request: ExecuteToolRequest) -> Reply<CallStream> {
    Ok((0, scope.node.router.stream(scope.context, request).await?))
}

/// Runs a streaming call. If it becomes a job, each update is wrapped in a chunk.
pub(crate) async fn execute_streaming_tool(
    scope: Scope,
    request: ExecuteToolRequest,
) -> Reply<ResponseStream<ToolChunk>> {
    let chunks = match scope.node.router.stream(scope.context, request).await? {
        CallStream::Chunks(chunks) => chunks,
        CallStream::Job {
            updates,
            ends_with_reader,
        } => Box::pin(updates.map_ok(move |update| {
            let mut chunk = ToolChunk {
                job_update: update.encode_to_vec().into(),
                ..ToolChunk::default()
            };
            if ends_with_reader && !update.job_id.is_empty() {
                chunk
                    .metadata
                    .insert("ends_with_reader".into(), String::new());
            }
            chunk
        })),
    };
    Ok((0, chunks))
}

/// Runs a tool from any pool in the cluster. As in Snakepit for Elixir, an unknown tool is reported in the response
/// rather than as an error.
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

/// Lists the tools that other tools can call, which are those of every pool in the cluster. If the request names a
/// session, it must exist.
pub(crate) async fn get_exposed_elixir_tools(
    scope: Scope,
    request: GetExposedElixirToolsRequest,
) -> Reply<GetExposedElixirToolsResponse> {
    if !request.session_id.is_empty() {
        scope.require_session(&request.session_id).await?;
    }
    let mut tools = scope.node.cluster_tools();
    let tools_left_out =
        ResponseBudget::new(scope.context.message_bytes_max).truncate_to_fit(&mut tools);
    let response = GetExposedElixirToolsResponse {
        tools,
        tools_left_out,
    };
    Ok((0, response))
}

/// Limits on a tool's metadata, as in Snakepit for Elixir.
const METADATA_ENTRIES_MAX: usize = 32;
const METADATA_BYTES_MAX: usize = 4_096;

/// As in Snakepit for Elixir, an unknown session or a name that another worker has taken is reported in the response
/// rather than as an error.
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
        tools.insert(name, to_spec(registration).encode_to_vec());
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
        Err(Failure::Rejected(rejection)) if matches!(rejection.kind, NotFound | AlreadyExists) => {
            Ok((0, refused(rejection.message)))
        }
        Err(failure) => Err(failure),
    }
}

fn to_spec(registration: ToolRegistration) -> ToolSpec {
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
    let sizes = metadata.iter().map(|(key, value)| key.len() + value.len());
    let bytes: usize = sizes.sum();
    if metadata.len() <= METADATA_ENTRIES_MAX && bytes <= METADATA_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::Invalid(format!(
        "metadata of tool {} has {} entries and {bytes} bytes, the limits are {METADATA_ENTRIES_MAX} and {METADATA_BYTES_MAX}; hint: shorten it",
        registration.name,
        metadata.len()
    )))
}
