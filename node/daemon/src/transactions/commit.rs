//! Commits an atomic tool's changes, the jobs that it submitted and its call's completion record, all in one command.
//!
//! [`Transactions::build_commit`] builds this command for both calls and job attempts, and [`Transactions::commit`]
//! proposes it for a call. Every run of a call uses the same request id, so at most one of them takes effect.

use std::sync::Arc;

use snakepit_machine::wording::split_hint;
use snakepit_machine::{
    Answer, Commit, CommitJobs, CommittedCall, EndCall, Rejection, RejectionKind,
};
use snakepit_pool::{CallErrorKind, ToolCall};
use snakepit_proto::bridge::{ExecuteToolResponse, ToolError};
use snakepit_proto::session::{CommitRequest, Submit};
use snakepit_raft::ProposeError;
use tokio_util::sync::CancellationToken;

use super::Transactions;
use crate::dispatch::journal::{
    CompletionLog, already_completed_error, build_end_command, completion_with_result,
    completion_without_result, end_request_id, worker_label,
};
use crate::failure::Failure;
use crate::messages::outcome::LoggedOutcome;
use crate::messages::requests;
use crate::request::RequestContext;

/// The outcome of committing one run's changes.
pub(super) enum CommitOutcome {
    /// Committed at this log index.
    Committed(u64),
    /// Another call with the same idempotency key committed first. This is its response.
    Superseded(Box<ExecuteToolResponse>),
    /// Something that the tool read has changed since.
    Conflict(Rejection),
    /// The changes are invalid or not permitted.
    Rejected(Rejection),
}

/// What a tool wants to commit: its reads and writes, and the jobs that it submitted.
#[derive(Default)]
pub(crate) struct Changes {
    pub(super) commit: Commit,
    submits: Vec<Submit>,
}

impl Changes {
    pub(crate) fn none(session_id: &str) -> Self {
        let mut changes = Self::default();
        session_id.clone_into(&mut changes.commit.session_id);
        changes
    }

    /// Converts a worker's request. Whichever session it names, a worker can only change `session_id`.
    pub(crate) fn parse(
        session_id: &str,
        mut request: CommitRequest,
        is_pipelined: bool,
    ) -> Result<Self, Failure> {
        let submits = std::mem::take(&mut request.submits);
        let mut commit = match is_pipelined {
            true => requests::pipelined_commit(request)?,
            false => requests::commit(request)?,
        };
        session_id.clone_into(&mut commit.session_id);
        Ok(Self { commit, submits })
    }
}

impl Transactions {
    /// Builds the commit of an atomic call or a job attempt, and the context to propose it in. The log attributes the
    /// changes to the tool and its worker, on behalf of the client. The command has no completion record yet.
    ///
    /// `on_enqueued` fires once the proposal is in the proposal queue.
    pub(crate) async fn build_commit(
        &self,
        call: &ToolCall,
        response: Option<&ExecuteToolResponse>,
        Changes { commit, submits }: Changes,
        request_id: String,
        on_enqueued: Option<CancellationToken>,
    ) -> Result<(RequestContext, CommitJobs), Failure> {
        let mut context = self.replica.call_context(call)?;
        context.queued = on_enqueued;
        let origin = Arc::make_mut(&mut context.origin);
        origin.request_id = request_id;
        call.call_id.clone_into(&mut origin.call_id);
        call.tool().clone_into(&mut origin.tool);
        origin.worker = response.map(worker_label).unwrap_or_default();
        let mut body = CommitJobs {
            commit,
            submit: Vec::new(),
            end: None,
        };
        if !submits.is_empty() {
            let (jobs, session_id) = (&self.jobs, &body.commit.session_id);
            jobs.reject_self_submit(&context, session_id, &submits, true)?;
            let sender = &context.origin.worker;
            let resolved =
                Box::pin(self.catalog.resolve_serial_flags(submits, true, sender)).await?;
            body.submit = Box::pin(jobs.prepare_jobs(&context, session_id, resolved)).await?;
        }
        Ok((context, body))
    }

