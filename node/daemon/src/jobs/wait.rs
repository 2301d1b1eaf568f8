//! Reads a job, optionally waiting for it to finish, and converts a finished job to a call response. Waits are bounded,
//! so callers don't hang on a partitioned node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use snakepit_client::JobId;
use snakepit_evidence::removal::remark;
use snakepit_machine::wording::{join_hint, split_hint, without_hint};
use snakepit_machine::{
    JOBS_PREFIX, JobRow, JobRows as _, JobState, Rejection, RejectionKind, check_job_name,
};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::session::{GetJobRequest, Job};
use snakepit_raft::{JobWatch, ReadError};
use snakepit_storage::state_store::is_unreachable;
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::past::{job_subject, last_row_in_log};
use super::{JobExt as _, Jobs};
use crate::failure::{ErrorKind, Failure, status_with_metadata};
use crate::jobs::get_job_request;
use crate::jobs::read::job_from_row;
use crate::messages::outcome::LoggedOutcome::{Deadline, Lost};
use crate::request::RequestContext;

/// The longest single wait. Each one starts with a barrier, so a partitioned node doesn't wait forever.
const WAIT_MAX: Duration = Duration::from_secs(30);

impl Jobs {
    /// Reads a job and its values, first waiting for it to finish if the request sets `wait_ms`. Access to the session
    /// must already have been checked.
    pub(crate) async fn get_job(
        &self,
        context: &mut RequestContext,
        request: &GetJobRequest,
    ) -> Result<(u64, Job), Failure> {
        check_job_name(&request.name)?;
        // Otherwise, the leader could delay the commit of a job that ends during the barrier.
        let _demand = (request.wait_ms > 0).then(|| self.replica.group.applied_index().follow());
        let barrier = self.replica.barrier(context).await?;
        let mut row_and_job = match self.read_job(context, request, barrier.time_ms).await {
            // Only requests with `with_history` search the log. Clients that wait for a job must still learn
            // that it is gone.
            Err(Failure::Rejected(not_found))
                if request.with_history && not_found.kind == RejectionKind::NotFound =>
            {
                let job = Box::pin(self.past_job(context, request, barrier.time_ms)).await?;
                return match job {
                    Some(job) => Ok((barrier.index, job)),
                    None => Err(self.with_removal(not_found).await.into()),
                };
            }
            row_and_job => row_and_job?,
        };
        if request.wait_ms > 0 && row_and_job.0.state().is_open() {
            context.check_may_wait()?;
            // Swap the request permit for a watch permit, or waiters could starve the requests that their jobs need in
            // order to finish.
            let _permit = self.replica.watch_permit(context)?;
            context.permit = None;
            let wait = Duration::from_millis(request.wait_ms).min(WAIT_MAX);
            let until = context.deadline.min(Instant::now() + wait);
            let finished_job = self.wait_until_finished(context, request, barrier.time_ms, until);
            row_and_job = finished_job.await?;
        }
        let index = barrier.index.max(self.replica.group.applied_index().get());
        let row = row_and_job.0.clone();
        let mut job = self.add_values(context, request, row_and_job).await?;
        self.apply_read_rules(context, row.clone(), &mut job)
            .await?;
        if job.is_open() {
            self.add_visible_questions(context, &row, &mut job).await?;
            let workflow = self
                .replica
                .state
                .rows()
                .workflow(&row.session_id, &row.name)?;
            job.stopped |= workflow.is_some_and(|workflow| workflow.stop > 0);
        }
        if request.with_children {
            job.children = Box::pin(self.children(context, row)).await?;
        }
        add_warning(&mut job);
        Ok((index, job))
    }

    /// Adds to the rejection of a search in the log that the job may have been removed.
    async fn with_removal(&self, mut not_found: Rejection) -> Rejection {
        let read = self
            .replica
            .read_blocking(|state| Ok(remark(state.removals()?)));
        if let Ok(Some(remark)) = read.await {
            let hint = format!("{remark}, so jobs that had ended by then may be missing");
            not_found.message = match split_hint(&not_found.message) {
                (message, None) => join_hint(message, &hint),
                (message, Some(other)) => join_hint(message, &format!("{other}; {hint}")),
            };
        }
        not_found
    }

