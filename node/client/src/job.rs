//! Jobs: tool calls that are written to their session first, and that any node runs later.

mod bulk;
mod ended_as;
mod filter;
mod id;
mod overview;
mod pauses;
mod request;
mod risks;
mod search;
mod status;
mod stream;

use std::time::Duration;

use snakepit_machine::wording::{join_hint, without_hint};
use snakepit_machine::{Event, Payload};
use snakepit_proto::session::jobs_client::JobsClient as Jobs;
use snakepit_proto::session::{
    AnswerJobRequest, CancelJobsRequest, CommitRequest, GetJobRequest, ListJobsRequest,
    RerunJobRequest, RetryJobRequest, RetryPlan, StepResult, StopJobRequest, ToolJobs,
};
use snakepit_proto::values::any_from_json;
use tokio::time::Instant;

pub use self::bulk::{BulkAction, BulkOrder};
pub use self::ended_as::EndedAs;
pub use self::filter::JobFilter;
pub use self::id::{JobId, JobState};
pub use self::overview::{Attention, JobTotals, Schedules, ToolTotal};
pub use self::pauses::Pauses;
pub use self::request::JobRequest;
use self::request::millis;
pub use self::risks::{
    RISKY_CHILD, WAITS_FOR_NEWER_WORKER, WAITS_FOR_REPEATABLE_CODE, describe_risks, refuses_retry,
    risky_retry_refusal,
};
pub use self::status::Job;
use crate::call::rpc;
use crate::error::Result;
use crate::{Client, ClientError, EventQuery, decode_event};

/// Maximum number of jobs that a node puts on a page.
const PAGE_MAX: u32 = 1_000;

/// Selects jobs. A job must match all given fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobQuery {
    /// Empty for all sessions that the caller may use.
    pub session: String,
    /// Names of states, or `open`; none for all. The node validates them.
    pub states: Vec<String>,
    /// Empty for all tools.
    pub tool: String,
    /// Only jobs that run on this node now; 0 for all jobs.
    pub node: u64,
    /// Conditions on the user, the name, the reason and the time.
    pub filter: JobFilter,
    /// Only cron jobs.
    pub only_cron: bool,
    /// Ask for the newest jobs first. [`JobPage::newest_first`] says whether the node has complied.
    pub newest_first: bool,
}

impl JobQuery {
    /// Selects all jobs in these states.
    pub fn in_states(states: &[JobState]) -> Self {
        Self {
            states: states.iter().copied().map(String::from).collect(),
            ..Self::default()
        }
    }

    /// Selects the open jobs of a session, or of all sessions if it is empty.
    pub fn open_in(session: &str) -> Self {
        Self {
            session: session.to_owned(),
            ..Self::in_states(&Job::OPEN)
        }
    }

    /// Selects the jobs that are running on a node, or on any node with 0.
    pub fn running_on(node: u64) -> Self {
        Self {
            node,
            ..Self::in_states(&[JobState::Running])
        }
    }
}

/// A part of a list of jobs: first the open ones, and then the ended ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobPage {
    /// The jobs, without their arguments, progress, results and attempts.
    pub jobs: Vec<Job>,
    /// Token of the next page; empty on the last page.
    pub next: String,
    /// The tools with open jobs. Only the first page of all sessions has them, if the caller may use all.
    pub tools: Vec<ToolJobs>,
    /// Whether the list is sorted by time instead of by id.
    pub newest_first: bool,
}

impl Client {
    /// Submit a job. When this returns, a majority has it on disk. Repeated attempts submit it only once.
    ///
    /// # Errors
    ///
    /// `AlreadyExists` if a different job has its name. `NotFound` if its session or its tool does not exist. After
    /// `Unknown`, it is safe to submit the job again with the name that the hint gives.
    pub async fn submit_job(&self, job: JobRequest) -> Result<JobId> {
        let session_id = job.session.clone();
        let submit = job.into_message()?;
        let name = submit.name.clone();
        let id = JobId::new(&name, &session_id);
        let request = CommitRequest {
            session_id,
            submits: vec![submit],
            ..CommitRequest::default()
        };
        match self.write(request, rpc!(Jobs::commit_jobs)).await {
            Ok(answer) => Ok(JobId::new(name, answer.value.session_id)),
            Err(ClientError::Unknown(text)) => {
                let hint = format!(
                    "the job may exist: check with `snakepit job show {id}`, or submit it again with the name {name}"
                );
                let text = join_hint(without_hint(&text), &hint);
                Err(ClientError::Unknown(text.into()))
            }
            Err(error) => Err(error),
        }
    }

