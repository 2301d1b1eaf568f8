//! Runs a job again at a user's request, as `snakepit job retry` does. Automatic retries are decided in `runner::retry`.
//!
//! After a plain retry of a failed workflow, its worker finds the cut. The node appends the other cuts.

use std::sync::Arc;

use snakepit_client::risky_retry_refusal;
use snakepit_keys::Key;
use snakepit_machine::{
    Body, CancelWithChildren, CutJournal, ID_BYTES_MAX, JobPlace, JobRow, JobRows as _, JobState,
    Rejection, RejectionKind, Replace, SERIAL_GUESS, SubmitJob, UnblockJob, WorkflowRow,
    check_job_name, submit_digest,
};
use snakepit_proto::session::{RerunJobRequest, RetryPlan};
use snakepit_schedule::{cron, current_tool, is_scheduled};
use snakepit_storage::{StateStore, StateView};

use super::Jobs;
use super::first_submit::retry_marks;
use super::outline::{Outline, entry_at, journal_positions};
use super::read::submit_event_at;
use super::risks::CurrentTools;
use super::submit::{digest_with_caller, submit_command};
use crate::failure::{Failure, check_length};
use crate::replica::job_effects::JobEffect;
use crate::request::RequestContext;

/// What a retry would do.
struct Retry {
    /// The log index at which the job was read.
    index: u64,
    job: Arc<JobRow>,
    /// The cut that the node appends, if any. It still lacks `state` and `resubmit`.
    cut: Option<CutJournal>,
}

impl Retry {
    /// The entry that `from_step` stands for, or 0.
    fn first_dropped(&self) -> u32 {
        self.cut.as_ref().map_or(0, |cut| cut.start)
    }
}

impl Jobs {
    /// Retries a job. A resubmitted one acts on behalf of the caller, and its original submitter keeps access.
    pub(crate) async fn retry_job(
        &self,
        context: &RequestContext,
        request: &RerunJobRequest,
        tools: &dyn CurrentTools,
    ) -> Result<u64, Failure> {
        let (replica, session_id) = (&self.replica, &request.session_id);
        check_job_name(&request.name)?;
        // If the client has resent this request, its first attempt may reopen the job at any moment, which would make
        // this attempt fail. So look for a stored answer both before resubmitting and after a rejection.
        let (index, answer) = match replica.stored_answer(context, session_id).await? {
            Some(stored) => stored,
            None => match self.propose_retry(context, request, tools).await {
                Err(refusal @ Failure::Rejected(_)) => {
                    let stored = replica.stored_answer(context, session_id).await?;
                    stored.ok_or(refusal)?
                }
                result => return result,
            },
        };
        let effects = vec![JobEffect::retry(&request.name, request.position)];
        replica
            .check_job_effects(session_id, (&context.origin, &answer), effects)
            .await?;
        Ok(index)
    }

    /// The dry run of [`Self::retry_job`].
    pub(crate) async fn plan_retry(
        &self,
        context: &RequestContext,
        request: &RerunJobRequest,
        tools: &dyn CurrentTools,
    ) -> Result<(u64, RetryPlan), Failure> {
        check_job_name(&request.name)?;
        let retry = self.prepare_retry(context, request).await?;
        let mut plan = self.describe_retry(context, &retry, tools).await?;
        let children = self
            .child_retries(context, &retry.job, plan.from_entry, tools)
            .await?;
        plan.risks.splice(..0, children.risks);
        plan.children = children.jobs.iter().map(|child| child.id()).collect();
        Ok((retry.index, plan))
    }

    /// The plan of a retry, without the children that it includes.
    async fn describe_retry(
        &self,
        context: &RequestContext,
        retry: &Retry,
        tools: &dyn CurrentTools,
    ) -> Result<RetryPlan, Failure> {
        let mut plan = self
            .own_plan(context, &retry.job, retry.first_dropped(), tools)
            .await?;
        plan.risks
            .splice(..0, self.parent_risk(context, &retry.job).await);
        Ok(plan)
    }

