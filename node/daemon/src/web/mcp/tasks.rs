//! Calls to durable tools, which run as jobs. A client that supports tasks gets the job as a task. Any other client
//! waits for a while, and can then keep waiting through a built-in tool.

use std::time::Duration;

use axum::http::StatusCode;
use serde_json::{Value as Json, json};
use snakepit_client::JobId;
use snakepit_machine::evolve::ENDED_JOBS_KEPT_MS;
use snakepit_machine::wording::without_hint;
use snakepit_machine::{JobState, RowsExt as _};
use snakepit_proto::bridge::{ExecuteToolRequest, SessionUse, ToolSpec};
use snakepit_proto::headers;
use snakepit_proto::session::{CancelJobsRequest, CommitRequest, GetJobRequest, Job};
use snakepit_proto::values::any_to_json;
use snakepit_raft::wall_clock_ms;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::content::Content;
use super::message::{Params, TASKS_EXTENSION};
use super::response::{Envelope, FIRST_BYTE_TIMEOUT, RpcError};
use super::{ANNOTATIONS, random_id};
use crate::jobs::{JobExt as _, call_to_submit, get_job_request, job_to_response, parse_job_id};
use crate::messages::convert::expires_ms;
use crate::services::{Method, Node, jobs};
use crate::web::client::{WebClient, jobs_method};

pub(super) const WAIT_FOR_JOB: &str = "wait_for_job";
const GET: Method = jobs_method("GetJob");
const COMMIT: Method = jobs_method("CommitJobs");
const CANCEL: Method = jobs_method("CancelJobs");
/// Many clients abandon a call after a minute.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(50);
const POLL_INTERVAL_MS: u64 = 1_000;
/// The maximum length of a status message.
const PROGRESS_CHARS_MAX: usize = 1_000;

/// The spec of the built-in tool that waits for a job, or `None` if a pool has a tool with that name.
pub(super) fn wait_spec(node: &Node) -> Option<ToolSpec> {
    if node.catalog.tool_spec(WAIT_FOR_JOB, "").is_some() {
        return None;
    }
    let wait_max_s = WAIT_MAX.as_secs();
    let properties = json!({
        "job_id": {"type": "string", "description": "The job_id returned by another tool."},
        "wait_s": {
            "type": "integer",
            "minimum": 0,
            "maximum": wait_max_s,
            "default": wait_max_s,
            "description": "Maximum time to wait, in seconds.",
        },
    });
    let schema = json!({"type": "object", "properties": properties, "required": ["job_id"], "additionalProperties": false});
    let annotations = json!({"readOnlyHint": true, "openWorldHint": false});
    Some(ToolSpec {
        name: WAIT_FOR_JOB.into(),
        description: "Wait for a slow tool that returned a job_id instead of its result. Returns the result, or the job_id again if the tool is still running.".into(),
        input_schema_json: schema.to_string(),
        session: SessionUse::None.into(),
        metadata: [(ANNOTATIONS.to_owned(), annotations.to_string())].into(),
        ..ToolSpec::default()
    })
}

/// The job behind a call or task, accessed with the client's permissions.
pub(super) struct Task<'a> {
    client: &'a WebClient,

    id: JobId,
}

impl<'a> Task<'a> {
    /// Submits a call as a job with an unguessable name.
    pub(super) async fn submit(
        client: &'a WebClient,

        call: ExecuteToolRequest,
    ) -> Result<Self, Status> {
        let name = random_id();
        let request = CommitRequest {
            session_id: call.session_id.clone(),
            submits: vec![call_to_submit(call, name.clone())],
            ..CommitRequest::default()
        };
        let response = client.request(COMMIT, request, jobs::commit_jobs).await;
        let response = response.map_err(|status| with_job_hint(&client.node, status))?;
        let id = JobId::new(name, response.session_id);
        Ok(Self { client, id })
    }

    fn with_id(client: &'a WebClient, id: &str) -> Result<Self, Status> {
        match parse_job_id(id) {
            Some(id) if !id.name.is_empty() && !id.session.is_empty() => Ok(Self { client, id }),
            _ => Err(Status::not_found(format!(
                "there is no job {id:.100}; hint: pass the whole id, which has the form NAME@SESSION"
            ))),
        }
    }

