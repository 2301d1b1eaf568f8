use snakepit_machine::{Answer, Body, SetVariable, SetVariables};
use snakepit_proto::bridge::{SetVariableRequest, SetVariableResponse};

use crate::failure::request_id_reused;
use crate::messages::convert;
use crate::messages::requests::{decode_value, expected_version};
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    scope: Scope,
    request: SetVariableRequest,
) -> Reply<SetVariableResponse> {
    let identifier = request.variable_identifier;
    let update = SetVariable {
        value: decode_value(request.value.as_ref(), &request.binary_value),
        rules_position: 0,
        expected_version: expected_version(request.expected_version)?,
        identifier: identifier.clone(),
    };
    let body = SetVariables {
        session_id: request.session_id,
        atomic: true,
        updates: vec![update],
        metadata: request.metadata,
    };
    let (index, answer) = scope.propose(Body::SetVariables(body)).await?;
    let Answer::VariablesSet {
        versions,
        mut refused,
    } = answer
    else {
        return Err(request_id_reused());
    };
    if let Some(rejection) = refused.remove(&identifier) {
        return Err(rejection.into());
    }
    let new_version = versions.get(&identifier).ok_or_else(request_id_reused)?;
    let context = &scope.context;
    context.report_writes(|name| (name == identifier).then_some(*new_version));
    let response = SetVariableResponse {
        success: true,
        new_version: convert::version(*new_version),
        ..Default::default()
    };
    Ok((index, response))
}
