//! Routes that stream the items of tools and jobs as server-sent events.

use std::collections::BTreeMap;

use futures_util::stream::{self, Stream, StreamExt as _};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use snakepit_json::results::chunk_text;
use snakepit_proto::bridge::{ExecuteToolRequest, ToolChunk};
use snakepit_proto::session::{JobUpdate, StreamJobRequest};
use tonic::Status;

use super::calls::{CallQuery, CallResult};
use super::jobs::{Job, JobIdParam};
use super::{Caller, Event, Events, Problem, Result, Value, non_default, parse_id};
use crate::calls::CallStream;
use crate::jobs::parse_job_id;
use crate::services::bridge::tools::stream_tool;
use crate::services::jobs;
use crate::web::api::input::Object;

pub(super) async fn tool(
    mut caller: Caller,
    query: CallQuery,
    arguments: Object,
) -> Result<Events<Value>> {
    let last_id = caller.last_event_id(None)?;
    // An id of the form `NAME@OFFSET` means that the call became a job, so resume that job's stream.
    if let Some((name, offset)) = last_id.as_deref().and_then(|id| id.split_once('@')) {
        let request = StreamJobRequest {
            session_id: query.session.unwrap_or_default(),
            name: name.to_owned(),
            offset: offset.to_owned(),
        };
        let updates = caller.read(request, jobs::stream_job).await;
        let updates = updates.map_err(|problem| problem.maybe_done_if(true))?;
        let prefix = format!("{name}@");
        let events = updates.flat_map(move |update| update_events(update, &prefix));
        return Ok(Events::for_call(events.boxed()));
    }
    let mut request = match last_id.as_deref().map(parse_id).transpose()? {
        None => query.request(&mut caller, arguments).await?,
        // This resumes an earlier call, whose arguments are already in the log.
        Some((resume_from, resume_call_id)) => {
            let request = ExecuteToolRequest {
                tool_name: query.tool.clone(),
                session_id: query.session.clone().unwrap_or_default(),
                resume_call_id,
                resume_from,
                ..Default::default()
            };
            query.with_options(&mut caller, request)
        }
    };
    (request.with_result, request.with_job) = (true, true);
    let response = caller
        .client
        .call(caller.method, request, stream_tool)
        .await;
    let response =
        response.map_err(|status| Problem::from(status).maybe_done_if(last_id.is_some()))?;
    Ok(Events::for_call(match response {
        CallStream::Chunks(chunks) => chunks
            .flat_map(|chunk| stream::iter(chunk_event(chunk)))
            .boxed(),
        CallStream::Job { updates, .. } => {
            // The event ids name the job, so that a client that reconnects doesn't submit another one.
            let mut prefix = String::new();
            let events = updates.flat_map(move |update| {
                if let Ok(update) = &update
                    && let Some(id) = parse_job_id(&update.job_id)
                {
                    prefix = format!("{}@", id.name);
                }
                update_events(update, &prefix)
            });
            events.boxed()
        }
    }))
}

/// Converts a chunk into an event. Every item gets an id, even if its stream can't be resumed. Otherwise, a client that
/// reconnects would run the tool again.
fn chunk_event(chunk: Result<ToolChunk, Status>) -> Option<Result<Event<Value>>> {
    let chunk = match chunk {
        Ok(chunk) => chunk,
        Err(status) => return Some(Err(status.into())),
    };
    if let Some(returned) = chunk.result {
        let result = CallResult::try_from(*returned).map(|call| [("result", call.result)]);
        return Some(result.map(|data| Event::named("end", None, &BTreeMap::from(data))));
    }
    let call_id = non_default(chunk.call_id.as_str())
        .unwrap_or("unrecorded")
        .escape_default();
    let id = format!("{}.{call_id}", chunk.number.saturating_add(1));
    Some(
        Value::from_json_without_markers(&chunk_text(&chunk)?)
            .map(|value| Event::message(Some(id), &value)),
    )
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StreamQuery {
    id: JobIdParam,
    /// Continue after the event with this id. `Last-Event-ID` takes precedence.
    offset: Option<String>,
    /// For a browser's `EventSource`: report temporary errors as a `problem` event with status 200, so that it reconnects, and respond with 204 once it has seen `end`, so that it stops.
    #[serde(default)]
    event_source: bool,
}

pub(super) async fn job(caller: Caller, query: StreamQuery, (): ()) -> Result<Events<Value>> {
    let last_id = caller.last_event_id(query.offset)?.unwrap_or_default();
    let request = StreamJobRequest {
        session_id: query.id.0.session,
        name: query.id.0.name,
        // A serial tool's stream prefixes its ids with the job's name.
        offset: last_id.rsplit('@').next().unwrap_or_default().to_owned(),
    };
    let updates = caller.read(request, jobs::stream_job).await?;
    let events = updates.flat_map(|update| update_events(update, ""));
    Ok(Events::for_read(events.boxed(), query.event_source))
}

/// Converts a job update into events, whose ids are `prefix` followed by the offset.
fn update_events(
    update: Result<JobUpdate, Status>,
    prefix: &str,
) -> impl Stream<Item = Result<Event<Value>>> + use<> {
    let id = |offset: &str| format!("{prefix}{offset}");
    let events = match update {
        Err(status) => vec![Err(status.into())],
        Ok(update) if update.items.is_empty() => {
            let id = Some(id(&update.offset));
            vec![Ok(match update.end {
                Some(job) => Event::named("end", id, &Job::with_values(*job)),
                None if update.restart => Event::named("restart", id, &json!({})),
                None if update.gap => Event::named("gap", id, &json!({})),
                None => Event::named("job", id, &json!({"id": update.job_id})),
            })]
        }
        Ok(update) => Vec::from_iter(update.items.iter().map(|item| {
            let value = Value::from_tool_value(item.value.as_ref(), &item.binary_value)?;
            Ok::<_, Problem>(Event::message(Some(id(&item.offset)), &value))
        })),
    };
    stream::iter(events)
}
