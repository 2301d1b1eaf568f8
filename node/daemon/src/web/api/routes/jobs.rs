//! Routes that read, follow, answer, stop, cancel and retry jobs.

use std::collections::BTreeMap;

use axum::Json;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use snakepit_client::JobId;
use snakepit_machine::JobState;
use snakepit_proto::session::{
    self, AnswerJobRequest, CancelJobsRequest, GetJobRequest, RerunJobRequest, StepResult,
    StopJobRequest,
};

use super::calls::CallResult;
use super::retry_plans::{RetryPlan, is_forced};
use super::submits::{Submitted, accepted};
use super::{Accepted, Caller, Event, Events, Problem, Result, Time, Value, non_default, parse_id};
use crate::failure::{ErrorKind, unavailable};
use crate::jobs::{JobExt as _, get_job_request, job_to_response, parse_job_id};
use crate::services::{jobs, workflows};
use crate::web::api::input::Body;
use crate::web::client::jobs_method;

/// How often to poll a running job's progress, and a waiting job's state. A job's end is noticed immediately.
const RUNNING_POLL_MS: u64 = 250;
const WAITING_POLL_MS: u64 = 1_000;
/// If one poll takes longer than this, the client is sent to another node.
const POLL_TIMEOUT_MS: u32 = 5_000;

/// A job id: `NAME@SESSION`.
#[derive(Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub(super) struct JobIdParam(#[schemars(with = "String")] pub(super) JobId);

impl TryFrom<String> for JobIdParam {
    type Error = &'static str;

    fn try_from(id: String) -> Result<Self, Self::Error> {
        let id = parse_job_id(&id).filter(|id| !id.session.is_empty());
        id.map(Self).ok_or("it must have the form NAME@SESSION")
    }
}

