//! A request id belongs to one principal. The state machine stores answers by the id alone, because its rows must follow
//! from the events of all releases. So a node that gets a stored answer looks up in the log whose it is. If it is not the
//! caller's, the request runs under [`Origin::personal_request_id`].

use std::io;

use snakepit_machine::evolve::ended_session;
use snakepit_machine::{
    Answer, Body, Event, Origin, Principal, Rejection, RowsError, RowsExt as _, VALUE_DIGESTS_SINCE,
};
use snakepit_proto::events;
use snakepit_raft::{Consistency, ProposeError};
use snakepit_storage::StateStore;

use crate::failure::{Failure, invalid_data};
use crate::replica::{Replica, RequestContext, VerifiedUser};

/// Maximum number and total size of the events in one read. The first attempt is nearly always recent.
const READ_EVENTS: usize = 64;
const READ_BYTES: usize = 1 << 20;

/// Whether callers choose the id of such a request. Nodes make those of calls, and can use them for any principal.
pub(super) fn has_callers_id(body: &Body) -> bool {
    match body {
        Body::StartCall(_) | Body::EndCall(_) | Body::PutChunks(_) | Body::HoldCallKey(_) => false,
        Body::Commit(commit) => commit.call.is_none(),
        Body::CommitJobs(body) => body.commit.call.is_none() && body.end.is_none(),
        Body::StartJob(_) | Body::WakeJob(_) | Body::ReleaseJob(_) => false,
        Body::StartPacedJob(_) => false,
        _ => true,
    }
}

/// The error for a request that cannot run under another id.
pub(super) fn id_of_another() -> Failure {
    Failure::key_reused(
        "another principal has used this request id in the session; hint: use a random id",
    )
}

/// Whether a new request may be stored with the digest of its JSON values. Until all nodes know such digests, it gets
/// that of its text: an older node would take an exact retry for a different request.
pub(crate) async fn stores_value_digests(replica: &Replica, context: &RequestContext) -> bool {
    match replica.machine_version() {
        // A new cluster has no version until its first write.
        0 => Box::pin(replica.supports(context, "", VALUE_DIGESTS_SINCE)).await,
        version => version >= VALUE_DIGESTS_SINCE,
    }
}

impl Replica {
    /// The stored answer to an earlier attempt of a request on a session. Requests need it if they check something before
    /// they propose a change, because this may be different at the second attempt. Like the state machine, it fails if the
    /// answer may have ended with its session.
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
        let barrier = self
            .group
            .barrier(Consistency::Linearizable, context.deadline);
        let barrier = barrier.await?;
        let (id, now_ms) = (session_id.to_owned(), barrier.time_ms);
        let request_ids = [origin.request_id.clone(), origin.personal_request_id()];
        let read = self.read_blocking(move |state| {
            Ok(state.with_view(|rows| {
                let mut answers = Vec::new();
                if let Some(session) = rows.session(&id)?
                    && rows.is_alive(&*session, now_ms)?
                {
                    for request_id in &request_ids {
                        answers.extend(rows.kept_answer(&id, session.answers, request_id)?);
                    }
                }
                let end = rows.kept_answer("", rows.head()?.answers, &ended_session(&id))?;
                Ok::<_, RowsError>((answers, end.is_some()))
            }))
        });
        let (answers, has_ended) = read.await??;
        for answer in answers {
            let stored = (barrier.index, &answer);
            if self
                .is_own_answer(context, session_id, origin, stored)
                .await?
            {
                // The first attempt may have taken effect after the barrier.
                return Ok(Some((self.group.applied_index().get(), answer)));
            }
        }
        match origin.is_repeat && has_ended {
            true => Err(Rejection::lost(session_id).into()),
            false => Ok(None),
        }
    }

    /// Whether the answer that was stored at a log index belongs to the sender of a request.
    pub(super) async fn is_own_answer(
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
            self.read_blocking(move |state| answering_event(state, &session_id, &origin, &answer))
                .await
        };
        let event = search.await.map_err(|failure| not_found(&failure))?;
        Ok(is_same(&event.principal, &origin.principal))
    }
}

/// The error for a repeated request that cannot be compared with its first attempt.
pub(crate) fn not_found(failure: &Failure) -> Failure {
    ProposeError::Unknown(format!("its first attempt was not found: {failure}")).into()
}

/// The last event that has given this answer to a request with the id of `origin`.
pub(super) fn answering_event(
    state: &StateStore,
    session_id: &str,
    origin: &Origin,
    answer: &Answer,
) -> io::Result<Event> {
    let ids = [origin.request_id.clone(), origin.personal_request_id()];
    let found = find_back(state, session_id, u64::MAX, |event| {
        ids.contains(&event.cause.request_id) && event.answer.as_ref() == Some(answer)
    });
    found?.ok_or_else(|| io::Error::other("no event has the stored answer"))
}

/// The last event of a session up to a position that is wanted. `is_wanted` sees the newest event first.
pub(crate) fn find_back(
    state: &StateStore,
    session_id: &str,
    mut position: u64,
    mut is_wanted: impl FnMut(&Event) -> bool,
) -> io::Result<Option<Event>> {
    loop {
        // Reading ahead could need the archive, although the wanted event is here.
        let limit = match (1..position).contains(&state.dropped()) {
            true => 1,
            false => READ_EVENTS,
        };
        let stored = state.session_events_back(session_id, position, limit, READ_BYTES)?;
        if stored.is_empty() {
            return Ok(None);
        }
        for event in stored {
            position = event.position - 1;
            let event = events::decode(&event.bytes).map_err(invalid_data)?;
            if is_wanted(&event) {
                return Ok(Some(event));
            }
        }
    }
}

/// Releases without users have recorded only the declared name of a caller with the node key.
fn is_same(author: &Principal, caller: &Principal) -> bool {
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
            is_same(&principal(author, verified), &principal(caller, true))
        };
        assert!(same("ann", true, "ann") && same("ann", false, "ann"));
        assert!(same("ann", false, "node-key/ann") && same("", false, "node-key"));
        assert!(!same("ann", true, "node-key/ann") && !same("ann", false, "bob/ann"));
        assert!(!same("ann", true, "ann/bob") && !same("", false, "ann"));
    }
}
