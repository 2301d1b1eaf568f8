//! `POST /mcp`: the tools of the cluster for clients of the Model Context Protocol.
//!
//! A node stores nothing for a client, so each node can answer each request. State is in ordinary sessions, whose ids
//! are arguments of the tools.

mod arguments;
mod call;
mod caller;
mod cancellation;
mod content;
mod markers;
mod message;
mod response;
mod schema;
mod sessions;
mod tools;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use serde_json::json;

use self::caller::Caller;
use self::cancellation::RunningCalls;
use self::message::{LEGACY_VERSIONS, Message, SESSION_HEADER, supported_versions};
use self::response::{Fault, Reply, server_info};
use crate::gate::{Visitor, WebGate};
use crate::services::Node;

/// What models should know about all tools.
const INSTRUCTIONS: &str = "Tools with the argument session_id keep their state in a session. Call create_session once, and pass its session_id to all of them.";
/// How long clients may keep the description of the server, in milliseconds.
const DISCOVERY_TTL_MS: u64 = 60_000;

/// What all requests to the endpoint share.
#[derive(Debug)]
pub(crate) struct Endpoint {
    node: Arc<Node>,
    gate: WebGate,
    running: RunningCalls,
    /// The tools that were reported as unusable.
    reported: Mutex<BTreeSet<String>>,
}

impl Endpoint {
    pub(crate) fn new(node: Arc<Node>, gate: WebGate) -> Arc<Self> {
        Arc::new(Self {
            node,
            gate,
            running: RunningCalls::default(),
            reported: Mutex::default(),
        })
    }

    /// Check who sends a request, and read its body.
    async fn receive(&self, head: &mut Parts, body: Body) -> Result<(Visitor, Bytes), Fault> {
        let visitor = self.gate.check(head).await?;
        let content_type = head.headers.get(header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok()?.split(';').next());
        if !content_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json")) {
            // Pages of other origins can send the other types without asking.
            let reason = "the body is not declared as JSON; hint: send the header `Content-Type: application/json`";
            return Err(Fault::request(StatusCode::FORBIDDEN, reason));
        }
        let limits = &self.node.replica.settings.limits;
        let bytes_max = limits.message_bytes_max;
        let too_large = || {
            let reason = format!(
                "the request has more than {bytes_max} bytes (limits.message_bytes_max), or the node receives too much at once; hint: send less"
            );
            Fault::request(StatusCode::PAYLOAD_TOO_LARGE, reason)
        };
        if http_body::Body::size_hint(&body).lower() > bytes_max as u64 {
            return Err(too_large());
        }
        let body = to_bytes(self.gate.count(body), bytes_max);
        let time_limit = Duration::from_millis(limits.request_timeout_ms);
        let body = tokio::time::timeout(time_limit, body).await.map_err(|_| {
            let reason = "the body has not arrived in time; hint: retry";
            Fault::request(StatusCode::REQUEST_TIMEOUT, reason)
        })?;
        Ok((visitor, body.map_err(|_| too_large())?))
    }

    async fn answer(
        self: Arc<Self>,
        head: &Parts,
        visitor: Visitor,
        mut message: Message,
    ) -> Result<Response, Fault> {
        let session = head.headers.get(SESSION_HEADER);
        let Some(id) = message.id.take() else {
            if message.method == "notifications/cancelled"
                && let (Some(session), Some(id)) = (session, &message.params.request_id)
            {
                self.running.cancel(session, id);
            }
            return Ok(StatusCode::ACCEPTED.into_response());
        };
        let is_modern = message.check_revision(&head.headers)?;
        let reply = Reply { id, is_modern };
        let caller = Caller::new(self.node.clone(), visitor, &head.headers);
        let capabilities = json!({"tools": {}});
        match (message.method.as_str(), is_modern) {
            ("server/discover", true) => Ok(reply.json(&json!({
                "supportedVersions": supported_versions(),
                "capabilities": capabilities,
                "instructions": INSTRUCTIONS,
                "ttlMs": DISCOVERY_TTL_MS,
                "cacheScope": "private",
            }))),
            ("initialize", false) => {
                let wanted = message.params.protocol_version.as_deref();
                let version = wanted.filter(|wanted| LEGACY_VERSIONS.contains(wanted));
                let mut response = reply.json(&json!({
                    "protocolVersion": version.unwrap_or(LEGACY_VERSIONS[0]),
                    "capabilities": capabilities,
                    "serverInfo": server_info(),
                    "instructions": INSTRUCTIONS,
                }));
                // It only tells the requests of different clients apart when one is cancelled.
                let session = HeaderValue::from_str(&random_id());
                response
                    .headers_mut()
                    .extend(session.map(|id| (SESSION_HEADER, id)));
                Ok(response)
            }
            ("ping", false) => Ok(reply.json(&json!({}))),
            ("tools/list", _) => Ok(reply.json(&tools::list(&self, &caller, is_modern).await?)),
            ("tools/call", _) => {
                let running = self.running.enter(session, &reply.id);
                let accept = head.headers.get_all(header::ACCEPT).iter();
                let mut accept = accept.filter_map(|value| value.to_str().ok());
                let can_stream = accept.any(|types| types.contains("text/event-stream"));
                let messages = call::start(caller, message.params, reply, running, can_stream);
                Ok(response::of_call(messages.await?, can_stream).await)
            }
            (method, _) => Err(Fault::unknown_method(method, is_modern)),
        }
    }
}

/// Serve one request.
pub(crate) async fn serve(State(endpoint): State<Arc<Endpoint>>, request: Request) -> Response {
    let (mut head, body) = request.into_parts();
    if head.method != Method::POST {
        let page = "this is the address for MCP clients, which send POST requests\n";
        return (
            StatusCode::METHOD_NOT_ALLOWED,
            [(header::ALLOW, "POST")],
            page,
        )
            .into_response();
    }
    let received = endpoint.receive(&mut head, body).await;
    let parsed = received.and_then(|(visitor, body)| Ok((visitor, Message::parse(&body)?)));
    let (visitor, message) = match parsed {
        Ok(parsed) => parsed,
        Err(fault) => return fault.response(None),
    };
    let id = message.id.clone();
    let response = endpoint.answer(&head, visitor, message).await;
    response.unwrap_or_else(|fault| fault.response(id.as_deref()))
}

/// 128 random bits as text. Nobody can guess them.
fn random_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}