impl JobIdParam {
    async fn read(&self, caller: &Caller, wait_ms: u64, with_submit: bool) -> Result<session::Job> {
        let request = GetJobRequest {
            wait_ms,
            with_submit,
            ..get_job_request(&self.0)
        };
        caller.read(request, jobs::get_job).await
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JobQuery {
    id: JobIdParam,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Job {
    id: String,
    tool: String,
    #[schemars(extend("enum" = ["waiting", "ready", "running", "succeeded", "failed", "cancelled"]))]
    state: String,
    /// Why the job is not running yet, or why it failed or was cancelled.
    reason: Option<String>,
    /// A finished job has either a result or an error. Listings include neither.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
    /// The latest value yielded by the running attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<Value>,
    principal: String,
    /// Number of the latest attempt; 0 before the first one.
    attempt: u32,
    node: Option<u64>,
    cron: Option<String>,
    submitted_at: Option<Time>,
    due_at: Option<Time>,
    started_at: Option<Time>,
    ended_at: Option<Time>,
    /// Whether the job was asked to stop while it was running.
    stopped: bool,
    /// Log position of the submit. Sort by it to get the order in which jobs were submitted.
    position: u64,
    /// Id of the latest attempt. The changes that it makes have this as the `call_id` of their author.
    call_id: Option<String>,
    /// Included in watches and on request, if you may see them.
    #[serde(skip_serializing_if = "Option::is_none")]
    arguments: Option<BTreeMap<String, Value>>,
    /// True for a waiting workflow that can't go on safely; `reason` says why.
    #[serde(skip_serializing_if = "Option::is_none")]
    blocked: Option<bool>,
    /// A workflow's open questions. Listings include them with `state=asking`.
    #[serde(skip_serializing_if = "Option::is_none")]
    questions: Option<Vec<Question>>,
}

#[derive(Serialize, JsonSchema)]
struct Question {
    id: u64,
    value: Value,
    /// Globs for the principals who may answer.
    by: Vec<String>,
    deadline: Option<Time>,
}

fn question(question: &session::Question) -> Result<Question> {
    let StepResult {
        value,
        binary_value,
    } = question.value.clone().unwrap_or_default();
    Ok(Question {
        id: question.id,
        value: Value::from_tool_value(value.as_ref(), &binary_value)?,
        by: question.by.clone(),
        deadline: Time::from_ms(question.deadline_ms),
    })
}

fn arguments(submit: &session::Submit) -> Result<BTreeMap<String, Value>> {
    let mut arguments = BTreeMap::new();
    for (name, value) in &submit.parameters {
        let payload = submit.binary_parameters.get(name);
        let value = Value::from_tool_value(Some(value), payload.map_or(&[], |bytes| bytes))?;
        arguments.insert(name.clone(), value);
    }
    Ok(arguments)
}

impl Job {
    pub(super) fn without_values(job: &session::Job) -> Self {
        let submit = job.submit.as_ref().filter(|_| job.refusal.is_empty());
        Self {
            id: job.id().to_string(),
            tool: job.tool.clone(),
            state: job.state.clone(),
            reason: non_default(job.reason.clone()),
            result: None,
            error: None,
            progress: None,
            principal: job.principal.clone(),
            attempt: job.attempt,
            node: non_default(job.node),
            cron: non_default(job.cron.clone()),
            submitted_at: Time::from_ms(job.submitted_ms),
            due_at: Time::from_ms(job.due_ms),
            started_at: Time::from_ms(job.started_ms),
            ended_at: Time::from_ms(job.ended_ms),
            stopped: job.stopped,
            position: job.position,
            call_id: non_default(job.call_id.clone()),
            arguments: submit.and_then(|submit| arguments(submit).ok()),
            blocked: non_default(job.blocked),
            questions: (!job.questions.is_empty())
                .then(|| job.questions.iter().flat_map(question).collect()),
        }
    }

    pub(super) fn with_values(job: session::Job) -> Self {
        let mut output = Self::without_values(&job);
        if job.is_open() {
            let progress = job
                .progress
                .map(|value| Value::from_tool_value(Some(&value), &job.binary_progress));
            output.progress = progress.and_then(Result::ok);
            return output;
        }
        let response = job_to_response(job).map_err(Problem::from);
        match response.and_then(CallResult::try_from) {
            Ok(call) => output.result = Some(call.result),
            Err(problem) => output.error = Some(problem),
        }
        output
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GetQuery {
    id: JobIdParam,
    /// How long to wait for the job to finish. The node responds within 30 s regardless, so check the state.
    #[serde(default)]
    wait_ms: u64,
    /// Include the job's arguments.
    #[serde(default)]
    arguments: bool,
}

pub(super) async fn get(caller: Caller, query: GetQuery, (): ()) -> Result<Json<Job>> {
    let job = query.id.read(&caller, query.wait_ms, query.arguments);
    Ok(Json(Job::with_values(job.await?)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct FollowQuery {
    id: JobIdParam,
    /// For a browser's `EventSource`: report temporary errors as a `problem` event with status 200, so that it reconnects, and respond with 204 once it has seen `end`, so that it stops.
    #[serde(default)]
    event_source: bool,
}

/// Streams a job's state. Every message carries the whole state, so a resumed stream simply starts with the current
/// one. Event ids include the log position of the job's submit, to detect a new job with the same name.
pub(super) async fn follow(
    mut caller: Caller,
    FollowQuery { id, event_source }: FollowQuery,
    (): (),
) -> Result<Events<Job>> {
    let last = caller.last_event_id(None)?;
    let last = last.as_deref().map(parse_id::<u32>).transpose()?;
    let first = id.read(&caller, 0, false).await?;
    if let Some((position, _)) = last {
        check_same_job(&first, position)?;
    }
    caller.client.set_timeout(POLL_TIMEOUT_MS);
    let state = (caller, id, first.clone());
    let later_states = stream::try_unfold(state, |(caller, id, last)| async move {
        let next = next_state(&caller, &id, &last).await?;
        Ok::<_, Problem>(next.map(|job| (job.clone(), (caller, id, job))))
    });
    let events = stream::iter([Ok(first)]).chain(later_states).map_ok(|job| {
        let id = format!("{}.{}", job.position, job.attempt);
        Event::message(Some(id), &Job::with_values(job))
    });
    Ok(Events::for_read(events.boxed(), event_source))
}

/// Waits for the job to change. Returns `None` once it has finished.
async fn next_state(
    caller: &Caller,
    id: &JobIdParam,
    last: &session::Job,
) -> Result<Option<session::Job>> {
    let wait_ms = match last.is_in(JobState::Waiting) {
        true => WAITING_POLL_MS,
        false => RUNNING_POLL_MS,
    };
    while last.is_open() {
        let job = match id.read(caller, wait_ms, false).await {
            Err(problem) if problem.0.kind == ErrorKind::Deadline.as_str() => {
                return Err(unavailable("this node has no contact with a leader").into());
            }
            job => job?,
        };
        check_same_job(&job, last.position)?;
        if job != *last {
            return Ok(Some(job));
        }
    }
    Ok(None)
}

fn check_same_job(job: &session::Job, position: u64) -> Result<()> {
    let message = "the job has finished, and a new job was submitted under its name; hint: follow the new job without \
        Last-Event-ID";
    match job.position == position {
        true => Ok(()),
        false => Err(Problem::conflict(message)),
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct JobCancelled {
    /// False if the job had already finished.
    cancelled: bool,
}

pub(super) async fn cancel(caller: Caller, query: JobQuery, (): ()) -> Result<Json<JobCancelled>> {
    let JobIdParam(id) = query.id;
    let request = CancelJobsRequest {
        session_id: id.session.clone(),
        names: vec![id.name],
        position: 0,
    };
    let response = caller.write(&id.session, request, jobs::cancel_jobs);
    let cancelled = !response.await?.cancelled.is_empty();
    Ok(Json(JobCancelled { cancelled }))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct JobStopped {
    /// False if the job had already finished.
    stopped: bool,
}

pub(super) async fn stop(caller: Caller, query: JobQuery, (): ()) -> Result<Json<JobStopped>> {
    let JobIdParam(id) = query.id;
    let request = StopJobRequest {
        session_id: id.session.clone(),
        name: id.name,
        position: 0,
    };
    let response = caller.write(&id.session, request, jobs::stop_job);
    let stopped = response.await?.stopped;
    Ok(Json(JobStopped { stopped }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Answer {
    /// The id of the question.
    question: u64,
    /// Only `true` approves.
    value: Value,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct JobAnswered {
    question: u64,
}

pub(super) async fn answer(
    caller: Caller,
    query: JobQuery,
    Body(answer): Body<Answer>,
) -> Result<Json<JobAnswered>> {
    let JobIdParam(id) = query.id;
    let (value, binary_value) = answer.value.to_proto();
    let request = AnswerJobRequest {
        session_id: id.session.clone(),
        name: id.name,
        question: answer.question,
        value: Some(StepResult {
            value: Some(value),
            binary_value,
        }),
    };
    caller
        .write(&id.session, request, workflows::answer_job)
        .await?;
    Ok(Json(JobAnswered {
        question: answer.question,
    }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RetryQuery {
    id: JobIdParam,
    /// Rerun a workflow from the latest call of the step with this name, or from the entry with this number. Only admins may.
    #[serde(default)]
    from_step: String,
    /// Retry the job even if its plan has risks. This doesn't extend to a workflow's children.
    #[serde(default)]
    force: bool,
    /// True asks for the default, which refuses a risky retry. False means `force`.
    #[serde(default)]
    skip_risky: Option<bool>,
}

impl RetryQuery {
    fn request(&self) -> Result<RerunJobRequest> {
        Ok(RerunJobRequest {
            session_id: self.id.0.session.clone(),
            name: self.id.0.name.clone(),
            position: 0,
            from_step: self.from_step.clone(),
            force: is_forced(self.force, self.skip_risky)?,
            ..RerunJobRequest::default()
        })
    }
}

/// A retry from a step needs another permission than its route.
pub(super) async fn admit_rerun(caller: &mut Caller) -> Result<()> {
    caller.method = jobs_method("RerunJob");
    // The route already watches the token.
    let _revocation = caller.client.admit(caller.method).await?;
    Ok(())
}

pub(super) async fn retry(
    mut caller: Caller,
    query: RetryQuery,
    (): (),
) -> Result<Accepted<Submitted>> {
    if !query.from_step.is_empty() {
        admit_rerun(&mut caller).await?;
    }
    let JobIdParam(id) = &query.id;
    // This only names the risks. The write checks them, and reports its own errors.
    let plan = caller.read(query.request()?, jobs::plan_retry).await;
    caller
        .write(&id.session, query.request()?, jobs::rerun_job)
        .await?;
    let mut response = accepted(id.to_string());
    response.0.risks = RetryPlan::from(plan.unwrap_or_default()).risks;
    Ok(response)
}

pub(super) async fn plan_retry(
    caller: Caller,
    query: RetryQuery,
    (): (),
) -> Result<Json<RetryPlan>> {
    Ok(Json(
        caller
            .read(query.request()?, jobs::plan_retry)
            .await?
            .into(),
    ))
}
