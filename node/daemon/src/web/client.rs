//! Calls the node's services on behalf of an HTTP or MCP client, with that client's permissions, and retries while the
//! cluster is briefly unavailable.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};
use prost::Message as _;
use snakepit_proto::bridge::{ExecuteToolRequest, ToolSpec, bridge_service_server};
use snakepit_proto::cluster::cluster_server;
use snakepit_proto::headers;
use snakepit_proto::session::jobs_server;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use crate::failure::{
    ErrorKind, NOT_READY, error_kind, maybe_done, status_after_lost_attempt, unavailable,
};
use crate::gate::{Revocation, WebCaller};
use crate::locks::Locked as _;
use crate::request::VerifiedUser;
use crate::services::{Method, Node, Reply, Scope};
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};

/// Headers that mean the same as over gRPC. Per-request ids are excluded, because MCP clients send the same headers
/// with every request.
const FORWARDED_HEADERS: [&str; 4] = [
    headers::PRINCIPAL,
    headers::CORRELATION_ID,
    TRACEPARENT,
    TRACESTATE,
];
/// Most web clients never retry, so the node retries for them, long enough to ride out an election.
const RETRY_TIME: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Larger calls aren't copied for a retry.
const COPY_BYTES_MAX: usize = 1 << 20;

/// The sender of one HTTP request or MCP message.
#[derive(Clone, Debug)]
pub(crate) struct WebClient {
    pub(crate) node: Arc<Node>,
    sender: WebCaller,
    /// Set by [`Self::admit`], if a token identifies the sender.
    user: Option<Arc<VerifiedUser>>,
    /// The headers that the services receive.
    pub(crate) headers: HeaderMap,
    /// Cancelled when the node stops, after which no retry can succeed.
    pub(crate) stop: Option<CancellationToken>,
    retry_time: Duration,
}

impl WebClient {
    pub(crate) fn new(node: Arc<Node>, sender: WebCaller, request_headers: &HeaderMap) -> Self {
        let is_forwarded = |name: &str| FORWARDED_HEADERS.contains(&name.trim_end_matches("-bin"));
        let forwarded_headers = request_headers
            .iter()
            .filter(|(name, _)| is_forwarded(name.as_str()));
        let forwarded_headers =
            forwarded_headers.map(|(name, value)| (name.clone(), value.clone()));
        Self {
            node,
            sender,
            user: None,
            headers: forwarded_headers.collect(),
            stop: None,
            retry_time: RETRY_TIME,
        }
    }

    /// Replaces the trace context from the headers, if `parent` is set.
    pub(crate) fn set_trace(&mut self, parent: Option<&str>, state: Option<&str>) {
        let value = |text: Option<&str>| HeaderValue::from_str(text?).ok();
        if let Some(parent) = value(parent) {
            self.headers.insert(TRACEPARENT, parent);
            match value(state) {
                Some(state) => self.headers.insert(TRACESTATE, state),
                None => self.headers.remove(TRACESTATE),
            };
        }
    }

    /// Sets the timeout for each request, including any wait for a leader.
    pub(crate) fn set_timeout(&mut self, ms: u32) {
        self.retry_time = RETRY_TIME.min(Duration::from_millis(ms.into()) / 2);
        // The header allows at most eight digits.
        let text = match ms {
            ..100_000_000 => format!("{ms}m"),
            _ => format!("{}S", ms.div_ceil(1_000)),
        };
        if let Ok(value) = HeaderValue::try_from(text) {
            self.headers.insert("grpc-timeout", value);
        }
    }

    /// Checks that the sender may use a method. Call this before any request. The returned future resolves if the
    /// sender's token is revoked.
    pub(crate) async fn admit(&mut self, method: Method) -> Result<Revocation, Status> {
        let admission = self.sender.admit(method.service, method.name).await?;
        self.user = admission.user;
        Ok(admission.revocation)
    }

    pub(crate) fn user(&self) -> Option<&VerifiedUser> {
        self.user.as_deref()
    }

    /// Waits until every pool's tools are known, because many clients list them only once. The wait has a timeout, so
    /// that a pool that takes minutes to start doesn't hide the other pools' tools.
    pub(crate) async fn wait_for_tools(&self) -> Result<(), Status> {
        let limit = Duration::from_millis(self.node.replica.settings.limits.request_timeout_ms);
        let starting_pools = self.node.catalog.wait_for_pools(limit).await;
        if !starting_pools.is_empty() && self.node.catalog.tools(|_| ToolSpec::default()).is_empty()
        {
            return Err(unavailable(format!(
                "the tools are not known yet, because these pools are starting: {}; hint: retry",
                starting_pools.join(", ")
            )));
        }
        Ok(())
    }

    /// Runs a request that is safe to retry, even if it may have taken effect.
    pub(crate) fn request<M: Clone, T, F: Future<Output = Reply<T>>>(
        &self,
        method: Method,
        message: M,
        handle: impl Fn(Scope, M) -> F,
    ) -> impl Future<Output = Result<T, Status>> {
        self.with_retries(method, message, handle, |_| true)
    }

