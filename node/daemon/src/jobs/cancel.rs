//! Cancels and stops open jobs, either by name or, before a session is deleted, all of its jobs. An unknown name is an
//! error rather than a no-op.

use std::sync::Arc;

use snakepit_machine::wording::without_hint;
use snakepit_machine::{
    Answer, Body, CHILDREN_STOPPED_MAX, CancelWithChildren, DeleteSession, JOBS_STOPPED_MAX,
    JobPlace, JobRow, JobRows as _, JobState, Origin, Rejection, RejectionKind, StopJobs,
    StopOutcome, StoppedJob, check_job_name,
};

use super::Jobs;
use super::awaited_children::IsWorkflow;
use super::read::live_session;
use crate::failure::{Failure, request_id_reused};
use crate::replica::job_effects::job_request_mismatch_error;
use crate::request::RequestContext;

/// Maximum number of jobs that one request can name.
const NAMES_MAX: usize = 100;

impl Jobs {
    /// Cancels jobs, or asks them to stop. A nonzero `submitted` only matches the job submitted at that event position.
    /// Returns the log index and the names of the jobs that were still open.
    pub(crate) async fn cancel_jobs(
        &self,
        context: &RequestContext,
        session_id: &str,
        names: Vec<String>,
        submitted: u64,
        outcome: StopOutcome,
        is_workflow: IsWorkflow<'_>,
    ) -> Result<(u64, Vec<String>), Failure> {
        if !(1..=NAMES_MAX).contains(&names.len()) {
            return Err(Failure::Invalid(format!(
                "the request names {} jobs; hint: specify 1 to {NAMES_MAX}",
                names.len()
            )));
        }
        names.iter().try_for_each(|name| check_job_name(name))?;
        // The state machine ignores unknown jobs, so check here: a typo must not look like a job that already finished.
        let now_ms = self.replica.catch_up_for(context).await?.time_ms;
        let (id, requested_names) = (session_id.to_owned(), names.clone());
        let existence_check = self.replica.read_view(move |_, rows| {
            for name in &names {
                live_session(rows, &id, name, now_ms)?;
                rows.job(&id, name)?
                    .ok_or_else(|| Rejection::no_job(&id, name))?;
            }
            Ok(())
        });
        let what = match outcome {
            StopOutcome::Requested => "stopped",
            _ => "cancelled",
        };
        let reason = match context.origin.principal.name.as_str() {
            "" => format!("it was {what}"),
            name => format!("it was {what} by {name}"),
        };
        if let Err(not_found) = existence_check.await {
            // If this is a retry, the job may have existed when the original request ran.
            let earlier_answer = self.replica.stored_answer(context, session_id).await?;
            earlier_answer.ok_or(not_found)?;
        }
        let body = StopJobs {
            outcome,
            ..cancel_command(session_id, requested_names.clone(), submitted, reason)
        };
        let answer = match outcome {
            StopOutcome::Cancelled => {
                let origin = (*context.origin).clone();
                Box::pin(self.propose_cancel(context, origin, body, is_workflow)).await?
            }
            _ => self.replica.propose(context, Body::StopJobs(body)).await?,
        };
        match answer {
            (index, Answer::JobsStopped { names }) => {
                match names.iter().find(|name| !requested_names.contains(name)) {
                    Some(unrequested_name) => Err(job_request_mismatch_error(unrequested_name)),
                    None => Ok((index, names)),
                }
            }
            _ => Err(request_id_reused()),
        }
    }

    /// Cancels jobs together with the children that they await.
    async fn propose_cancel(
        &self,
        context: &RequestContext,
        origin: Origin,
        cancel: StopJobs,
        is_workflow: IsWorkflow<'_>,
    ) -> Result<(u64, Answer), Failure> {
        let replica = &self.replica;
        let workflows = self.workflows_in(&cancel, JobState::is_open).await?;
        let mut children = self.awaited_children(&workflows, is_workflow).await?;
        let mut rest = children.split_off(children.len().min(CHILDREN_STOPPED_MAX));
        let command = |cancel, children: Vec<_>| match children.is_empty() {
            true => Body::StopJobs(cancel),
            false => Body::CancelWithChildren(CancelWithChildren { cancel, children }),
        };
        let body = command(cancel.clone(), children);
        let (index, answer) = replica.propose_with_origin(context, origin, body).await?;

        // A workflow may have begun to await other children between the search and its end.
        let mut ended = cancel;
        if let Answer::JobsStopped { names } = &answer {
            ended.jobs.retain(|job| names.contains(&job.name));
        }
        replica.wait_until_applied(context, index).await?;
        let is_cancelled = |state| state == JobState::Cancelled;
        let workflows = self.workflows_in(&ended, is_cancelled).await?;
        rest.extend(self.awaited_children(&workflows, is_workflow).await?);
        ended.jobs.clear();
        for children in rest.chunks(CHILDREN_STOPPED_MAX) {
            let origin = Origin {
                principal: context.origin.principal.clone(),
                node: context.origin.node,
                ..Origin::default()
            };
            let body = command(ended.clone(), children.to_vec());
            replica.propose_with_origin(context, origin, body).await?;
        }
        Ok((index, answer))
    }

