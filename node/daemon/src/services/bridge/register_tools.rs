use std::collections::BTreeMap;

use prost::Message as _;
use snakepit_machine::{Answer, Body, RegisterTools, RejectionKind};
use snakepit_proto::bridge::{
    RegisterToolsRequest, RegisterToolsResponse, ToolRegistration, ToolSpec,
};

use crate::failure::{Failure, request_id_reused};
use crate::services::{Reply, Scope};

/// Limits for the metadata of one tool, as in Snakepit.
const METADATA_ENTRIES_MAX: usize = 32;
const METADATA_BYTES_MAX: usize = 4_096;

/// As in Snakepit, the response reports an unknown session and a name that another worker has registered. They are not
/// errors.
pub(crate) async fn handle(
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
