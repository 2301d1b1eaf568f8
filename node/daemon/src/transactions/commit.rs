//! Writes the changes of an atomic tool together with the end of its call.
//!
//! All attempts of a call use the same request id, so only one of them takes effect.

use std::sync::Arc;

use snakepit_machine::wording::split_hint;
use snakepit_machine::{
    Answer, COMMITS_SINCE, Commit, CommitJobs, CommittedCall, EndCall, Rejection, RejectionKind,
    SubmitJob,
};
use snakepit_pool::{CallErrorKind, ToolCall};
use snakepit_proto::bridge::{ExecuteToolResponse, ToolError};
use snakepit_proto::session::Submit;
use snakepit_raft::ProposeError;
use tokio_util::sync::CancellationToken;

use crate::dispatch::journal::{
    end_command, end_id, ending, ending_with_result, label_of, other_attempt,
};
use crate::dispatch::{CallEnd, CallJournal, LoggedOutcome};
use crate::failure::Failure;
use crate::jobs::Jobs;
use crate::replica::{Replica, RequestContext};
use crate::tools::{Catalog, JobTools};

/// What became of the changes of one attempt.
pub(super) enum CommitOutcome {
    /// With the log index of the commit.
    Committed(u64),
    /// The changes of another call with the same idempotency key were committed before. This is its response.
    Earlier(Box<ExecuteToolResponse>),
    /// Something that the tool has read was changed.
    Conflict(Rejection),
    /// The changes are not allowed.
    Refused(Rejection),
}

/// Commits the changes of atomic tools.
pub(crate) struct Committer {
    pub replica: Arc<Replica>,
    pub jobs: Arc<Jobs>,
    pub journal: Arc<CallJournal>,
    pub catalog: Arc<Catalog>,
    pub job_tools: Arc<JobTools>,
}

impl Committer {
    /// Whether the cluster can commit the changes of a call.
    pub(crate) async fn can_commit(&self, call: &ToolCall) -> Result<bool, Failure> {
        if call.session_id().is_empty() {
            return Ok(false);
        }
        if self.replica.machine_version() >= COMMITS_SINCE {
            return Ok(true);
        }
        // The cluster may need a write to know. Atomic tools are marked as idempotent, and other tools commit nothing.
        if !self.catalog.is_idempotent(call) {
            return Ok(false);
        }
        let context = self.replica.internal_context(&call.principal)?;
        let supports = self
            .replica
            .supports(&context, call.session_id(), COMMITS_SINCE);
        Ok(Box::pin(supports).await)
    }

    /// Ends a call that has started again under its idempotency key, also if it has no changes. An earlier start may still
    /// commit, and this one may have seen its changes. With the same request id, the first end wins.
    pub(crate) async fn commit_response(
        self: &Arc<Self>,
        call: &ToolCall,
        response: ExecuteToolResponse,
        end: &mut CallEnd,
    ) -> Result<ExecuteToolResponse, Failure> {
        if !call.atomic || matches!(end, CallEnd::Written) {
            return Ok(response);
        }
        let body = Commit {
            session_id: call.session_id().to_owned(),
            ..Commit::default()
        };
        match self
            .commit(call, (body, Vec::new()), &response, end, None)
            .await
        {
            Ok(CommitOutcome::Earlier(earlier)) => Ok(*earlier),
            // If the session has ended, no other start can commit either.
            Ok(_) | Err(Failure::Rejected(_)) => Ok(response),
            Err(failure) => Err(self.journal.not_logged(call, failure)),
        }
    }

    /// Writes the changes and the jobs of a call together with its end. This continues if the caller goes away. `queued` is
    /// cancelled when the commit has its place in the queue of proposals.
    pub(super) async fn commit(
        self: &Arc<Self>,
        call: &ToolCall,
        changes: (Commit, Vec<Submit>),
        response: &ExecuteToolResponse,
        end: &mut CallEnd,
        queued: Option<CancellationToken>,
    ) -> Result<CommitOutcome, Failure> {
        let commit = {
            let (committer, call, response) = (self.clone(), call.clone(), response.clone());
            let mut end = std::mem::replace(end, CallEnd::Written);
            async move {
                let outcome = committer
                    .commit_with_end(&call, changes, response, &mut end, queued)
                    .await;
                (outcome, end)
            }
        };
        let (outcome, returned_end) = self.journal.spawn(commit).await?;
        *end = returned_end;
        outcome
    }

