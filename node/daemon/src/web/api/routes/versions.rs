//! Routes for variable versions: history, rollback and watches.

use std::num::NonZeroI32;

use futures_util::stream::{self, StreamExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use snakepit_proto::bridge::{
    self, ChangeCause, GetVariableHistoryRequest, RollbackVariableRequest, WatchVariablesRequest,
};
use snakepit_proto::session::{Seen as ExpectedVersion, WatchUpdate};
use tokio_stream::wrappers::ReceiverStream;

use super::jobs::Job;
use super::variables::{Variable, VariableQuery, Written};
use super::{
    Caller, Event, Events, Limit, Paged, Result, Time, Value, WithEtag, non_default, page, parse_id,
};
use crate::services;
use crate::services::bridge::versions::{get_variable_history, rollback_variable};
use crate::web::api::condition::Condition;
use crate::web::api::etag::EtagCodec;
use crate::web::api::input::Body;

/// Who made a change.
#[derive(Serialize, JsonSchema)]
pub(super) struct Author {
    principal: String,
    /// Whether a node authenticated this name.
    verified: bool,
    tool: Option<String>,
    call_id: Option<String>,
    /// Code identity of the worker that made the change.
    code: Option<String>,
    tool_version: Option<String>,
}

impl From<ChangeCause> for Author {
    fn from(cause: ChangeCause) -> Self {
        Self {
            principal: cause.principal,
            verified: cause.principal_verified,
            tool: non_default(cause.tool),
            call_id: non_default(cause.call_id),
            code: non_default(cause.code),
            tool_version: non_default(cause.tool_version),
        }
    }
}

/// A list operation, reported instead of the full value.
#[derive(Serialize, JsonSchema)]
pub(super) struct ListStep {
    /// Number of items removed from the end, before appending.
    removed: u64,
    appended: Value,
    /// Number of items then dropped from the start.
    dropped: u64,
    length: u64,
}

impl ListStep {
    /// If the change is a list operation, `value` holds only the appended items. This moves them into the step, so that
    /// clients don't mistake them for the whole list.
    fn take(
        step: Option<bridge::ListStep>,
        value: &mut Option<prost_types::Any>,
    ) -> Result<Option<Self>> {
        let Some(step) = step else {
            return Ok(None);
        };
        Ok(Some(Self {
            removed: step.removed,
            appended: Value::from_stored(value.take().as_ref(), &[])?,
            dropped: step.dropped,
            length: step.length,
        }))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HistoryQuery {
    session: String,
    name: String,
    #[serde(default)]
    limit: Limit,
    /// The `next_page` value from the previous page.
    #[schemars(with = "Option<String>")]
    page: Option<i32>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Version {
    version: i32,
    /// `registered`, `value_change`, `list_change` or `rollback`.
    kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    list_change: Option<ListStep>,
    time: Option<Time>,
    author: Option<Author>,
    /// Position of this version's event in the log.
    position: u64,
}

pub(super) async fn history(caller: Caller, query: HistoryQuery, (): ()) -> Paged<Version> {
    let request = GetVariableHistoryRequest {
        session_id: query.session,
        variable_identifier: query.name,
        limit: query.limit.0.into(),
        before_version: query.page.unwrap_or(0),
    };
    let history_page = caller.read(request, get_variable_history).await?;
    let versions = history_page.entries.into_iter().map(|mut entry| {
        let list_change = ListStep::take(entry.list_step, &mut entry.value)?;
        let value = entry
            .value
            .map(|value| Value::from_stored(Some(&value), &entry.binary_value));
        Ok(Version {
            version: entry.version,
            kind: entry.update_type,
            value: value.transpose()?,
            list_change,
            time: Time::from_timestamp(entry.timestamp),
            author: entry.cause.map(Author::from),
            position: entry.position,
        })
    });
    let next = non_default(history_page.next_before_version).map(|version| version.to_string());
    page(versions, next.unwrap_or_default())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Rollback {
    /// The version to restore.
    #[schemars(with = "i32", range(min = 1))]
    version: NonZeroI32,
}

pub(super) async fn roll_back(
    caller: Caller,
    query: VariableQuery,
    Body(target): Body<Rollback>,
) -> Result<WithEtag<Written>> {
    let (condition, etags) = (Condition::from_headers(&caller, &query.name)?, caller.etags);
    let request = RollbackVariableRequest {
        session_id: query.session.clone(),
        variable_identifier: query.name,
        target_version: target.version.get(),
        ..Default::default()
    };
    let with_expected_version =
        |request: RollbackVariableRequest, expected: ExpectedVersion| RollbackVariableRequest {
            variable_identifier: expected.variable_id,
            expected_version: expected.version,
            ..request
        };
    let (session, handle) = (&query.session, rollback_variable);
    let response = match condition {
        Condition::None => caller.write(session, request, handle).await?,
        Condition::Exact(expected) => {
            let request = with_expected_version(request, expected);
            caller.write(session, request, handle).await?
        }
        Condition::Etags(etag_condition) => {
            let handle =
                |scope, request, expected| handle(scope, with_expected_version(request, expected));
            etag_condition
                .write(caller, session, request, handle)
                .await?
        }
    };
    let variable = response.variable.unwrap_or_default();
    Ok(Written::new(&variable.id, variable.version, etags).with_etag())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WatchQuery {
    session: String,
    /// Watch only these variables, which must exist unless `jobs` or `drafts` is set.
    #[serde(default)]
    name: Vec<String>,
    /// Send the current values first.
    #[serde(default)]
    initial: bool,
    /// Also watch the session's jobs. Each change is an event named `job`, whose data is a Job with its arguments.
    #[serde(default)]
    jobs: bool,
    /// Also send what running steps emit to the watched lists. An event named `draft` has the list's `name`, the part's `id` and `step`, more `text`, and perhaps new `data`. An event named `discard` withdraws the draft with its `id`, and a list item with that `id` replaces it. Drop all drafts at the `ready` event.
    #[serde(default)]
    drafts: bool,
    /// Alternative to the `Last-Event-ID` header.
    last_event_id: Option<String>,
    /// For a browser's `EventSource`: report temporary errors as a `problem` event with status 200, so that it reconnects.
    #[serde(default)]
    event_source: bool,
}

/// A variable after a change.
#[derive(Serialize, JsonSchema)]
pub(super) struct Update {
    /// `initial_value`, `registered`, `value_change`, `list_change`, `rollback`, `deleted`, or a change to the variable's rules.
    kind: String,
    #[serde(flatten)]
    variable: Variable,
    #[serde(skip_serializing_if = "Option::is_none")]
    list_change: Option<ListStep>,
    author: Option<Author>,
}

/// The data of a `draft` event.
#[derive(Serialize)]
struct Draft {
    name: String,
    id: String,
    step: String,
    text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Value>,
}

/// Drafts have no position, so their events have no id.
fn draft_event(kind: &str, draft: bridge::Draft) -> Result<Event<Update>> {
    let bridge::Draft {
        name,
        id,
        step,
        text,
        data,
    } = draft;
    if kind == "discard" {
        return Ok(Event::named(
            "discard",
            None,
            &json!({"name": name, "id": id}),
        ));
    }
    let data = data
        .map(|data| Value::from_stored(Some(&data), &[]))
        .transpose()?;
    Ok(Event::named(
        "draft",
        None,
        &Draft {
            name,
            id,
            step,
            text,
            data,
        },
    ))
}

/// Converts a watch update into an event, whose id consists of a position and a log index. When a client resumes, the
/// index lets a restored cluster notice that the client has seen changes that were undone.
fn event(
    WatchUpdate { update, job }: WatchUpdate,
    index: u64,
    etags: EtagCodec,
) -> Result<Event<Update>> {
    let update = update.unwrap_or_default();
    if let Some(draft) = update.draft {
        return draft_event(&update.update_type, *draft);
    }
    let id = non_default(update.position)
        .map(|position| format!("{position}.{}", index.max(update.raft_index)));
    if let Some(job) = job {
        return Ok(Event::named("job", id, &Job::with_values(*job)));
    }
    let mut variable = update.variable.unwrap_or_default();
    let update = Update {
        kind: update.update_type,
        list_change: ListStep::take(update.list_step, &mut variable.value)?,
        variable: Variable::new(variable, etags)?,
        author: update.cause.map(Author::from),
    };
    Ok(Event::message(id, &update))
}

pub(super) async fn watch(mut caller: Caller, query: WatchQuery, (): ()) -> Result<Events<Update>> {
    caller.request_raw_arrays();
    let id = caller.last_event_id(query.last_event_id)?;
    let (after_position, known_index) = id.as_deref().map_or(Ok((0, 0)), parse_id)?;
    let request = WatchVariablesRequest {
        session_id: query.session,
        variable_identifiers: query.name,
        include_initial_values: query.initial,
        after_position,
        known_index,
        after_index: 0,
        list_changes: true,
        drafts: query.drafts,
    };
    let jobs = query.jobs;
    let start = |scope, request| async move {
        Ok((0, services::watch::watch(scope, request, jobs).await?))
    };
    let (index, started) = caller.read(request, start).await?;
    let (count, position, etags) = (started.initial_count, started.position, caller.etags);
    // The `ready` event follows the last initial value.
    let ready_after = move |sent_count| {
        (sent_count == count).then(|| Ok(Event::ready(format!("{position}.{index}"))))
    };
    let updates = ReceiverStream::new(started.updates).enumerate();
    let updates = updates.flat_map(move |(number, update)| {
        let update = update.map_err(Into::into);
        let event = update.and_then(|update| event(update, index, etags));
        stream::iter([event].into_iter().chain(ready_after(number + 1)))
    });
    let events = stream::iter(ready_after(0)).chain(updates);
    Ok(Events::for_read(events.boxed(), query.event_source))
}
