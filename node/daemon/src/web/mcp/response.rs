//! Builds JSON-RPC responses, and sends them as plain JSON or as server-sent events.

use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::sse::Event;
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use serde_json::{Value as Json, json};
use tonic::{Code, Status};

use super::content::Content;
use crate::web::event_stream;

/// If a call takes longer than this, its response starts early, because clients and proxies close idle connections.
pub(super) const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest that a stream stays silent.
pub(super) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

pub(super) fn server_info() -> Json {
    json!({"name": "snakepit", "version": env!("CARGO_PKG_VERSION")})
}

/// Wraps the result of one request in a JSON-RPC response.
#[derive(Debug)]
pub(super) struct Envelope {
    /// The request's id, as JSON.
    pub(super) id: String,
    pub(super) is_modern: bool,
}

impl Envelope {
    /// The response for `result`, which must be the text of a JSON object.
    pub(super) fn message(&self, result: &impl Display) -> String {
        self.typed_message(result, "complete")
    }

    /// Like [`Self::message`], with the result type that the modern revision requires.
    pub(super) fn typed_message(&self, result: &impl Display, kind: &str) -> String {
        let mut message = format!(r#"{{"jsonrpc":"2.0","id":{},"result":{result}"#, self.id);
        if self.is_modern {
            // Remove the result's closing brace, to append more fields.
            message.pop();
            let comma = if message.ends_with('{') { "" } else { "," };
            let meta = json!({"io.modelcontextprotocol/serverInfo": server_info()});
            message += &format!(r#"{comma}"resultType":"{kind}","_meta":{meta}}}"#);
        }
        message + "}"
    }
}

pub(super) fn json_response(status: StatusCode, message: String) -> Response {
    let content_type = [(header::CONTENT_TYPE, "application/json")];
    (status, content_type, message).into_response()
}

/// A message about a running call.
#[derive(Debug)]
pub(super) enum Update {
    Progress(String),
    Result(Content),
}

/// The response formats that a client accepts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AcceptedFormats {
    json: bool,
    pub(super) events: bool,
}

impl AcceptedFormats {
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let accepts = |name: &str| {
            let mut values = headers.get_all(header::ACCEPT).iter();
            values.any(|value| value.to_str().is_ok_and(|types| types.contains(name)))
        };
        Self {
            json: accepts("application/json"),
            events: accepts("text/event-stream"),
        }
    }
}

/// A tool call that only runs while its `updates` stream is polled. If the client cancels the call, the stream ends
/// without a result.
pub(super) struct RunningCall {
    pub(super) envelope: Envelope,
    pub(super) updates: BoxStream<'static, Update>,
    pub(super) has_progress: bool,
}

impl RunningCall {
    /// Waits for the final response. Returns `None` if the call is cancelled.
    pub(super) async fn result(mut self) -> Option<String> {
        while let Some(update) = self.updates.next().await {
            if let Update::Result(content) = update {
                return Some(self.envelope.message(&content));
            }
        }
        None
    }

    /// Responds with an event stream if there is progress to report, otherwise with JSON. Dropping the response cancels
    /// the call.
    pub(super) async fn response(mut self, accepted: AcceptedFormats) -> Response {
        let first_update = match accepted.events {
            true => tokio::time::timeout(FIRST_BYTE_TIMEOUT, self.updates.next()).await,
            false => Ok(self.updates.next().await),
        };
        let first_update = match first_update {
            Ok(Some(Update::Result(content))) => {
                return json_response(StatusCode::OK, self.envelope.message(&content));
            }
            // The call is slow, but has no progress to report. Prefer JSON, because clients limit the size of events
            // but not of JSON responses.
            Err(_) if accepted.json && !self.has_progress => {
                let cancelled = RpcError::cancelled().with_id(Some(self.envelope.id.clone()));
                return deferred_json(async move {
                    self.result().await.unwrap_or_else(|| cancelled.message())
                });
            }
            first_update => first_update.ok().flatten(),
        };
        let envelope = self.envelope;
        let event = move |update| {
            let message = match update {
                Update::Progress(message) => message,
                Update::Result(mut content) => {
                    content.fit_into_event();
                    envelope.message(&content)
                }
            };
            Event::default().data(event_stream::one_line(&message))
        };
        let events = stream::iter(first_update).chain(self.updates).map(event);
        event_stream::response(events, KEEP_ALIVE_INTERVAL)
    }
}

/// The header that keeps nginx from buffering a response.
const UNBUFFERED: (&str, &str) = ("x-accel-buffering", "no");

