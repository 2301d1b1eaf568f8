//! Makes the requests of an MCP client to the services of the node, with the rights of this client.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};
use prost::Message as _;
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::headers;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use super::message::Meta;
use crate::failure::{ErrorKind, error_kind, maybe_done};
use crate::gate::{Admission, Visitor};
use crate::locks::Locked as _;
use crate::replica::VerifiedUser;
use crate::services::serve::Method;
use crate::services::{Node, Reply, Scope};
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};

/// The headers that mean the same as over gRPC. MCP clients send the same headers with all requests, so ids of single
/// requests are not among them.
const HEADERS: [&str; 4] = [
    headers::PRINCIPAL,
    headers::CORRELATION_ID,
    TRACEPARENT,
    TRACESTATE,
];
/// MCP clients repeat no request. So the node does this for them, for this time: long enough for an election.
const RETRY_TIME: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// No copy of a larger call is kept for a repetition.
const COPY_BYTES_MAX: usize = 1 << 20;

/// The sender of one MCP request.
#[derive(Debug)]
pub(super) struct McpClient {
    pub(super) node: Arc<Node>,
    visitor: Visitor,
    headers: HeaderMap,
}

impl McpClient {
    pub(super) fn new(node: Arc<Node>, visitor: Visitor, sent: &HeaderMap, meta: &Meta) -> Self {
        let is_known = |name: &str| HEADERS.contains(&name.trim_end_matches("-bin"));
        let known = sent.iter().filter(|(name, _)| is_known(name.as_str()));
        let known = known.map(|(name, value)| (name.clone(), value.clone()));
        let mut headers: HeaderMap = known.collect();
        // The trace of the message is closer to the call than that of its HTTP request.
        let value = |text: &Option<String>| HeaderValue::from_str(text.as_deref()?).ok();
        if let Some(parent) = value(&meta.traceparent) {
            headers.insert(TRACEPARENT, parent);
            match value(&meta.tracestate) {
                Some(state) => headers.insert(TRACESTATE, state),
                None => headers.remove(TRACESTATE),
            };
        }
        Self {
            node,
            visitor,
            headers,
        }
    }

    /// Check that the caller may use a method.
    pub(super) async fn admit(&self, method: Method) -> Result<Admission, Status> {
        self.visitor.admit(method.service, method.name).await
    }

    /// Serve a request of an admitted user. It is repeated for some time if the cluster is not available, and the request
    /// has had no effect or `is_repeatable`.
    pub(super) async fn request<M: Clone, T, F: Future<Output = Reply<T>>>(
        &self,
        user: Option<&Arc<VerifiedUser>>,
        (method, is_repeatable): (Method, bool),
        message: M,
        handle: impl Fn(Scope, M) -> F,
    ) -> Result<T, Status> {
        let is_safe = |status: &Status| is_repeatable || maybe_done(status) == Some(false);
        self.repeat(user, method, message, handle, is_safe).await
    }

    /// Like [`Self::request`], for the call of a tool. A large call is repeated only until its session is found.
    pub(super) async fn call<T, F: Future<Output = Reply<T>>>(
        &self,
        user: Option<&Arc<VerifiedUser>>,
        method: Method,
        call: ExecuteToolRequest,
        handle: impl Fn(Scope, ExecuteToolRequest) -> F,
    ) -> Result<T, Status> {
        if call.encoded_len() <= COPY_BYTES_MAX {
            return self.request(user, (method, false), call, handle).await;
        }
        let session_id = &call.session_id.clone();
        let (unsent, handle) = (&Mutex::new(Some(call)), &handle);
        let lock = move || unsent.locked();
        let send = |scope: Scope, ()| async move {
            if !session_id.is_empty() {
                scope.read_rows(session_id, |_, _, _| Ok(())).await?;
            }
            let call = lock().take().unwrap_or_default();
            handle(scope, call).await
        };
        let is_safe = |_: &Status| lock().is_some();
        self.repeat(user, method, (), send, is_safe).await
    }

    async fn repeat<M: Clone, T, F: Future<Output = Reply<T>>>(
        &self,
        user: Option<&Arc<VerifiedUser>>,
        method: Method,
        message: M,
        handle: impl Fn(Scope, M) -> F,
        is_safe: impl Fn(&Status) -> bool,
    ) -> Result<T, Status> {
        let deadline = Instant::now() + RETRY_TIME;
        loop {
            let mut extensions = Extensions::new();
            if let Some(user) = user {
                extensions.insert(user.clone());
            }
            let metadata = MetadataMap::from_headers(self.headers.clone());
            let request = Request::from_parts(metadata, extensions, message.clone());
            let status = match self.node.serve(method, request, &handle).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            let may_pass = matches!(
                error_kind(&status),
                Some(ErrorKind::Unavailable | ErrorKind::Unknown)
            );
            if !may_pass || !is_safe(&status) || Instant::now() >= deadline {
                return Err(status);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// A method of the bridge service.
pub(super) const fn bridge_method(name: &'static str) -> Method {
    Method {
        service: snakepit_proto::bridge::bridge_service_server::SERVICE_NAME,
        name,
        always: false,
    }
}