    /// Fails if a retry is too risky. Returns the children to retry along with the job, each after its parent.
    async fn check_risks(
        &self,
        context: &RequestContext,
        retry: &Retry,
        force: bool,
        tools: &dyn CurrentTools,
    ) -> Result<Vec<Arc<JobRow>>, Failure> {
        let rows = self.replica.state.rows();
        // A workflow knows what it has done, and retries exactly the job that it names.
        if let Some(caller) = rows.job_of_call(&context.origin.call_id)?
            && rows.workflow_of(&caller)?.is_some()
        {
            return Ok(Vec::new());
        }
        let children = self
            .child_retries(context, &retry.job, retry.first_dropped(), tools)
            .await?;
        let mut risks = children.risks;
        if !force {
            // The state machine rejects the cut if the journal has grown since `prepare_retry`.
            risks.extend(self.describe_retry(context, retry, tools).await?.risks);
        }
        match risks.is_empty() {
            true => Ok(children.jobs),
            false => Err(Rejection::refused(risky_retry_refusal(&retry.job.id(), &risks)).into()),
        }
    }

    /// Resubmits children, the deepest first, so that no workflow resumes before its own children.
    async fn retry_children(
        &self,
        context: &RequestContext,
        children: &[Arc<JobRow>],
        tools: &dyn CurrentTools,
    ) -> Result<(), Failure> {
        for child in children.iter().rev() {
            let submit = self.resubmission(context, child, true, tools).await?;
            let body = Body::CommitJobs(submit_command(&child.session_id, vec![submit]));
            // The request's id belongs to the parent's retry.
            match self.replica.propose_without_id(context, body).await {
                // Another request has just retried it.
                Err(Failure::Rejected(it)) if it.kind == RejectionKind::Conflict => {}
                result => drop(result?),
            }
        }
        Ok(())
    }

    /// Fails unless the caller can retry the job in this way.
    async fn prepare_retry(
        &self,
        context: &RequestContext,
        request: &RerunJobRequest,
    ) -> Result<Retry, Failure> {
        let (replica, session_id) = (&self.replica, &request.session_id);
        check_length("from_step", &request.from_step, ID_BYTES_MAX)?;
        let (id, name) = (session_id.clone(), request.name.clone());
        let read = replica.read_session(context, session_id, move |state, _, _| {
            let job = state.with_view(|rows| rows.job(&id, &name))?;
            Ok(job.ok_or_else(|| Rejection::no_job(&id, &name))?)
        });
        let (index, job) = read.await?;
        // The caller will own the new job and be able to read its arguments, so they must already be allowed to.
        self.check_may_read_values(context, &job)?;
        if ![0, job.submitted].contains(&request.position) {
            return Err(submitted_again(&job).into());
        }
        let key = self.key_unless_erased(context, &job).await?;
        let (row, from_step) = (job.clone(), request.from_step.clone());
        let cut = replica
            .read_view(move |state, rows| find_cut(state, rows, &row, &from_step, key.as_deref()))
            .await?;
        if cut.is_none() {
            check_can_retry(&job)?;
        }
        Ok(Retry { index, job, cut })
    }

    async fn propose_retry(
        &self,
        context: &RequestContext,
        request: &RerunJobRequest,
        tools: &dyn CurrentTools,
    ) -> Result<u64, Failure> {
        let replica = &self.replica;
        let retry = self.prepare_retry(context, request).await?;
        let children = self
            .check_risks(context, &retry, request.force, tools)
            .await?;
        let Retry { job, cut, .. } = retry;
        let resubmit = match job.state().is_open() {
            true => None,
            false => Some(self.resubmission(context, &job, false, tools).await?),
        };
        self.retry_children(context, &children, tools).await?;
        let (index, _) = match (cut, resubmit) {
            (Some(cut), resubmit) => {
                let state =
                    format!("{{\"time_ms\":{}}}\n", self.now_ms(context).await?).into_bytes();
                let body = Body::CutJournal(CutJournal {
                    state,
                    resubmit,
                    ..cut
                });
                replica.propose(context, body).await?
            }
            (None, Some(resubmit)) => {
                let body = submit_command(&job.session_id, vec![resubmit]);
                replica.commit_jobs(context, body).await?
            }
            (None, None) => {
                let body = Body::UnblockJob(UnblockJob {
                    session_id: job.session_id.clone(),
                    name: job.name.clone(),
                });
                replica.propose_without_id(context, body).await?
            }
        };
        Ok(index)
    }

