//! Server-sent events. A stream ends with the event `end` or `problem`. Without one of them, its connection has broken.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::response::sse::{self, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Value, json};

use super::Result;
use super::output::Output;
use super::problem::Problem;
use crate::failure::ErrorKind;
use crate::gate::TokenEnd;

/// Proxies close silent connections, and clients take silence for a dead node.
const SILENCE_MAX: Duration = Duration::from_secs(5);

pub(super) enum Event<T> {
    /// With the id after which the stream can continue, if it can.
    Message(Option<String>, T),
    /// All changes after this id will follow.
    Ready(String),
    /// The end of a stream that has a result.
    End(super::value::Value),
}

pub(super) struct Events<T> {
    pub(super) events: BoxStream<'static, Result<Event<T>>>,
    /// Whether the request has an effect once its stream has begun.
    pub(super) has_effect: bool,
}

impl<T> Events<T> {
    pub(super) fn of_read(events: BoxStream<'static, Result<Event<T>>>) -> Self {
        Self {
            events,
            has_effect: false,
        }
    }
}

fn encode(name: Option<&str>, id: Option<String>, data: &impl Serialize) -> sse::Event {
    let event = name
        .into_iter()
        .fold(sse::Event::default(), sse::Event::event);
    let event = id.into_iter().fold(event, sse::Event::id);
    // In JSON, line breaks are only white space. Simple clients expect one line.
    let text = serde_json::to_string(data).unwrap_or_default();
    event.data(text.replace(['\r', '\n'], " "))
}

impl<T: Serialize + JsonSchema + Send + 'static> Output for Events<T> {
    fn respond(self, end: TokenEnd) -> Response {
        let has_effect = self.has_effect;
        let encoded = stream::unfold(Some((self.events, end)), move |state| async move {
            let (mut events, mut end) = state?;
            let next = tokio::select! {
                biased;
                status = &mut end => Some(Err(Problem::from(status))),
                next = events.next() => next,
            };
            let goes_on = matches!(next, Some(Ok(Event::Message(..) | Event::Ready(_))));
            let state = goes_on.then_some((events, end));
            let event = match next {
                Some(Ok(Event::Message(id, data))) => encode(None, id, &data),
                Some(Ok(Event::Ready(id))) => encode(Some("ready"), Some(id), &json!({})),
                Some(Ok(Event::End(result))) => {
                    encode(Some("end"), None, &BTreeMap::from([("result", result)]))
                }
                Some(Err(problem)) => {
                    let passing = [ErrorKind::Unavailable, ErrorKind::FellBehind];
                    let problem = problem.with_hint_for(
                        &passing,
                        "reconnect to another node, and send the last id as Last-Event-ID",
                    );
                    encode(Some("problem"), None, &problem.maybe_done_if(has_effect))
                }
                None => encode(Some("end"), None, &json!({})),
            };
            Some((Ok::<_, Infallible>(event), state))
        });
        let events = Sse::new(encoded).keep_alive(KeepAlive::new().interval(SILENCE_MAX));
        // Otherwise, nginx holds events back.
        ([("x-accel-buffering", "no")], events).into_response()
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
