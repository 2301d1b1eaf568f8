//! Ends open jobs: single ones, or all before their session is deleted.

use std::io;

use snakepit_machine::wording::without_hint;
use snakepit_machine::{
    Answer, Body, DeleteSession, JOBS_STOPPED_MAX, JobPlace, JobRows as _, Origin, Rejection,
    RejectionKind, StopJobs, StopOutcome, StoppedJob, check_job_name,
};
use snakepit_raft::Consistency;

use super::Jobs;
use super::read::check_has_session;
use crate::failure::{Failure, request_id_reused};
use crate::replica::RequestContext;
use crate::replica::job_effects::id_reused;

/// Maximum number of jobs that one request names.
const NAMES_MAX: usize = 100;

impl Jobs {
    /// Cancel jobs, or request their stop; unless `submitted` is 0, only the one of this event. Returns the names of those that were open.
    pub(crate) async fn cancel_jobs(
        &self,
        context: &RequestContext,
        session_id: &str,
        names: Vec<String>,
        submitted: u64,
        outcome: StopOutcome,
    ) -> Result<(u64, Vec<String>), Failure> {
        if !(1..=NAMES_MAX).contains(&names.len()) {
            return Err(Failure::Invalid(format!(
                "the request names {} jobs; hint: specify 1 to {NAMES_MAX}",
                names.len()
            )));
        }
        names.iter().try_for_each(|name| check_job_name(name))?;
        // The state machine skips unknown jobs, but a wrong name must not look like a job that has ended.
        let barrier = self
            .replica
            .group
            .barrier(Consistency::Linearizable, context.deadline);
        let (id, now_ms) = (session_id.to_owned(), barrier.await?.time_ms);
        let asked = names.clone();
        let known = self.replica.read_blocking(move |state| {
            Ok(state.with_view(|rows| {
                for name in &names {
                    check_has_session(rows, &id, name, now_ms)?;
                    rows.job(&id, name)?
                        .ok_or_else(|| Rejection::no_job(&id, name))?;
                }
                Ok::<_, Failure>(())
            }))
        });
        let what = match outcome {
            StopOutcome::Requested => "stopped",
            _ => "cancelled",
        };
        let reason = match context.origin.principal.name.as_str() {
            "" => format!("it was {what}"),
            name => format!("it was {what} by {name}"),
        };
        if let Err(unknown) = known.await? {
            // An earlier attempt of the request may have found the job.
            self.replica
                .stored_answer(context, session_id)
                .await?
                .ok_or(unknown)?;
        }
        let body = Body::StopJobs(StopJobs {
            outcome,
            ..cancellation(session_id, asked.clone(), submitted, reason)
        });
        match self.replica.propose(context, body).await? {
            (index, Answer::JobsStopped { names }) => {
                match names.iter().find(|name| !asked.contains(name)) {
                    Some(other) => Err(id_reused(other)),
                    None => Ok((index, names)),
                }
            }
            _ => Err(request_id_reused()),
        }
    }

    /// Delete a session. If only its open jobs prevent this, they are cancelled first.
    pub(crate) async fn delete_session(
        &self,
        context: &RequestContext,
        body: DeleteSession,
    ) -> Result<(u64, Answer), Failure> {
        let mut has_cancelled = false;
        let failure = loop {
            match self
                .replica
                .propose(context, Body::DeleteSession(body.clone()))
                .await
            {
                Err(Failure::Rejected(rejection)) if rejection.kind == RejectionKind::Conflict => {}
                Err(failure) if has_cancelled => break failure,
                result => return result,
            }
            has_cancelled = true;
            if let Err(failure) = Box::pin(self.cancel_all(context, &body.session_id)).await {
                break failure;
            }
        };
        Err(failure.partly_done(|message| {
            format!(
                "{}; jobs of session {} may have been cancelled already; hint: delete the session again",
                without_hint(message),
                body.session_id
            )
        }))
    }

    /// Cancel the open jobs of a session, a batch at a time. The deadline of the request limits this.
    async fn cancel_all(&self, context: &RequestContext, session_id: &str) -> Result<(), Failure> {
        let barrier = self
            .replica
            .group
            .barrier(Consistency::Linearizable, context.deadline);
        barrier.await?;
        // The caller's id belongs to the deletion.
        let origin = Origin {
            request_id: String::new(),
            is_repeat: false,
            ..(*context.origin).clone()
        };
        // Jobs that wait for others go first. Otherwise, they would start when those are cancelled.
        for only_dependents in [true, false] {
            let mut after = String::new();
            loop {
                let names = self.open_names(session_id, after, only_dependents).await?;
                let Some(last) = names.last().cloned() else {
                    break;
                };
                let body = cancellation(session_id, names, 0, "its session was deleted".into());
                self.replica
                    .propose_with_origin(context, origin.clone(), Body::StopJobs(body))
                    .await?;
                after = last;
            }
        }
        Ok(())
    }

    /// The names of the next open jobs, as many as one command can stop.
    async fn open_names(
        &self,
        session_id: &str,
        after: String,
        only_dependents: bool,
    ) -> Result<Vec<String>, Failure> {
        let id = session_id.to_owned();
        let read = self.replica.read_blocking(move |state| {
            state.with_view(|rows| {
                let mut names = Vec::new();
                for job in rows.open_jobs(Some(&id), Some((&id, &after)))? {
                    let job = job?;
                    if !only_dependents
                        || matches!(job.place, JobPlace::Awaiting { .. } | JobPlace::Line)
                    {
                        names.push(job.name.clone());
                    }
                    if names.len() == JOBS_STOPPED_MAX {
                        break;
                    }
                }
                io::Result::Ok(names)
            })
        });
        read.await
    }
}

fn cancellation(session_id: &str, names: Vec<String>, submitted: u64, reason: String) -> StopJobs {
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