    /// The job that a call of [`WAIT_FOR_JOB`] names, and how long to wait for it.
    pub(super) fn for_wait(
        client: &'a WebClient,

        call: &ExecuteToolRequest,
    ) -> Result<(Self, Duration), Status> {
        // The schema has validated both arguments.
        let argument = |name: &str| any_to_json(call.parameters.get(name), &[]).unwrap_or_default();
        let wait_s = argument("wait_s").as_f64();
        let limit = wait_s.map_or(WAIT_MAX, |wait_s| Duration::from_secs(wait_s as u64));
        let id = argument("job_id");
        let task = Self::with_id(client, id.as_str().unwrap_or_default())?;
        Ok((task, limit))
    }

    async fn get(&self, wait: Duration) -> Result<Job, Status> {
        let request = GetJobRequest {
            wait_ms: wait.as_millis() as u64,
            ..get_job_request(&self.id)
        };
        self.client.request(GET, request, jobs::get_job).await
    }

    /// Returns the job's result or, after `limit`, a result that tells the model how to keep waiting. `report` receives
    /// the elapsed seconds and the job's status.
    pub(super) async fn wait(
        &self,
        limit: Duration,
        report: impl Fn(f64, &str),
    ) -> Result<Content, Status> {
        let started = Instant::now();
        loop {
            let time_left = limit.saturating_sub(started.elapsed());
            let job = match self.get(time_left.min(FIRST_BYTE_TIMEOUT)).await {
                Ok(job) if !job.is_open() => return Ok(self.result(job)),
                Ok(job) => job,
                // Report the job as unfinished. If it got an error, the model would call the tool again and submit a
                // second job.
                Err(status) if is_transient(&status) => {
                    return Ok(self.unfinished_result("unknown", status.message()));
                }
                Err(status) => return Err(status),
            };
            if started.elapsed() >= limit {
                return Ok(self.unfinished_result(&job.state, &status_message(&job)));
            }
            report(started.elapsed().as_secs_f64(), &status_message(&job));
        }
    }

    fn unfinished_result(&self, state: &str, status: &str) -> Content {
        let next = wait_instructions(&self.client.node);
        let message = format!("The tool has not finished. Do not call it again. {next}");
        let value = json!({"job_id": self.id.to_string(), "state": state, "status": status, "message": message});
        Content::from_json(&value.to_string())
    }

    fn result(&self, job: Job) -> Content {
        match job_to_response(job) {
            Ok(response) => Content::from_response(response),
            Err(failure) => Content::from_status(&self.client.node.replica.status(failure)),
        }
    }

    /// Describes a job that was just submitted. This must not fail, because an error would leave the client without the
    /// job's id.
    pub(super) fn creation_result(&self) -> Json {
        let now_ms = wall_clock_ms();
        let mut task = describe(&self.id.to_string(), "working", now_ms, now_ms);
        task["ttlMs"] = self.ttl_ms(now_ms, None).into();
        task
    }

    /// How long the job is guaranteed to be retained, counted from its creation. `None` if the job's session hasn't
    /// been replicated to this node yet.
    fn ttl_ms(&self, created_ms: u64, ended_ms: Option<u64>) -> Option<u64> {
        let (rows, now_ms) = (self.client.node.replica.state.rows(), wall_clock_ms());
        let session = rows.session(&self.id.session).ok()??;
        let session_end_ms = match ended_ms {
            Some(_) => expires_ms(&session, &rows, now_ms).ok()?,
            // An unfinished job keeps its session alive, and finishing renews the TTL.
            None => now_ms.saturating_add(session.ttl_ms),
        };
        let end_ms = session_end_ms.min(ended_ms.unwrap_or(now_ms) + ENDED_JOBS_KEPT_MS);
        Some(end_ms.max(now_ms).saturating_sub(created_ms))
    }

