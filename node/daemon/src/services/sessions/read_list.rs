//! Reads a part of a list, of any size.

use std::sync::Arc;

use snakepit_machine::access::Action;
use snakepit_machine::{ListItems, ListKey, Rejection, Rows, Value, VariableRow};
use snakepit_proto::session::{ReadListRequest, ReadListResponse};
use snakepit_proto::values;

use crate::convert::{self, ViewContext};
use crate::failure::Failure;
use crate::keys::variable_aad;
use crate::lists;
use crate::services::rows::{PAGE_BYTES, PAGE_SIZE_MAX};
use crate::services::{Reply, Scope};

pub(crate) async fn handle(scope: Scope, request: ReadListRequest) -> Reply<ReadListResponse> {
    let session_id = request.session_id.clone();
    let read = scope.read_session(&session_id, move |state, session, view| {
        state.with_view(|state| {
            let identifier = &request.variable_identifier;
            let row = view.variable(state, &session.id, identifier, Action::Read)?;
            view.note_shown(&session.id, &row.name, row.version);
            read_list(state, &session.id, &row, &request, view)
        })
    });
    read.await
}

fn read_list(
    rows: &impl Rows,
    session_id: &str,
    row: &Arc<VariableRow>,
    request: &ReadListRequest,
    view: &ViewContext,
) -> Result<ReadListResponse, Failure> {
    let from = request.from;
    let limit = match request.limit {
        0 => PAGE_SIZE_MAX as u64,
        limit => limit,
    };
    let name = &row.name;
    let (items, length) = match &row.value {
        Value::Items(end) => {
            let key = ListKey { session_id, name };
            let items = match request.newest_first {
                true => key.last_items(rows, *end, from, limit, PAGE_BYTES)?,
                false => key.items(rows, *end, from, limit, PAGE_BYTES)?,
            };
            (items, end.length)
        }
        value => {
            let opened = view
                .decryptor
                .open(&variable_aad(session_id, name), value)?;
            let Value::List(text) = &*opened else {
                return Err(Rejection::invalid(format!(
                    "variable {name} has type {}, not list; hint: read it with GetVariable",
                    opened.type_name()
                ))
                .into());
            };
            let mut items = ListItems::of_text(text);
            let length = items.len() as u64;
            if request.newest_first {
                items.reverse();
            }
            let mut items = items.split_off(index(from));
            let _ = items.split_off(index(limit));
            (items, length)
        }
    };
    let items = lists::open(&view.decryptor, session_id, name, items)?;
    Ok(ReadListResponse {
        items: items.into_iter().map(values::from_item_text).collect(),
        length,
        version: convert::version(row.version),
        ..Default::default()
    })
}

fn index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
