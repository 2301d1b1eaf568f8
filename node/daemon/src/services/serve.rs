//! The path that every request takes: admission, tracing, metrics and response headers. A service is a table of methods
//! (see `service!`), with one handler function for each.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use futures_util::future::BoxFuture;
use hyper::HeaderMap;
use snakepit_machine::{Answer, Body, Rows, SessionRow, attempt_of};
use snakepit_proto::headers;
use snakepit_storage::StateStore;
use snakepit_storage::state_store::{is_lost, is_unreachable};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status};

use crate::failure::Failure;
use crate::listen::Remote;
use crate::messages::convert::ViewContext;
use crate::request::{RequestContext, Trail, VerifiedUser};
use crate::services::Node;
use crate::telemetry::RequestSpan;
use crate::telemetry::access::Access;
use crate::telemetry::correlation::{self, CorrelationId};
use crate::telemetry::trace::keys;

/// Implements a gRPC service. Each row gives the method's name in metrics and spans, its signature, and its handler.
///
/// `always` marks methods that are served even while the node is overloaded, out of service, or not in a cluster. They
/// don't count towards the limit on requests in flight.
///
/// The methods have the signatures that `async_trait` would generate. Their lifetime bounds keep rustc from caching its
/// proofs that types are `Send`, which costs a third of this crate's compile time. So each future is boxed in an inner
/// function without such bounds.
macro_rules! service {
    (
        impl $module:ident::$service:ident { $($streams:tt)* }
        $($($mark:ident)? $name:literal $method:ident($request:ty) -> $response:ty = $handle:path;)+
    ) => {
        impl $module::$service for $crate::services::Grpc {
            $($streams)*

            $(
                fn $method<'node, 'future>(
                    &'node self,
                    request: tonic::Request<$request>,
                ) -> $crate::services::serve::ResponseFuture<'future, $response>
                where
                    'node: 'future,
                    Self: 'future,
                {
                    fn start(
                        grpc: &$crate::services::Grpc,
                        request: tonic::Request<$request>,
                    ) -> $crate::services::serve::ResponseFuture<'_, $response> {
                        let method = $crate::services::Method {
                            service: $module::SERVICE_NAME,
                            name: $name,
                            always: service!(@mark $($mark)?),
                        };
                        Box::pin(grpc.0.serve(method, request, $handle))
                    }
                    start(self, request)
                }
            )+
        }
    };
    (@mark) => { false };
    (@mark always) => { true };
}

pub(super) use service;

pub(super) type ResponseFuture<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;

/// Describes an RPC.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method {
    /// The name of its gRPC service.
    pub(crate) service: &'static str,
    /// Its name in metrics and spans.
    pub(crate) name: &'static str,
    /// Whether it is served even while the node is overloaded, out of service or not in a cluster.
    pub(crate) always: bool,
}

impl Method {
    /// A method that is only served while the node is healthy.
    pub(crate) const fn new(service: &'static str, name: &'static str) -> Self {
        Self {
            service,
            name,
            always: false,
        }
    }

    fn is_for_peers(&self) -> bool {
        self.service.starts_with("snakepit.peer.")
    }

    /// Names this method and its caller in a request's context, for errors and the access log.
    pub(super) fn label(&self, context: &mut RequestContext, peer: Option<SocketAddr>) {
        context.name = self.name;
        context.trail = Some(Arc::new(Trail {
            principal: context.origin.principal.clone(),
            operation: self.name,
            peer,
            session: OnceLock::new(),
        }));
    }

    /// Starts a request's span. Peer requests get none, because nodes poll each other several times a second.
    pub(super) fn start_span(&self, headers: &HeaderMap) -> RequestSpan {
        if self.is_for_peers() {
            return RequestSpan::default();
        }
        RequestSpan::serve(self.service, self.name, headers)
    }
}

/// A response, and the log index at which it is valid. The index is 0 if the response doesn't depend on the log.
pub(crate) type Reply<T> = Result<(u64, T), Failure>;

/// What a handler needs besides the request message.
pub(crate) struct Scope {
    pub(crate) node: Arc<Node>,
    /// The request counts as in flight until this is dropped.
    pub(crate) context: RequestContext,
}

impl Scope {
    /// See [`Replica::propose`](crate::replica::Replica::propose).
    pub(crate) fn propose(&self, body: Body) -> impl Future<Output = Reply<Answer>> {
        self.node.replica.propose(&self.context, body)
    }

    /// Like [`Self::propose`], for a command with a TTL. If the TTL is rejected, the error names the allowed range.
    pub(crate) async fn propose_with_ttl(&self, ttl_ms: u64, body: Body) -> Reply<Answer> {
        let reply = self.propose(body).await;
        reply.map_err(|failure| failure.with_ttl_limits(ttl_ms, &self.node.replica.limits()))
    }

    /// See [`Replica::propose_and_check_existed`](crate::replica::Replica::propose_and_check_existed).
    pub(crate) fn propose_and_check_existed(
        &self,
        body: Body,
    ) -> impl Future<Output = Reply<bool>> {
        self.node
            .replica
            .propose_and_check_existed(&self.context, body)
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
        let replica = &self.node.replica;
        replica.read_session(&self.context, session_id, read)
    }

    /// Fails unless a session exists and the caller may read it.
    pub(crate) fn require_session(&self, session_id: &str) -> impl Future<Output = Reply<()>> {
        self.read_rows(session_id, |_, _, _| Ok(()))
    }