    /// The submit that repeats an ended job. It is due at once, but a child that ended or is retried with its parent
    /// keeps the rest of its delay.
    async fn resubmission(
        &self,
        context: &RequestContext,
        job: &JobRow,
        is_with_parent: bool,
        tools: &dyn CurrentTools,
    ) -> Result<SubmitJob, Failure> {
        let (replica, ended) = (&self.replica, job.clone());
        let read = replica.read_blocking(move |state| {
            let submitted = submit_event_at(state, ended.submitted)?;
            Ok((retry_marks(state, &ended, &submitted), submitted))
        });
        let (marks, submitted) = read.await?;
        let mut template = self.job_template(context, &job.session_id).await?;
        let principal = &context.origin.principal.name;
        let is_same_caller = template.user == job.user && *principal == job.principal.name;
        let digest = submit_digest(&submitted.digest);
        template.metadata.extend(marks);
        if job.serial && submitted.metadata.contains_key(SERIAL_GUESS) {
            template.metadata.insert(SERIAL_GUESS.into(), String::new());
        }
        // If a schedule's tool was renamed, its run would wait forever under the old name.
        let renamed_tool =
            current_tool(&replica.state.rows(), job)?.filter(|tool| tools.has_renamed(job, tool));
        let now_ms = self.now_ms(context).await?;
        let is_due_run = submitted.due_ms <= now_ms && is_scheduled(&replica.state.rows(), job)?;
        let reason = job.ending.as_ref().map(|ending| ending.reason.as_str());
        let keeps_delay = submitted.due_ms > now_ms
            && (is_with_parent || reason == Some(CancelWithChildren::CHILD_REASON));
        Ok(SubmitJob {
            name: submitted.name,
            replace: Replace::EndedAt(job.position),
            tool: renamed_tool.unwrap_or(submitted.tool),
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
                // A run has no arguments, so only its due time says what to process.
                "" if is_due_run || keeps_delay => submitted.due_ms,
                "" => 0,
                text => cron::next_run_ms(text, now_ms).map_err(Failure::Invalid)?,
            },
            cron: submitted.cron,
            when_ended: submitted.when_ended,
            ..template
        })
    }
}

/// The cut at `from_step`. Without one, only a suspended workflow with a step in backoff gets a cut, which drops nothing.
fn find_cut(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
    from_step: &str,
    key: Option<&Key>,
) -> Result<Option<CutJournal>, Failure> {
    let current = rows.job(&job.session_id, &job.name)?;
    if current.is_none_or(|current| current.submitted != job.submitted) {
        return Err(submitted_again(job).into());
    }
    let workflow = rows.workflow_of(job)?.unwrap_or_default();
    let mut cut = CutJournal {
        session_id: job.session_id.clone(),
        name: job.name.clone(),
        last_entry: workflow.last_entry,
        ..CutJournal::default()
    };
    if from_step.is_empty() {
        let is_suspended = matches!(job.place, JobPlace::Suspended { .. });
        return Ok((is_suspended && has_backoff(state, &workflow)?).then_some(cut));
    }
    let positions = journal_positions(state, rows, job)?;
    let outline = Outline::read(state, &positions, key)?;
    cut.start = outline.find(job, from_step)?;
    if job.state() == JobState::Running {
        return Err(Rejection::refused(format!(
            "job {} is running, so it cannot be rerun from a step; hint: wait until it waits or finishes, or cancel it first",
            job.id()
        ))
        .into());
    }
    if workflow.is_stop_delivered && outline.drops_stop(cut.start) {
        cut.dropped_stop = workflow.stop;
    }
    if job.state() == JobState::Succeeded {
        cut.last_entry = positions.last().copied().unwrap_or_default();
        cut.journal = positions;
    }
    Ok(Some(cut))
}

/// Whether a step waits for its next try. The retry of a wait has no outcome.
fn has_backoff(state: &StateStore, workflow: &WorkflowRow) -> Result<bool, Failure> {
    for position in workflow.retries.values() {
        if !entry_at(state, *position)?.outcome.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn submitted_again(job: &JobRow) -> Rejection {
    let message = format!(
        "job {} was submitted again meanwhile, so nothing was changed; hint: check its current state",
        job.id()
    );
    Rejection::new(RejectionKind::Conflict, message)
}

fn check_can_retry(job: &JobRow) -> Result<(), Rejection> {
    let (state, hint) = match job.state() {
        JobState::Failed | JobState::Cancelled => return Ok(()),
        _ if matches!(job.place, JobPlace::Blocked { .. }) => return Ok(()),
        JobState::Succeeded => ("has succeeded", "submit a new job"),
        _ if !job.cron.is_empty() => (
            "has not finished",
            "a cron job keeps no failed run; to retry runs, schedule a tool that submits each one as a job of its own, or declare the schedule in [tool.snakepit.schedules]",
        ),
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