    /// Runs a tool call, and retries it only if it had no effect. A large call isn't copied, so it can only be retried
    /// while its session is being looked up, before it is passed to `handle`.
    pub(crate) async fn call<T, F: Future<Output = Reply<T>>>(
        &self,
        method: Method,
        call: ExecuteToolRequest,
        handle: impl Fn(Scope, ExecuteToolRequest) -> F,
    ) -> Result<T, Status> {
        if call.encoded_len() <= COPY_BYTES_MAX {
            let is_safe_to_retry = |status: &Status| maybe_done(status) == Some(false);
            return self
                .with_retries(method, call, handle, is_safe_to_retry)
                .await;
        }
        let session_id = &call.session_id.clone();
        let (pending_call, handle) = (&Mutex::new(Some(call)), &handle);
        let lock = move || pending_call.locked();
        let send = |scope: Scope, ()| async move {
            if !session_id.is_empty() {
                scope.require_session(session_id).await?;
            }
            let call = lock().take().unwrap_or_default();
            handle(scope, call).await
        };
        let is_safe_to_retry = |_: &Status| lock().is_some();
        self.with_retries(method, (), send, is_safe_to_retry).await
    }

    async fn with_retries<M: Clone, T, F: Future<Output = Reply<T>>>(
        &self,
        method: Method,
        message: M,
        handle: impl Fn(Scope, M) -> F,
        is_safe_to_retry: impl Fn(&Status) -> bool,
    ) -> Result<T, Status> {
        let mut retries = Retries {
            client: self,
            deadline: Instant::now() + self.retry_time,
            maybe_done: false,
            job_error: None,
        };
        let handle = &handle;
        let handle = move |mut scope: Scope, message| {
            scope.context.reads_json = true;
            handle(scope, message)
        };
        loop {
            let request = retries.request().map(|()| message.clone());
            match self.node.serve(method, request, handle).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => retries.back_off(is_safe_to_retry(&status), status).await?,
            }
        }
    }
}

/// The state of one request's retries. It isn't generic, so it is compiled once for all handlers.
struct Retries<'a> {
    client: &'a WebClient,
    deadline: Instant,
    /// Whether an earlier attempt may have taken effect.
    maybe_done: bool,
    /// The last error that included a job id. It is kept because later attempts of a submit may fail before they know
    /// the id.
    job_error: Option<Status>,
}

impl Retries<'_> {
    /// The headers and user for the next attempt.
    fn request(&self) -> Request<()> {
        let mut extensions = Extensions::new();
        if let Some(user) = &self.client.user {
            extensions.insert(user.clone());
        }
        if let Some(peer) = self.client.sender.peer {
            extensions.insert(peer);
        }
        let mut metadata = MetadataMap::from_headers(self.client.headers.clone());
        if self.maybe_done {
            headers::insert_text(&mut metadata, headers::REPEAT, "yes");
        }
        Request::from_parts(metadata, extensions, ())
    }

    /// Pauses before the next attempt, or returns the final error if there shouldn't be one.
    async fn back_off(&mut self, is_safe_to_retry: bool, status: Status) -> Result<(), Status> {
        let kind = error_kind(&status);
        // The node holds requests during an election, and releases them only if another node can do better.
        let reason = status.metadata().get(headers::REASON);
        let is_released = reason.is_some_and(|reason| reason == NOT_READY);
        let is_transient =
            !is_released && matches!(kind, Some(ErrorKind::Unavailable | ErrorKind::Unknown));
        let stop = self.client.stop.as_ref();
        let is_stopping = stop.is_some_and(CancellationToken::is_cancelled);
        let is_uncertain = maybe_done(&status) == Some(true);
        if !is_transient || is_stopping || !is_safe_to_retry || Instant::now() >= self.deadline {
            return Err(match self.maybe_done && !is_uncertain {
                true => {
                    (self.job_error.take()).unwrap_or_else(|| status_after_lost_attempt(&status))
                }
                false => status,
            });
        }
        self.maybe_done |= is_uncertain;
        if let Ok(Some(_)) = headers::text(status.metadata().as_ref(), headers::JOB) {
            self.job_error = Some(status);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }
}

/// A method of the bridge service.
pub(crate) const fn bridge_method(name: &'static str) -> Method {
    Method::new(bridge_service_server::SERVICE_NAME, name)
}

/// A method of the `Jobs` service.
pub(crate) const fn jobs_method(name: &'static str) -> Method {
    Method::new(jobs_server::SERVICE_NAME, name)
}

/// A method of the `Cluster` service.
pub(crate) const fn cluster_method(name: &'static str, always: bool) -> Method {
    Method {
        service: cluster_server::SERVICE_NAME,
        name,
        always,
    }
}
