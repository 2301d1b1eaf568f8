//! Writes JSON-RPC messages, and sends them as JSON or as a stream of events.

use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};
use tonic::{Code, Status};

/// A call that takes longer gets a stream, because clients and proxies close silent connections.
const JSON_WAIT_MAX: Duration = Duration::from_secs(5);
/// Maximum time without data on a stream.
const SILENCE_MAX: Duration = Duration::from_secs(15);

pub(super) fn server_info() -> Json {
    json!({"name": "snakepit", "version": env!("CARGO_PKG_VERSION")})
}

/// Makes the result of one request.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) id: Box<RawValue>,
    pub(super) is_modern: bool,
}

impl Reply {
    /// The message with a result, which is the text of a JSON object.
    pub(super) fn message(&self, result: &impl Display) -> String {
        let mut message = format!(r#"{{"jsonrpc":"2.0","id":{},"result":{result}"#, self.id);
        if self.is_modern {
            // No modern result is empty, so more fields can follow after a comma.
            message.pop();
            let meta = json!({"io.modelcontextprotocol/serverInfo": server_info()});
            message += &format!(r#","resultType":"complete","_meta":{meta}}}"#);
        }
        message + "}"
    }

    /// The response with a result.
    pub(super) fn json(&self, result: &impl Display) -> Response {
        json_response(StatusCode::OK, self.message(result))
    }
}

fn json_response(status: StatusCode, message: String) -> Response {
    (
        status,
        [(header::CONTENT_TYPE, "application/json")],
        message,
    )
        .into_response()
}

/// A message about a running call.
#[derive(Debug)]
pub(super) enum Update {
    Progress(String),
    Result(String),
}

/// The response to a call: JSON if the result comes first and soon, otherwise a stream. The call ends when it is dropped.
pub(super) async fn of_call(mut updates: BoxStream<'static, Update>, can_stream: bool) -> Response {
    let first = match can_stream {
        true => tokio::time::timeout(JSON_WAIT_MAX, updates.next()).await,
        false => Ok(updates.next().await),
    };
    let first = match first {
        Ok(Some(Update::Result(message))) => return json_response(StatusCode::OK, message),
        first => first.ok().flatten(),
    };
    let event = |(Update::Progress(message) | Update::Result(message))| {
        // In JSON, a line break can only be white space. In a stream, it would end the data.
        Ok::<_, Infallible>(Event::default().data(message.replace(['\r', '\n'], " ")))
    };
    let events = Sse::new(stream::iter(first).chain(updates).map(event));
    let events = events.keep_alive(KeepAlive::new().interval(SILENCE_MAX));
    // Otherwise, nginx collects the events.
    ([("x-accel-buffering", "no")], events).into_response()
}

/// An error of the protocol. Errors of tools are results, so that models can read them.
#[derive(Debug)]
pub(super) struct Fault {
    status: StatusCode,
    pub(super) code: i32,
    message: String,
    data: Option<Json>,
}

impl Fault {
    fn new(status: StatusCode, code: i32, message: impl Into<String>) -> Self {
        Self {
            status,
            code,
            message: message.into(),
            data: None,
        }
    }

    pub(super) fn not_json(error: serde_json::Error) -> Self {
        let message = format!("the body is not JSON: {error}");
        Self::new(StatusCode::BAD_REQUEST, -32700, message)
    }

    /// The request cannot be accepted.
    pub(super) fn request(status: StatusCode, message: impl Into<String>) -> Self {
        Self::new(status, -32600, message)
    }

    /// The parameters are wrong.
    pub(super) fn params(status: StatusCode, message: impl Into<String>) -> Self {
        Self::new(status, -32602, message)
    }

    pub(super) fn header(name: &str) -> Self {
        let message = format!("the header {name} is missing, or differs from the body");
        Self::new(StatusCode::BAD_REQUEST, -32020, message)
    }

    pub(super) fn unknown_version(versions: Json) -> Self {
        let message = "this node does not know this version of the protocol";
        Self {
            data: Some(versions),
            ..Self::new(StatusCode::BAD_REQUEST, -32022, message)
        }
    }

    pub(super) fn unknown_method(method: &str, is_modern: bool) -> Self {
        // For legacy clients, 404 means that their session has ended.
        let status = match is_modern {
            true => StatusCode::NOT_FOUND,
            false => StatusCode::OK,
        };
        let message = format!("there is no method {method:.100}; hint: a node offers only tools");
        Self::new(status, -32601, message)
    }

    pub(super) fn response(self, id: Option<&RawValue>) -> Response {
        let mut error = json!({"code": self.code, "message": self.message});
        if let Some(data) = self.data {
            error["data"] = data;
        }
        let id = id.map_or(String::new(), |id| format!(r#""id":{id},"#));
        let message = format!(r#"{{"jsonrpc":"2.0",{id}"error":{error}}}"#);
        let mut response = json_response(self.status, message);
        if self.status == StatusCode::UNAUTHORIZED {
            let scheme = HeaderValue::from_static("Bearer");
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, scheme);
        }
        response
    }
}

impl From<Status> for Fault {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unauthenticated => Self::request(StatusCode::UNAUTHORIZED, status.message()),
            Code::PermissionDenied => Self::request(StatusCode::FORBIDDEN, status.message()),
            _ => Self::new(StatusCode::SERVICE_UNAVAILABLE, -32603, status.message()),
        }
    }
}
