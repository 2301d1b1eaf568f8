//! `POST /mcp`: the tools of the cluster for clients of the Model Context Protocol.
//!
//! A node stores nothing for a client, so each node can answer each request. State is in ordinary sessions, whose ids
//! are arguments of the tools.

mod addresses;
mod arguments;
mod call;
mod cancellation;
mod content;
mod message;
mod mirrors;
mod response;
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

pub(crate) use self::addresses::add_routes;
use self::cancellation::Cancellations;
use self::message::{
    LEGACY_VERSIONS, Message, Messages, SESSION_HEADER, TASKS_EXTENSION, supported_versions,
};
use self::mirrors::Mirrors;
use self::response::{
    Accepted, Envelope, Fault, JSON_WAIT_MAX, Running, json_response, late_json, server_info,
};
use crate::gate::{WebCaller, WebGate};
use crate::services::Node;
use crate::web::client::WebClient;

/// What models should know about all tools.
const INSTRUCTIONS: &str = "Tools that take a session_id argument keep their state in a session. Call create_session \
    once, and pass its session_id to all of them.";
/// How long clients may keep the description of the server, in milliseconds.
const DISCOVERY_TTL_MS: u64 = 60_000;
/// How much a node reads from a sender whom it cannot check.
const POLL_BYTES_MAX: usize = 16 << 10;
/// The metadata of a tool with the JSON of its annotations.
const ANNOTATIONS: &str = "mcp_annotations";

/// What all requests to the endpoint share.
#[derive(Debug)]
pub(crate) struct Endpoint {
    node: Arc<Node>,
    gate: WebGate,
    cancellations: Cancellations,
    checkers: Arc<Checkers>,
    /// The tools that were reported as unusable.
    reported: Mutex<BTreeSet<String>>,
}

/// What a message gets.
enum Answer {
    Nothing,
    Message(String),
    /// The message for `initialize`.
    Greeting(String),
    Call(Running),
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

    /// Read the body of a request that has passed the gate.
    async fn receive(&self, head: &Parts, body: Body, user: &str) -> Result<Bytes, Fault> {
        let content_type = head.headers.get(header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok()?.split(';').next());
        if !content_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json")) {
            // Pages of other origins can send the other types without asking.
            let reason = "the body is not declared as JSON; hint: send the header `Content-Type: application/json`";
            return Err(Fault::request(StatusCode::FORBIDDEN, reason));
        }
        let limits = &self.node.replica.settings.limits;
        let body = self.gate.read_body(body, user, limits).await;
        body.map_err(|(code, status)| Fault::request(code, status.message()))
    }

    async fn answer(
        &self,
        headers: &HeaderMap,
        visitor: WebCaller,
        message: Message,
        accepted: Accepted,
    ) -> Result<Answer, Fault> {
        let Some(id) = message.id.clone() else {
            if message.method == "notifications/cancelled"
                && let (Some(session), Some(id)) =
                    (headers.get(SESSION_HEADER), &message.params.request_id)
            {
                self.cancellations.cancel(session, id);
            }
            return Ok(Answer::Nothing);
        };
        let answer = self.request(headers, visitor, (id.clone(), message), accepted);
        answer.await.map_err(|fault| fault.with_id(Some(id)))
    }

    async fn request(
        &self,
        headers: &HeaderMap,
        visitor: WebCaller,
        (id, mut message): (String, Message),
        accepted: Accepted,
    ) -> Result<Answer, Fault> {
        let is_modern = message.check_revision(headers)?;
        let envelope = Envelope { id, is_modern };
        let mut client = WebClient::new(self.node.clone(), visitor, headers);
        let meta = &message.params.meta;
        // The trace of the message is closer to the call than that of its HTTP request.
        client.set_trace(meta.traceparent.as_deref(), meta.tracestate.as_deref());
        Ok(match (message.method.as_str(), is_modern) {
            ("server/discover", true) => Answer::Message(envelope.message(&json!({
                "supportedVersions": supported_versions(),
                "capabilities": {"tools": {}, "extensions": {TASKS_EXTENSION: {}}},
                "instructions": INSTRUCTIONS,
                "ttlMs": DISCOVERY_TTL_MS,
                "cacheScope": "private",
            }))),
            ("initialize", false) => {
                let wanted = message.params.protocol_version.as_deref();
                let version = wanted.filter(|wanted| LEGACY_VERSIONS.contains(wanted));
                Answer::Greeting(envelope.message(&json!({
                    "protocolVersion": version.unwrap_or(LEGACY_VERSIONS[0]),
                    "capabilities": {"tools": {}},
                    "serverInfo": server_info(),
                    "instructions": INSTRUCTIONS,
                })))
            }
            ("ping", false) => Answer::Message(envelope.message(&json!({}))),
            ("tools/list", _) => {
                Answer::Message(envelope.message(&tools::list(self, &client, is_modern).await?))
            }
            ("tools/call", _) => {
                let cancellation = self
                    .cancellations
                    .enter(headers.get(SESSION_HEADER), &envelope.id);
                message
                    .params
                    .meta
                    .progress_token
                    .take_if(|_| !accepted.events);
                message.params.meta.knows_tasks &= is_modern;
                let call = (message.params, Mirrors::new(headers, is_modern));
                call::start(self, client, call, envelope, cancellation).await?
            }
            (method @ ("tasks/get" | "tasks/update" | "tasks/cancel"), true) => {
                Answer::Message(tasks::serve(&client, method, &message.params, &envelope).await?)
            }
            (method, _) => return Err(Fault::unknown_method(method, is_modern)),
        })
    }

    async fn serve_one(
        &self,
        headers: &HeaderMap,
        visitor: WebCaller,
        message: Message,
    ) -> Response {
        let accepted = Accepted::of(headers);
        match self.answer(headers, visitor, message, accepted).await {
            Ok(Answer::Nothing) => StatusCode::ACCEPTED.into_response(),
            Ok(Answer::Message(message)) => json_response(StatusCode::OK, message),
            Ok(Answer::Greeting(message)) => {
                let mut response = json_response(StatusCode::OK, message);
                // It only tells the requests of different clients apart when one is cancelled.
                let session = HeaderValue::from_str(&random_id());
                (response.headers_mut()).extend(session.map(|id| (SESSION_HEADER, id)));
                response
            }
            Ok(Answer::Call(running)) => running.response(accepted).await,
            Err(fault) => fault.response(),
        }
    }

    /// The messages run at the same time, and without progress.
    async fn serve_batch(
        self: Arc<Self>,
        headers: HeaderMap,
        visitor: WebCaller,
        messages: Vec<Message>,
    ) -> Response {
        let mut all = Box::pin(async move {
            let answers = messages
                .into_iter()
                .map(|message| self.answer_whole(&headers, visitor.clone(), message));
            let answers: Vec<_> = join_all(answers).await.into_iter().flatten().collect();
            format!("[{}]", answers.join(","))
        });
        match tokio::time::timeout(JSON_WAIT_MAX, &mut all).await {
            Ok(answers) if answers == "[]" => StatusCode::ACCEPTED.into_response(),
            Ok(answers) => json_response(StatusCode::OK, answers),
            Err(_) => late_json(all),
        }
    }

    async fn answer_whole(
        &self,
        headers: &HeaderMap,
        visitor: WebCaller,
        message: Message,
    ) -> Option<String> {
        match self
            .answer(headers, visitor, message, Accepted::default())
            .await
        {
            Ok(Answer::Nothing) => None,
            Ok(Answer::Message(message) | Answer::Greeting(message)) => Some(message),
            Ok(Answer::Call(running)) => running.result().await,
            Err(fault) => Some(fault.message()),
        }
    }
}