    /// Commits the response of a call that was restarted under its idempotency key, even if it has no changes. The run
    /// that was declared lost may still commit, and this run may have seen its changes. Both commit under the same
    /// request id, so the first one wins, and all callers get its response.
    pub(crate) async fn commit_response(
        self: &Arc<Self>,
        call: &ToolCall,
        response: ExecuteToolResponse,
        completion: &mut CompletionLog,
    ) -> Result<ExecuteToolResponse, Failure> {
        if !call.atomic || matches!(completion, CompletionLog::AlreadyLogged) {
            return Ok(response);
        }
        let changes = Changes::none(call.session_id());
        match self
            .commit(call, changes, &response, completion, None)
            .await
        {
            Ok(CommitOutcome::Superseded(earlier)) => Ok(*earlier),
            // If the session is gone, no other run can commit either.
            Ok(_) | Err(Failure::Rejected(_)) => Ok(response),
            Err(failure) => Err(self.journal.not_logged_error(call, failure)),
        }
    }

    /// Commits a call's changes together with its completion record. The write continues if the caller disconnects.
    pub(super) async fn commit(
        self: &Arc<Self>,
        call: &ToolCall,
        changes: Changes,
        response: &ExecuteToolResponse,
        completion: &mut CompletionLog,
        on_enqueued: Option<CancellationToken>,
    ) -> Result<CommitOutcome, Failure> {
        let (this, call, response) = (self.clone(), call.clone(), response.clone());
        let mut owned_completion = std::mem::replace(completion, CompletionLog::AlreadyLogged);
        let commit = async move {
            let outcome = this.commit_with_completion(
                &call,
                changes,
                response,
                &mut owned_completion,
                on_enqueued,
            );
            (outcome.await, owned_completion)
        };
        let (outcome, returned_completion) = self.journal.spawn(commit).await?;
        *completion = returned_completion;
        outcome
    }

    async fn commit_with_completion(
        &self,
        call: &ToolCall,
        changes: Changes,
        response: ExecuteToolResponse,
        completion: &mut CompletionLog,
        on_enqueued: Option<CancellationToken>,
    ) -> Result<CommitOutcome, Failure> {
        let attempt = changes.commit.attempt;
        let request_id = match completion {
            CompletionLog::Idempotent(request_id) => request_id.clone(),
            _ => end_request_id(&call.call_id),
        };
        let commit_parts =
            self.build_commit(call, Some(&response), changes, request_id, on_enqueued);
        let (context, mut body) = match commit_parts.await {
            Ok(commit_parts) => commit_parts,
            Err(failure) => {
                return Ok(CommitOutcome::Rejected(
                    permanent_rejection(&failure).ok_or(failure)?,
                ));
            }
        };
        let (result, has_jobs) = (Ok(response), !body.submit.is_empty());
        body.commit.call = match completion {
            CompletionLog::Record(recorder) => recorder
                .to_record(&result)
                .map(|record| CommittedCall::Record(record.into())),
            CompletionLog::Event | CompletionLog::Idempotent(_) => {
                let completion = build_end_command(call, completion_with_result(&result));
                Some(CommittedCall::End(completion.into()))
            }
            CompletionLog::Off | CompletionLog::AlreadyLogged => None,
        };
        let mut proposed = self.propose_commit(&context, body.clone()).await;
        if matches!(&proposed, Err(Failure::Rejected(it)) if it.kind == RejectionKind::Invalid)
            && let Some(CommittedCall::End(completion)) = &mut body.commit.call
            && !std::mem::take(&mut completion.result).is_empty()
        {
            // The result may have been too large for the log, so try again without it. The log still gets its digest.
            proposed = self.propose_commit(&context, body).await;
        }
        let (index, answer) = match proposed {
            Err(Failure::Rejected(rejection)) => return outcome_from_rejection(rejection),
            // Some node in the cluster is too old to support jobs.
            Err(Failure::Propose(ProposeError::Unsupported(reason))) if has_jobs => {
                return Ok(CommitOutcome::Rejected(Rejection::refused(reason)));
            }
            other => other?,
        };
        let completion = std::mem::replace(completion, CompletionLog::AlreadyLogged);
        let Answer::Committed {
            call: ended_call,
            attempt: committed_attempt,
            ..
        } = answer
        else {
            return Err(already_completed_error(call));
        };
        match (completion, ended_call) {
            (CompletionLog::Idempotent(_), Some(ended_call)) => {
                // Another call with the same key may have committed first.
                self.replica.wait_until_applied(&context, index).await?;
                if self.journal.committed_call_id(call, &ended_call).await? != call.call_id {
                    let superseded = EndCall {
                        outcome: LoggedOutcome::Cancelled.as_str().to_owned(),
                        error_type: "Superseded".into(),
                        ..completion_without_result(&result)
                    };
                    let (journal, request_id) = (&self.journal, end_request_id(&call.call_id));
                    let _ = journal
                        .log_completion_or_warn(call, &request_id, superseded)
                        .await;
                    let response = journal.committed_response(call, ended_call).await?;
                    return Ok(CommitOutcome::Superseded(response.into()));
                }
            }
            _ if committed_attempt != attempt => return Err(already_completed_error(call)),
            (CompletionLog::Record(recorder), _) => recorder.discard(),
            _ => {}
        }
        Ok(CommitOutcome::Committed(index))
    }