    /// The state of a job, with its progress or its result.
    ///
    /// # Errors
    ///
    /// `NotFound` if the job is unknown, or no longer kept.
    pub async fn job_status(&self, id: &JobId) -> Result<Job> {
        self.get_job(get_request(id)).await
    }

    /// Like [`Self::job_status`], with the arguments, the options, the attempts and the steps of the job.
    pub async fn job_details(&self, id: &JobId) -> Result<Job> {
        let request = GetJobRequest {
            with_submit: true,
            with_history: true,
            with_steps: true,
            ..get_request(id)
        };
        self.get_job(request).await
    }

    /// If a retry has submitted a job, the position of the event that has ended the job before it.
    ///
    /// # Errors
    ///
    /// `Denied` if the caller may not read the log.
    pub async fn retried_position(&self, job: &Job) -> Result<Option<u64>> {
        let query = EventQuery::range(0, job.position).with_limit(1);
        let stored = self.newest_events(query).await?.0.pop();
        let event = stored.and_then(|stored| decode_event(&stored).ok());
        Ok(match event.map(|event| event.payload) {
            Some(Payload::JobSubmitted(submit)) if submit.retried > 0 => Some(submit.retried),
            _ => None,
        })
    }

    /// The starts of the attempts before a retry, newest first, given its [`Self::retried_position`]. Reads up to `events_max` events.
    pub async fn earlier_starts(&self, mut position: u64, events_max: usize) -> Result<Vec<Event>> {
        let mut starts = Vec::new();
        for _ in 0..events_max {
            let query = EventQuery::range(0, position).with_limit(1);
            let stored = self.newest_events(query).await?.0.pop();
            let Some(event) = stored.and_then(|stored| decode_event(&stored).ok()) else {
                break;
            };
            position = match &event.payload {
                Payload::JobSubmitted(submit) => submit.retried,
                payload => payload.previous_of_job().unwrap_or(0),
            };
            if matches!(event.payload, Payload::JobStarted(_)) {
                starts.push(event);
            }
            if position == 0 {
                break;
            }
        }
        Ok(starts)
    }

    /// Wait for the end of a job. After `limit`, or if it is blocked, this returns the open job. If a node dies or freezes,
    /// the client goes on with another one. [`Job::result`] has the result.
    ///
    /// # Errors
    ///
    /// As for [`Self::job_status`], and `Unavailable` if no node has answered for the timeout of the client.
    pub async fn wait_for_job(&self, id: &JobId, limit: Option<Duration>) -> Result<Job> {
        let started = Instant::now();
        // A node that waits must answer early enough, or it would look frozen.
        let step = self.options.attempt_timeout.min(self.options.timeout) / 2;
        let remaining = || limit.map_or(step, |limit| limit.saturating_sub(started.elapsed()));
        loop {
            let request = GetJobRequest {
                wait_ms: millis(remaining().min(step)),
                ..get_request(id)
            };
            let job = self.get_job(request).await?;
            if !job.is_open() || job.blocked || (limit.is_some() && remaining().is_zero()) {
                return Ok(job);
            }
        }
    }

    /// End a job. When this returns, its attempt can no longer write. Returns false if it had ended already.
    pub async fn cancel_job(&self, id: &JobId) -> Result<bool> {
        self.cancel_job_at(id, 0).await
    }

    /// Like [`Self::cancel_job`], for the job with this `position`. A later one with the same name is left alone.
    pub async fn cancel_job_at(&self, id: &JobId, position: u64) -> Result<bool> {
        let request = CancelJobsRequest {
            position,
            session_id: id.session.clone(),
            names: vec![id.name.clone()],
        };
        let answer = self.write(request, rpc!(Jobs::cancel_jobs)).await?;
        Ok(!answer.cancelled.is_empty())
    }

    /// Ask a running job to finish early, or cancel one that does not run. Returns false if it had ended already.
    pub async fn stop_job(&self, id: &JobId) -> Result<bool> {
        self.stop_job_at(id, 0).await
    }

    /// Like [`Self::stop_job`], for the job with this `position`. A later one with the same name is left alone.
    pub async fn stop_job_at(&self, id: &JobId, position: u64) -> Result<bool> {
        let request = StopJobRequest {
            session_id: id.session.clone(),
            name: id.name.clone(),
            position,
        };
        let answer = self.write(request, rpc!(Jobs::stop_job)).await?;
        Ok(answer.value.stopped)
    }

