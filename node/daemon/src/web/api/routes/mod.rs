//! The route table. Each submodule has the request types and handlers for one subject, and takes the API's common types
//! from here.

mod calls;
mod commits;
mod events;
mod job_lists;
mod jobs;
mod retry_plans;
mod sessions;
mod streams;
mod subjects;
mod submits;
mod tools;
mod variables;
mod versions;

use std::sync::LazyLock;

use snakepit_proto::cluster::audit_server;
use snakepit_proto::session::sessions_server;

use super::Result;
use super::caller::{Caller, IDEMPOTENCY_KEY_HEADER, IF_MATCH, IF_NONE_MATCH, LAST_EVENT_ID};
use super::output::{Accepted, Limit, Paged, WithEtag, page};
use super::problem::Problem;
use super::route::{CALL, Route, STREAM, SUBMIT};
use super::sse::{Event, Events, parse_id};
use super::value::{Time, Value, non_default};
use crate::services::Method;
use crate::web::client::{bridge_method as bridge, cluster_method as cluster, jobs_method as job};

const COMMIT: Method = Method::new(sessions_server::SERVICE_NAME, "Commit");
const READ_LIST: Method = Method::new(sessions_server::SERVICE_NAME, "ReadList");
const ERASE_SUBJECT: Method = Method::new(sessions_server::SERVICE_NAME, "EraseSubject");
const READ_EVENTS: Method = Method::new(audit_server::SERVICE_NAME, "ReadEvents");
const COMMIT_JOBS: Method = job("CommitJobs");
const CONDITIONS: &[&str] = &[IDEMPOTENCY_KEY_HEADER, IF_MATCH, IF_NONE_MATCH];