    /// The jobs of a command that have a journal, and are in such a state.
    async fn workflows_in(
        &self,
        command: &StopJobs,
        has_state: fn(JobState) -> bool,
    ) -> Result<Vec<Arc<JobRow>>, Failure> {
        let command = command.clone();
        let read = self.replica.read_view(move |_, rows| {
            let mut workflows = Vec::new();
            for entry in &command.jobs {
                if let Some(job) = rows.job(&command.session_id, &entry.name)?
                    && [0, job.submitted].contains(&entry.submitted)
                    && has_state(job.state())
                    && rows.workflow_of(&job)?.is_some()
                {
                    workflows.push(job);
                }
            }
            Ok(workflows)
        });
        read.await
    }

    /// Deletes a session. If open jobs block the deletion, cancels them and tries again.
    pub(super) async fn delete_session(
        &self,
        context: &RequestContext,
        body: DeleteSession,
        is_workflow: IsWorkflow<'_>,
    ) -> Result<(u64, Answer), Failure> {
        let mut has_cancelled = false;
        let failure = loop {
            let delete = Body::DeleteSession(body.clone());
            match self.replica.propose(context, delete).await {
                Err(Failure::Rejected(rejection)) if rejection.kind == RejectionKind::Conflict => {}
                Err(failure) if has_cancelled => break failure,
                result => return result,
            }
            has_cancelled = true;
            if let Err(failure) =
                Box::pin(self.cancel_all(context, &body.session_id, is_workflow)).await
            {
                break failure;
            }
        };
        Err(failure.mark_partly_done(|message| {
            format!(
                "{}; jobs of session {} may have been cancelled already; hint: delete the session again",
                without_hint(message),
                body.session_id
            )
        }))
    }

    /// Cancels a session's open jobs in batches, within the request's deadline.
    pub(super) async fn cancel_all(
        &self,
        context: &RequestContext,
        session_id: &str,
        is_workflow: IsWorkflow<'_>,
    ) -> Result<(), Failure> {
        self.replica.catch_up_for(context).await?;
        // The client's request id is reserved for the deletion.
        let origin = Origin {
            request_id: String::new(),
            is_repeat: false,
            ..(*context.origin).clone()
        };
        // Cancel dependent jobs first. Otherwise, cancelling their dependencies would start them.
        for only_dependents in [true, false] {
            let mut after = String::new();
            loop {
                let names = self
                    .open_job_names(session_id, after, only_dependents)
                    .await?;
                let Some(last) = names.last().cloned() else {
                    break;
                };
                let body = cancel_command(session_id, names, 0, "its session was deleted".into());
                self.propose_cancel(context, origin.clone(), body, is_workflow)
                    .await?;
                after = last;
            }
        }
        Ok(())
    }

    /// Returns the next batch of open job names after `after`, as many as one command can stop.
    async fn open_job_names(
        &self,
        session_id: &str,
        after: String,
        only_dependents: bool,
    ) -> Result<Vec<String>, Failure> {
        let id = session_id.to_owned();
        let read = self.replica.read_view(move |_, rows| {
            let mut names = Vec::new();
            for job in rows.open_jobs(Some(&id), Some((&id, &after)))? {
                let job = job?;
                // `JobPlace::Line` means that a serial job is queued behind an earlier one.
                let is_dependent = matches!(
                    job.place,
                    JobPlace::Awaiting { .. } | JobPlace::Line | JobPlace::Suspended { .. }
                );
                if !only_dependents || is_dependent {
                    names.push(job.name.clone());
                }
                if names.len() == JOBS_STOPPED_MAX {
                    break;
                }
            }
            Ok(names)
        });
        read.await
    }
}

fn cancel_command(
    session_id: &str,
    names: Vec<String>,
    submitted: u64,
    reason: String,
) -> StopJobs {
    let job = |name| StoppedJob {
        name,
        submitted,
        ..StoppedJob::default()
    };
    StopJobs {
        session_id: session_id.to_owned(),
        jobs: names.into_iter().map(job).collect(),
        outcome: StopOutcome::Cancelled,
        reason,
        term: 0,
    }
}
