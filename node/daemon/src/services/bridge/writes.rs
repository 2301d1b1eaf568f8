//! Registers, sets and deletes variables.

use snakepit_machine::types::{self, ANY};
use snakepit_machine::{
    Answer, Body, DeleteVariable, ImportPart, ImportedVariable, RegisterVariable, Rejection,
    RejectionKind, RowsExt as _, SetVariable, SetVariables, variable_number,
};
use snakepit_proto::bridge::*;
use snakepit_storage::StateStore;

use crate::failure::{Failure, request_id_reused};
use crate::messages::convert;
use crate::messages::requests::{decode_value, expected_version};
use crate::replica::events::event_at;
use crate::services::{Reply, Scope};
use crate::telemetry::access::Kind;

fn register_command(request: RegisterVariableRequest) -> Result<RegisterVariable, Failure> {
    // Check the type first: if it is unknown, that error is clearer than one about the value.
    types::by_name(&request.r#type)?;
    let type_name = match request.free_type {
        true => ANY.to_owned(),
        false => request.r#type.clone(),
    };
    let payload = &request.initial_binary_value;
    let value = decode_value(request.initial_value.as_ref(), payload)?;
    Ok(RegisterVariable {
        session_id: request.session_id,
        name: request.name,
        type_name,
        value,
        constraints_json: request.constraints_json,
        metadata: request.metadata,
        access_json: request.access_control_json,
    })
}

pub(crate) async fn register_variable(
    scope: Scope,
    request: RegisterVariableRequest,
) -> Reply<RegisterVariableResponse> {
    let body = register_command(request)?;
    let name = body.name.clone();
    let (index, Answer::VariableRegistered { id, version }) =
        scope.propose(Body::RegisterVariable(body)).await?
    else {
        return Err(request_id_reused());
    };
    let context = &scope.context;
    context.note_writes(|written_name| (written_name == name).then_some(version));
    let response = RegisterVariableResponse {
        success: true,
        variable_id: id,
        version: convert::to_wire_int(version),
        ..Default::default()
    };
    Ok((index, response))
}

/// Like [`register_variable`], but fails with a conflict if the variable exists. The response has no id if the new
/// variable has already been deleted.
pub(crate) async fn create_variable(
    scope: Scope,
    request: RegisterVariableRequest,
) -> Reply<RegisterVariableResponse> {
    let body = register_command(request)?;
    let (session_id, name) = (body.session_id, body.name);
    let variable = ImportedVariable {
        type_name: body.type_name,
        value: body.value,
        constraints_json: body.constraints_json,
        metadata: body.metadata,
        access_json: body.access_json,
        depends_on: Default::default(),
    };
    // `ImportPart` is the only command that registers a variable with its rules and never replaces one.
    let part = ImportPart {
        session_id: session_id.clone(),
        variables: [(name.clone(), variable)].into(),
        ..ImportPart::default()
    };
    let index = match scope.propose(Body::ImportPart(part)).await {
        Err(Failure::Rejected(rejection)) if rejection.kind == RejectionKind::AlreadyExists => {
            let message = format!("variable {name} exists; hint: omit the condition to replace it");
            return Err(Rejection::new(RejectionKind::Conflict, message).into());
        }
        result => result?.0,
    };
    let variable_id = created_id(&scope, index, session_id, name).await;
    let response = RegisterVariableResponse {
        success: true,
        variable_id: variable_id.unwrap_or_default(),
        version: 1,
        ..Default::default()
    };
    Ok((index, response))
}

/// The id of a variable, if this request created it.
async fn created_id(scope: &Scope, index: u64, session_id: String, name: String) -> Option<String> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    replica.wait_until_applied(context, index).await.ok()?;
    let request_id = context.origin.request_id.clone();
    let find = move |state: &StateStore| {
        let row = state.rows().variable_named(&session_id, &name).ok()??;
        let creation = event_at(state, variable_number(&row.id)?).ok()?;
        (creation.cause.request_id == request_id).then(|| row.id.clone())
    };
    let read = replica.read_blocking(move |state| Ok(find(state)));
    read.await.ok()?
}

