//! Routes that search and follow the event log.

use std::borrow::Cow;
use std::num::NonZeroU64;

use axum::Json;
use futures_util::stream::{self, StreamExt as _};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize, Serializer};
use snakepit_evidence::event::EventJson;
use snakepit_evidence::{filter, resume};
use snakepit_proto::cluster::{EventFilter, ReadEventsRequest, StoredEvent};
use snakepit_proto::{events, hex};

use super::{Caller, Event, Events, Limit, Problem, Result, Time, parse_id};
use crate::failure::{Failure, invalid_data, unavailable};
use crate::services::Scope;
use crate::services::audit::read_events;

/// A page ends once its stored events reach this size.
const PAGE_BYTES: usize = 8 << 20;

pub(super) struct LogEvent(snakepit_machine::Event, bytes::Bytes);

impl LogEvent {
    /// Of a batch of calls, this keeps those that the request selects.
    fn from_stored(stored: StoredEvent, request: &ReadEventsRequest) -> Result<Self> {
        let mut event =
            events::decode(&stored.event).map_err(|error| Failure::from(invalid_data(error)))?;
        if let Some(wanted) = &request.filter {
            filter::narrow(&request.session_id, wanted, &mut event);
        }
        Ok(Self(event, stored.hash))
    }
}

impl Serialize for LogEvent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(event, hash) = self;
        EventJson { event, hash }.serialize(serializer)
    }
}

impl JsonSchema for LogEvent {
    fn schema_name() -> Cow<'static, str> {
        "LogEvent".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let text = json_schema!({"type": "string"});
        let map = json_schema!({"type": "object", "additionalProperties": true});
        json_schema!({
            "description": "An event in the evidence format, with additional fields that are not listed here.",
            "type": "object",
            "properties": {
                "position": {"type": "integer"}, "time": text, "session": text, "event": text,
                "change": map, "principal": map, "cause": map, "hash": text,
            },
            "required": ["position", "time", "session", "event", "change", "principal", "cause", "hash"],
            "additionalProperties": true,
        })
    }
}

/// Defines a query type with the event filter's parameters plus its own.
macro_rules! with_filter {
    ($name:ident { $($fields:tt)* }) => {
        #[derive(Default, Deserialize, JsonSchema)]
        #[serde(default, deny_unknown_fields)]
        pub(super) struct $name {
            session: String,
            /// With `session`: also return the events that record its calls, which belong to no session.
            with_calls: bool,
            /// Event kinds, such as `VariableSet`.
            event: Vec<String>,
            variable: String,
            /// An exact name, or a pattern such as `web/staff-*`.
            principal: String,
            /// Selects the principals `NAME` and `NAME/…`: a user, or with `web/acme` one customer of a service.
            user: String,
            /// Selects the events of the writes, calls and submits that had this `Idempotency-Key`.
            idempotency_key: String,
            tool: String,
            call_id: String,
            /// Code identity of the worker.
            code: String,
            $($fields)*
        }

        impl $name {
            fn request(&self, since_ms: u64, until_ms: u64) -> Result<ReadEventsRequest> {
                let filter = EventFilter {
                    events: self.event.clone(),
                    variable: self.variable.clone(),
                    principal: self.principal.clone(),
                    user: self.user.clone(),
                    idempotency_key: self.idempotency_key.clone(),
                    tool: self.tool.clone(),
                    call_id: self.call_id.clone(),
                    code: self.code.clone(),
                    since_ms,
                    until_ms,
                    ..EventFilter::default()
                };
                filter::check(&filter).map_err(Problem::invalid)?;
                Ok(ReadEventsRequest {
                    session_id: self.session.clone(),
                    with_calls: self.with_calls,
                    filter: Some(filter),
                    ..ReadEventsRequest::default()
                })
            }
        }
    };
}

with_filter!(ListQuery {
    /// Only events after this position.
    after: u64,
    /// The `hash` of the event at `after`. The request fails if a restore has replaced that event. Not with `page`.
    previous_hash: Option<String>,
    since: Option<Time>,
    until: Option<Time>,
    newest_first: bool,
    limit: Limit,
    /// `next_page` of the previous page.
    #[schemars(with = "Option<String>")]
    page: Option<NonZeroU64>,
});

/// One page of results.
#[derive(Serialize, JsonSchema)]
pub(super) struct LogEventPage {
    items: Vec<LogEvent>,
    /// Pass this as `page` to get the next page; null on the last page. Earlier pages can be short or empty.
    next_page: Option<String>,
    /// Only present if an administrator has removed history. A search before this time may be incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    removed_before: Option<Time>,
}

