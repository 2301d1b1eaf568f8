//! Lists and erases the data subjects of sealed sessions.

use snakepit_proto::session::*;

use crate::messages::pages::{PAGE_SIZE_MAX, page_size};
use crate::services::{Reply, Scope};

pub(crate) async fn erase(
    scope: Scope,
    request: EraseSubjectRequest,
) -> Reply<EraseSubjectResponse> {
    let (subjects, context) = (&scope.node.subjects, &scope.context);
    subjects.erase_subject(context, request.subject).await
}

/// A page of subjects, sorted by name.
pub(crate) async fn list(
    scope: Scope,
    request: ListSubjectsRequest,
) -> Reply<ListSubjectsResponse> {
    let size = page_size("page_size", request.page_size, PAGE_SIZE_MAX)?;

    let after_name = (!request.page_token.is_empty()).then_some(request.page_token);
    let read = scope.read_store(move |state, _| {
        state.with_view(|rows| Ok(rows.list_subjects(after_name.as_deref(), size + 1)?))
    });
    let (index, rows) = read.await?;
    let mut page = ListSubjectsResponse::default();
    if rows.len() > size {
        page.next_page_token.clone_from(&rows[size - 1].name);
    }
    let subjects = rows.into_iter().take(size).map(|row| Subject {
        name: row.name,
        key_id: row.key_id,
        created_ms: row.created_ms,
        erased_ms: row.erased_ms,
    });
    page.subjects = subjects.collect();
    Ok((index, page))
}