    /// Rebuilds a job that only the log has, with the values that the caller may see.
    async fn past_job(
        &self,
        context: &RequestContext,
        request: &GetJobRequest,
        now_ms: u64,
    ) -> Result<Option<Job>, Failure> {
        let (id, name) = (request.session_id.clone(), request.name.clone());
        let may_read_log = context.may_read_log();
        let read = self.replica.read_blocking(move |state| {
            let Some((row, gone)) = last_row_in_log(state, &id, &name, now_ms, may_read_log)?
            else {
                return Ok(None);
            };
            let subject = job_subject(state, &row)?;
            Ok(Some((row, gone, subject)))
        });
        let (row, gone, subject) = match read.await {
            Ok(Some(found)) => found,
            // This node may be missing the segment, and the job may never have existed, so report it as not found. An
            // unreachable archive is temporary, so that error is passed on.
            Err(Failure::Storage(error))
                if error.kind() == io::ErrorKind::NotFound && !is_unreachable(&error) =>
            {
                return Ok(None);
            }
            other => return other.map(|_| None),
        };
        let permission_check = self.check_may_read_values(context, &row);
        // With the jobs session gone, this is the only check that hides its jobs from other users.
        if permission_check.is_err() && row.session_id.starts_with(JOBS_PREFIX) {
            return Ok(None);
        }
        let key = self
            .key_if_visible(permission_check, subject.as_deref())
            .await;
        let mut job = job_from_row(&self.replica.state.rows(), &row)?;
        // Drop the stored hint, which may suggest a retry.
        job.reason = match without_hint(&job.reason) {
            "" => gone.to_owned(),
            why => format!("{why}; {gone}, so it cannot be retried; hint: submit a new job"),
        };
        let row = Arc::new(row);
        let mut job = self
            .add_values_with_key(key, request, (row.clone(), job))
            .await?;
        self.apply_read_rules(context, row, &mut job).await?;
        Ok(Some(job))
    }

    /// Waits until a job finishes or `until` passes, and returns its latest state.
    async fn wait_until_finished(
        &self,
        context: &RequestContext,
        request: &GetJobRequest,
        now_ms: u64,
        until: Instant,
    ) -> Result<(Arc<JobRow>, Job), Failure> {
        let mut watch = self
            .replica
            .group
            .watch_job(&request.session_id, &request.name);
        loop {
            let row_and_job = self.read_job(context, request, now_ms).await?;
            if !row_and_job.0.state().is_open() || Instant::now() >= until {
                return Ok(row_and_job);
            }
            self.wait_for_change(context, &mut watch, until).await?;
        }
    }

    /// Waits until a job may have changed, or `until` passes.
    pub(super) async fn wait_for_change(
        &self,
        context: &RequestContext,
        watch: &mut JobWatch,
        until: Instant,
    ) -> Result<(), Failure> {
        let changed = self
            .stopping
            .run_until_cancelled(timeout_at(until, watch.changed()));
        match self
            .replica
            .unless_released(context.requester, changed)
            .await?
        {
            Some(_) => Ok(()),
            None => Err(Failure::Unavailable(
                "this node is stopping; hint: use another node".into(),
            )),
        }
    }

    /// Waits for the job that a call submitted at a log index, and returns its response. Errors include the job's id.
    pub(crate) async fn job_response(
        &self,
        context: &RequestContext,
        id: &JobId,
        index: u64,
        deadline: Option<std::time::Instant>,
    ) -> Result<ExecuteToolResponse, Failure> {
        let request = get_job_request(id);
        let deadline = deadline.map(Instant::from_std);
        let wait_for_end = async {
            let mut submitted_ms = match self.replica.wait_until_applied(context, index).await {
                Ok(()) => Some(self.now_ms(context).await?),
                // The call may have more time than a request.
                Err(Failure::Read(ReadError::Deadline)) => None,
                Err(failure) => return Err(failure),
            };
            loop {
                let wait_limit = Instant::now() + WAIT_MAX;
                let until = deadline.map_or(wait_limit, |deadline| deadline.min(wait_limit));
                // The submit serves as the first barrier.
                let now_ms = match submitted_ms.take() {
                    Some(now_ms) => now_ms,
                    None => {
                        let barrier = self.replica.catch_up(until);
                        let barrier = self.replica.unless_released(context.requester, barrier);
                        barrier.await??.time_ms
                    }
                };
                let row_and_job = self
                    .wait_until_finished(context, &request, now_ms, until)
                    .await?;
                if !row_and_job.0.state().is_open() || row_and_job.1.blocked || until < wait_limit {
                    return self.add_values(context, &request, row_and_job).await;
                }
            }
        };
        let job = wait_for_end.await.map_err(|failure: Failure| {
            let message = |message: &str| {
                format!(
                    "{}; the call was submitted as job {id}; hint: `snakepit job wait {id}` gets its result",
                    without_hint(message)
                )
            };
            failure.mark_partly_done(message).with_job_id(id)
});
        job_to_response(job?)
    }