    async fn commit_with_end(
        &self,
        call: &ToolCall,
        (mut body, submits): (Commit, Vec<Submit>),
        response: ExecuteToolResponse,
        end: &mut CallEnd,
        queued: Option<CancellationToken>,
    ) -> Result<CommitOutcome, Failure> {
        let attempt = body.attempt;
        let mut context = self.commit_context(call, &response, end)?;
        context.queued = queued;
        let mut jobs = Vec::new();
        if !submits.is_empty() {
            jobs = match Box::pin(self.jobs_of_tool(&context, &body.session_id, submits)).await {
                Ok(jobs) => jobs,
                Err(failure) => {
                    let refusal = lasting_refusal(&failure).ok_or(failure)?;
                    return Ok(CommitOutcome::Refused(refusal));
                }
            };
        }
        let result = Ok(response);
        body.call = match end {
            CallEnd::Record(recorder) => recorder
                .ended(&result)
                .map(|record| CommittedCall::Record(record.into())),
            CallEnd::Event | CallEnd::Shared(_) => {
                let end = end_command(call, ending_with_result(&result));
                Some(CommittedCall::End(end.into()))
            }
            CallEnd::Off | CallEnd::Written => None,
        };
        let mut proposed = self.propose_commit(&context, body.clone(), &jobs).await;
        if is_rejected(&proposed, RejectionKind::Invalid)
            && let Some(CommittedCall::End(end)) = &mut body.call
            && !std::mem::take(&mut end.result).is_empty()
        {
            // The result may be too large for the log. Its digest is enough.
            proposed = self.propose_commit(&context, body, &jobs).await;
        }
        let (index, answer) = match proposed {
            Err(Failure::Rejected(rejection)) => return outcome_of(rejection),
            // The cluster has a node that knows no jobs.
            Err(Failure::Propose(ProposeError::Unsupported(reason))) if !jobs.is_empty() => {
                return Ok(CommitOutcome::Refused(Rejection::refused(reason)));
            }
            other => other?,
        };
        let end = std::mem::replace(end, CallEnd::Written);
        match (end, answer) {
            (
                CallEnd::Shared(_),
                Answer::Committed {
                    call: Some(ended), ..
                },
            ) => {
                // The event may be that of another call.
                self.replica.wait_until_applied(&context, index).await?;
                if self.journal.committed_call(call, &ended).await? == call.call_id {
                    return Ok(CommitOutcome::Committed(index));
                }
                let superseded = EndCall {
                    outcome: LoggedOutcome::Cancelled.as_str().to_owned(),
                    error_type: "Superseded".into(),
                    ..ending(&result)
                };
                let request_id = end_id(&call.call_id);
                let _ = self
                    .journal
                    .log_end_or_warn(call, &request_id, superseded)
                    .await;
                let response = self.journal.committed_response(call, ended).await?;
                Ok(CommitOutcome::Earlier(response.into()))
            }
            (end, Answer::Committed { attempt: done, .. }) if done == attempt => {
                if let CallEnd::Record(recorder) = end {
                    recorder.discard();
                }
                Ok(CommitOutcome::Committed(index))
            }
            _ => Err(other_attempt(call)),
        }
    }

    async fn propose_commit(
        &self,
        context: &RequestContext,
        commit: Commit,
        jobs: &[SubmitJob],
    ) -> Result<(u64, Answer), Failure> {
        if jobs.is_empty() {
            return self.replica.commit(context, commit).await;
        }
        Box::pin(self.replica.commit_jobs(
            context,
            CommitJobs {
                commit,
                submit: jobs.to_vec(),
                end: None,
            },
        ))
        .await
    }

