//! What all services share: a service is a table of methods, and one function per method handles its requests.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use hyper::HeaderMap;
use snakepit_machine::{Answer, Body, Rows, SessionRow};
use snakepit_proto::headers;
use snakepit_storage::StateStore;
use tonic::{Code, Request, Response, Status};

use super::request_metrics;
use crate::failure::Failure;
use crate::messages::convert::ViewContext;
use crate::request::{RequestContext, VerifiedUser};
use crate::services::Node;
use crate::telemetry::RequestSpan;
use crate::telemetry::correlation::{self, CorrelationId};
use crate::telemetry::trace::keys;

/// Implements a gRPC service. Each row has the method's name in metrics and spans, the method, the messages of its
/// request and its response, and the function that handles the request.
///
/// `always` marks methods that the node also serves while it is overloaded, out of service, or without a cluster. Their
/// requests do not count as being served.
macro_rules! service {
    (
        impl $module:ident::$service:ident { $($streams:tt)* }
        $($($mark:ident)? $name:literal $method:ident($request:ty) -> $response:ty = $handle:path;)+
    ) => {
        #[tonic::async_trait]
        impl $module::$service for $crate::services::Grpc {
            $($streams)*

            $(
                async fn $method(
                    &self,
                    request: tonic::Request<$request>,
                ) -> Result<tonic::Response<$response>, tonic::Status> {
                    let method = $crate::services::serve::Method {
                        service: $module::SERVICE_NAME,
                        name: $name,
                        always: service!(@mark $($mark)?),
                    };
                    self.0.serve(method, request, $handle).await
                }
            )+
        }
    };
    (@mark) => { false };
    (@mark always) => { true };
}

pub(super) use service;

/// A method, and how it is served.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method {
    /// The name of its gRPC service.
    pub(crate) service: &'static str,
    /// Its name in metrics and spans.
    pub(crate) name: &'static str,
    /// Whether the node serves it in any state.
    pub(crate) always: bool,
}

impl Method {
    /// Starts the span of a request. Nodes ask each other several times a second, so these requests have none.
    fn start_span(&self, headers: &HeaderMap) -> RequestSpan {
        if self.service.starts_with("snakepit.peer.") {
            return RequestSpan::default();
        }
        RequestSpan::serve(self.service, self.name, headers)
    }
}

/// A response, and the log index at which it is valid; 0 if it does not depend on the log.
pub(crate) type Reply<T> = Result<(u64, T), Failure>;

/// What the function that handles a request needs besides the message.
pub(crate) struct Scope {
    /// The node that serves the request.
    pub(crate) node: Arc<Node>,
    /// The context of the request. The request counts as being served until this is dropped.
    pub(crate) context: RequestContext,
}

impl Scope {
    /// See [`Replica::propose`](crate::replica::Replica::propose).
    pub(crate) fn propose(&self, body: Body) -> impl Future<Output = Reply<Answer>> {
        self.node.replica.propose(&self.context, body)
    }

    /// Like [`Self::propose`], for a command with a TTL. If that is rejected, the error names the allowed range.
    pub(crate) async fn propose_with_ttl(&self, ttl_ms: u64, body: Body) -> Reply<Answer> {
        self.propose(body).await.map_err(|failure| {
            let replica = &self.node.replica;
            let own = || replica.settings.limits.machine_limits();
            failure.with_ttl_limits(ttl_ms, &replica.group.leader_limits().unwrap_or_else(own))
        })
    }

    /// See [`Replica::propose_done`](crate::replica::Replica::propose_done).
    pub(crate) fn propose_done(&self, body: Body) -> impl Future<Output = Reply<bool>> {
        self.node.replica.propose_done(&self.context, body)
    }

