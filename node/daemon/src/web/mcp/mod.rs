//! `POST /mcp`: exposes the cluster's tools to Model Context Protocol clients.
//!
//! The endpoint is stateless, so any node can answer any request. State lives in ordinary sessions, whose ids are
//! passed to tools as arguments.

mod arguments;
mod call;
mod cancellation;
mod content;
mod message;
mod mirrors;
mod response;
mod routes;
mod sessions;
mod tasks;
mod tools;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::json;
use snakepit_json::checkers::Checkers;
use tonic::{Code, Status};

use self::cancellation::Cancellations;
use self::message::{
    LEGACY_VERSIONS, Message, Messages, SESSION_HEADER, TASKS_EXTENSION, supported_versions,
};
use self::mirrors::MirroredHeaders;
use self::response::{
    AcceptedFormats, Envelope, FIRST_BYTE_TIMEOUT, RpcError, RunningCall, deferred_json,
    json_response, server_info,
};
pub(crate) use self::routes::add_routes;
use crate::gate::{WebCaller, WebGate};
use crate::services::Node;
use crate::web::client::WebClient;
use crate::web::random_id;

/// Guidance for models that applies to all tools.
const INSTRUCTIONS: &str = "Tools that take a session_id argument keep their state in a session. Call create_session \
    once, and pass its session_id to all of them.";
/// How long clients may cache the server's description.
const DISCOVERY_TTL_MS: u64 = 60_000;
/// The size limit for the body of a `tasks/get` whose sender can't be authenticated.
const POLL_BYTES_MAX: usize = 16 << 10;
/// The tool metadata key that holds the tool's annotations as JSON.
const ANNOTATIONS: &str = "mcp_annotations";

/// The state that all requests share.
#[derive(Debug)]
pub(crate) struct Endpoint {
    node: Arc<Node>,
    gate: WebGate,
    cancellations: Cancellations,
    checkers: Arc<Checkers>,
    /// The tools that have already been logged as unusable.
    reported: Mutex<BTreeSet<String>>,
}

/// The outcome of one message.
enum MessageOutcome {
    NoResponse,
    Message(String),
    /// The response to `initialize`.
    Initialized(String),
    Call(RunningCall),
}

impl Endpoint {
    pub(crate) fn new(node: Arc<Node>, gate: WebGate, checkers: Arc<Checkers>) -> Arc<Self> {
        Arc::new(Self {
            checkers,
            node,
            gate,
            cancellations: Cancellations::default(),
            reported: Mutex::default(),
        })
    }

    /// Reads the body of an authenticated request.
    async fn receive(&self, head: &Parts, body: Body, user: &str) -> Result<Bytes, RpcError> {
        let content_type = head.headers.get(header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok()?.split(';').next());
        if !content_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json")) {
            // Pages from other origins can send other content types without a CORS preflight.
            let reason = "the body is not declared as JSON; hint: send the header `Content-Type: application/json`";
            return Err(RpcError::invalid_request(StatusCode::FORBIDDEN, reason));
        }
        let limits = &self.node.replica.settings.limits;
        let body = self.gate.read_body(body, user, limits).await;
        body.map_err(|(code, status)| RpcError::invalid_request(code, status.message()))
    }
}

/// One authenticated HTTP request, which carries a single message or a batch.
struct HttpExchange {
    endpoint: Arc<Endpoint>,
    headers: HeaderMap,
    sender: WebCaller,
}

impl HttpExchange {
    async fn answer(
        &self,
        message: Message,
        accepted_formats: AcceptedFormats,
    ) -> Result<MessageOutcome, RpcError> {
        let Some(id) = message.id.clone() else {
            if message.method == "notifications/cancelled"
                && let Some(session) = self.headers.get(SESSION_HEADER)
                && let Some(id) = &message.params.request_id
            {
                self.endpoint.cancellations.cancel(session, id);
            }
            return Ok(MessageOutcome::NoResponse);
        };
        let answer = self.request(id.clone(), message, accepted_formats);
        answer.await.map_err(|error| error.with_id(Some(id)))
    }

    async fn request(
        &self,
        id: String,
        mut message: Message,
        accepted_formats: AcceptedFormats,
    ) -> Result<MessageOutcome, RpcError> {
        let (endpoint, headers) = (&*self.endpoint, &self.headers);
        let is_modern = message.check_revision(headers)?;
        let envelope = Envelope { id, is_modern };
        let mut client = WebClient::new(endpoint.node.clone(), self.sender.clone(), headers);
        let meta = &message.params.meta;
        // The message's trace context is more specific than the HTTP request's.
        client.set_trace(meta.traceparent.as_deref(), meta.tracestate.as_deref());
        Ok(match (message.method.as_str(), is_modern) {
            ("server/discover", true) => MessageOutcome::Message(envelope.message(&json!({
                "supportedVersions": supported_versions(),
                "capabilities": {"tools": {}, "extensions": {TASKS_EXTENSION: {}}},
                "instructions": INSTRUCTIONS,
                "ttlMs": DISCOVERY_TTL_MS,
                "cacheScope": "private",
            }))),
            ("initialize", false) => {
                let requested = message.params.protocol_version.as_deref();
                let version = requested.filter(|requested| LEGACY_VERSIONS.contains(requested));
                MessageOutcome::Initialized(envelope.message(&json!({
                    "protocolVersion": version.unwrap_or(LEGACY_VERSIONS[0]),
                    "capabilities": {"tools": {}},
                    "serverInfo": server_info(),
                    "instructions": INSTRUCTIONS,
                })))
            }
            ("ping", false) => MessageOutcome::Message(envelope.message(&json!({}))),
            ("tools/list", _) => {
                let list = tools::list(endpoint, client, is_modern).await?;
                MessageOutcome::Message(envelope.message(&list))
            }
            ("tools/call", _) => {
                let session = headers.get(SESSION_HEADER);
                let cancellation = endpoint.cancellations.register(session, &envelope.id);
                let meta = &mut message.params.meta;
                meta.progress_token.take_if(|_| !accepted_formats.events);
                meta.supports_tasks &= is_modern;
                let call = (message.params, MirroredHeaders::new(headers, is_modern));
                call::start(endpoint, client, call, envelope, cancellation).await?
            }
            (method @ ("tasks/get" | "tasks/update" | "tasks/cancel"), true) => {
                MessageOutcome::Message(
                    tasks::serve(client, method, &message.params, &envelope).await?,
                )
            }
            (method, _) => return Err(RpcError::unknown_method(method, is_modern)),
        })
    }

