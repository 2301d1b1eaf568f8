use prost::Message as _;
use snakepit_machine::{ID_BYTES_MAX, VariableRow};
use snakepit_proto::bridge::{ListVariablesRequest, ListVariablesResponse};

use crate::failure::{Failure, check_length};
use crate::messages::{convert, lists};
use crate::services::rows::{self, PAGE_SIZE_MAX, page_size};
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    scope: Scope,
    request: ListVariablesRequest,
) -> Reply<ListVariablesResponse> {
    let pattern = request.pattern;
    check_length("pattern", &pattern, ID_BYTES_MAX)?;
    let size = page_size("page_size", request.page_size, PAGE_SIZE_MAX)?;
    let session_id = &request.session_id;
    let read = scope.read_session(session_id, move |state, session, view| {
        state.with_view(|state| {
            let show = |row: VariableRow| {
                let Ok(readable) = view.readable(&session.id, &row) else {
                    return Ok(None);
                };
                if request.without_values {
                    readable.note_shown(row.version);
                    return Ok(Some((convert::without_value(&row, view.now_ms), 0)));
                }
                let variable = lists::variable(readable, state, &row, u64::MAX)?;
                let bytes = match row.value.list_span() {
                    Some(_) => variable.encoded_len() as u64,
                    None => row.value.size_bytes(),
                };
                Ok(Some((variable, bytes)))
            };
            let found =
                state.find_variables(&session.id, rows::pattern(&pattern), &request.page_token)?;
            let shown =
                found.filter_map(|row| row.map_err(Failure::from).and_then(show).transpose());
            let (variables, is_full) = rows::fill(shown, size, view)?;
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
