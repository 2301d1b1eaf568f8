use snakepit_machine::types::{self, ANY};
use snakepit_machine::{Answer, Body, COMMITS_SINCE, RegisterVariable};
use snakepit_proto::bridge::{RegisterVariableRequest, RegisterVariableResponse};

use crate::failure::{Failure, request_id_reused};
use crate::messages::convert;
use crate::messages::requests::decode_value;
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    scope: Scope,
    request: RegisterVariableRequest,
) -> Reply<RegisterVariableResponse> {
    // Check the type first: for an unknown type, this error is clearer than one about the value.
    types::by_name(&request.r#type)?;
    let type_name = free_type(
        &scope,
        &request.session_id,
        request.r#type,
        request.free_type,
    );
    let type_name = type_name.await?;
    let value = decode_value(
        request.initial_value.as_ref(),
        &request.initial_binary_value,
    )?;
    let name = request.name.clone();
    let body = RegisterVariable {
        session_id: request.session_id,
        name: request.name,
        type_name,
        value,
        constraints_json: request.constraints_json,
        metadata: request.metadata,
        access_json: request.access_control_json,
    };
    let (index, Answer::VariableRegistered { id, version }) =
        scope.propose(Body::RegisterVariable(body)).await?
    else {
        return Err(request_id_reused());
    };
    let context = &scope.context;
    context.note_writes(|written| (written == name).then_some(version));
    let response = RegisterVariableResponse {
        success: true,
        variable_id: id,
        version: convert::version(version),
        ..Default::default()
    };
    Ok((index, response))
}

/// The type for a variable that accepts every value, or its fixed type. Until all nodes know free variables, new ones get
/// the type of their value.
async fn free_type(
    scope: &Scope,
    session_id: &str,
    type_name: String,
    is_free: bool,
) -> Result<String, Failure> {
    if !is_free && type_name != ANY {
        return Ok(type_name);
    }
    let replica = &scope.node.replica;
    if replica
        .supports(&scope.context, session_id, COMMITS_SINCE)
        .await
    {
        return Ok(ANY.to_owned());
    }
    match type_name.as_str() {
        ANY => Err(Failure::Refused(
            "not all nodes support the type any; hint: finish the upgrade of all nodes, or use another type".into(),
        )),
        _ => Ok(type_name),
    }
}
