//! Deletes a session together with its *threads*: the sessions in which agent frameworks keep the chat that is named
//! after it. `python/src/snakepit/integrations/_ownership.py` writes the links, and has the same rule for unit tests.
//!
//! A command affects only one session, so the deletion isn't atomic. The threads go first, because whoever finds the
//! session missing won't delete it again.

use std::collections::BTreeSet;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use snakepit_machine::evolve::ended_session;
use snakepit_machine::wording::without_hint;
use snakepit_machine::{
    Answer, DeleteSession, ID_BYTES_MAX, JobRows as _, Origin, RowsExt as _, SEALED_PREFIX,
    SessionRow, attempt_of,
};
use snakepit_storage::StateView;
use snakepit_storage::removal::chat_ids;

use super::Jobs;
use super::awaited_children::IsWorkflow;
use crate::failure::Failure;
use crate::request::RequestContext;

/// The folders in which a thread belongs to a session by its name alone.
const FOLDERS: [&str; 2] = ["langgraph/", "openai-agents/"];
/// A variable whose name begins with this links its session to a thread. The rest of the name is the thread's folder.
const LINK_PREFIX: &str = "snakepit.thread/";
const PLAIN_NAME_BYTES_MAX: usize = 48;

impl Jobs {
    /// Like [`Self::delete_session`], but also deletes the session's threads, even if the session has expired, and returns
    /// their ids.
    pub(crate) async fn delete_session_and_threads(
        &self,
        context: &RequestContext,
        body: DeleteSession,
        keeps_threads: bool,
        is_workflow: IsWorkflow<'_>,
    ) -> Result<(u64, Answer, Vec<String>), Failure> {
        let id = body.session_id.clone();
        context.check_session(&id)?;
        if keeps_threads {
            let (index, answer) = self.delete_session(context, body, is_workflow).await?;
            return Ok((index, answer, Vec::new()));
        }
        let now_ms = self.replica.catch_up_for(context).await?.time_ms;
        let (request, origin) = (body.clone(), context.origin.clone());
        let read = self.replica.read_view(move |_, rows| {
            let candidates = candidates(rows, &request.session_id)?;
            let threads = match will_run(rows, &request, &origin, now_ms)? {
                true => threads_among(rows, &candidates, &request.session_id, now_ms)?,
                false => Vec::new(),
            };
            Ok((candidates, threads))
        });
        let (candidates, threads) = read.await?;
        check_may_delete(context, &id, &threads)?;

        let partly_done = |failure: Failure| {
            failure.mark_partly_done(|message| {
                format!(
                    "{}; session {id} and its threads may be partly deleted; hint: delete the session again",
                    without_hint(message)
                )
            })
        };
        let (has_threads, mut deleted) = (!threads.is_empty(), Vec::new());
        if has_threads {
            // A running turn would store its thread again.
            let cancelled = self.cancel_all(context, &id, is_workflow).await;
            cancelled.map_err(partly_done)?;
            let deletion = self.delete_threads(context, threads, body.force, is_workflow);
            deleted = deletion.await.map_err(partly_done)?;
        }
        let force = body.force;
        let (index, answer) = match self.delete_session(context, body, is_workflow).await {
            Err(failure) if has_threads => return Err(partly_done(failure)),
            result => result?,
        };

        // A job may have created a thread meanwhile. If the session exists again, though, the threads are the new one's.
        let sweep = async {
            self.replica.wait_until_applied(context, index).await?;
            let session_id = id.clone();
            let read =
                self.replica
                    .read_view(move |_, rows| match live(rows, &session_id, now_ms)? {
                        None => threads_among(rows, &candidates, &session_id, now_ms),
                        Some(_) => Ok(Vec::new()),
                    });
            let threads = read.await?;
            check_may_delete(context, &id, &threads)?;
            self.delete_threads(context, threads, force, is_workflow)
                .await
        };
        deleted.extend(sweep.await.map_err(partly_done)?);
        Ok((index, answer, deleted))
    }

    /// Deletes sessions in the caller's name, and returns those that existed. They need a context of their own, because a
    /// tool's is limited to one session.
    async fn delete_threads(
        &self,
        caller: &RequestContext,
        threads: Vec<String>,
        force: bool,
        is_workflow: IsWorkflow<'_>,
    ) -> Result<Vec<String>, Failure> {
        let mut deleted = Vec::new();
        for id in threads {
            let mut context = self.replica.internal_context(&caller.origin.principal)?;
            context.deadline = caller.deadline;
            context.requester = caller.requester;
            // The client's request id is reserved for its session.
            context.origin = Arc::new(Origin {
                request_id: String::new(),
                is_repeat: false,
                ..(*caller.origin).clone()
            });
            let session_id = id.clone();
            let body = DeleteSession { session_id, force };
            let (_, answer) = Box::pin(self.delete_session(&context, body, is_workflow)).await?;
            if matches!(answer, Answer::SessionDeleted { existed: true, .. }) {
                deleted.push(id);
            }
        }
        Ok(deleted)
    }
}

