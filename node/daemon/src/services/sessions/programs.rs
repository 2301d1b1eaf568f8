//! Stores, reads, lists and deletes programs. A program belongs to a session, or is global if the session id is empty.

use std::sync::Arc;

use snakepit_machine::{
    Answer, Body, DeleteProgram, Lifetime as _, ProgramRow, PutProgram, Rejection, RowsExt,
};
use snakepit_proto::session::*;
use snakepit_storage::StateStore;

use crate::failure::{Failure, request_id_reused};
use crate::messages::convert::{self, ViewContext};
use crate::messages::pages;
use crate::messages::pages::{PAGE_SIZE_MAX, page_size};
use crate::messages::requests::{decode_value, expected_version, positive_or_default};
use crate::services::bridge::sessions::longest_ttl_s;
use crate::services::{Reply, Scope};

pub(crate) async fn put(scope: Scope, request: PutProgramRequest) -> Reply<PutProgramResponse> {
    check_may_write(&scope, &request.session_id)?;
    let value = decode_value(request.value.as_ref(), &request.binary_value)?;
    let ttl_ms = match request.ttl_seconds {
        0 if !request.session_id.is_empty() => 0,
        seconds => {
            let longest_s = longest_ttl_s(&scope.node.replica.settings);
            positive_or_default("ttl_seconds", seconds, longest_s)?.saturating_mul(1_000)
        }
    };
    let body = PutProgram {
        session_id: request.session_id,
        program_id: request.program_id,
        value,
        metadata: request.metadata,
        expected_version: expected_version(request.expected_version)?,
        ttl_ms,
    };
    let (index, Answer::ProgramPut { version }) = scope
        .propose_with_ttl(ttl_ms, Body::PutProgram(body))
        .await?
    else {
        return Err(request_id_reused());
    };
    let version = convert::to_wire_int(version);
    Ok((index, PutProgramResponse { version }))
}

pub(crate) async fn get(scope: Scope, request: GetProgramRequest) -> Reply<GetProgramResponse> {
    let (session_id, program_id) = (request.session_id.clone(), request.program_id);
    let read = read(&scope, &request.session_id, move |state, view| {
        let rows = state.rows();
        let row = match rows.program(&session_id, &program_id)? {
            Some(row) if rows.is_alive(&*row, view.now_ms)? => Arc::unwrap_or_clone(row),
            _ => return Err(Rejection::no_program(&program_id).into()),
        };
        let program = Some(convert::program(&session_id, row, &rows.outages()?, view)?);
        Ok(GetProgramResponse { program })
    });
    read.await
}

pub(crate) async fn list(
    scope: Scope,
    request: ListProgramsRequest,
) -> Reply<ListProgramsResponse> {
    let size = page_size("page_size", request.page_size, PAGE_SIZE_MAX)?;
    let (session_id, pattern) = (request.session_id.clone(), request.pattern);
    let read = read(&scope, &request.session_id, move |state, view| {
        let outages = state.rows().outages()?;
        let encode = |row: ProgramRow| {
            let bytes = row.value.size_bytes();
            let program = convert::program(&session_id, row, &outages, view)?;
            Ok((program, bytes))
        };
        let (programs, is_full) = state.with_view(|state| {
            let matching_rows = state.find_programs(
                &session_id,
                pages::pattern_or_wildcard(&pattern),
                &request.page_token,
            )?;
            let unexpired_rows = matching_rows
                .filter(|row| !matches!(row, Ok(row) if row.deadline_ms(&outages) <= view.now_ms));
            pages::fill_page(unexpired_rows.map(|row| encode(row?)), size, view)
        })?;
        let last = programs.last().filter(|_| is_full);
        Ok(ListProgramsResponse {
            next_page_token: last.map(|last| last.program_id.clone()).unwrap_or_default(),
            programs,
        })
    });
    read.await
}

pub(crate) async fn delete(
    scope: Scope,
    request: DeleteProgramRequest,
) -> Reply<DeleteProgramResponse> {
    check_may_write(&scope, &request.session_id)?;
    let body = DeleteProgram {
        session_id: request.session_id,
        program_id: request.program_id,
    };
    let (index, existed) = scope
        .propose_and_check_existed(Body::DeleteProgram(body))
        .await?;
    Ok((index, DeleteProgramResponse { existed }))
}

/// A user who is restricted to some sessions may read global programs, but not change them. A tool has its caller's
/// permissions.
fn check_may_write(scope: &Scope, session_id: &str) -> Result<(), Failure> {
    if !session_id.is_empty() {
        return Ok(());
    }
    let context = &scope.context;
    let (name, sessions) = match (&context.call, &context.user) {
        (Some(call), _) if call.principal.verified => {
            let name = call.principal.name.split('/').next().unwrap_or_default();
            let users = scope.node.replica.state.rows().users()?;
            let sessions = users.get(name).map(|user| user.sessions.clone());
            (name, sessions.unwrap_or_default())
        }
        (_, Some(user)) => (user.name.as_str(), user.sessions.clone()),
        _ => return Ok(()),
    };
    if sessions.is_empty() {
        return Ok(());
    }
    Err(Failure::denied(format!(
        "user {name} may not change cluster-wide programs; hint: put the program into one of its sessions, {}",
        sessions.join(", ")
    )))
}

/// Reads the programs of a session, which must exist, or the global programs if `session_id` is empty.
async fn read<T: Send + 'static>(
    scope: &Scope,
    session_id: &str,
    read: impl FnOnce(&StateStore, &ViewContext) -> Result<T, Failure> + Send + 'static,
) -> Reply<T> {
    if !session_id.is_empty() {
        let read = scope.read_session(session_id, |state, _, view| read(state, view));
        return read.await;
    }
    scope.read_store(read).await
}
