//! Commits the outcome of an attempt. Its result, its changes and the jobs that it submitted form a single command.
//!
//! If the cluster rejects that command, the outcome is replaced with a failure that explains why. So a job never
//! succeeds without its changes or its result, and never reruns forever because its outcome can't be stored.

use prost::Message as _;
use snakepit_machine::{
    Body, CommittedCall, EndCall, JobRow, Rejection, RejectionKind, SuspendWorkflow, WaitJob,
};
use snakepit_pool::CallError;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolError};
use snakepit_proto::session::CommitRequest;
use snakepit_raft::{Attempt, Ending, Stop};

use super::JobExecutor;
use super::early_wake::limit_pause;
use super::outcome::AttemptOutcome;
use super::retry::{lost_attempt, resolve_conflict};
use crate::dispatch::journal::{build_end_command, completion_with_result, end_request_id};
use crate::failure::Failure;
use crate::messages::outcome::LoggedOutcome;
use crate::transactions::{Changes, permanent_rejection};

impl JobExecutor {
    /// Commits an attempt's outcome, and then updates its session's queue.
    pub(super) async fn finish_attempt(
        &self,
        attempt: &Attempt,
        outcome: &mut AttemptOutcome,
    ) -> Ending {
        let ending = self.commit_outcome(attempt, outcome).await;
        let has_conflict = outcome.has_conflict;
        if has_conflict && outcome.may_queue && attempt.job.may_start_late() {
            self.transactions.open_queue(&outcome.call);
        }
        if let Some(permit) = outcome.permit.take() {
            if !outcome.may_queue {
                self.transactions.queues.stop_queueing(&outcome.call);
            }
            permit.release(has_conflict);
        }
        ending
    }

    async fn commit_outcome(&self, attempt: &Attempt, outcome: &mut AttemptOutcome) -> Ending {
        if outcome.is_outdated
            && let Some(ending) = resolve_conflict(&self.replica, attempt, outcome).await
        {
            return ending;
        }
        // This node will never be able to commit. Give up explicitly, because the leader keeps the attempt alive as
        // long as it gets heartbeats.
        if let Err(failure) = self.check_can_commit() {
            return Ending::Stop(lost_attempt(&failure, attempt, None));
        }
        outcome.check_size(self.replica.settings.limits.value_bytes_max);
        loop {
            let Err(failure) = self.propose_outcome(attempt, outcome).await else {
                return Ending::Done;
            };
            let Some(rejection) = non_retryable_rejection(&failure) else {
                tracing::debug!(
                    ?failure,
                    call_id = attempt.call_id,
                    "cannot record a job's completion yet"
                );
                return Ending::Retry;
            };
            match rejection.kind {
                RejectionKind::Fenced => return Ending::Done,
                RejectionKind::Conflict | RejectionKind::Outdated
                    if !outcome.changes.is_empty() =>
                {
                    match resolve_conflict(&self.replica, attempt, outcome).await {
                        Some(ending) => return ending,
                        None => continue,
                    }
                }
                _ => outcome.rejections += 1,
            }
            match outcome.rejections {
                1 if !outcome.changes.is_empty() => outcome.reject(
                    &rejection,
                    "the tool has run, but its changes or its jobs were refused, so none of them was made",
                ),
                1 => outcome.reject(&rejection, "the tool has run, but its result was refused"),
                // Try once more, without the error's details.
                2 => {}
                // Even that was rejected, for example because the session's key was erased. The last command contained
                // no values, so the rejection can't reveal any and is safe to quote.
                _ => {
                    let reason = format!("the tool has run, but its end was refused: {rejection}");
                    return Ending::Stop(Stop::Failed(reason));
                }
            }
        }
    }

    /// Fails if this node's data has diverged or is damaged.
    pub(super) fn check_can_commit(&self) -> Result<(), Failure> {
        self.replica.check_in_service()?;
        self.replica.check_writable()
    }

