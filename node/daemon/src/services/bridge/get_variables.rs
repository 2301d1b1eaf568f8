use snakepit_machine::{Reason, Rejection, RowsExt};
use snakepit_proto::bridge::{BatchGetVariablesRequest, BatchGetVariablesResponse};
use snakepit_storage::StateView;

use crate::failure::Failure;
use crate::messages::convert::{self, ViewContext};
use crate::messages::lists;
use crate::services::room::Room;
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    mut scope: Scope,
    request: BatchGetVariablesRequest,
) -> Reply<BatchGetVariablesResponse> {
    let replica = &scope.node.replica;
    let limit = replica.settings.limits.batch_variables_max;
    if request.variable_identifiers.len() as u64 > limit {
        return Err(Failure::Rejected(Rejection::invalid(format!(
            "the batch names {} variables, the limit batch_variables_max is {limit}; hint: use several batches",
            request.variable_identifiers.len()
        ))
        .because(Reason::TooLarge)
        .with_limit("batch_variables_max")));
    }
    let session_id = request.session_id.clone();
    replica.use_cache(&mut scope.context, &session_id, request.bypass_cache);
    let read = scope.read_session(&session_id, move |state, _, view| {
        state.with_view(|state| read(state, request, view))
    });
    read.await
}

/// Read all variables from the same view of the state.
fn read(
    state: &StateView<'_>,
    request: BatchGetVariablesRequest,
    view: &ViewContext,
) -> Result<BatchGetVariablesResponse, Failure> {
    let session_id = &request.session_id;
    let mut response = BatchGetVariablesResponse {
        state: Some(convert::session_state(state, session_id)?),
        ..Default::default()
    };
    // Each identifier is in the response, also if its variable is not.
    let identifiers = request.variable_identifiers.iter();
    let identifier_bytes: usize = identifiers.map(|identifier| identifier.len() + 4).sum();
    let mut room = Room::new(view.message_bytes_max.saturating_sub(identifier_bytes));
    for identifier in request.variable_identifiers {
        if response.variables.contains_key(&identifier) {
            continue;
        }
        let Some(row) = state.variable(session_id, &identifier)? else {
            response.missing_variables.push(identifier);
            continue;
        };
        // Long lists leave space for the others to say that they are unsent.
        let list_bytes_max = if request.allow_unsent {
            room.left() / 2
        } else {
            u64::MAX
        };
        let mut variable = lists::variable(
            view.readable(session_id, &row)?,
            state,
            &row,
            list_bytes_max,
        )?;
        if !request.allow_unsent {
            lists::check_sent(&variable, view)?;
        }
        if !request.include_metadata {
            variable = convert::bare(variable);
        }
        if room.take(&variable) {
            response.variables.insert(identifier, variable);
        } else if request.allow_unsent {
            response.unsent_variables.push(identifier);
        } else {
            let message = format!(
                "the response has more than {} bytes, the limit message_bytes_max; hint: request less at once",
                view.message_bytes_max
            );
            return Err(Failure::response_too_large(message));
        }
    }
    Ok(response)
}