    /// Answer a workflow's question.
    ///
    /// # Errors
    ///
    /// `Refused` if the question is not open, and `Denied` if it is for other principals.
    pub async fn answer_job(
        &self,
        id: &JobId,
        question: u64,
        value: &serde_json::Value,
    ) -> Result<()> {
        let (value, binary_value) = any_from_json(value, None);
        let request = AnswerJobRequest {
            session_id: id.session.clone(),
            name: id.name.clone(),
            question,
            value: Some(StepResult {
                value: Some(value),
                binary_value,
            }),
        };
        self.write(request, rpc!(Jobs::answer_job)).await?;
        Ok(())
    }

    /// Submit a failed or cancelled job again. It keeps its id.
    ///
    /// # Errors
    ///
    /// `Refused` if the job is open or has succeeded, or if the retry is risky without `force`. Nodes of 0.10.0 don't check the
    /// risks, so call [`Self::plan_retry`] first. `Conflict` unless the job has this `position`; 0 accepts any.
    pub async fn retry_job_at(&self, id: &JobId, position: u64, force: bool) -> Result<()> {
        let request = RetryJobRequest {
            force,
            position,
            session_id: id.session.clone(),
            name: id.name.clone(),
        };
        self.write(request, rpc!(Jobs::retry_job)).await?;
        Ok(())
    }

    /// Rerun a workflow from the step with this name, or from the entry with this number. A `position` of 0 accepts any.
    ///
    /// # Errors
    ///
    /// `NotFound` if it has no such step. `Refused` if it is running, or if the rerun is risky without `force`.
    pub async fn rerun_job(
        &self,
        id: &JobId,
        position: u64,
        from_step: &str,
        force: bool,
    ) -> Result<()> {
        let request = RerunJobRequest {
            skip_risky: !force,
            force,
            ..rerun_request(id, position, from_step)
        };
        self.write(request, rpc!(Jobs::rerun_job)).await?;
        Ok(())
    }

    /// The dry run of [`Self::rerun_job`], or with an empty `from_step` of [`Self::retry_job_at`].
    pub async fn plan_retry(
        &self,
        id: &JobId,
        position: u64,
        from_step: &str,
    ) -> Result<RetryPlan> {
        let request = rerun_request(id, position, from_step);
        Ok(self.read(request, rpc!(Jobs::plan_retry)).await?.value)
    }

    /// One page of jobs; a `size` of 0 is the default of the node. A node searches a limited number of jobs, so a page
    /// before the last one can be short, or empty.
    pub async fn find_jobs(&self, query: &JobQuery, size: u32, token: &str) -> Result<JobPage> {
        let request = ListJobsRequest {
            session_id: query.session.clone(),
            states: query.states.clone(),
            tool: query.tool.clone(),
            node: query.node,
            user: query.filter.user.clone(),
            name: query.filter.name.clone(),
            reason: query.filter.reason.clone(),
            since_ms: query.filter.since_ms,
            until_ms: query.filter.until_ms,
            page_size: i32::try_from(size).unwrap_or(i32::MAX),
            page_token: token.to_owned(),
            with_submit: false,
            only_cron: query.only_cron,
            newest_first: query.newest_first,
        };
        let page = self.read(request, rpc!(Jobs::list_jobs)).await?.value;
        Ok(JobPage {
            jobs: page.jobs.into_iter().map(Job).collect(),
            next: page.next_page_token,
            tools: page.tools,
            newest_first: page.newest_first,
        })
    }

    /// The first `limit` jobs that match, from as many pages as this takes. A job that ends meanwhile can occur twice.
    pub async fn list_jobs(&self, query: &JobQuery, limit: usize) -> Result<Vec<Job>> {
        let (mut jobs, mut token) = (Vec::new(), String::new());
        while jobs.len() < limit {
            let size = u32::try_from(limit - jobs.len()).unwrap_or(u32::MAX);
            let page = self.find_jobs(query, size.min(PAGE_MAX), &token).await?;
            jobs.extend(page.jobs);
            token = page.next;
            if token.is_empty() {
                break;
            }
        }
        Ok(jobs)
    }

    /// A job, with the details that the request asks for.
    pub async fn get_job(&self, request: GetJobRequest) -> Result<Job> {
        Ok(Job(self.read(request, rpc!(Jobs::get_job)).await?.value))
    }
}

fn rerun_request(id: &JobId, position: u64, from_step: &str) -> RerunJobRequest {
    RerunJobRequest {
        skip_risky: false,
        force: false,
        session_id: id.session.clone(),
        name: id.name.clone(),
        position,
        from_step: from_step.to_owned(),
    }
}

fn get_request(id: &JobId) -> GetJobRequest {
    GetJobRequest {
        session_id: id.session.clone(),
        name: id.name.clone(),
        ..GetJobRequest::default()
    }
}