/// Serve one request.
async fn serve(State(endpoint): State<Arc<Endpoint>>, request: Request) -> Response {
    let (mut head, body) = request.into_parts();
    if head.method != Method::POST {
        let page = "this is the MCP endpoint; MCP clients send POST requests to it\n";
        return (
            StatusCode::METHOD_NOT_ALLOWED,
            [(header::ALLOW, "POST")],
            page,
        )
            .into_response();
    }
    let visitor = match endpoint.gate.check(&mut head).await {
        Ok(visitor) => visitor,
        Err(status) => {
            return match unchecked_poll(&head.headers, body, &status).await {
                Some(message) => json_response(StatusCode::OK, message),
                None => Fault::from(status).response(),
            };
        }
    };
    let received = endpoint.receive(&head, body, visitor.name()).await;
    match received.and_then(|body| Messages::parse(&body, &head.headers)) {
        Ok(Messages::One(message)) => endpoint.serve_one(&head.headers, visitor, *message).await,
        Ok(Messages::Batch(messages)) => {
            endpoint.serve_batch(head.headers, visitor, messages).await
        }
        Err(fault) => fault.response(),
    }
}

/// The message for a `tasks/get` whose token cannot be checked, because this node has had no leader for long.
async fn unchecked_poll(headers: &HeaderMap, body: Body, status: &Status) -> Option<String> {
    if status.code() != Code::Unavailable || headers.get("Mcp-Method")? != "tasks/get" {
        return None;
    }
    let body = tokio::time::timeout(JSON_WAIT_MAX, axum::body::to_bytes(body, POLL_BYTES_MAX));
    let Messages::One(message) = Messages::parse(&body.await.ok()?.ok()?, headers).ok()? else {
        return None;
    };
    // This also compares the method with the header.
    let is_modern = message.check_revision(headers).ok()?;
    let envelope = Envelope {
        id: message.id?,
        is_modern,
    };
    let id = message.params.task_id.filter(|_| is_modern)?;
    Some(envelope.message(&tasks::unknown_state(&id, status)))
}

/// 128 random bits as text. Nobody can guess them.
fn random_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}
