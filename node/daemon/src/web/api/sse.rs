//! Server-sent events. Every stream ends with an `end` or `problem` event; if neither arrives, the connection broke.

use std::marker::PhantomData;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response, sse};
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Value, json};

use super::Result;
use super::caller::LAST_EVENT_ID;
use super::input::parse_bool;
use super::output::Output;
use super::problem::Problem;
use crate::failure::ErrorKind;
use crate::gate::Revocation;
use crate::web::event_stream;

/// The keep-alive interval. Proxies close idle connections, and clients take silence to mean that the node is dead.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The id of the `end` event for an [`EventSource`].
const END_ID: &str = "end";

/// An event with its data serialized.
struct Frame {
    name: Option<&'static str>,
    /// The id after which the stream can be resumed, if it can.
    id: Option<String>,
    json: String,
}

impl Frame {
    fn new(name: Option<&'static str>, id: Option<String>, data: &impl Serialize) -> Self {
        let json = serde_json::to_string(data).unwrap_or_default();
        Self { name, id, json }
    }

    fn encode(self) -> sse::Event {
        let event = sse::Event::default();
        let event = self.name.into_iter().fold(event, sse::Event::event);
        let event = self.id.into_iter().fold(event, sse::Event::id);
        event.data(event_stream::one_line(&self.json))
    }
}

/// An event in a stream whose messages have type `T`.
pub(super) struct Event<T>(Frame, PhantomData<T>);

impl<T: Serialize> Event<T> {
    pub(super) fn message(id: Option<String>, data: &T) -> Self {
        Self(Frame::new(None, id, data), PhantomData)
    }

    /// An event other than a message. One named `end` ends the stream.
    pub(super) fn named(name: &'static str, id: Option<String>, data: &impl Serialize) -> Self {
        Self(Frame::new(Some(name), id, data), PhantomData)
    }

    /// Tells the client that every change after `id` will follow.
    pub(super) fn ready(id: String) -> Self {
        Self::named("ready", Some(id), &json!({}))
    }
}

type EventStream<T> = BoxStream<'static, Result<Event<T>>>;

/// A streaming response, and how to end it.
pub(super) struct Events<T>(EventStream<T>, StreamMode);

#[derive(Clone, Copy, PartialEq)]
enum StreamMode {
    /// The stream of a tool call. Once it has started, any error says that the call may have taken effect.
    Call,
    Read,
    /// A read for an [`EventSource`]. That client reconnects even after the final event, so the final event needs an id
    /// too.
    EventSource,
}

impl<T> Events<T> {
    pub(super) fn for_call(events: EventStream<T>) -> Self {
        Self(events, StreamMode::Call)
    }

    pub(super) fn for_read(events: EventStream<T>, is_event_source: bool) -> Self {
        match is_event_source {
            true => Self(events, StreamMode::EventSource),
            false => Self(events, StreamMode::Read),
        }
    }
}

/// A client that sent `event_source=true`. A browser's `EventSource` reconnects after every response with status 200,
/// and never after any other.
pub(super) struct EventSource {
    last_id: Option<String>,
}

impl EventSource {
    pub(super) fn from_request(head: &Parts) -> Option<Self> {
        let query = head.uri.query().filter(|_| head.method == Method::GET)?;
        let mut pairs = query.split('&');
        let value = pairs.find_map(|pair| pair.strip_prefix("event_source="))?;
        let last_id = head.headers.get(LAST_EVENT_ID);
        let last_id = last_id.and_then(|id| id.to_str().ok()).map(str::to_owned);
        parse_bool(value)?.then_some(Self { last_id })
    }

    /// The response for an error that occurs before the stream starts.
    pub(super) fn error_response(self, problem: Problem) -> Response {
        // A client that reconnects after `end` sends this id. No route accepts it, so the request always fails and
        // arrives here. Status 204 makes the client stop.
        if self.last_id.as_deref() == Some(END_ID) {
            return StatusCode::NO_CONTENT.into_response();
        }
        let transient = [
            ErrorKind::Unavailable,
            ErrorKind::Unknown,
            ErrorKind::Deadline,
            ErrorKind::Exhausted,
        ];
        if !transient.iter().any(|kind| kind.as_str() == problem.0.kind) {
            return problem.into_response();
        }
        // Repeat the client's last id, because a first event without an id would make the client forget it.
        let event = Frame::new(Some("problem"), self.last_id, &problem).encode();
        event_stream::response(stream::iter([event]), KEEP_ALIVE_INTERVAL)
    }
}