    /// See [`Replica::read_rows`](crate::replica::Replica::read_rows).
    pub(crate) fn read_rows<T: Send + 'static>(
        &self,
        session_id: &str,
        read: impl Fn(&dyn Rows, &SessionRow, &ViewContext) -> Result<T, Failure> + Send + 'static,
    ) -> impl Future<Output = Reply<T>> {
        self.node.replica.read_rows(&self.context, session_id, read)
    }

    /// See [`Replica::read_session`](crate::replica::Replica::read_session).
    pub(crate) fn read_session<T: Send + 'static>(
        &self,
        session_id: &str,
        read: impl FnOnce(&StateStore, &SessionRow, &ViewContext) -> Result<T, Failure> + Send + 'static,
    ) -> impl Future<Output = Reply<T>> {
        self.node
            .replica
            .read_session(&self.context, session_id, read)
    }
}

impl Node {
    /// Serves a request, with metrics, a span, and the correlation id in the response. In other protocols than gRPC,
    /// [`Request`] and [`Response`] are also a message with headers.
    pub(crate) async fn serve<M, T, F>(
        self: &Arc<Self>,
        method: Method,
        request: Request<M>,
        handle: impl FnOnce(Scope, M) -> F,
    ) -> Result<Response<T>, Status>
    where
        F: Future<Output = Reply<T>>,
    {
        let start = Instant::now();
        let (metadata, extensions, message) = request.into_parts();
        let headers = metadata.as_ref();
        let user = extensions.get::<Arc<VerifiedUser>>().cloned();
        let span = method.start_span(headers);
        let (correlation_id, reply) = match self.admit(method, headers, user, &span).await {
            Ok(context) => {
                let correlation_id = context.correlation_id.clone();
                let reads = context.response_reads.clone();
                let node = self.clone();
                // Pin the future here: moving it into `run` would store it twice.
                let future = pin!(handle(Scope { node, context }, message));
                let reply = span.run(future).await;
                if let (Ok(_), Some(reads)) = (&reply, reads) {
                    reads.count_as_read();
                }
                (correlation_id, reply)
            }
            Err(failure) => {
                let id = correlation::of_headers(headers).unwrap_or_default();
                (CorrelationId::new(id), Err(failure))
            }
        };
        let reply = match reply {
            Err(failure)
                if matches!(
                    method.name,
                    "GetJob" | "ListJobs" | "RetryJob" | "CancelJobs" | "StopJob" | "StreamJob"
                ) =>
            {
                Err(self.replica.explain_expiry_for_jobs(failure).await)
            }
            Err(failure) => Err(self.replica.explain_expiry(failure).await),
            reply => reply,
        };
        let mut response = self.respond(reply);
        let correlation_id = correlation_id.get();
        if !correlation_id.is_empty() {
            let metadata = match &mut response {
                Ok(response) => response.metadata_mut(),
                Err(status) => status.metadata_mut(),
            };
            headers::insert_text(metadata, headers::CORRELATION_ID, &correlation_id);
            span.set(keys::CORRELATION_ID, || correlation_id);
        }
        let code = response.as_ref().map_or_else(Status::code, |_| Code::Ok);
        let duration = start.elapsed();
        request_metrics::count(method.name, duration, code);
        self.activity.count(method, duration);
        span.end(code);
        response
    }

    /// The context of a request. Fails if this node cannot serve the request now.
    async fn admit(
        &self,
        method: Method,
        headers: &HeaderMap,
        user: Option<Arc<VerifiedUser>>,
        span: &RequestSpan,
    ) -> Result<RequestContext, Failure> {
        if method.always && user.is_some() {
            // A tool has other rights than its user, so the call must run.
            self.tool_call(headers)?;
        }
        let mut context = match method.always {
            true => self.context_in_any_state(headers, user),
            false => self.context(headers, user)?,
        };
        context.name = method.name;
        if let Some(trace) = span.below() {
            context.trace = trace;
        }
        if !method.always {
            self.replica.check_has_joined(&context).await?;
        }
        Ok(context)
    }

    fn respond<T>(&self, reply: Reply<T>) -> Result<Response<T>, Status> {
        let (index, message) = reply.map_err(|failure| self.replica.status(failure))?;
        let mut response = Response::new(message);
        if index > 0 {
            response.metadata_mut().insert(headers::INDEX, index.into());
        }
        Ok(response)
    }
}
