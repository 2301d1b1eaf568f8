//! Routes that list and describe the cluster's tools, and the validation of tool arguments.

use std::time::Instant;

use axum::Json;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use snakepit_json::arguments::Arguments;
use snakepit_json::form::FormError;
use snakepit_json::schema::Checker;
use snakepit_machine::{Reason, Rejection};
use snakepit_proto::bridge::{ExecuteToolRequest, SessionUse, ToolSpec};
use snakepit_proto::cluster::{ListToolsRequest, ListToolsResponse};
use tokio::task::JoinError;
use tonic::Status;

use super::{Caller, Paged, Problem, ROUTES, Value, page};
use crate::services::cluster::list_tools;
use crate::tasks;
use crate::web::api::input::{Nothing, Object};
use crate::web::api::{Result, multipart, openapi};

/// Where a call or job should run. The session and pool may be empty.
pub(super) struct Target<'a> {
    pub(super) tool: &'a str,
    pub(super) session: &'a str,
    pub(super) pool: &'a str,
}

impl Target<'_> {
    /// Validates the arguments against the tool's schema, and builds the request.
    pub(super) async fn request(
        &self,
        caller: &Caller,
        arguments: Object,
        deadline: Option<Instant>,
    ) -> Result<ExecuteToolRequest> {
        let (tool, catalog) = (self.tool, &caller.api.node.catalog);
        let spec = catalog.spec_for_json(tool, self.pool, deadline).await?;
        if caller.method.name == "ExecuteTool" && spec.only_streams() && spec.durable.is_none() {
            return Err(Problem::invalid(format!(
                "tool {tool} yields values; hint: use /v1/stream instead of /v1/call"
            )));
        }
        if self.session.is_empty() && spec.session_use() == SessionUse::Required {
            return Err(Problem::invalid(format!(
                "tool {tool} needs a session; hint: create one with PUT /v1/session?session=ID, and add session=ID to this query"
            )));
        }
        let validation = validate(caller, &spec, arguments).await?;
        let mut request = validation.map_err(|problems| {
            Problem::invalid(format!(
                "the arguments do not match the schema of tool {tool}: {problems}; hint: GET \
                /v1/tools shows its schema"
            ))
        })?;
        (request.tool_name, request.session_id) = (tool.to_owned(), self.session.to_owned());
        if !self.pool.is_empty() {
            request.metadata.insert("pool".into(), self.pool.into());
        }
        Ok(request)
    }
}

/// Builds a request that contains only the arguments. The inner error says why they don't match the tool's schema.
async fn validate(
    caller: &Caller,
    spec: &ToolSpec,
    arguments: Object,
) -> Result<Result<ExecuteToolRequest, String>> {
    let checkers = &caller.api.checkers;
    match arguments {
        Object::Json(text) => {
            let bytes = text.len();
            let check = move |checker: &Checker| Arguments(text).check(checker);
            Ok(checkers.run(spec, bytes, check).await?)
        }
        Object::Form(body) => {
            let bytes = body.len();
            let bytes_max = caller.api.node.replica.settings.limits.message_bytes_max;
            let content_type = caller.header("Content-Type")?.unwrap_or_default();
            let form = multipart::parse(content_type, body).await?;
            let parameters = spec.parameters.clone();
            let check = move |checker: &Checker| {
                let mut form = form;
                form.parse_arrays(checker, &parameters);
                form.check(checker, bytes_max)
            };
            match checkers.run(spec, bytes, check).await? {
                Ok(request) => Ok(Ok(request)),
                Err(FormError::Mismatch(problems)) => Ok(Err(problems)),
                Err(FormError::TooLarge) => {
                    let message = format!(
                        "with its text and its lists of files as JSON, the form is larger than {bytes_max} bytes \
                         (limits.message_bytes_max); hint: send less"
                    );
                    Err(Rejection::invalid(message).because(Reason::TooLarge).into())
                }
            }
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    /// The `next_page` value from the previous page.
    #[serde(default)]
    page: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Tool {
    name: String,
    description: String,
    /// JSON Schema for the tool's arguments.
    input_schema: Value,
    /// Whether the tool takes a session: `required`, `optional` or `none`.
    session: &'static str,
    /// Whether the tool streams values.
    streams: bool,
    /// Whether calls to the tool run as jobs.
    durable: bool,
    /// The nodes that have a worker for the tool.
    nodes: Vec<u64>,
}

async fn fetch_tools(caller: &Caller, page_token: String) -> Result<ListToolsResponse> {
    caller.client.wait_for_tools().await?;
    let request = ListToolsRequest { page_token };
    caller.read(request, list_tools).await
}

pub(super) async fn list(caller: Caller, query: ListQuery, (): ()) -> Paged<Tool> {
    let tool_page = fetch_tools(&caller, query.page).await?;
    let tools = tool_page.tools.into_iter().map(|tool| {
        let spec = tool.spec.unwrap_or_default();
        Ok(Tool {
            input_schema: Value::from_json_text(spec.input_schema().0.into_owned())?,
            session: match spec.session_use() {
                SessionUse::Required => "required",
                SessionUse::Optional => "optional",
                _ => "none",
            },
            name: spec.name,
            description: spec.description,
            streams: spec.supports_streaming,
            durable: spec.durable.is_some(),
            nodes: tool.nodes,
        })
    });
    page(tools, tool_page.next_page_token)
}

pub(super) async fn describe(caller: Caller, _: Nothing, (): ()) -> Result<Json<Value>> {
    let tool_page = fetch_tools(&caller, String::new()).await?;
    let document_task = tasks::spawn_blocking(move || {
        let specs = tool_page.tools.into_iter().filter_map(|tool| tool.spec);
        let mut document = openapi::describe(&ROUTES, specs);
        if !tool_page.next_page_token.is_empty() {
            document["info"]["description"] =
                "Some tools were omitted to limit the size of this document. GET /v1/tools lists them all.".into();
        }
        Value::from_json_text(document.to_string())
    });
    let panic_to_status = |error: JoinError| Status::internal(error.to_string());
    document_task.await.map_err(panic_to_status)?.map(Json)
}
