//! Reads, lists and watches variables.

use futures_util::TryStreamExt as _;
use prost::Message as _;
use snakepit_machine::{ID_BYTES_MAX, Reason, Rejection, RowsExt, VariableRow};
use snakepit_proto::bridge::*;
use snakepit_storage::StateView;
use tokio_stream::wrappers::ReceiverStream;

use crate::failure::{Failure, check_length};
use crate::messages::convert::{self, ResponseStream, ViewContext};
use crate::messages::pages::{PAGE_SIZE_MAX, ResponseBudget, page_size};
use crate::messages::{pages, readable};
use crate::services::{Reply, Scope, watch};

pub(crate) async fn get_variable(
    mut scope: Scope,
    request: GetVariableRequest,
) -> Reply<GetVariableResponse> {
    let session_id = &request.session_id;
    let replica = &scope.node.replica;
    let from_cache = replica.try_skip_barrier(&mut scope.context, session_id, request.bypass_cache);
    let (identifier, may_omit_items) = (request.variable_identifier, request.allow_unsent);
    let read = scope.read_rows(session_id, move |rows, session, view| {
        let row = readable::find(rows, &session.id, &identifier)?;
        let variable = convert::variable_with_full_value(
            view.readable(&session.id, &row)?,
            rows,
            &row,
            u64::MAX,
        )?;
        if !may_omit_items {
            convert::require_inline_value(&variable, view)?;
        }
        Ok(variable)
    });
    let (index, variable) = read.await?;
    let response = GetVariableResponse {
        variable: Some(variable),
        from_cache,
    };
    Ok((index, response))
}

pub(crate) async fn get_variables(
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
    replica.try_skip_barrier(&mut scope.context, &session_id, request.bypass_cache);
    let read = scope.read_session(&session_id, move |state, _, view| {
        state.with_view(|state| read_batch(state, request, view))
    });
    read.await
}

/// Reads all requested variables from one snapshot.
fn read_batch(
    state: &StateView<'_>,
    request: BatchGetVariablesRequest,
    view: &ViewContext,
) -> Result<BatchGetVariablesResponse, Failure> {
    let session_id = &request.session_id;
    let mut response = BatchGetVariablesResponse {
        state: Some(convert::session_state(state, session_id)?),
        ..Default::default()
    };
    // Every identifier appears in the response, even if its variable doesn't.
    let identifiers = request.variable_identifiers.iter();
    let identifier_bytes: usize = identifiers.map(|identifier| identifier.len() + 4).sum();
    let mut budget = ResponseBudget::new(view.message_bytes_max.saturating_sub(identifier_bytes));
    for identifier in request.variable_identifiers {
        if response.variables.contains_key(&identifier) {
            continue;
        }
        let Some(row) = state.variable(session_id, &identifier)? else {
            response.missing_variables.push(identifier);
            continue;
        };
        // A long list must leave enough of the budget to report the remaining variables as omitted.
        let list_bytes_max = if request.allow_unsent {
            budget.remaining() / 2
        } else {
            u64::MAX
        };
        let readable = view.readable(session_id, &row)?;
        let mut variable =
            convert::variable_with_full_value(readable, state, &row, list_bytes_max)?;
        if !request.allow_unsent {
            convert::require_inline_value(&variable, view)?;
        }
        if !request.include_metadata {
            variable = convert::without_metadata(variable);
        }
        if budget.try_add(&variable) {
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

pub(crate) async fn list_variables(
    scope: Scope,
    request: ListVariablesRequest,
) -> Reply<ListVariablesResponse> {
    let pattern = request.pattern;
    check_length("pattern", &pattern, ID_BYTES_MAX)?;
    let size = page_size("page_size", request.page_size, PAGE_SIZE_MAX)?;
    let session_id = &request.session_id;
    let read = scope.read_session(session_id, move |state, session, view| {
        state.with_view(|state| {
            let encode = |row: VariableRow| {
                let Ok(readable) = view.readable(&session.id, &row) else {
                    return Ok(None);
                };
                if request.without_values {
                    readable.note_read(row.version);
                    return Ok(Some((convert::without_value(&row, view.now_ms), 0)));
                }
                let variable = convert::variable_with_full_value(readable, state, &row, u64::MAX)?;
                let bytes = match row.value.list_span() {
                    Some(_) => variable.encoded_len() as u64,
                    None => row.value.size_bytes(),
                };
                Ok(Some((variable, bytes)))
            };
            let matching_rows = state.find_variables(
                &session.id,
                pages::pattern_or_wildcard(&pattern),
                &request.page_token,
            )?;
            let encoded = matching_rows
                .filter_map(|row| row.map_err(Failure::from).and_then(encode).transpose());
            let (variables, is_full) = pages::fill_page(encoded, size, view)?;
            let last = variables.last().filter(|_| is_full);
            Ok(ListVariablesResponse {
                next_page_token: last.map(|last| last.name.clone()).unwrap_or_default(),
                variables,
                state: Some(convert::session_state(state, &session.id)?),
            })
        })
    });
    read.await
}

pub(crate) async fn watch_variables(
    scope: Scope,
    request: WatchVariablesRequest,
) -> Reply<ResponseStream<VariableUpdate>> {
    let (call, session_id) = (scope.context.call.clone(), request.session_id.clone());
    let (index, started) = watch::watch(scope, request, false).await?;
    let updates = ReceiverStream::new(started.updates).map_ok(|it| it.update.unwrap_or_default());
    let updates = updates.inspect_ok(move |update| {
        if let (Some(call), Some(variable)) = (&call, &update.variable) {
            call.note_read(&session_id, variable);
        }
    });
    Ok((index, Box::pin(updates)))
}