/// Sends frames until one ends the stream, an error occurs, or the caller's token is revoked.
fn send(
    frames: BoxStream<'static, Result<Frame>>,
    mode: StreamMode,
    revocation: Revocation,
) -> Response {
    let events = stream::unfold(Some((frames, revocation, None)), move |state| async move {
        let (mut frames, mut revocation, mut last_id) = state?;
        let next = tokio::select! {
            biased;
            status = &mut revocation => Some(Err(Problem::from(status))),
            next = frames.next() => next,
        };
        let mut frame = match next {
            Some(Ok(frame)) => frame,
            Some(Err(problem)) => {
                let transient = [ErrorKind::Unavailable, ErrorKind::FellBehind];
                let hint = "reconnect to another node, and send the last id as Last-Event-ID";
                let problem = problem.with_hint_for(&transient, hint);
                let problem = problem.maybe_done_if(mode == StreamMode::Call);
                Frame::new(Some("problem"), last_id.take(), &problem)
            }
            None => Frame::new(Some("end"), None, &json!({})),
        };
        if mode == StreamMode::EventSource {
            if frame.name == Some("end") {
                frame.id = Some(END_ID.into());
            }
            last_id = frame.id.clone().or(last_id);
        }
        let is_last = matches!(frame.name, Some("end" | "problem"));
        let state = (!is_last).then_some((frames, revocation, last_id));
        Some((frame.encode(), state))
    });
    event_stream::response(events, KEEP_ALIVE_INTERVAL)
}

impl<T: JsonSchema + 'static> Output for Events<T> {
    fn respond(self, revocation: Revocation) -> Response {
        send(self.0.map_ok(|event| event.0).boxed(), self.1, revocation)
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        let description = format!(
            "Server-sent events. Each message's data is a {}. The last event is `end`, or `problem` with a Problem.",
            T::schema_name()
        );
        // Generated clients parse the whole body with this schema, and Java ones would treat a plain string as JSON.
        let text = json!({"type": "string", "contentMediaType": "application/octet-stream"});
        let content = json!({"schema": text, "x-message": generator.subschema_for::<T>()});
        json!({"200": {"description": description, "content": {"text/event-stream": content}}})
    }
}

/// Splits an event id into its two parts.
pub(super) fn parse_id<T: std::str::FromStr>(id: &str) -> Result<(u64, T)> {
    let parts = id.split_once('.').filter(|(_, rest)| !rest.is_empty());
    let parts = parts.and_then(|(number, rest)| number.parse().ok().zip(rest.parse().ok()));
    parts.ok_or_else(|| {
        Problem::invalid(format!(
            "{id:?} is not a valid event id for this route; hint: send the last \
        `id` of the stream unchanged"
        ))
    })
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;
    use axum::http::Request;

    use super::*;
    use crate::failure::unavailable;

    #[tokio::test]
    async fn an_event_source_keeps_its_id_through_a_temporary_error() {
        let source = |query| {
            let request = Request::get(format!("/?{query}")).header(LAST_EVENT_ID, "7.9");
            EventSource::from_request(&request.body(()).unwrap().into_parts().0)
        };
        assert!(source("name=event_source=true&event_source=false").is_none());
        let refusal = |problem| source("event_source=true").unwrap().error_response(problem);
        assert_eq!(refusal(Problem::invalid("wrong")).status(), 400);
        let response = refusal(unavailable("no leader").into());
        assert_eq!(response.status(), 200);
        let body = to_bytes(response.into_body(), 1_000).await.unwrap();
        assert!(body.starts_with(b"event: problem\nid: 7.9\ndata: {\"status\":503"));
    }
}