    /// The result of `tasks/get`. A failed job is a completed task, because MCP reserves `failed` for protocol errors.
    async fn state(&self) -> Result<String, Status> {
        let job = self.get(Duration::ZERO).await?;
        let status = match JobState::from_name(&job.state) {
            _ if job.is_open() => "working",
            Some(JobState::Cancelled) => "cancelled",
            _ => "completed",
        };
        let updated_ms = job.submitted_ms.max(job.started_ms).max(job.ended_ms);
        let mut task = describe(&self.id.to_string(), status, job.submitted_ms, updated_ms);
        let ended_ms = (!job.is_open()).then_some(job.ended_ms);
        task["ttlMs"] = self.ttl_ms(job.submitted_ms, ended_ms).into();
        if status != "completed" {
            task["statusMessage"] = status_message(&job).into();
            return Ok(task.to_string());
        }
        let mut text = task.to_string();
        // Remove the closing brace, to append the result.
        text.pop();
        Ok(format!(r#"{text},"result":{}}}"#, self.result(job)))
    }

    async fn cancel(&self) -> Result<(), Status> {
        let request = CancelJobsRequest {
            session_id: self.id.session.clone(),
            names: vec![self.id.name.clone()],
            position: 0,
        };
        let response = self.client.request(CANCEL, request, jobs::cancel_jobs);
        response.await.map(drop)
    }
}

/// Answers `tasks/get`, `tasks/update` or `tasks/cancel`.
pub(super) async fn serve(
    mut client: WebClient,
    method: &str,
    params: &Params,
    envelope: &Envelope,
) -> Result<String, RpcError> {
    if !params.meta.supports_tasks {
        return Err(RpcError::missing_extension(TASKS_EXTENSION));
    }
    let required_method = match method {
        "tasks/cancel" => CANCEL,
        _ => GET,
    };
    let id = params.task_id.as_deref().unwrap_or_default();
    let result = async {
        drop(client.admit(required_method).await?);
        let task = Task::with_id(&client, id)?;
        match method {
            "tasks/get" => return task.state().await,
            "tasks/cancel" => task.cancel().await?,
            // A job never asks for input, so any input is ignored.
            _ => drop(task.get(Duration::ZERO).await?),
        }
        Ok("{}".to_owned())
    };
    match result.await {
        Ok(result) => Ok(envelope.message(&result)),
        Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => {
            Err(RpcError::invalid_params(StatusCode::OK, status.message()))
        }
        Err(status) if method == "tasks/get" && is_transient(&status) => {
            Ok(envelope.message(&unknown_state(id, &status)))
        }
        Err(status) => Err(status.into()),
    }
}

/// The result of a `tasks/get` that this node can't answer right now. An error would make clients abandon the task
/// while its job keeps running. This reveals nothing about the job, so it needs no permission.
pub(super) fn unknown_state(id: &str, status: &Status) -> Json {
    let now_ms = wall_clock_ms();
    let mut task = describe(id, "working", now_ms, now_ms);
    let reason = without_hint(status.message());
    task["statusMessage"] = format!("its state is unknown for now: {reason}").into();
    task
}

fn describe(id: &str, status: &str, created_ms: u64, updated_ms: u64) -> Json {
    let time = |ms: u64| jiff::Timestamp::from_millisecond(ms as i64).unwrap_or_default();
    json!({
        "taskId": id,
        "status": status,
        "createdAt": time(created_ms).to_string(),
        "lastUpdatedAt": time(updated_ms).to_string(),
        "ttlMs": null,
        "pollIntervalMs": POLL_INTERVAL_MS,
    })
}

fn wait_instructions(node: &Node) -> String {
    match wait_spec(node) {
        Some(_) => format!("Call {WAIT_FOR_JOB} with this job_id to get its result."),
        None => "Run `snakepit job wait` with this job_id to get its result.".into(),
    }
}

/// If a submit may have taken effect, tells the model how to find out, since calling again would create a second job.
fn with_job_hint(node: &Node, status: Status) -> Status {
    let Ok(Some(id)) = headers::text(status.metadata().as_ref(), headers::JOB) else {
        return status;
    };
    let (reason, next) = (without_hint(status.message()), wait_instructions(node));
    Status::unknown(format!(
        "{reason}; hint: The tool may be running with the job_id {id}. {next} Call the tool again only if there is no such job."
    ))
}

fn is_transient(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted
    )
}

/// A job's progress, or else the reason for its state.
fn status_message(job: &Job) -> String {
    let text = match any_to_json(job.progress.as_ref(), &job.binary_progress) {
        Ok(Json::String(text)) => text,
        Ok(Json::Null) | Err(_) if job.reason.is_empty() => job.state.clone(),
        Ok(Json::Null) | Err(_) => job.reason.clone(),
        Ok(value) => value.to_string(),
    };
    format!("{text:.PROGRESS_CHARS_MAX$}")
}