    /// Fails all requests that are waiting for jobs. Called at shutdown.
    pub(crate) fn abort_job_waits(&self) {
        self.stopping.cancel();
    }
}

/// Adds to the reason what the worker has warned about in the latest attempt.
fn add_warning(job: &mut Job) {
    let result = job.result.as_ref();
    if let Some(warning) = result.and_then(|result| result.metadata.get("snakepit.warning")) {
        job.reason = match without_hint(&job.reason) {
            "" => format!("warning: {warning}"),
            reason => format!("{reason}; warning: {warning}"),
        };
    }
}

/// Converts a job to the response or error for the caller of a durable tool.
pub(crate) fn job_to_response(job: Job) -> Result<ExecuteToolResponse, Failure> {
    let id = job.id();
    let (reason, hint) = split_hint(&job.reason);
    let describe_ending = |how: &str| {
        let hint = hint.unwrap_or("`snakepit job retry` runs it again");
        format!("job {id} {how}: {reason}; hint: {hint}")
    };
    let (is_open, outcome) = (job.is_open(), job.last_outcome());
    let is_cancelled = job.is_in(JobState::Cancelled);
    let (code, kind, message) = match job.result {
        _ if job.blocked => (
            Code::FailedPrecondition,
            ErrorKind::Refused,
            describe_ending("has no result yet"),
        ),
        _ if is_open => (
            Code::DeadlineExceeded,
            ErrorKind::Deadline,
            format!(
                "the call timed out, but its job {id} continues and is {}{}{reason}; hint: `snakepit job wait {id}` gets its result",
                job.state,
                if reason.is_empty() { "" } else { ": " }
            ),
        ),
        _ if is_cancelled => (
            Code::Cancelled,
            ErrorKind::Cancelled,
            describe_ending("has no result"),
        ),
        // After a timeout or a crash, the response only shows how far the tool got, so it isn't a result.
        Some(mut response) if !matches!(outcome, Some(Deadline | Lost)) => {
            response.metadata.insert("job_id".into(), id.to_string());
            return Ok(response);
        }
        None if job.refusal_kind == RejectionKind::Denied.name() => {
            (Code::PermissionDenied, ErrorKind::Denied, job.refusal)
        }
        None if !job.refusal.is_empty() => {
            (Code::FailedPrecondition, ErrorKind::Refused, job.refusal)
        }
        _ if outcome == Some(Lost) => (Code::Unknown, ErrorKind::Lost, describe_ending("was lost")),
        _ if outcome == Some(Deadline) => (
            Code::DeadlineExceeded,
            ErrorKind::Deadline,
            describe_ending("has failed"),
        ),
        _ => (
            Code::FailedPrecondition,
            ErrorKind::Refused,
            describe_ending("has no result"),
        ),
    };
    let status = status_with_metadata(code, kind, is_open || job.attempt > 0, message);
    Err(Failure::Remote(status).with_job_id(&id))
}

#[cfg(test)]
mod tests {
    use snakepit_proto::headers;

    use super::*;
    use crate::failure::{error_kind, maybe_done};

    #[test]
    fn errors_of_calls_name_the_job_and_whether_it_may_have_run() {
        for (state, outcome, attempt, expected) in [
            ("ready", "", 0, (ErrorKind::Deadline, true)),
            ("cancelled", "cancelled", 0, (ErrorKind::Cancelled, false)),
            ("cancelled", "cancelled", 1, (ErrorKind::Cancelled, true)),
            ("failed", "lost", 1, (ErrorKind::Lost, true)),
            ("failed", "refused", 0, (ErrorKind::Refused, false)),
        ] {
            let job = Job {
                session_id: "s".into(),
                name: "n".into(),
                state: state.into(),
                outcome: outcome.into(),
                attempt,
                // An open job can carry the error from its last attempt.
                result: (state == "ready").then(Default::default),
                ..Job::default()
            };
            let status = job_to_response(job).unwrap_err().into_status();
            let found = (error_kind(&status).unwrap(), maybe_done(&status).unwrap());
            assert_eq!(found, expected, "{status}");
            assert_eq!(status.metadata().get(headers::JOB).unwrap(), "n@s");
        }
    }
}
