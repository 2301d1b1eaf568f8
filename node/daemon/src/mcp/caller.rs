//! Makes the requests of an MCP client to the services of the node, with the rights of this client.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use snakepit_proto::headers;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use crate::error_kind::ErrorKind;
use crate::failure::{error_kind, maybe_done};
use crate::gate::{Admission, Visitor};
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

/// The sender of one MCP request.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) node: Arc<Node>,
    visitor: Visitor,
    headers: HeaderMap,
}

impl Caller {
    pub(super) fn new(node: Arc<Node>, visitor: Visitor, sent: &HeaderMap) -> Self {
        let is_known = |name: &str| HEADERS.contains(&name.trim_end_matches("-bin"));
        let known = sent.iter().filter(|(name, _)| is_known(name.as_str()));
        let headers = known.map(|(name, value)| (name.clone(), value.clone()));
        Self {
            node,
            visitor,
            headers: headers.collect(),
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
            let is_safe = is_repeatable || maybe_done(&status) == Some(false);
            if !may_pass || !is_safe || Instant::now() >= deadline {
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