    /// A commit without jobs is proposed as the older command, which clusters without job support also accept.
    async fn propose_commit(
        &self,
        context: &RequestContext,
        body: CommitJobs,
    ) -> Result<(u64, Answer), Failure> {
        match body.submit.is_empty() {
            true => self.replica.commit(context, body.commit).await,
            false => Box::pin(self.replica.commit_jobs(context, body)).await,
        }
    }
}

/// Returns the rejection if a commit has failed for good. `None` if it may have taken effect, or could succeed later.
pub(crate) fn permanent_rejection(failure: &Failure) -> Option<Rejection> {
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

fn outcome_from_rejection(rejection: Rejection) -> Result<CommitOutcome, Failure> {
    match rejection.kind {
        RejectionKind::Conflict | RejectionKind::Outdated => Ok(CommitOutcome::Conflict(rejection)),
        // The session is gone, the job attempt that made the call is over, or the outcome is unknown.
        RejectionKind::NotFound | RejectionKind::Fenced | RejectionKind::Lost => {
            Err(rejection.into())
        }
        _ => Ok(CommitOutcome::Rejected(rejection)),
    }
}

/// Turns a response into the error that the tool would have raised if it had written its changes directly.
pub(crate) fn rejected_response(
    response: ExecuteToolResponse,
    rejection: &Rejection,
) -> ExecuteToolResponse {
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
            // One early release reads its hint from this field; see `ToolError` in the schema.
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
    fn a_rejected_change_is_an_error_of_the_tool() {
        let rejection = Rejection::invalid("a.py:3: variable x: too large; hint: shorten it");
        let response = rejected_response(ExecuteToolResponse::default(), &rejection);
        let error = response.error.unwrap();
        assert_eq!(response.error_message, "a.py:3: variable x: too large");
        assert_eq!(
            (error.r#type.as_str(), error.hint.as_str()),
            ("Invalid", "shorten it")
        );
    }

    #[test]
    fn only_conflicts_run_again() {
        let outcome = |kind| outcome_from_rejection(Rejection::new(kind, ""));
        assert!(matches!(
            outcome(RejectionKind::Conflict),
            Ok(CommitOutcome::Conflict(_))
        ));
        assert!(matches!(
            outcome(RejectionKind::Denied),
            Ok(CommitOutcome::Rejected(_))
        ));
        assert!(outcome(RejectionKind::NotFound).is_err());
    }
}