fn check_may_delete(context: &RequestContext, id: &str, threads: &[String]) -> Result<(), Failure> {
    if let Some(user) = &context.user
        && let Some(thread) = threads.iter().find(|thread| !user.may_use(thread))
    {
        return Err(Failure::denied(format!(
            "user {} may not use session {thread:?}, which holds the chat of session {id:?}; hint: add that session to the user's patterns, or let another user delete it first",
            user.name
        )));
    }
    Ok(())
}

/// False if the state machine will return the answer to an earlier attempt of this request, or refuse it: because a job is
/// deleting its own session, or because of a lock.
fn will_run(
    rows: &StateView<'_>,
    request: &DeleteSession,
    origin: &Origin,
    now_ms: u64,
) -> Result<bool, Failure> {
    let id = &request.session_id;
    if !origin.request_id.is_empty() {
        for request_id in [origin.request_id.clone(), origin.personal_request_id()] {
            // The key of an answer that outlives a session begins with the mark of the session's end.
            let key = ended_session(id) + &request_id;
            if rows.kept_answer("", rows.head()?.answers, &key)?.is_some() {
                return Ok(false);
            }
        }
    }
    if let Some(call_id) = attempt_of(&origin.call_id)
        && rows.attempt(call_id)?.is_none_or(|it| it.session_id == *id)
    {
        return Ok(false);
    }
    if let Some(session) = live(rows, id, now_ms)?.filter(|_| !request.force) {
        for name in &session.locked {
            let variable = rows.variable_named(id, name)?;
            let lock = variable.as_ref().and_then(|it| it.lock_at(now_ms));
            if lock.is_some_and(|lock| !lock.is_owned_by(origin)) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// The ids that a session's threads can have. A user who is limited to `team/*` has threads such as `team/langgraph/NAME`.
fn candidates(rows: &StateView<'_>, id: &str) -> Result<BTreeSet<String>, Failure> {
    if id.is_empty() || id.len() > ID_BYTES_MAX {
        return Ok(BTreeSet::new());
    }
    let plain_id = id.strip_prefix(SEALED_PREFIX).unwrap_or(id);
    let parents = plain_id.match_indices('/').map(|(at, _)| &plain_id[..=at]);
    let mut folders: Vec<_> = std::iter::once("")
        .chain(parents)
        .flat_map(|parent| FOLDERS.map(|folder| format!("{parent}{folder}")))
        .collect();
    for link in rows.find_variables(id, &format!("{LINK_PREFIX}*"), "")? {
        folders.push(link?.name.split_off(LINK_PREFIX.len()));
    }
    let name = name_for(id);
    let forms = |folder| ["", SEALED_PREFIX].map(|seal| format!("{seal}{folder}{name}"));
    let ids = folders.iter().flat_map(forms);
    Ok(ids.filter(|id| id.len() <= ID_BYTES_MAX).collect())
}

/// The candidates that a framework has created for this id.
fn threads_among(
    rows: &StateView<'_>,
    candidates: &BTreeSet<String>,
    id: &str,
    now_ms: u64,
) -> Result<Vec<String>, Failure> {
    let mut threads = Vec::new();
    for candidate in candidates {
        if let Some(session) = live(rows, candidate, now_ms)?
            && chat_ids(&session.metadata).any(|it| it == id)
        {
            threads.push(candidate.clone());
        }
    }
    Ok(threads)
}

fn live(rows: &StateView<'_>, id: &str, now_ms: u64) -> Result<Option<Arc<SessionRow>>, Failure> {
    Ok(match rows.session(id)? {
        Some(session) if rows.is_alive(&*session, now_ms)? => Some(session),
        _ => None,
    })
}

/// The last part of a thread's id, as `name_for` in `python/src/snakepit/integrations/_storage.py` derives it.
fn name_for(id: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.@-".contains(&byte);
    if id.len() <= PLAIN_NAME_BYTES_MAX && id.bytes().all(is_plain) {
        return id.to_owned();
    }
    format!("~{}", snakepit_proto::hex(&Sha256::digest(id)[..20]))
}
