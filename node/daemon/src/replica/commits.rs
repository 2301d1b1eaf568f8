//! Proposes commits, and adds detail to their rejections: who caused a conflict, or why a sealed value is invalid.

use snakepit_machine::access::Action;
use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::wording::{join_hint, split_hint};
use snakepit_machine::{
    Answer, AppendJournal, Body, ChangeAction, Command, Commit, CommitJobs, Origin, Rejection,
    RejectionKind, RowsExt as _, SeenVariable,
};
use snakepit_storage::StateStore;

use super::events::event_at;
use super::sealing::is_sealed;
use crate::failure::Failure;
use crate::messages::convert::ViewContext;
use crate::replica::Replica;
use crate::request::RequestContext;

impl Replica {
    /// Proposes a commit. A conflict error names the author of the conflicting change, if the caller may read the
    /// variable.
    pub(crate) async fn commit(
        &self,
        context: &RequestContext,
        body: Commit,
    ) -> Result<(u64, Answer), Failure> {
        self.propose_commit_with(context, body, Body::Commit).await
    }

    /// Like [`Self::commit`], but can also submit or finish jobs.
    pub(crate) async fn commit_jobs(
        &self,
        context: &RequestContext,
        mut body: CommitJobs,
    ) -> Result<(u64, Answer), Failure> {
        let commit = std::mem::take(&mut body.commit);
        let with_jobs = |commit| Body::CommitJobs(CommitJobs { commit, ..body });
        self.propose_commit_with(context, commit, with_jobs).await
    }

    /// Like [`Self::commit_jobs`], together with entries of a workflow's journal. Without a request id, there must be no
    /// changes, and the command isn't repeated after an unknown outcome.
    pub(crate) async fn commit_entries(
        &self,
        context: &RequestContext,
        mut body: AppendJournal,
    ) -> Result<(u64, Answer), Failure> {
        if context.origin.request_id.is_empty() {
            return self.propose(context, Body::AppendJournal(body)).await;
        }
        let commit = std::mem::take(&mut body.changes.commit);
        let with_entries = |commit| {
            body.changes.commit = commit;
            Body::AppendJournal(body)
        };
        Box::pin(self.propose_commit_with(context, commit, with_entries)).await
    }

    /// Wraps a commit with `command`, proposes it, and adds detail to any rejection.
    async fn propose_commit_with(
        &self,
        context: &RequestContext,
        body: Commit,
        command: impl FnOnce(Commit) -> Body,
    ) -> Result<(u64, Answer), Failure> {
        let mut origin = (*context.origin).clone();
        if origin.request_id.is_empty() {
            // A request id lets the node resend the command safely, and groups the commit's events in the log.
            origin.request_id = format!("commit:{}", uuid::Uuid::now_v7());
        }
        let (session_id, seen) = (body.session_id.clone(), body.seen.clone());
        let body = command(body);
        let plaintext_copy = (is_sealed(&session_id) && body.fits(&self.limits()))
            .then(|| (origin.clone(), body.clone()));
        let proposed = self.propose_with_origin(context, origin, body).await;
        let rejection = match proposed {
            Err(Failure::Rejected(rejection)) => rejection,
            other => return other,
        };
        let detailed_rejection = match (rejection.kind, plaintext_copy) {
            (RejectionKind::Conflict, _) => {
                let view = context.view(0);
                let read =
                    move |state: &StateStore| conflicting_author(state, &session_id, &seen, &view);
                let author = self.read_blocking(read).await.unwrap_or_default();
                author.and_then(|author| with_author(&rejection, &author))
            }
            (_, Some((origin, body))) if rejection.is_unquoted_invalid_value() => {
                self.diagnose_invalid_value(origin, body).await
            }
            _ => None,
        };
        Err(detailed_rejection.unwrap_or(rejection).into())
    }

    /// Finds out why a sealed value was rejected. The log only has a generic reason, because the real one may quote the
    /// value.
    async fn diagnose_invalid_value(&self, origin: Origin, body: Body) -> Option<Rejection> {
        let limits = self.settings.limits.machine_limits();
        let mut command = Command { origin, body };
        let check = self.read_blocking(move |state| {
            let _ = prepare(&state.rows(), &limits, &mut command, Time::Any);
            Ok(command.body)
        });
        let body = match check.await.ok()? {
            Body::Commit(body) => body,
            Body::CommitJobs(body) => body.commit,
            Body::AppendJournal(body) => body.changes.commit,
            _ => return None,
        };
        body.changes
            .into_iter()
            .find_map(|change| match change.action {
                ChangeAction::Set {
                    value: Err(rejection),
                    ..
                }
                | ChangeAction::Add {
                    amount: Err(rejection),
                    ..
                } => Some(rejection.at_line(&change.written_at)),
                _ => None,
            })
    }
}

/// Returns the author of the change that a commit conflicts with, according to this node's rows.
fn conflicting_author(
    state: &StateStore,
    session_id: &str,
    seen: &[SeenVariable],
    view: &ViewContext,
) -> Result<Option<String>, Failure> {
    let rows = state.rows();
    for seen in seen {
        let Some(row) = rows.variable_named(session_id, &seen.name)? else {
            continue;
        };
        if (&row.id, row.version) == (&seen.id, seen.version) {
            continue;
        }
        view.check(Action::Read, &row)?;
        let event = event_at(state, row.chain.first().copied().unwrap_or_default())?;
        let name = match event.principal.name.as_str() {
            "" => "a caller without a name",
            name => name,
        };
        return Ok(Some(match event.cause.tool.as_str() {
            "" => name.to_owned(),
            tool => format!("{name} through tool {tool}"),
        }));
    }
    Ok(None)
}

fn with_author(rejection: &Rejection, author: &str) -> Option<Rejection> {
    let (message, hint) = split_hint(&rejection.message);
    let message = join_hint(&format!("{message}, by {author}"), hint?);
    Some(Rejection::new(rejection.kind, message))
}