    async fn propose_outcome(
        &self,
        attempt: &Attempt,
        outcome: &mut AttemptOutcome,
    ) -> Result<(), Failure> {
        let row = &attempt.job.row;
        if let Ok(response) = &mut outcome.result {
            response.attempts = row.attempts;
        }
        let changes = decode_changes(row, outcome)?;
        let (response, request_id) = (
            outcome.result.as_ref().ok(),
            end_request_id(&attempt.call_id),
        );
        let commit_parts =
            self.transactions
                .build_commit(&outcome.call, response, changes, request_id, None);
        let (context, mut body) = commit_parts.await?;
        let completion = self.build_completion(row, outcome).await;
        if let Some((suspension, _)) = &mut outcome.suspension {
            limit_pause(&self.replica, &completion, suspension)?;
        }
        body.end = Some(self.decide_retry(attempt, outcome, &completion.error_type));
        body.commit.call = Some(CommittedCall::End(completion.into()));
        if let Some(permit) = &mut outcome.permit {
            permit.report.record_variables(&body.commit);
        }
        let (index, _) = match (&outcome.wait, &outcome.suspension) {
            (None, None) => self.replica.commit_jobs(&context, body).await?,
            (None, &Some((suspension, _))) => {
                let body = Body::SuspendWorkflow(SuspendWorkflow {
                    end: body,
                    suspension,
                });
                self.replica.propose(&context, body).await?
            }
            (Some((wait, _)), _) => {
                let body = Body::WaitJob(WaitJob {
                    end: body,
                    variable: wait.variable.clone(),
                    by: wait.by.clone(),
                    seen: wait.seen,
                });
                self.replica.propose(&context, body).await?
            }
        };
        if let Some(permit) = &mut outcome.permit {
            permit.report.index = index;
        }
        Ok(())
    }

    /// The command that logs the attempt's call, with its result or with a report of what went wrong.
    async fn build_completion(&self, row: &JobRow, outcome: &AttemptOutcome) -> EndCall {
        let mut result_fields = completion_with_result(&outcome.result);
        if let Some(report) = self.timeout_report(outcome).await {
            result_fields.result = report;
        } else if LoggedOutcome::from_result(&outcome.result) == LoggedOutcome::Lost
            && let Some(report) = self.crash_report(outcome)
        {
            (result_fields.result, result_fields.error_type) = (report, String::new());
        }
        let mut completion = EndCall {
            session_id: row.session_id.clone(),
            of_session: row.session_id.clone(),
            node: self.replica.id(),
            ..build_end_command(&outcome.call, result_fields)
        };
        if outcome.rejections > 1 {
            completion.result = Vec::new();
        }
        completion
    }

    /// The stack trace and the output of a tool that timed out, as an encoded response.
    async fn timeout_report(&self, outcome: &AttemptOutcome) -> Option<Vec<u8>> {
        let timeout = CallError::DeadlineExceeded { maybe: true };
        let has_timed_out =
            matches!(&outcome.result, Err(Failure::Call(error)) if *error == timeout);
        if !has_timed_out {
            return None;
        }
        let report = outcome.call.job.as_ref()?.timeout_report().await?;
        self.encode_error_report(outcome, report.error?, [report.stdout, report.stderr])
    }

    /// The last output of a tool whose worker died, as an encoded response.
    fn crash_report(&self, outcome: &AttemptOutcome) -> Option<Vec<u8>> {
        let output = outcome.call.job.as_ref()?.last_output()?.clone();
        let error = ToolError {
            r#type: "Lost".into(),
            message: "the worker died, so the tool may have done a part of its work".into(),
            ..ToolError::default()
        };
        self.encode_error_report(outcome, error, output)
    }

    fn encode_error_report(
        &self,
        outcome: &AttemptOutcome,
        error: ToolError,
        [stdout, stderr]: [String; 2],
    ) -> Option<Vec<u8>> {
        let response = ExecuteToolResponse {
            call_id: outcome.call.call_id.clone(),
            error: Some(error),
            stdout,
            stderr,
            ..ExecuteToolResponse::default()
        };
        let fits = response.encoded_len() as u64 <= self.replica.settings.limits.value_bytes_max;
        fits.then(|| response.encode_to_vec())
    }
}

/// Decodes the changes that an attempt's tool wants to commit.
fn decode_changes(row: &JobRow, outcome: &AttemptOutcome) -> Result<Changes, Failure> {
    if outcome.changes.is_empty() {
        return Ok(Changes::none(&row.session_id));
    }
    // Such a job is stored in a shared session, which its worker must not change.
    if row.without_session {
        return Err(Failure::Invalid("the job has no session".into()));
    }
    let request = CommitRequest::decode(outcome.changes.as_ref())
        .map_err(|error| Failure::Invalid(format!("the changes are malformed: {error}")))?;
    Changes::parse(&row.session_id, request, false)
}

/// Returns the rejection if an outcome can never be committed. A rejection for lack of disk space doesn't count,
/// because it is temporary. A full disk is reported that way when other commands in the same batch are accepted.
fn non_retryable_rejection(failure: &Failure) -> Option<Rejection> {
    permanent_rejection(failure).filter(|rejection| !rejection.is_without_space())
}

#[cfg(test)]
mod tests {
    use snakepit_machine::Reason;

    use super::*;

    #[test]
    fn full_disks_do_not_replace_a_result() {
        let refusal =
            |reason| non_retryable_rejection(&Rejection::exhausted("").because(reason).into());
        assert!(refusal(Reason::DiskFull).is_none() && refusal(Reason::Full).is_some());
    }
}