    /// Waits for the request's read barrier, and then reads from the store on a blocking thread.
    pub(crate) async fn read_store<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateStore, &ViewContext) -> Result<T, Failure> + Send + 'static,
    ) -> Reply<T> {
        let replica = &self.node.replica;
        let barrier = replica.barrier(&self.context).await?;
        let view = self.context.view(barrier.time_ms);
        let result = replica.read_blocking(move |state| read(state, &view));
        Ok((barrier.index, result.await?))
    }
}

/// The bookkeeping for a request in flight. It is kept out of [`Node::serve`], which is compiled once per handler.
pub(super) struct InFlight {
    pub(super) method: Method,
    pub(super) start: Instant,
    pub(super) span: RequestSpan,
    pub(super) correlation_id: CorrelationId,
    /// `None` if the request was not admitted.
    pub(super) trail: Option<Arc<Trail>>,
    pub(super) is_from_job: bool,
}

impl InFlight {
    /// Adds the correlation id to the request's response headers, and [ends](Self::end) it.
    fn finish(self, node: &Node, code: Code, metadata: &mut MetadataMap) {
        let correlation_id = self.correlation_id.get();
        if !correlation_id.is_empty() {
            headers::insert_text(metadata, headers::CORRELATION_ID, &correlation_id);
            self.span.set(keys::CORRELATION_ID, || correlation_id);
        }
        self.end(node, code);
    }

    /// Records the request's metrics, and ends its span.
    pub(super) fn end(self, node: &Node, code: Code) {
        node.activity
            .record(self.method, self.start.elapsed(), code);
        self.span.end(code);
    }

    /// Finishes a successful request, and returns its response headers.
    fn succeed(self, node: &Node, index: u64) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        if index > 0 {
            metadata.insert(headers::INDEX, index.into());
        }
        self.finish(node, Code::Ok, &mut metadata);
        metadata
    }

    pub(super) async fn fail(self, node: &Node, failure: Failure) -> Status {
        let failure = match self.method.name {
            "GetJob" | "ListJobs" | "RetryJob" | "CancelJobs" | "StopJob" | "StreamJob"
            | "AnswerJob" | "RerunJob" | "PlanRetry" => {
                node.replica.explain_expiry_for_jobs(failure).await
            }
            _ => node.replica.explain_expiry(failure).await,
        };
        let needs_archive =
            matches!(&failure, Failure::Storage(error) if is_unreachable(error) && !is_lost(error));
        let mut status = node.replica.status(failure);
        // The worker then postpones the job, instead of retrying in its slot.
        if needs_archive && self.is_from_job {
            headers::insert_text(status.metadata_mut(), headers::REASON, "archived");
        }
        match &self.trail {
            // The node that has received the client's request records the denial.
            _ if self.method.is_for_peers() => {}
            Some(trail) => trail.access().record_error(&status),
            None => Access::at_gate("", self.method.name, None).record_error(&status),
        }
        self.finish(node, status.code(), status.metadata_mut());
        status
    }
}

impl Node {
    /// Admits a request and runs its handler. The HTTP API and MCP use [`Request`] and [`Response`] too, as a message with
    /// headers.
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
        let peer = Remote::address_in(&extensions);
        let mut trail = None;
        let mut is_from_job = false;
        let (correlation_id, reply) = match self.admit(method, headers, user, peer, &span).await {
            Ok(context) => {
                trail.clone_from(&context.trail);
                is_from_job = attempt_of(&context.origin.call_id).is_some();
                let correlation_id = context.correlation_id.clone();
                let reads = context.response_reads.clone();
                let node = self.clone();
                // Pin the future here: moving it into `run` would store it twice.
                let future = pin!(handle(Scope { node, context }, message));
                let reply = span.run(future).await;
                if let (Ok(_), Some(reads)) = (&reply, reads) {
                    reads.commit_to_call();
                }
                (correlation_id, reply)
            }
            Err(failure) => {
                let id = correlation::from_headers(headers).unwrap_or_default();
                (CorrelationId::new(id), Err(failure))
            }
        };
        let request = InFlight {
            method,
            start,
            span,
            correlation_id,
            trail,
            is_from_job,
        };
        match reply {
            Ok((index, message)) => {
                let metadata = request.succeed(self, index);
                Ok(Response::from_parts(metadata, message, Extensions::new()))
            }
            Err(failure) => Err(request.fail(self, failure).await),
        }
    }

    /// Builds a request's context. Fails if this node can't serve the request right now.
    async fn admit(
        &self,
        method: Method,
        headers: &HeaderMap,
        user: Option<Arc<VerifiedUser>>,
        peer: Option<SocketAddr>,
        span: &RequestSpan,
    ) -> Result<RequestContext, Failure> {
        if method.always && user.is_some() {
            // If a tool sent this request, check that its call is still running. This method skips the usual admission
            // checks, and a tool's permissions differ from its user's.
            self.tool_call(headers)?;
        }
        let mut context = match method.always {
            true => self.context_without_admission(headers, user),
            false => self.context(headers, user)?,
        };
        method.label(&mut context, peer);
        if let Some(trace) = span.child_context() {
            context.trace = trace;
        }
        if !method.always {
            self.replica.check_has_joined(&context).await?;
        }
        Ok(context)
    }
}