/// A response that starts immediately, and sends whitespace until its JSON is ready.
pub(super) fn deferred_json(json: impl Future<Output = String> + Send + 'static) -> Response {
    let remaining_parts = stream::unfold(Some(Box::pin(json)), |json| async move {
        let mut json = json?;
        Some(
            match tokio::time::timeout(KEEP_ALIVE_INTERVAL, &mut json).await {
                Ok(json) => (json, None),
                Err(_) => (" ".to_owned(), Some(json)),
            },
        )
    });
    let parts = stream::iter([" ".to_owned()]).chain(remaining_parts);
    let body = Body::from_stream(parts.map(Ok::<_, Infallible>));
    ([("content-type", "application/json"), UNBUFFERED], body).into_response()
}

/// A protocol error. Tool errors are sent as results instead, so that the model can read them.
#[derive(Debug)]
pub(super) struct RpcError {
    status: StatusCode,
    pub(super) code: i32,
    message: String,
    data: Option<Box<Json>>,
    /// The request's id as JSON, if known.
    id: Option<String>,
}

impl RpcError {
    fn new(status: StatusCode, code: i32, message: impl Into<String>) -> Self {
        Self {
            status,
            code,
            message: message.into(),
            data: None,
            id: None,
        }
    }

    pub(super) fn with_id(self, id: Option<String>) -> Self {
        Self { id, ..self }
    }

    /// The error for a cancelled call whose JSON response has already started, and so needs a body. Clients ignore it.
    fn cancelled() -> Self {
        Self::new(StatusCode::OK, -32800, "the client has cancelled the call")
    }

    pub(super) fn not_json(error: impl std::fmt::Display) -> Self {
        let message = format!("the body is not JSON: {error}");
        Self::new(StatusCode::BAD_REQUEST, -32700, message)
    }

    /// JSON-RPC's "invalid request".
    pub(super) fn invalid_request(status: StatusCode, message: impl Into<String>) -> Self {
        Self::new(status, -32600, message)
    }

    /// JSON-RPC's "invalid params".
    pub(super) fn invalid_params(status: StatusCode, message: impl Into<String>) -> Self {
        Self::new(status, -32602, message)
    }

    pub(super) fn header_mismatch(name: &str) -> Self {
        let message = format!("the header {name} is missing, or differs from the body");
        Self::new(StatusCode::BAD_REQUEST, -32020, message)
    }

    pub(super) fn unknown_version(versions: Json) -> Self {
        let message = "this node does not support this protocol version";
        Self {
            data: Some(Box::new(versions)),
            ..Self::new(StatusCode::BAD_REQUEST, -32022, message)
        }
    }

    pub(super) fn missing_extension(name: &str) -> Self {
        let message = format!(
            "the request does not declare the extension {name}; hint: add it to the client's capabilities"
        );
        let data = json!({"requiredCapabilities": {"extensions": {name: {}}}});
        Self {
            data: Some(Box::new(data)),
            ..Self::new(StatusCode::BAD_REQUEST, -32021, message)
        }
    }

    pub(super) fn unknown_method(method: &str, is_modern: bool) -> Self {
        // To a legacy client, 404 means that its session has ended.
        let status = match is_modern {
            true => StatusCode::NOT_FOUND,
            false => StatusCode::OK,
        };
        let message =
            format!("there is no method {method:.100}; hint: Snakepit provides only tools");
        Self::new(status, -32601, message)
    }

    pub(super) fn message(&self) -> String {
        let mut error = json!({"code": self.code, "message": self.message});
        if let Some(data) = &self.data {
            error["data"] = (**data).clone();
        }
        let id = (self.id.as_ref()).map_or(String::new(), |id| format!(r#""id":{id},"#));
        format!(r#"{{"jsonrpc":"2.0",{id}"error":{error}}}"#)
    }

    pub(super) fn response(self) -> Response {
        let mut response = json_response(self.status, self.message());
        let headers = response.headers_mut();
        if matches!(self.status.as_u16(), 429 | 503) {
            headers.insert(header::RETRY_AFTER, 1.into());
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

impl From<Status> for RpcError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unauthenticated => {
                Self::invalid_request(StatusCode::UNAUTHORIZED, status.message())
            }
            Code::PermissionDenied => {
                Self::invalid_request(StatusCode::FORBIDDEN, status.message())
            }
            _ => Self::new(StatusCode::SERVICE_UNAVAILABLE, -32603, status.message()),
        }
    }
}
