//! Scopes request ids to principals.
//!
//! The state machine stores answers by request id alone, because its rows must be derivable from the events of every
//! release. (An *answer* is the state machine's response to a command.) So when a node gets a stored answer, it looks
//! up the original sender in the log. If that is someone else, the request runs again under
//! [`Origin::personal_request_id`].

use std::io;

use snakepit_machine::evolve::ended_session;
use snakepit_machine::{Answer, Body, Event, Origin, Principal, Rejection, RowsExt as _};
use snakepit_raft::ProposeError;
use snakepit_storage::StateStore;

use super::Replica;
use crate::failure::Failure;
use crate::replica::events::find_last_event;
use crate::request::{RequestContext, VerifiedUser};

/// Whether the client chose this command's request id. Nodes generate the ids for calls, and may use them for any
/// principal.
pub(super) fn has_client_request_id(body: &Body) -> bool {
    match body {
        Body::StartCall(_) | Body::EndCall(_) | Body::PutChunks(_) | Body::HoldCallKey(_) => false,
        Body::Commit(commit) => commit.call.is_none(),
        Body::CommitJobs(body) => body.commit.call.is_none() && body.end.is_none(),
        Body::StartJob(_) | Body::StartNewJob(_) | Body::WakeJob(_) | Body::ReleaseJob(_) => false,
        Body::StartSafeRun(_) => false,
        Body::StartPacedJob(_) | Body::WaitJob(_) | Body::SuspendWorkflow(_) => false,
        _ => true,
    }
}

/// The error for a request whose id another principal has used, and that can't be rerun under a different id.
pub(super) fn request_id_taken_error() -> Failure {
    Failure::key_reused(
        "another principal has used this request id in the session; hint: use a random id",
    )
}

impl Replica {
    /// Returns the stored answer to an earlier attempt of this request. Handlers that check something before proposing
    /// need it, because the check may fail on a retry. Like the state machine, this fails if the answer may have been
    /// lost with its session.
    pub(crate) async fn stored_answer(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<Option<(u64, Answer)>, Failure> {
        let origin = &context.origin;
        if origin.request_id.is_empty() {
            return Ok(None);
        }
        context.check_session(session_id)?;
        let barrier = self.catch_up_for(context).await?;
        let (id, now_ms) = (session_id.to_owned(), barrier.time_ms);
        let request_ids = [origin.request_id.clone(), origin.personal_request_id()];
        let read = self.read_view(move |_, rows| {
            let mut answers = Vec::new();
            if let Some(session) = rows.session(&id)?
                && rows.is_alive(&*session, now_ms)?
            {
                for request_id in &request_ids {
                    answers.extend(rows.kept_answer(&id, session.answers, request_id)?);
                }
            }
            let session_end = rows.kept_answer("", rows.head()?.answers, &ended_session(&id))?;
            Ok((answers, session_end.is_some()))
        });
        let (answers, has_ended) = read.await?;
        for answer in answers {
            let indexed_answer = (barrier.index, &answer);
            let is_for_caller =
                self.is_answer_for_caller(context, session_id, origin, indexed_answer);
            if is_for_caller.await? {
                // Return the applied index rather than the barrier's, because the first attempt may have taken effect
                // after the barrier.
                return Ok(Some((self.group.applied_index().get(), answer)));
            }
        }
        match origin.is_repeat && has_ended {
            true => Err(Rejection::lost(session_id).into()),
            false => Ok(None),
        }
    }

    /// Whether the answer stored at a log index was for this request's principal.
    pub(super) async fn is_answer_for_caller(
        &self,
        context: &RequestContext,
        session_id: &str,
        origin: &Origin,
        (index, answer): (u64, &Answer),
    ) -> Result<bool, Failure> {
        let search = async {
            self.wait_until_applied(context, index).await?;
            let (session_id, answer) = (session_id.to_owned(), answer.clone());
            let origin = origin.clone();
            self.read_blocking(move |state| find_answer_event(state, &session_id, &origin, &answer))
                .await
        };
        let event = search
            .await
            .map_err(|failure| first_attempt_not_found_error(&failure))?;
        Ok(is_same_principal(&event.principal, &origin.principal))
    }
}

/// The error for a retry that can't be compared with its first attempt.
pub(crate) fn first_attempt_not_found_error(failure: &Failure) -> Failure {
    ProposeError::Unknown(format!("its first attempt was not found: {failure}")).into()
}

/// Finds the latest event that stored `answer` under the request id of `origin`.
pub(super) fn find_answer_event(
    state: &StateStore,
    session_id: &str,
    origin: &Origin,
    answer: &Answer,
) -> Result<Event, Failure> {
    let ids = [origin.request_id.clone(), origin.personal_request_id()];
    let search_result = find_last_event(state, session_id, u64::MAX, |event| {
        ids.contains(&event.cause.request_id) && event.answer.as_ref() == Some(answer)
    });
    Ok(search_result?.ok_or_else(|| io::Error::other("no event has the stored answer"))?)
}

/// Compares principals by name. For callers with the node key, releases that predate users recorded only the declared
/// name, so that matches too.
fn is_same_principal(author: &Principal, caller: &Principal) -> bool {
    let declared = match caller.name.split_once('/') {
        Some((VerifiedUser::NODE_KEY, declared)) => Some(declared),
        _ => (caller.name == VerifiedUser::NODE_KEY).then_some(""),
    };
    author.name == caller.name || (!author.verified && declared == Some(&author.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_are_the_same_after_an_upgrade() {
        let principal = |name: &str, verified| Principal {
            name: name.into(),
            verified,
        };
        let same = |author, verified, caller| {
            is_same_principal(&principal(author, verified), &principal(caller, true))
        };
        assert!(same("ann", true, "ann") && same("ann", false, "ann"));
        assert!(same("ann", false, "node-key/ann") && same("", false, "node-key"));
        assert!(!same("ann", true, "node-key/ann") && !same("ann", false, "bob/ann"));
        assert!(!same("ann", true, "ann/bob") && !same("", false, "ann"));
    }
}
