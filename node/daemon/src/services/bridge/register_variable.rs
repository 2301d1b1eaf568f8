use snakepit_machine::types::{self, ANY};
use snakepit_machine::{
    Answer, Body, COMMITS_SINCE, ImportPart, ImportedVariable, RegisterVariable, Rejection,
    RejectionKind, RowsExt as _, variable_number,
};
use snakepit_proto::bridge::{RegisterVariableRequest, RegisterVariableResponse};
use snakepit_storage::StateStore;

use crate::failure::{Failure, request_id_reused};
use crate::messages::convert;
use crate::messages::requests::decode_value;
use crate::replica::history::event_at;
use crate::services::{Reply, Scope};

async fn command(
    scope: &Scope,
    request: RegisterVariableRequest,
) -> Result<RegisterVariable, Failure> {
    // Check the type first: for an unknown type, this error is clearer than one about the value.
    types::by_name(&request.r#type)?;
    let type_name = free_type(
        scope,
        &request.session_id,
        request.r#type,
        request.free_type,
    );
    let type_name = type_name.await?;
    let value = decode_value(
        request.initial_value.as_ref(),
        &request.initial_binary_value,
    )?;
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

pub(crate) async fn handle(
    scope: Scope,
    request: RegisterVariableRequest,
) -> Reply<RegisterVariableResponse> {
    let body = command(&scope, request).await?;
    let name = body.name.clone();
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

/// Like [`handle`], but an existing variable is a conflict. The response has no id if the new variable is already gone.
pub(crate) async fn create(
    scope: Scope,
    request: RegisterVariableRequest,
) -> Reply<RegisterVariableResponse> {
    let body = command(&scope, request).await?;
    let (session_id, name) = (body.session_id, body.name);
    let variable = ImportedVariable {
        type_name: body.type_name,
        value: body.value,
        constraints_json: body.constraints_json,
        metadata: body.metadata,
        access_json: body.access_json,
        depends_on: Default::default(),
    };
    // Only this command registers a variable with its rules and never replaces one.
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

/// The id of a variable, if this request has created it.
async fn created_id(scope: &Scope, index: u64, session_id: String, name: String) -> Option<String> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    replica.wait_until_applied(context, index).await.ok()?;
    let request_id = context.origin.request_id.clone();
    let find = move |state: &StateStore| {
        let row = state.rows().variable_named(&session_id, &name).ok()??;
        let creation = event_at(state, variable_number(&row.id)?).ok()?;
        (creation.cause.request_id == request_id).then(|| row.id.clone())
    };
    replica
        .read_blocking(move |state| Ok(find(state)))
        .await
        .ok()?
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
