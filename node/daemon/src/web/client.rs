//! Makes the requests of a client of the web port to the services of the node, with the rights of this client.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};
use prost::Message as _;
use snakepit_proto::bridge::{ExecuteToolRequest, ToolSpec};
use snakepit_proto::headers;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use crate::failure::{ErrorKind, after_lost_attempt, error_kind, maybe_done, unavailable};
use crate::gate::{Admission, WebCaller};
use crate::locks::Locked as _;
use crate::request::VerifiedUser;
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
/// Most of these clients repeat no request. So the node does this for them, for this time: long enough for an election.
const RETRY_TIME: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// No copy of a larger call is kept for a repetition.
const COPY_BYTES_MAX: usize = 1 << 20;

/// The sender of one request.
#[derive(Debug)]
pub(crate) struct WebClient {
    pub(crate) node: Arc<Node>,
    visitor: WebCaller,
    /// What the services get.
    pub(crate) headers: HeaderMap,
    /// Cancelled when the node stops. Then no repetition can succeed.
    pub(crate) stop: Option<CancellationToken>,
    retry_time: Duration,
}

impl WebClient {
    pub(crate) fn new(node: Arc<Node>, visitor: WebCaller, sent: &HeaderMap) -> Self {
        let is_known = |name: &str| HEADERS.contains(&name.trim_end_matches("-bin"));
        let known = sent.iter().filter(|(name, _)| is_known(name.as_str()));
        let known = known.map(|(name, value)| (name.clone(), value.clone()));
        Self {
            node,
            visitor,
            headers: known.collect(),
            stop: None,
            retry_time: RETRY_TIME,
        }
    }

    /// Replace the trace of the headers, if there is another one.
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

    /// Limit the time of each request, also while it waits for a leader.
    pub(crate) fn limit_time(&mut self, ms: u32) {
        self.retry_time = RETRY_TIME.min(Duration::from_millis(ms.into()) / 2);
        // The header has room for eight digits.
        let text = match ms {
            ..100_000_000 => format!("{ms}m"),
            _ => format!("{}S", ms.div_ceil(1_000)),
        };
        if let Ok(value) = HeaderValue::try_from(text) {
            self.headers.insert("grpc-timeout", value);
        }
    }

    /// Check that the caller may use a method.
    pub(crate) async fn admit(&self, method: Method) -> Result<Admission, Status> {
        self.visitor.admit(method.service, method.name).await
    }

    /// Wait until the tools of all pools are known, because many clients ask only once. But a pool that starts for minutes
    /// must not take the tools of the others away.
    pub(crate) async fn wait_for_tools(&self) -> Result<(), Status> {
        let limit = Duration::from_millis(self.node.replica.settings.limits.request_timeout_ms);
        let starting = self.node.catalog.wait_for_pools(limit).await;
        if !starting.is_empty() && self.node.catalog.tools(|_| ToolSpec::default()).is_empty() {
            return Err(unavailable(format!(
                "the tools are not known yet, because these pools are starting: {}; hint: retry",
                starting.join(", ")
            )));
        }
        Ok(())
    }

    /// Serve a request of an admitted user. It is repeated for some time if the cluster is not available, and the request
    /// has had no effect or `is_repeatable`.
    pub(crate) async fn request<M: Clone, T, F: Future<Output = Reply<T>>>(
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
    pub(crate) async fn call<T, F: Future<Output = Reply<T>>>(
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
        let deadline = Instant::now() + self.retry_time;
        let (mut is_repeat, mut of_job) = (false, None);
        let handle = &handle;
        let handle = move |mut scope: Scope, message| {
            scope.context.reads_json = true;
            handle(scope, message)
        };
        loop {
            let mut extensions = Extensions::new();
            if let Some(user) = user {
                extensions.insert(user.clone());
            }
            let mut metadata = MetadataMap::from_headers(self.headers.clone());
            if is_repeat {
                headers::insert_text(&mut metadata, headers::REPEAT, "yes");
            }
            let request = Request::from_parts(metadata, extensions, message.clone());
            let status = match self.node.serve(method, request, handle).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            let may_pass = matches!(
                error_kind(&status),
                Some(ErrorKind::Unavailable | ErrorKind::Unknown)
            );
            let stops = self
                .stop
                .as_ref()
                .is_some_and(CancellationToken::is_cancelled);
            if !may_pass || stops || !is_safe(&status) || Instant::now() >= deadline {
                return Err(match is_repeat && maybe_done(&status) != Some(true) {
                    true => of_job.unwrap_or_else(|| after_lost_attempt(&status)),
                    false => status,
                });
            }
            is_repeat |= maybe_done(&status) == Some(true);
            // Later attempts of a submit may fail before they know the id of its job.
            if matches!(
                headers::text(status.metadata().as_ref(), headers::JOB),
                Ok(Some(_))
            ) {
                of_job = Some(status);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// A method of the bridge service.
pub(crate) const fn bridge_method(name: &'static str) -> Method {
    Method {
        service: snakepit_proto::bridge::bridge_service_server::SERVICE_NAME,
        name,
        always: false,
    }
}

/// A method of the service for jobs.
pub(crate) const fn jobs_method(name: &'static str) -> Method {
    Method {
        service: snakepit_proto::session::jobs_server::SERVICE_NAME,
        ..bridge_method(name)
    }
}

/// A method of the service for operators.
pub(crate) const fn cluster_method(name: &'static str, always: bool) -> Method {
    Method {
        service: snakepit_proto::cluster::cluster_server::SERVICE_NAME,
        name,
        always,
    }
}
