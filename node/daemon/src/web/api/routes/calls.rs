//! Routes that call tools and list running calls.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use axum::Json;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use snakepit_client::sender_filter::is_user;
use snakepit_proto::bridge::{ExecuteToolRequest, ExecuteToolResponse};
use snakepit_proto::cluster::ListCallsRequest;

use super::tools::Target;
use super::{Caller, Problem, Result, Value, non_default};
use crate::services::bridge::tools::execute_tool;
use crate::services::cluster::list_calls;
use crate::web::api::input::Object;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CallQuery {
    pub(super) tool: String,
    pub(super) session: Option<String>,
    /// Run the call only in this pool.
    #[serde(default)]
    pool: String,
    timeout_ms: Option<NonZeroU32>,
    /// Whether the call is safe to retry if its worker is lost.
    #[serde(default)]
    idempotent: bool,
}

impl CallQuery {
    pub(super) async fn request(
        &self,
        caller: &mut Caller,
        arguments: Object,
    ) -> Result<ExecuteToolRequest> {
        let target = Target {
            tool: &self.tool,
            session: self.session.as_deref().unwrap_or(""),
            pool: &self.pool,
        };
        let deadline = self
            .timeout_ms
            .map(|ms| Instant::now() + Duration::from_millis(ms.get().into()));
        let request = target.request(caller, arguments, deadline).await?;
        Ok(self.with_options(caller, request))
    }

    pub(super) fn with_options(
        &self,
        caller: &mut Caller,
        mut request: ExecuteToolRequest,
    ) -> ExecuteToolRequest {
        if let Some(ms) = self.timeout_ms {
            caller.client.set_timeout(ms.get());
        }
        let options = [
            ("timeout_ms", self.timeout_ms.map(|ms| ms.to_string())),
            ("idempotent", self.idempotent.then(|| "true".to_owned())),
            ("idempotency_key", caller.key().map(str::to_owned)),
        ];
        let set_options = options
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)));
        request.metadata.extend(set_options);
        request
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct CallResult {
    pub(super) result: Value,
    call_id: String,
    /// The node whose worker ran the tool.
    node: u64,
    /// True if this is the response to an earlier request with the same `Idempotency-Key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    recorded: Option<bool>,
    /// The job id, if the tool is durable.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stderr: Option<String>,
}

impl TryFrom<ExecuteToolResponse> for CallResult {
    type Error = Problem;

    fn try_from(mut response: ExecuteToolResponse) -> Result<Self> {
        if !response.success {
            return Err(Problem::from_tool_exception(response));
        }
        Ok(Self {
            result: Value::from_tool_value(response.result.as_ref(), &response.binary_result)?,
            call_id: response.call_id,
            node: response.node_id,
            recorded: non_default(response.recorded),
            job: response.metadata.remove("job_id"),
            stdout: non_default(response.stdout),
            stderr: non_default(response.stderr),
        })
    }
}

pub(super) async fn call(
    mut caller: Caller,
    query: CallQuery,
    arguments: Object,
) -> Result<Json<CallResult>> {
    let request = query.request(&mut caller, arguments).await?;
    let response = caller.client.call(caller.method, request, execute_tool);
    Ok(Json(response.await?.try_into()?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    #[serde(default)]
    tool: String,
    /// Only calls by `NAME` or `NAME/…`.
    #[serde(default)]
    user: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct RunningCalls {
    /// Oldest first.
    items: Vec<RunningCall>,
    /// Number of calls omitted to limit the response size.
    left_out: u64,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct RunningCall {
    call_id: String,
    tool: String,
    session: Option<String>,
    principal: String,
    pool: String,
    /// Null while the call is queued.
    worker: Option<String>,
    /// Code identity of the worker.
    code: Option<String>,
    age_ms: u64,
}

pub(super) async fn list(
    caller: Caller,
    ListQuery { tool, user }: ListQuery,
    (): (),
) -> Result<Json<RunningCalls>> {
    let listing = caller.read(ListCallsRequest { tool }, list_calls).await?;
    let calls = listing.calls.into_iter();
    let calls = calls.filter(|call| is_user(&user, &call.principal));
    let calls = calls.map(|call| RunningCall {
        call_id: call.call_id,
        tool: call.tool,
        session: non_default(call.session_id),
        principal: call.principal,
        pool: call.pool,
        worker: non_default(call.worker_id),
        code: non_default(call.code),
        age_ms: call.age_ms,
    });
    Ok(Json(RunningCalls {
        items: calls.collect(),
        left_out: listing.left_out,
    }))
}
