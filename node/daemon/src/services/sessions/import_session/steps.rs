//! Splits an import into several commands when it is too large for one, or arrives in several requests.
//!
//! Until the last command, the session is marked as incomplete and accepts only the steps of its import. The mark is a
//! special TTL, which also serves as the import's id (see `snakepit_machine::incomplete`). The last command sets the
//! real TTL.

use std::sync::Arc;

use snakepit_machine::{
    Answer, Body, DeleteSession, ID_BYTES_MAX, ImportPart, ImportSession, Rejection, RejectionKind,
    RowsExt as _, SetTtl, incomplete,
};
use snakepit_raft::ProposeError;

use crate::failure::{Failure, request_id_reused};
use crate::services::{Scope, list_commit};

/// The `imported_from` value for an export without a session id. A session can only be marked as incomplete if that
/// field is set.
const UNKNOWN_SOURCE: &str = "an export without an id";

/// A request's position within a multi-part import.
#[derive(Clone, Copy)]
pub(super) struct Part {
    pub is_first: bool,
    pub is_last: bool,
    /// From the request; 0 if the client sends none.
    pub import_id: u64,
}

/// Imports one request's contents in as many commands as needed. Returns the last log index and the import's id. The id
/// is 0 if the import has none.
pub(super) async fn import(
    scope: &mut Scope,
    body: ImportSession,
    lists: Vec<(String, Vec<String>)>,
    part: Part,
) -> Result<(u64, u64), Failure> {
    let mut import_id = None;
    let replica = scope.node.replica.clone();
    let limits = replica.settings.limits.machine_limits();
    let (session_id, ttl_ms) = (body.session_id.clone(), body.ttl_ms);
    let (first_command, later_parts) = match part.is_first {
        true => {
            let (first_command, later_parts) = body.split(&limits)?;
            (Some(first_command), later_parts)
        }
        false => {
            import_id = find_import_in_progress(scope, &body, part).await?;
            let body = ImportPart {
                session_id: body.session_id,
                variables: body.variables,
                programs: body.programs,
            };
            (None, body.split(&limits)?)
        }
    };
    let finalize = Body::SetTtl(SetTtl {
        session_id: session_id.clone(),
        ttl_ms,
    });
    let mut steps: Vec<_> = later_parts.into_iter().map(Body::ImportPart).collect();
    for (name, items) in lists {
        for batch in batches(items, limits.change_bytes_max / 2) {
            steps.push(Body::Commit(list_commit(&session_id, &name, 0, batch)));
        }
    }
    let fits_one_command = part.is_first && part.is_last && steps.is_empty();
    let mut index = 0;
    if let Some(mut first_command) = first_command {
        if !fits_one_command {
            // A client needn't send the import's id with later parts. Such an import is called anonymous.
            let is_anonymous = !part.is_last && part.import_id == 0;
            import_id = incomplete::new_id(ttl_ms, stable_random(scope), is_anonymous, &limits);
            first_command.ttl_ms = import_id.unwrap_or(ttl_ms);
            if first_command.imported_from.is_empty() {
                first_command.imported_from = UNKNOWN_SOURCE.into();
            }
        }
        let (creation_index, answer) = scope.propose(Body::ImportSession(first_command)).await?;
        let Answer::SessionImported { .. } = answer else {
            return Err(request_id_reused());
        };
        index = creation_index;
    }
    if !fits_one_command && part.is_last {
        steps.push(finalize);
    }
    if let Some(id) = import_id {
        Arc::make_mut(&mut scope.context.origin).optimization_id = incomplete::lock(id);
    }
    let last_step_index = propose_steps(scope, &session_id, steps, part.is_first).await?;
    Ok((last_step_index.unwrap_or(index), import_id.unwrap_or(0)))
}

