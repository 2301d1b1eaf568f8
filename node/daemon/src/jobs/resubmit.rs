//! Submits a failed or cancelled job again at a user's request, as `snakepit job retry` does. Automatic retries are
//! decided in `runner::retry`.

use snakepit_machine::{
    Body, ISOLATION_SINCE, JobPlace, JobRow, JobRows as _, JobState, Rejection, RejectionKind,
    Replace, SERIAL_GUESS, SubmitJob, UnblockJob, check_job_name, submit_digest,
};

use super::read::submit_event_at;
use super::submit::{digest_with_caller, submit_command};
use super::{Jobs, cron};
use crate::failure::Failure;
use crate::replica::job_effects::JobEffect;
use crate::request::RequestContext;

impl Jobs {
    /// Resubmits a job on behalf of the caller. The original submitter keeps access. If `position` is nonzero, it must
    /// match the position of the job's submit event.
    pub(crate) async fn retry_job(
        &self,
        context: &RequestContext,
        session_id: &str,
        name: &str,
        position: u64,
    ) -> Result<u64, Failure> {
        let replica = &self.replica;
        check_job_name(name)?;
        // If the client has resent this request, its first attempt may reopen the job at any moment, which would make
        // this attempt fail. So look for a stored answer both before resubmitting and after a rejection.
        let (index, answer) = match replica.stored_answer(context, session_id).await? {
            Some(stored) => stored,
            None => match self.resubmit(context, session_id, name, position).await {
                Err(refusal @ Failure::Rejected(_)) => {
                    let stored = replica.stored_answer(context, session_id).await?;
                    stored.ok_or(refusal)?
                }
                result => return result,
            },
        };
        let effects = vec![JobEffect::retry(name, position)];
        replica
            .check_job_effects(session_id, (&context.origin, &answer), effects)
            .await?;
        Ok(index)
    }

    async fn resubmit(
        &self,
        context: &RequestContext,
        session_id: &str,
        name: &str,
        position: u64,
    ) -> Result<u64, Failure> {
        let replica = &self.replica;
        let (id, name) = (session_id.to_owned(), name.to_owned());
        let read = replica.read_session(context, session_id, move |state, _, _| {
            let job = state.with_view(|rows| rows.job(&id, &name))?;
            let job = job.ok_or_else(|| Rejection::no_job(&id, &name))?;
            Ok((submit_event_at(state, job.submitted)?, job))
        });
        let (_, (submitted, job)) = read.await?;
        // The caller will own the new job and be able to read its arguments, so they must already be allowed to.
        self.check_may_read_values(context, &job)?;
        if ![0, job.submitted].contains(&position) {
            return Err(Rejection::new(RejectionKind::Conflict, format!(
                "job {} was submitted again meanwhile, so nothing was changed; hint: check its current state",
                job.id()
            ))
            .into());
        }
        if matches!(job.place, JobPlace::Blocked { .. }) {
            let body = Body::UnblockJob(UnblockJob {
                session_id: job.session_id.clone(),
                name: job.name.clone(),
            });
            return Ok(replica.propose_without_id(context, body).await?.0);
        }
        check_can_retry(&job)?;
        let mut template = self.job_template(context, session_id).await?;
        let principal = &context.origin.principal.name;
        let is_same_caller = template.user == job.user && *principal == job.principal.name;
        let digest = submit_digest(&submitted.digest);
        if job.serial && submitted.metadata.contains_key(SERIAL_GUESS) {
            template.metadata.insert(SERIAL_GUESS.into(), String::new());
        }
        let resubmitted = SubmitJob {
            name: submitted.name,
            replace: Replace::EndedAt(job.position),
            tool: submitted.tool,
            pool: submitted.pool,
            key: submitted.key,
            arguments: submitted.arguments,
            digest: match job.cron.is_empty() || is_same_caller {
                true => digest.to_vec(),
                false => digest_with_caller(digest, &template.user, principal),
            },
            options: job.options,
            serial: job.serial,
            without_session: job.without_session,
            start_ms: match job.cron.as_str() {
                "" => 0,
                text => cron::next_run_ms(text, self.now_ms(context).await?)?,
            },
            cron: submitted.cron,
            // Older state machine versions reject the retry if one of these dependencies has been pruned.
            when_ended: match replica.machine_version() {
                ISOLATION_SINCE.. => submitted.when_ended,
                _ => Vec::new(),
            },
            ..template
        };
        let body = submit_command(session_id, vec![resubmitted]);
        Ok(replica.commit_jobs(context, body).await?.0)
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