pub(super) async fn list(
    caller: Caller,
    mut query: ListQuery,
    (): (),
) -> Result<Json<LogEventPage>> {
    let (since_ms, until_ms) = (
        Time::parse_ms(query.since.take())?,
        Time::parse_ms(query.until.take())?,
    );
    let mut request = query.request(since_ms, until_ms)?;
    request.from_position = query.after.saturating_add(1);
    if let Some(hash) = &query.previous_hash {
        let hash = resume::parse_hash(hash).filter(|_| query.page.is_none());
        let problem = "previous_hash needs 64 hexadecimal digits, and no page; hint: send the last event's position as after, and its hash";
        request.previous_hash = hash.ok_or_else(|| Problem::invalid(problem))?.into();
    }
    request.newest_first = query.newest_first;
    // One extra event shows where the next page starts.
    request.limit = u64::from(query.limit.0) + 1;
    match query.page {
        Some(first) if query.newest_first => request.to_position = first.get(),
        Some(first) => request.from_position = first.get(),
        None => {}
    }
    let read = |scope: Scope, request| async move {
        // Require a leader. `read_events` would answer without one, and a page that lacks recent events would look like
        // the end of the log.
        let replica = &scope.node.replica;
        replica.barrier(&scope.context).await?;
        let cut = replica.read_blocking(|state| {
            let removals = state.removals()?.iter();
            Ok(removals.map(|removal| removal.before_ms).max())
        });
        let cut_ms = cut.await?;
        let (index, events) = read_events(scope, request).await?;
        Ok((index, (cut_ms, events)))
    };
    let (cut_ms, mut event_stream) = caller.read(request.clone(), read).await?;
    let (mut items, mut next_page, mut bytes) = (Vec::new(), None, 0);
    while let Some(next) = event_stream.next().await.transpose()? {
        if next.event.is_empty() || items.len() == usize::from(query.limit.0) || bytes >= PAGE_BYTES
        {
            next_page = Some(next.position.to_string());
            break;
        }
        bytes += next.event.len();
        items.push(LogEvent::from_stored(next, &request)?);
    }
    Ok(Json(LogEventPage {
        items,
        next_page,
        removed_before: cut_ms.and_then(Time::from_ms),
    }))
}

with_filter!(FollowQuery {
    /// Begin after this position, instead of with new events.
    after: Option<u64>,
    /// In place of the header `Last-Event-ID`.
    last_event_id: Option<String>,
    /// For a browser's `EventSource`: report temporary errors as a `problem` event with status 200, so that it reconnects.
    event_source: bool,
});

/// An event id includes part of the hash, because after a restore the same position can hold a different event.
fn event_id(position: u64, hash: &[u8]) -> String {
    format!("{position}.{:.16}", hex(hash))
}

/// The position and id after which a stream starts. Fails if the event that the client names isn't in the log.
async fn find_start(
    scope: &Scope,
    after: Option<u64>,
    last_id: Option<&str>,
) -> Result<(u64, String), Failure> {
    let replica = &scope.node.replica;
    replica.barrier(&scope.context).await?;
    let read = replica.read_blocking(move |state| {
        let (end, hash) = state.with_view(|state| state.chain_head())?;
        Ok(match after {
            Some(0) => (0, [0; 32]),
            Some(position) if position < end => (position, state.event(position)?.hash),
            _ => (end, hash),
        })
    });
    let (position, hash) = read.await?;
    let id = event_id(position, &hash);
    if after.is_some_and(|after| after != position) || last_id.is_some_and(|last| last != id) {
        let position = after.unwrap_or(position);
        let failure =
            replica.read_blocking(move |state| Ok(Failure::log_replaced(state, position)));
        return Err(failure.await?);
    }
    Ok((position, id))
}

pub(super) async fn follow(
    caller: Caller,
    mut query: FollowQuery,
    (): (),
) -> Result<Events<LogEvent>> {
    let last_id = caller.last_event_id(query.last_event_id.take())?;
    let last_id = last_id.as_deref();
    let last = last_id.map(parse_id::<String>).transpose()?;
    let after = last.map(|(position, _)| position).or(query.after);
    let start = move |scope: Scope, mut request: ReadEventsRequest| async move {
        let (position, id) = find_start(&scope, after, last_id).await?;
        (request.from_position, request.follow) = (position + 1, true);
        Ok((0, (id, read_events(scope, request).await?.1)))
    };
    let request = query.request(0, 0)?;
    let (id, stored) = caller.read(request.clone(), start).await?;
    let events = stored.map(move |stored| {
        let stored = stored?;
        let id = event_id(stored.position, &stored.hash);
        Ok(Event::message(
            Some(id),
            &LogEvent::from_stored(stored, &request)?,
        ))
    });
    let api = caller.api;
    let until_unavailable = async move {
        let out_of_date = api.node.replica.until_out_of_date();
        api.stop.run_until_cancelled(out_of_date).await;
    };
    let end = unavailable("this node is stopping, or is not ready");
    let events = stream::iter([Ok(Event::ready(id))])
        .chain(events.take_until(until_unavailable))
        .chain(stream::iter([Err(end.into())]));
    Ok(Events::for_read(events.boxed(), query.event_source))
}