/// A random number that is the same for every retry of a request.
fn stable_random(scope: &Scope) -> u64 {
    let origin = &scope.context.origin;
    if origin.request_id.is_empty() {
        return rand::random();
    }
    let hash = blake3::hash(origin.personal_request_id().as_bytes());
    u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

/// Splits items into batches that each fit into one command.
fn batches(items: Vec<String>, bytes_max: u64) -> impl Iterator<Item = Vec<String>> {
    let mut items = items.into_iter().peekable();
    std::iter::from_fn(move || {
        let mut batch = vec![items.next()?];
        let mut bytes = item_bytes(&batch[0]);
        while let Some(item) = items.next_if(|item| bytes + item_bytes(item) <= bytes_max) {
            bytes += item_bytes(&item);
            batch.push(item);
        }
        Some(batch)
    })
}

/// An item's size in a command, allowing for encryption overhead.
fn item_bytes(item: &str) -> u64 {
    item.len() as u64 + 128
}

/// Checks that an earlier part of the same export created the session, and returns that import's id.
async fn find_import_in_progress(
    scope: &Scope,
    body: &ImportSession,
    part: Part,
) -> Result<Option<u64>, Failure> {
    let (replica, id) = (&scope.node.replica, &body.session_id);
    replica.barrier(&scope.context).await?;
    let session = replica.state.rows().session(id)?;
    let session = session.ok_or_else(|| Rejection::no_session(id))?;
    let has_unknown_source =
        body.imported_from.is_empty() && session.imported_from == UNKNOWN_SOURCE;
    if session.imported_from != body.imported_from && !has_unknown_source {
        return Err(match part.import_id {
            0 => Failure::Refused(format!(
                "session {id} is not a copy of {}; hint: begin with the first part of the export",
                body.imported_from
            )),
            _ => incomplete::replaced(id).into(),
        });
    }
    if part.import_id > 0 {
        return Ok(Some(part.import_id));
    }
    // The client sent no id, so use that of the session's anonymous import. If none is in progress, fall back to id 0,
    // which no import has. New writes are then rejected, but a retry still gets its stored answers.
    let supports_import_ids =
        incomplete::new_id(0, 0, true, &replica.settings.limits.machine_limits()).is_some();
    let id = incomplete::import_id(&session).filter(|id| incomplete::is_anonymous(*id));
    Ok(id.or(supports_import_ids.then_some(0)))
}

/// Proposes the steps after the first. If one is rejected and this request created the session, deletes the session
/// again. Returns the last log index, if there were any steps.
async fn propose_steps(
    scope: &mut Scope,
    session_id: &str,
    steps: Vec<Body>,
    created_session: bool,
) -> Result<Option<u64>, Failure> {
    let request_id = scope.context.origin.request_id.clone();
    let mut last_index = None;
    for (number, step) in (2..).zip(steps) {
        // Each step has its own request id, so a retry skips the steps that were already applied.
        let step_id = format!("{request_id}/{number}");
        let has_id = !request_id.is_empty() && step_id.len() <= ID_BYTES_MAX;
        let step_id = if has_id { step_id } else { String::new() };
        Arc::make_mut(&mut scope.context.origin).request_id = step_id;
        match scope.propose(step).await {
            Ok((index, _)) => last_index = Some(index),
            Err(Failure::Rejected(rejection)) if rejection == incomplete::replaced(session_id) => {
                return Err(rejection.into());
            }
            // A retry must not delete what the first attempt completed.
            Err(failure) if is_permanent(&failure) && !scope.context.origin.is_repeat => {
                if created_session {
                    Arc::make_mut(&mut scope.context.origin).request_id.clear();
                    let deletion = DeleteSession {
                        session_id: session_id.to_owned(),
                        force: true,
                    };
                    scope.propose(Body::DeleteSession(deletion)).await?;
                }
                return Err(failure);
            }
            Err(failure) => {
                let message = format!("session {session_id} is incomplete: {failure}");
                return Err(ProposeError::Unknown(message).into());
            }
        }
    }
    Ok(last_index)
}

/// Whether the import has failed permanently, so that its incomplete session can be deleted.
fn is_permanent(failure: &Failure) -> bool {
    match failure {
        Failure::Propose(error) => matches!(
            error,
            ProposeError::TooLarge(_) | ProposeError::Unsupported(_)
        ),
        // An earlier attempt may have imported this part, so the session may be complete and in use.
        Failure::Rejected(rejection) => rejection.kind != RejectionKind::AlreadyExists,
        Failure::Read(_) | Failure::Unavailable(_) | Failure::NotReady { .. } => false,
        _ => true,
    }
}