    /// The jobs that an atomic tool has submitted, as parts of its commit.
    pub(crate) async fn jobs_of_tool(
        &self,
        context: &RequestContext,
        session_id: &str,
        submits: Vec<Submit>,
    ) -> Result<Vec<SubmitJob>, Failure> {
        if submits.is_empty() {
            return Ok(Vec::new());
        }
        self.jobs
            .check_own_name(context, session_id, &submits, true)?;
        let marked = self.job_tools.mark_submits(submits, true).await?;
        self.jobs.new_jobs(context, session_id, marked).await
    }

    /// The context of a commit: the tool makes the changes, for the caller.
    fn commit_context(
        &self,
        call: &ToolCall,
        response: &ExecuteToolResponse,
        end: &CallEnd,
    ) -> Result<RequestContext, Failure> {
        let mut context = self.replica.internal_context(&call.principal)?;
        let origin = Arc::make_mut(&mut context.origin);
        origin.request_id = match end {
            CallEnd::Shared(request_id) => request_id.clone(),
            _ => end_id(&call.call_id),
        };
        call.call_id.clone_into(&mut origin.call_id);
        call.tool().clone_into(&mut origin.tool);
        origin.worker = label_of(response);
        Ok(context)
    }
}

fn is_rejected<T>(result: &Result<T, Failure>, kind: RejectionKind) -> bool {
    matches!(result, Err(Failure::Rejected(rejection)) if rejection.kind == kind)
}

/// Why a commit is not allowed. `None` if it may be done, or may succeed later.
pub(crate) fn lasting_refusal(failure: &Failure) -> Option<Rejection> {
    let kind = match failure {
        Failure::Rejected(rejection) if rejection.kind == RejectionKind::Lost => return None,
        Failure::Rejected(rejection) => return Some(rejection.clone()),
        Failure::Invalid(_) | Failure::Propose(ProposeError::TooLarge(_)) => RejectionKind::Invalid,
        Failure::Refused(_) | Failure::Propose(ProposeError::Unsupported(_)) => {
            RejectionKind::Refused
        }
        Failure::Call(error) if error.kind() == CallErrorKind::NotFound => RejectionKind::NotFound,
        _ => return None,
    };
    Some(Rejection::new(kind, failure.to_string()))
}

fn outcome_of(rejection: Rejection) -> Result<CommitOutcome, Failure> {
    match rejection.kind {
        RejectionKind::Conflict | RejectionKind::Outdated => Ok(CommitOutcome::Conflict(rejection)),
        // The session or the attempt that has made the call has ended, or the outcome is unknown.
        RejectionKind::NotFound | RejectionKind::Fenced | RejectionKind::Lost => {
            Err(rejection.into())
        }
        _ => Ok(CommitOutcome::Refused(rejection)),
    }
}

/// The response to a call whose changes are not allowed: the error that the tool would get if it wrote them itself.
pub(crate) fn refused(response: ExecuteToolResponse, rejection: &Rejection) -> ExecuteToolResponse {
    let (message, hint) = split_hint(&rejection.message);
    let hint = hint.unwrap_or_default();
    ExecuteToolResponse {
        success: false,
        result: None,
        binary_result: Default::default(),
        error_message: message.to_owned(),
        error: Some(ToolError {
            r#type: format!("{:?}", rejection.kind),
            message: message.to_owned(),
            kind: hint.to_owned(),
            hint: hint.to_owned(),
            ..ToolError::default()
        }),
        ..response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_change_is_an_error_of_the_tool() {
        let rejection = Rejection::invalid("a.py:3: variable x: too large; hint: shorten it");
        let response = refused(ExecuteToolResponse::default(), &rejection);
        let error = response.error.unwrap();
        assert_eq!(response.error_message, "a.py:3: variable x: too large");
        assert_eq!(
            (error.r#type.as_str(), error.hint.as_str()),
            ("Invalid", "shorten it")
        );
    }

    #[test]
    fn only_conflicts_run_again() {
        let outcome = |kind| outcome_of(Rejection::new(kind, ""));
        assert!(matches!(
            outcome(RejectionKind::Conflict),
            Ok(CommitOutcome::Conflict(_))
        ));
        assert!(matches!(
            outcome(RejectionKind::Denied),
            Ok(CommitOutcome::Refused(_))
        ));
        assert!(outcome(RejectionKind::NotFound).is_err());
    }
}
