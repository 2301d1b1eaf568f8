//! Lists and erases the data subjects of sealed sessions.

use snakepit_machine::{
    Event, ID_BYTES_MAX, Payload, Principal, Rejection, RejectionKind, RowsExt as _, SEALED_PREFIX,
    SubjectRow,
};
use snakepit_proto::session::*;
use snakepit_storage::{StateStore, StateView};

use crate::failure::{Failure, check_length};
use crate::messages::pages::{PAGE_SIZE_MAX, page_size};
use crate::replica::events::event_at;
use crate::request::{Permission, VerifiedUser};
use crate::services::{Reply, Scope};

/// Maximum number of open jobs that an erasure names.
const JOBS_MAX: usize = 1_000;

pub(crate) async fn erase(
    scope: Scope,
    request: EraseSubjectRequest,
) -> Reply<EraseSubjectResponse> {
    let (subjects, context) = (&scope.node.subjects, &scope.context);
    let replica = &scope.node.replica;
    let subject = request.subject.clone();
    check_length("subject", &subject, ID_BYTES_MAX)?;
    let user = context.user.clone();
    replica.catch_up_for(context).await?;
    // Running jobs fail as soon as the key is gone, so list them first.
    let read = replica.read_view(move |state, rows| {
        if let Some(user) = user.filter(|user| !user.can(Permission::ManageUsers)) {
            check_owner(state, rows, &user, &subject)?;
        }
        open_jobs(rows, &subject)
    });
    let open_jobs = read.await?;
    let (index, mut response) = subjects.erase_subject(context, request.subject).await?;
    response.open_jobs = open_jobs;
    Ok((index, response))
}

/// Fails unless the user has created the subject, and may use all its sessions. The sessions alone prove nothing, because
/// any client can add one to a subject whose other sessions have ended.
fn check_owner(
    state: &StateStore,
    rows: &StateView<'_>,
    user: &VerifiedUser,
    subject: &str,
) -> Result<(), Failure> {
    let row = rows.subject(subject)?.ok_or_else(|| {
        Rejection::new(
            RejectionKind::NotFound,
            format!("there is no subject {subject}; hint: check its name"),
        )
    })?;
    let denied = |reason: &str| {
        Err(Failure::denied(format!(
            "user {} may not erase subject {subject}, because {reason}; hint: ask an administrator",
            user.name
        )))
    };
    let is_user = |creator: Principal| {
        creator.verified && creator.name.split('/').next() == Some(user.name.as_str())
    };
    if !creator(state, &row)?.is_some_and(is_user) {
        return denied("somebody else created it");
    }
    if !user.sessions.is_empty() {
        for session in rows.find_sessions(&format!("{SEALED_PREFIX}*"), "")? {
            let session = session?;
            if session.subject == subject && !user.may_use(&session.id) {
                return denied("it has a session outside the user's patterns");
            }
        }
    }
    Ok(())
}

/// The principal of the event that created a subject. Its row has only the time of that event.
fn creator(state: &StateStore, subject: &SubjectRow) -> Result<Option<Principal>, Failure> {
    let is_creation = |event: &Event| matches!(&event.payload, Payload::SubjectPut(put) if put.name == subject.name);
    if let Some(event) = state
        .pinned_at(subject.created_ms)?
        .into_iter()
        .find(is_creation)
    {
        return Ok(Some(event.principal));
    }
    for position in (1..=state.position_at(subject.created_ms)?).rev() {
        let event = event_at(state, position)?;
        if event.time_ms < subject.created_ms {
            break;
        }
        if is_creation(&event) {
            return Ok(Some(event.principal));
        }
    }
    Ok(None)
}

/// The ids of the open jobs in a subject's sessions.
fn open_jobs(rows: &StateView<'_>, subject: &str) -> Result<Vec<String>, Failure> {
    let mut ids = Vec::new();
    for job in rows.open_jobs(None, Some((SEALED_PREFIX, "")))? {
        let job = job?;
        if !job.session_id.starts_with(SEALED_PREFIX) || ids.len() == JOBS_MAX {
            break;
        }
        let session = rows.session(&job.session_id)?;
        if session.is_some_and(|session| session.subject == subject) {
            ids.push(job.id());
        }
    }
    Ok(ids)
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