#[rustfmt::skip]
pub(super) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| vec![
    Route::new(("GET", "/v1/openapi.json", "describe"), cluster("ListTools", true), &[],
        tools::describe, "Get this OpenAPI document, including the cluster's current tools."),
    Route::new(("GET", "/v1/sessions", "list_sessions"), cluster("ListSessions", false), &[],
        sessions::list, "List the sessions that you can access."),
    Route::new(("PUT", "/v1/session", "create_session"), bridge("InitializeSession"), &[IDEMPOTENCY_KEY_HEADER, IF_NONE_MATCH],
        sessions::create, "Create a session. An existing session only gets a longer TTL, if you ask for one."),
    Route::new(("GET", "/v1/session", "get_session"), bridge("GetSession"), &[],
        sessions::get, "Get a session and renew its TTL."),
    Route::new(("PATCH", "/v1/session", "change_session"), bridge("Heartbeat"), &[IDEMPOTENCY_KEY_HEADER],
        sessions::change, "Change a session's TTL."),
    Route::new(("DELETE", "/v1/session", "delete_session"), bridge("CleanupSession"), &[IDEMPOTENCY_KEY_HEADER],
        sessions::delete, "Delete a session and cancel its jobs."),
    Route::new(("DELETE", "/v1/subject", "erase_subject"), ERASE_SUBJECT, &[],
        subjects::erase, "Destroy a data subject's key, making its sealed sessions permanently unreadable."),
    Route::new(("GET", "/v1/variables", "list_variables"), bridge("ListVariables"), &[],
        variables::list, "List variables by name. Each page is a consistent snapshot."),
    Route::new(("GET", "/v1/variable", "get_variable"), bridge("GetVariable"), &[IF_NONE_MATCH],
        variables::get, "Read a variable."),
    Route::new(("PUT", "/v1/variable", "set_variable"), COMMIT, CONDITIONS,
        commits::set, "Set a variable. A variable created this way accepts any type."),
    Route::new(("POST", "/v1/variable", "register_variable"), bridge("RegisterVariable"), &[IDEMPOTENCY_KEY_HEADER, IF_NONE_MATCH],
        variables::register, "Define a variable's type, constraints, access rules and value."),
    Route::new(("DELETE", "/v1/variable", "delete_variable"), bridge("DeleteVariable"), &[IDEMPOTENCY_KEY_HEADER, IF_MATCH],
        commits::delete, "Delete a variable."),
    Route::new(("GET", "/v1/items", "list_items"), READ_LIST, &[],
        variables::items, "Read a list of any length, page by page."),
    Route::new(("POST", "/v1/items", "append_items"), COMMIT, CONDITIONS,
        commits::append, "Append items to a list."),
    Route::new(("POST", "/v1/commit", "commit"), COMMIT, &[IDEMPOTENCY_KEY_HEADER],
        commits::commit, "Change variables and submit jobs atomically."),
    Route::new(("GET", "/v1/history", "list_versions"), bridge("GetVariableHistory"), &[],
        versions::history, "List a variable's versions, newest first."),
    Route::new(("POST", "/v1/rollback", "roll_back"), bridge("RollbackVariable"), &[IDEMPOTENCY_KEY_HEADER, IF_MATCH],
        versions::roll_back, "Roll back a variable by writing an earlier value as a new version."),
    Route::new(("GET", "/v1/watch", "watch"), bridge("WatchVariables"), &[LAST_EVENT_ID],
        versions::watch, "Watch variables, and optionally jobs and drafts, for changes."),
    Route::new(("GET", "/v1/tools", "list_tools"), cluster("ListTools", true), &[],
        tools::list, "List the tools on all nodes."),
    Route::new(("POST", CALL, "call"), bridge("ExecuteTool"), &[IDEMPOTENCY_KEY_HEADER],
        calls::call, "Call a tool and wait for its result."),
    Route::new(("POST", STREAM, "stream"), bridge("ExecuteStreamingTool"), &[IDEMPOTENCY_KEY_HEADER, LAST_EVENT_ID],
        streams::tool, "Call a tool and stream the values that it yields. A serial tool runs as a job, has the events of stream_job, and accepts a key."),
    Route::new(("GET", "/v1/calls", "list_calls"), cluster("ListCalls", true), &[],
        calls::list, "List the calls that are running or queued on this node."),
    Route::new(("POST", SUBMIT, "submit"), COMMIT_JOBS, &[IDEMPOTENCY_KEY_HEADER],
        submits::submit, "Submit a job."),
    Route::new(("GET", "/v1/jobs", "list_jobs"), job("ListJobs"), &[],
        job_lists::list, "List jobs, unfinished ones first, without their results."),
    Route::new(("GET", "/v1/job", "get_job"), job("GetJob"), &[],
        jobs::get, "Get a job's state and result."),
    Route::new(("GET", "/v1/job/progress", "follow_job"), job("GetJob"), &[LAST_EVENT_ID],
        jobs::follow, "Stream a job's state and progress until it finishes."),
    Route::new(("POST", "/v1/job/cancel", "cancel_job"), job("CancelJobs"), &[IDEMPOTENCY_KEY_HEADER],
        jobs::cancel, "Cancel a job."),
    Route::new(("POST", "/v1/job/retry", "retry_job"), job("RetryJob"), &[IDEMPOTENCY_KEY_HEADER],
        jobs::retry, "Retry a failed or cancelled job, or rerun a workflow from a step."),
    Route::new(("GET", "/v1/job/retry/plan", "plan_retry"), job("PlanRetry"), &[],
        jobs::plan_retry, "List the effects that a retry would repeat."),
    Route::new(("POST", "/v1/jobs/retry", "retry_jobs"), job("RetryJob"), &[],
        job_lists::retry, "Retry the matching jobs, by default failed ones, children before their parents."),
    Route::new(("POST", "/v1/jobs/cancel", "cancel_jobs"), job("CancelJobs"), &[],
        job_lists::cancel, "Cancel the matching unfinished jobs."),
    Route::new(("POST", "/v1/jobs/stop", "stop_jobs"), job("StopJob"), &[],
        job_lists::stop, "Ask the matching unfinished jobs to finish early."),
    Route::new(("POST", "/v1/job/stop", "stop_job"), job("StopJob"), &[IDEMPOTENCY_KEY_HEADER],
        jobs::stop, "Ask a job to finish early and keep what it has written."),
    Route::new(("POST", "/v1/job/answer", "answer_job"), job("AnswerJob"), &[IDEMPOTENCY_KEY_HEADER],
        jobs::answer, "Answer a workflow's question."),
    Route::new(("GET", "/v1/events", "list_events"), READ_EVENTS, &[],
        events::list, "Search the event log."),
    Route::new(("GET", "/v1/events/follow", "follow_events"), READ_EVENTS, &[LAST_EVENT_ID],
        events::follow, "Stream the event log."),
    Route::new(("GET", "/v1/job/stream", "stream_job"), job("StreamJob"), &[LAST_EVENT_ID],
        streams::job, "Stream a job's items. The event `job` has its id, `restart` voids earlier items, `gap` marks missing ones, and `end` has the finished job."),
]);
