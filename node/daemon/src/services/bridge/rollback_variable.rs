use snakepit_machine::access::Action;
use snakepit_machine::types::ANY;
use snakepit_machine::{Answer, Body, Payload, RollbackVariable, Value};
use snakepit_proto::bridge::{self, RollbackVariableRequest, RollbackVariableResponse};
use snakepit_proto::times;
use snakepit_storage::StateStore;

use crate::failure::{Failure, invalid_data, request_id_reused};
use crate::messages::convert::{self, ViewContext};
use crate::messages::requests::expected_version;
use crate::messages::{lists, readable};
use crate::replica::history::{self, Version};
use crate::replica::last_rules::LastRules;
use crate::services::{Reply, Scope};
use crate::subject_keys::Decryptor;

/// Reads the old value on this node and sends it with the command. This is safe because a version never changes.
pub(crate) async fn handle(
    scope: Scope,
    request: RollbackVariableRequest,
) -> Reply<RollbackVariableResponse> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    let session_id = request.session_id;
    let identifier = request.variable_identifier;
    let target_version = match u64::try_from(request.target_version) {
        Ok(version) if version > 0 => version,
        _ => {
            return Err(Failure::Invalid(format!(
                "target_version is {}; hint: versions begin at 1, see the variable's history",
                request.target_version
            )));
        }
    };
    let answer = match replica.stored_answer(context, &session_id).await? {
        Some(answer) => {
            // The response has a value, so the session must still be readable.
            scope.read_session(&session_id, |_, _, _| Ok(())).await?;
            answer
        }
        None => {
            let decryptor = replica.decryptor();
            let read = scope.read_session(&session_id, move |state, session, view| {
                old_value(
                    state,
                    &session.id,
                    &identifier,
                    target_version,
                    view,
                    &decryptor,
                )
            });
            let (_, (id, value)) = read.await?;
            let body = RollbackVariable {
                session_id,
                id,
                target_version,
                value,
                rules_position: 0,
                expected_version: expected_version(request.expected_version)?,
                metadata: request.metadata,
            };
            scope.propose(Body::RollbackVariable(body)).await?
        }
    };
    let (index, Answer::VariableRolledBack { position, .. }) = answer else {
        return Err(request_id_reused());
    };
    replica.wait_until_applied(context, index).await?;
    let view = context.view(0);
    let variable = replica
        .read_blocking(move |state| Ok(restored_variable(state, position, &view)))
        .await??;
    let response = RollbackVariableResponse {
        success: true,
        variable: Some(variable),
        ..Default::default()
    };
    Ok((index, response))
}

/// The id of the variable, and its value in the requested version.
fn old_value(
    state: &StateStore,
    session_id: &str,
    identifier: &str,
    target_version: u64,
    view: &ViewContext,
    decryptor: &Decryptor,
) -> Result<(String, Value), Failure> {
    let row = readable::find(&state.rows(), session_id, identifier)?;
    view.check(Action::Write, &row)?;
    if target_version > row.version {
        return Err(Failure::Invalid(format!(
            "variable {} has versions 1 to {}, not {target_version}; hint: look at its history",
            row.name, row.version
        )));
    }
    let version = history::find(state, &row, target_version)?;
    let Some(end) = version.list_end() else {
        return Ok((row.id.clone(), version.value));
    };
    let items = state.list_items(end, view.value_bytes_max)?;
    let items = items.ok_or_else(|| {
        lists::too_long(
            &row.name,
            end.remaining,
            view.value_bytes_max,
            "fork the session at that point instead",
        )
    })?;
    let items = decryptor.open_items(session_id, &row.name, items)?;
    Ok((row.id.clone(), Value::List(readable::join_items(&items))))
}

/// The variable after the rollback, from its event. A repeated request gets the same response, even if the variable has
/// changed since. It has no value if the caller may not read it.
fn restored_variable(
    state: &StateStore,
    position: u64,
    view: &ViewContext,
) -> Result<bridge::Variable, Failure> {
    let version = Version::read(state, position)?;
    let session_id = &version.event.session_id;
    let rules = LastRules::new(session_id).of(state, version.variable())?;
    let readable = view.readable_by(session_id, &version.name, &[&rules]).ok();
    let shown = readable
        .map(|readable| version.encode_value(readable))
        .transpose()?;
    let Payload::VariableRolledBack(body) = version.event.payload else {
        return Err(invalid_data(format!("event {position} is not a rollback")).into());
    };
    let by_tool = !version.event.cause.call_id.is_empty();
    let mut variable = bridge::Variable {
        version: convert::version(version.number),
        source: convert::source(&body.metadata, by_tool).into(),
        last_updated_at: Some(times::timestamp(version.event.time_ms)),
        access_control_json: body.access_json,
        free_type: body.r#type == ANY,
        r#type: body.r#type,
        id: body.id,
        name: body.name,
        metadata: body.metadata,
        ..bridge::Variable::default()
    };
    if let Some(shown) = shown {
        convert::put_value(&mut variable, shown);
    }
    Ok(variable)
}
