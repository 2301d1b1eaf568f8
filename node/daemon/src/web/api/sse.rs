//! Server-sent events. A stream ends with the event `end` or `problem`. Without one of them, its connection has broken.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response, sse};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Value, json};

use super::Result;
use super::caller::LAST_EVENT_ID;
use super::input::truth;
use super::output::Output;
use super::problem::Problem;
use crate::failure::ErrorKind;
use crate::gate::Revocation;
use crate::web::event_stream;

/// Proxies close silent connections, and clients take silence for a dead node.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The id of the event `end`, for an [`EventSource`].
const END_ID: &str = "end";

pub(super) enum Event<T> {
    /// With the id after which the stream can continue, if it can.
    Message(Option<String>, T),
    /// The event `job` of a watch, with an id as for a message.
    Job(Option<String>, super::value::Value),
    /// All changes after this id will follow.
    Ready(String),
    /// The end of a stream that has a result.
    End(super::value::Value),
    /// An event with its name, id and data. If the name is `end`, it is the last one.
    Named(&'static str, String, super::value::Value),
}

pub(super) struct Events<T> {
    pub(super) events: BoxStream<'static, Result<Event<T>>>,
    /// Whether the request has an effect once its stream has begun.
    pub(super) has_effect: bool,
    /// Whether the last event needs an id too, because an [`EventSource`] reconnects after it.
    pub(super) is_for_event_source: bool,
}

impl<T> Events<T> {
    pub(super) fn of_call(events: BoxStream<'static, Result<Event<T>>>) -> Self {
        Self {
            has_effect: true,
            ..Self::of_read(events, false)
        }
    }

    pub(super) fn of_read(
        events: BoxStream<'static, Result<Event<T>>>,
        is_for_event_source: bool,
    ) -> Self {
        Self {
            events,
            has_effect: false,
            is_for_event_source,
        }
    }
}

/// A client that has sent `event_source=true`. It reconnects after each response with status 200, and never after others.
pub(super) struct EventSource {
    last_id: Option<String>,
}

impl EventSource {
    pub(super) fn of(head: &Parts) -> Option<Self> {
        let query = head.uri.query().filter(|_| head.method == Method::GET)?;
        let mut pairs = query.split('&');
        let value = pairs.find_map(|pair| pair.strip_prefix("event_source="))?;
        let last_id = head.headers.get(LAST_EVENT_ID);
        let last_id = last_id.and_then(|id| id.to_str().ok()).map(str::to_owned);
        truth(value)?.then_some(Self { last_id })
    }

    /// The response if no stream has begun.
    pub(super) fn refusal(self, problem: Problem) -> Response {
        // No route accepts this id, so such a request always ends here.
        if self.last_id.as_deref() == Some(END_ID) {
            return StatusCode::NO_CONTENT.into_response();
        }
        let temporary = [
            ErrorKind::Unavailable,
            ErrorKind::Unknown,
            ErrorKind::Deadline,
            ErrorKind::Exhausted,
        ];
        if !temporary.iter().any(|kind| kind.as_str() == problem.0.kind) {
            return problem.into_response();
        }
        // A first event without an id would make the client forget its own.
        let event = encode(Some("problem"), self.last_id, &problem);
        event_stream::response(stream::iter([event]), SILENCE_MAX)
    }
}

fn encode(name: Option<&str>, id: Option<String>, data: &impl Serialize) -> sse::Event {
    let event = name
        .into_iter()
        .fold(sse::Event::default(), sse::Event::event);
    let event = id.into_iter().fold(event, sse::Event::id);
    let text = serde_json::to_string(data).unwrap_or_default();
    event.data(event_stream::one_line(&text))
}

impl<T: Serialize + JsonSchema + Send + 'static> Output for Events<T> {
    fn respond(self, end: Revocation) -> Response {
        let (has_effect, needs_id) = (self.has_effect, self.is_for_event_source);
        let encoded = stream::unfold(Some((self.events, end, None)), move |state| async move {
            let (mut events, mut end, mut last_id) = state?;
            let next = tokio::select! {
                biased;
                status = &mut end => Some(Err(Problem::from(status))),
                next = events.next() => next,
            };
            let (goes_on, id) = match &next {
                Some(Ok(Event::Message(id, _) | Event::Job(id, _))) => (true, id.as_ref()),
                Some(Ok(Event::Ready(id))) => (true, Some(id)),
                Some(Ok(Event::Named(name, id, _))) => (*name != "end", Some(id)),
                _ => (false, None),
            };
            if needs_id && id.is_some() {
                last_id = id.cloned();
            }
            let state = goes_on.then(|| (events, end, last_id.take()));
            let event = match next {
                Some(Ok(Event::Message(id, data))) => encode(None, id, &data),
                Some(Ok(Event::Job(id, job))) => encode(Some("job"), id, &job),
                Some(Ok(Event::Ready(id))) => encode(Some("ready"), Some(id), &json!({})),
                Some(Ok(Event::End(result))) => {
                    encode(Some("end"), None, &BTreeMap::from([("result", result)]))
                }
                Some(Ok(Event::Named(name, id, data))) => {
                    let id = if needs_id && !goes_on {
                        END_ID.into()
                    } else {
                        id
                    };
                    encode(Some(name), Some(id), &data)
                }
                Some(Err(problem)) => {
                    let passing = [ErrorKind::Unavailable, ErrorKind::FellBehind];
                    let problem = problem.with_hint_for(
                        &passing,
                        "reconnect to another node, and send the last id as Last-Event-ID",
                    );
                    encode(Some("problem"), last_id, &problem.maybe_done_if(has_effect))
                }
                None => encode(Some("end"), needs_id.then(|| END_ID.into()), &json!({})),
            };
            Some((event, state))
        });
        event_stream::response(encoded, SILENCE_MAX)
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        let description = format!(
            "Server-sent events. Each message's data is a {}. The last event is `end`, or `problem` with a Problem.",
            T::schema_name()
        );
        // Generated clients parse the whole body by this schema. Those for Java take a plain string for JSON.
        let text = json!({"type": "string", "contentMediaType": "application/octet-stream"});
        let content = json!({"schema": text, "x-message": generator.subschema_for::<T>()});
        json!({"200": {"description": description, "content": {"text/event-stream": content}}})
    }
}

/// The two parts of the id of an event.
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
            EventSource::of(&request.body(()).unwrap().into_parts().0)
        };
        assert!(source("name=event_source=true&event_source=false").is_none());
        let refusal = |problem| source("event_source=true").unwrap().refusal(problem);
        assert_eq!(refusal(Problem::invalid("wrong")).status(), 400);
        let response = refusal(unavailable("no leader").into());
        assert_eq!(response.status(), 200);
        let body = to_bytes(response.into_body(), 1_000).await.unwrap();
        assert!(body.starts_with(b"event: problem\nid: 7.9\ndata: {\"status\":503"));
    }
}