    async fn serve_one(&self, message: Message) -> Response {
        let accepted_formats = AcceptedFormats::from_headers(&self.headers);
        match self.answer(message, accepted_formats).await {
            Ok(MessageOutcome::NoResponse) => StatusCode::ACCEPTED.into_response(),
            Ok(MessageOutcome::Message(message)) => json_response(StatusCode::OK, message),
            Ok(MessageOutcome::Initialized(message)) => {
                let mut response = json_response(StatusCode::OK, message);
                // The node stores nothing for this id. It only tells clients apart when one of them cancels a request.
                let session = HeaderValue::from_str(&random_id());
                (response.headers_mut()).extend(session.map(|id| (SESSION_HEADER, id)));
                response
            }
            Ok(MessageOutcome::Call(running)) => running.response(accepted_formats).await,
            Err(error) => error.response(),
        }
    }

    /// Runs the messages concurrently, without progress notifications.
    async fn serve_batch(self, messages: Vec<Message>) -> Response {
        let mut batch_response = Box::pin(async move {
            let answers = messages.into_iter().map(|it| self.answer_in_batch(it));
            let answers: Vec<_> = join_all(answers).await.into_iter().flatten().collect();
            format!("[{}]", answers.join(","))
        });
        match tokio::time::timeout(FIRST_BYTE_TIMEOUT, &mut batch_response).await {
            Ok(answers) if answers == "[]" => StatusCode::ACCEPTED.into_response(),
            Ok(answers) => json_response(StatusCode::OK, answers),
            Err(_) => deferred_json(batch_response),
        }
    }

    async fn answer_in_batch(&self, message: Message) -> Option<String> {
        match self.answer(message, AcceptedFormats::default()).await {
            Ok(MessageOutcome::NoResponse) => None,
            Ok(MessageOutcome::Message(message) | MessageOutcome::Initialized(message)) => {
                Some(message)
            }
            Ok(MessageOutcome::Call(running)) => running.result().await,
            Err(error) => Some(error.message()),
        }
    }
}

/// Serves one HTTP request.
async fn serve(State(endpoint): State<Arc<Endpoint>>, request: Request) -> Response {
    let (mut head, body) = request.into_parts();
    if head.method != Method::POST {
        let page = "this is the MCP endpoint; MCP clients send POST requests to it\n";
        let allow = [(header::ALLOW, "POST")];
        return (StatusCode::METHOD_NOT_ALLOWED, allow, page).into_response();
    }
    let sender = match endpoint.gate.check(&mut head).await {
        Ok(sender) => sender,
        Err(status) => {
            return match answer_unverified_poll(&head.headers, body, &status).await {
                Some(message) => json_response(StatusCode::OK, message),
                None => RpcError::from(status).response(),
            };
        }
    };
    let body_result = endpoint.receive(&head, body, sender.name()).await;
    let messages = body_result.and_then(|body| Messages::parse(&body, &head.headers));
    let exchange = HttpExchange {
        endpoint,
        headers: head.headers,
        sender,
    };
    match messages {
        Ok(Messages::One(message)) => exchange.serve_one(*message).await,
        Ok(Messages::Batch(messages)) => exchange.serve_batch(messages).await,
        Err(error) => error.response(),
    }
}

/// Answers a `tasks/get` whose token can't be verified because this node has been without a leader for too long.
async fn answer_unverified_poll(
    headers: &HeaderMap,
    body: Body,
    status: &Status,
) -> Option<String> {
    if status.code() != Code::Unavailable || headers.get("Mcp-Method")? != "tasks/get" {
        return None;
    }
    let body = tokio::time::timeout(
        FIRST_BYTE_TIMEOUT,
        axum::body::to_bytes(body, POLL_BYTES_MAX),
    );
    let Messages::One(message) = Messages::parse(&body.await.ok()?.ok()?, headers).ok()? else {
        return None;
    };
    // This also checks the method against its header.
    let is_modern = message.check_revision(headers).ok()?;
    let envelope = Envelope {
        id: message.id?,
        is_modern,
    };
    let id = message.params.task_id.filter(|_| is_modern)?;
    Some(envelope.message(&tasks::unknown_state(&id, status)))
}