pub(crate) async fn set_variable(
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
    let (index, Answer::VariablesSet { versions, refused }) =
        scope.propose(Body::SetVariables(body)).await?
    else {
        return Err(request_id_reused());
    };
    if let Some(rejection) = refused.get(&identifier) {
        return Err(rejection.clone().into());
    }
    let new_version = versions.get(&identifier).ok_or_else(request_id_reused)?;
    let context = &scope.context;
    context.report_writes(|name| (name == identifier).then_some(*new_version));
    let response = SetVariableResponse {
        success: true,
        new_version: convert::to_wire_int(*new_version),
        ..Default::default()
    };
    Ok((index, response))
}

pub(crate) async fn set_variables(
    scope: Scope,
    request: BatchSetVariablesRequest,
) -> Reply<BatchSetVariablesResponse> {
    let mut versions = request.expected_versions;
    let mut binary = request.binary_updates;
    let updates = request.updates.into_iter().map(|(identifier, any)| {
        Ok(SetVariable {
            value: decode_value(Some(&any), &binary.remove(&identifier).unwrap_or_default()),
            rules_position: 0,
            expected_version: expected_version(versions.remove(&identifier).unwrap_or(0))?,
            identifier,
        })
    });
    let updates = updates.collect::<Result<Vec<_>, Failure>>()?;
    if let Some(identifier) = versions.keys().chain(binary.keys()).next() {
        return Err(Failure::Invalid(format!(
            "{identifier} has a version or a payload, but no value; hint: add it to updates"
        )));
    }
    let body = SetVariables {
        session_id: request.session_id,
        atomic: request.atomic,
        updates,
        metadata: request.metadata,
    };
    let (index, Answer::VariablesSet { versions, refused }) =
        scope.propose(Body::SetVariables(body)).await?
    else {
        return Err(request_id_reused());
    };
    let context = &scope.context;
    context.report_writes(|name| versions.get(name).copied());
    let mut response = BatchSetVariablesResponse {
        // False only if some updates were rejected and none was applied.
        success: refused.is_empty() || !versions.is_empty(),
        ..Default::default()
    };
    for (identifier, version) in versions {
        let version = convert::to_wire_int(version);
        response.new_versions.insert(identifier, version);
    }
    for (identifier, rejection) in refused {
        let kind = rejection.kind.name().to_owned();
        response.error_kinds.insert(identifier.clone(), kind);
        let rejection = rejection_with_message(&identifier, rejection);
        if let (RejectionKind::Denied, Some(trail)) = (rejection.kind, &context.trail) {
            trail.access().record(Kind::Denial, &rejection.message);
        }
        let details = rejection.details();
        let details = ErrorDetails {
            reason: details.reason.map_or("", |it| it.name()).into(),
            limit: details.limit.unwrap_or_default().into(),
            missing: details.missing.map_or("", |it| it.name()).into(),
        };
        response.error_details.insert(identifier.clone(), details);
        response.errors.insert(identifier, rejection.message);
    }
    Ok((index, response))
}

/// Fills in a rejection's missing message. The stored answer that a retried request gets only has the rejection's kind.
fn rejection_with_message(identifier: &str, rejection: Rejection) -> Rejection {
    match rejection.kind {
        _ if !rejection.message.is_empty() => rejection,
        RejectionKind::NotFound => Rejection::no_variable(identifier),
        kind => Rejection::new(
            kind,
            "this update was rejected when the request was first sent; hint: send it with a new request id to see the reason",
        ),
    }
}

pub(crate) async fn delete_variable(
    scope: Scope,
    request: DeleteVariableRequest,
) -> Reply<DeleteVariableResponse> {
    let body = DeleteVariable {
        session_id: request.session_id,
        identifier: request.variable_identifier,
    };
    let (index, Answer::VariableDeleted) = scope.propose(Body::DeleteVariable(body)).await? else {
        return Err(request_id_reused());
    };
    let response = DeleteVariableResponse {
        success: true,
        ..Default::default()
    };
    Ok((index, response))
}
