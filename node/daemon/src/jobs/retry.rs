//! Submits an ended job again.

use snakepit_machine::{
    Commit, CommitJobs, ISOLATION_SINCE, JobRow, JobRows as _, JobState, Rejection, RejectionKind,
    Replace, SERIAL_GUESS, SubmitJob, check_job_name, submit_digest,
};

use super::read::submitted_at;
use super::submit::digest_for;
use super::{Jobs, cron};
use crate::failure::Failure;
use crate::replica::RequestContext;
use crate::replica::job_effects::JobEffect;

impl Jobs {
    /// Submit a failed or cancelled job again, for the caller. Its submitter keeps access. Unless `position` is 0,
    /// it must be the job of this event.
    pub(crate) async fn retry_job(
        &self,
        context: &RequestContext,
        session_id: &str,
        name: &str,
        position: u64,
    ) -> Result<u64, Failure> {
        check_job_name(name)?;
        // An earlier attempt of the request may have opened the job, which refuses this one. It can do so at any moment.
        let (index, answer) = match self.replica.stored_answer(context, session_id).await? {
            Some(stored) => stored,
            None => match self.submit_again(context, session_id, name, position).await {
                Err(refusal @ Failure::Rejected(_)) => self
                    .replica
                    .stored_answer(context, session_id)
                    .await?
                    .ok_or(refusal)?,
                result => return result,
            },
        };
        let effects = vec![JobEffect::retry(name, position)];
        self.replica
            .check_job_effects(session_id, (&context.origin, &answer), effects)
            .await?;
        Ok(index)
    }

    async fn submit_again(
        &self,
        context: &RequestContext,
        session_id: &str,
        name: &str,
        position: u64,
    ) -> Result<u64, Failure> {
        let (id, name) = (session_id.to_owned(), name.to_owned());
        let read = self
            .replica
            .read_session(context, session_id, move |state, _, _| {
                let job = state.with_view(|rows| rows.job(&id, &name))?;
                let job = job.ok_or_else(|| Rejection::no_job(&id, &name))?;
                Ok((submitted_at(state, job.submitted)?, job))
            });
        let (_, (submitted, job)) = read.await?;
        // The new job is the caller's, who can then see its arguments.
        self.check_sees_values(context, &job)?;
        if ![0, job.submitted].contains(&position) {
            return Err(Rejection::new(RejectionKind::Conflict, format!(
                "job {} was submitted again meanwhile, so nothing was changed; hint: check its current state",
                job.id()
            ))
            .into());
        }
        check_can_retry(&job)?;
        let (mut common, principal) = (
            self.common_fields(context, session_id).await?,
            &context.origin.principal.name,
        );
        let is_same_caller = common.user == job.user && *principal == job.principal.name;
        let digest = submit_digest(&submitted.digest);
        if job.serial && submitted.metadata.contains_key(SERIAL_GUESS) {
            common
                .metadata
                .insert(SERIAL_GUESS.to_owned(), String::new());
        }
        let again = SubmitJob {
            name: submitted.name,
            replace: Replace::EndedAt(job.position),
            tool: submitted.tool,
            pool: submitted.pool,
            key: submitted.key,
            arguments: submitted.arguments,
            digest: match job.cron.is_empty() || is_same_caller {
                true => digest.to_vec(),
                false => digest_for(digest, &common.user, principal),
            },
            options: job.options,
            serial: job.serial,
            without_session: job.without_session,
            start_ms: match job.cron.as_str() {
                "" => 0,
                text => cron::next_ms(text, self.now_ms(context).await?)?,
            },
            cron: submitted.cron,
            // Earlier versions would refuse the retry if one of these jobs is no longer stored.
            when_ended: match self.replica.machine_version() {
                ISOLATION_SINCE.. => submitted.when_ended,
                _ => Vec::new(),
            },
            ..common
        };
        let body = CommitJobs {
            commit: Commit {
                session_id: session_id.to_owned(),
                ..Commit::default()
            },
            submit: vec![again],
            end: None,
        };
        Ok(self.replica.commit_jobs(context, body).await?.0)
    }
}

fn check_can_retry(job: &JobRow) -> Result<(), Rejection> {
    let (state, hint) = match job.state() {
        JobState::Failed | JobState::Cancelled => return Ok(()),
        JobState::Succeeded => ("has succeeded", "submit a new job"),
        _ => (
            "has not finished",
            "wait for it to finish, or cancel it first",
        ),
    };
    Err(Rejection::refused(format!(
        "job {} {state}, so it cannot be retried; hint: {hint}",
        job.id()
    )))
}
