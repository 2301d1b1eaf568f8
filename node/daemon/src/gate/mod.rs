//! Authenticates and authorizes requests before their bodies are read, and limits the memory that those bodies use.
//!
//! A request with a token has the permissions of the token's user, regardless of who opened the connection. This file
//! implements the gate for the gRPC servers.
//!
//! | Module | Purpose |
//! |---|---|
//! | `permissions` | The permission that each method needs |
//! | `token`, `users` | Extract tokens, and look up their users |
//! | `revocation` | Ends streams when their token is revoked |
//! | `web`, `cross_origin`, `web_body` | The gate of the web port |
//! | `metrics` | The gate of the metrics endpoint |
//! | `receive_limit` | Limits the total size of incomplete requests |
//! | `lineage` | Rejects clients that have used a restored cluster |
//! | `relay` | Forwards requests to the member that they name |
//! | `principal` | Checks the name that a caller declares |

mod cross_origin;
mod lineage;
mod metrics;

mod permissions;
mod principal;
mod receive_limit;
mod relay;
mod revocation;
#[cfg(test)]
mod tests;
mod token;
mod users;
mod web;
mod web_body;

use std::future::{Ready, pending, ready};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use futures_util::future::Either;
use hyper::HeaderMap;
use snakepit_config::Settings;
use snakepit_machine::Reason;
use snakepit_proto::headers;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tower::Layer;

pub(crate) use self::cross_origin::is_localhost_or_ip;
pub(crate) use self::lineage::LineageCheckLayer;
pub(crate) use self::metrics::MetricsGate;
use self::permissions::{is_granted_to_tools, required_permission};
pub(crate) use self::relay::Members;
pub(crate) use self::revocation::Revocation;
use self::revocation::until_revoked;
pub(crate) use self::token::is_malformed_token;
use self::token::{ClaimedUser, take_token};
use self::users::TokenHash;
pub(crate) use self::users::{StreamToken, Users};
pub(crate) use self::web::{WebCaller, WebGate};
use crate::failure::{ErrorKind, status_with_metadata, unavailable, with_reason};
use crate::gate::principal::check_principal;
use crate::gate::receive_limit::with_receive_quota;
use crate::listen::{Caller, Remote, Untrusted};
use crate::quota::Quota;
use crate::request::{Permission, RequestOptions, VerifiedUser, all_sessions_denial};
use crate::telemetry::access::Access;

/// Client-streaming methods. Their messages are processed as they arrive, so their total size isn't limited.
const CLIENT_STREAMING_METHODS: [&str; 3] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/snakepit.bridge.BridgeService/StreamTelemetry",
    "/snakepit.worker.v1.WorkerService/Connect",
];

/// The user for callers with the node key. The event log records their declared name after `node-key/`.
static NODE_KEY_USER: LazyLock<Arc<VerifiedUser>> = LazyLock::new(|| {
    Arc::new(VerifiedUser {
        name: VerifiedUser::NODE_KEY.to_owned(),
        roles: vec!["admin".to_owned()],
        ..VerifiedUser::default()
    })
});

/// The gate for one gRPC server. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Gate {
    /// Whether to accept only requests from running tool calls.
    tools_only: bool,
    /// `None` on the peer port, because other nodes are trusted to send reasonably sized requests.
    receive_limit: Option<Arc<Quota>>,
    /// On the peer port, the client address to suggest to misdirected clients.
    client_address_hint: Option<Arc<str>>,
    /// Resolves tokens to users. `None` if the server ignores tokens.
    users: Option<Arc<Users>>,
}

impl Gate {
    /// Creates the gate for this node's workers. A tool's processes may send requests while its call is running.
    pub(crate) fn for_workers(settings: &Settings) -> Self {
        Self {
            tools_only: true,
            ..Self::for_clients(settings)
        }
    }

    /// Creates the gate for the client port.
    pub(crate) fn for_clients(settings: &Settings) -> Self {
        Self {
            receive_limit: Some(Quota::new(settings.limits.received_bytes_max)),
            client_address_hint: None,
            ..Self::for_peers(settings)
        }
    }

    /// Creates the gate for the peer port.
    pub(crate) fn for_peers(settings: &Settings) -> Self {
        Self {
            tools_only: false,
            receive_limit: None,
            client_address_hint: Some(settings.address("").client.into()),
            users: None,
        }
    }

    /// Enables authentication with user tokens.
    pub(crate) fn with_users(self, users: Arc<Users>) -> Self {
        Self {
            users: Some(users),
            ..self
        }
    }

    /// Removes the token from a request, and [checks](Self::check) the request.
    fn admit<B>(
        &self,
        request: &mut Request<B>,
    ) -> Result<(Option<TokenHash>, Permission), Status> {
        if self.users.is_some() {
            relay::extract_target(request);
        }
        if let Some(claimed) = ClaimedUser::of(request.headers()) {
            request.extensions_mut().insert(claimed);
        }
        let token = match take_token(request.headers_mut()) {
            _ if self.users.is_none() => None,
            // Health checks are public, even with a malformed token.
            Err(_) if required_permission(request.uri().path()) == Some(Permission::Public) => None,
            token => token?,
        };
        if let Some(token) = token {
            // For the record of a denial.
            request.extensions_mut().insert(token);
        }
        let permission = self.check(request, token.is_some())?;
        if token.is_none()
            && permission != Permission::Public
            && let Some(remote) = request.extensions().get::<Remote>()
            && !remote.protect_connection("", pending::<()>())
        {
            return Err(connection_limit_status());
        }
        check_principal(request.headers())?;
        Ok((token, permission))
    }

    /// Checks a request before its body is read, and returns the permission that it needs. A user's roles are checked
    /// later.
    fn check<B>(&self, request: &Request<B>, has_user: bool) -> Result<Permission, Status> {
        let path = request.uri().path();
        let Some(permission) = required_permission(path) else {
            return Err(Status::unimplemented(format!("unknown method {path}")));
        };
        if let Some(reason) = self.untrusted(request)
            && permission != Permission::Public
            && !(has_user && reason.may_send_token())
        {
            return Err(denied(Code::Unauthenticated, reason.rejection_message()));
        }
        if let Some(address) = &self.client_address_hint
            && !matches!(permission, Permission::PeerOnly | Permission::Public)
        {
            let reason =
                format!("this is the peer port, for other nodes only; hint: clients use {address}");
            let status =
                status_with_metadata(Code::Unimplemented, ErrorKind::Invalid, false, reason);
            return Err(status);
        }
        let has_call_token = request.headers().contains_key(headers::CALL_TOKEN);
        // A worker's `Connect` isn't part of a call. It authenticates with a separate token in its first message.
        let needs_call_token = !matches!(permission, Permission::Public | Permission::OfferTools);
        if self.tools_only && !has_call_token && needs_call_token {
            return Err(denied(
                Code::PermissionDenied,
                "this address accepts only requests from running tool calls; hint: connect to the node's client address",
            ));
        }
        // The node's own workers may ask for access to all sessions. They run as its Unix user, so they could reach any
        // session as a client anyway. For a fleet's worker, its user decides, once its call is known.
        let wants_all = RequestOptions::wants_all_sessions(request.headers());
        if wants_all && !self.tools_only && !(has_user && has_call_token) {
            return Err(denied(Code::PermissionDenied, all_sessions_denial()));
        }
        let lists_all_sessions = wants_all && path == "/snakepit.cluster.v1.Cluster/ListSessions";
        if has_call_token && !is_granted_to_tools(permission) && !lists_all_sessions {
            let reason = format!(
                "a tool may only read and write its session and call tools, so it may not call {path}"
            );
            return Err(denied(Code::PermissionDenied, reason));
        }
        // Workers may only use the `Cluster` service to list sessions. Its other methods expose pool settings, for
        // example.
        if self.tools_only
            && !lists_all_sessions
            && path.starts_with("/snakepit.cluster.v1.Cluster/")
        {
            return Err(Status::unimplemented(format!(
                "this address does not serve {path}; hint: connect to the node's client address"
            )));
        }
        Ok(permission)
    }

    /// Returns why the caller is unauthenticated, or `None` if it is authenticated or the node allows anonymous access.
    fn untrusted<B>(&self, request: &Request<B>) -> Option<Untrusted> {
        match request.extensions().get::<Remote>() {
            Some(remote) => remote.caller.untrusted(),
            // Only this node's processes can reach the worker socket.
            None if self.tools_only => None,
            None => Some(Untrusted::Anonymous),
        }
    }

    /// Counts a request's body against its user's quota until it is fully received.
    fn with_body_quota(&self, request: Request<Body>, user: &str) -> Request<Body> {
        match &self.receive_limit {
            Some(limit) if !CLIENT_STREAMING_METHODS.contains(&request.uri().path()) => {
                request.map(|body| with_receive_quota(body, limit, user))
            }
            _ => request,
        }
    }

    /// Records why a request was not admitted, and builds its response.
    fn reject(&self, request: &Request<Body>, status: Status) -> Response<Body> {
        let token = request.extensions().get::<TokenHash>();
        let user = self.users.as_ref().zip(token);
        let user = user
            .map(|(users, token)| users.name_of(*token))
            .unwrap_or_default();
        // An unknown path is untrusted text.
        let path = Some(request.uri().path()).filter(|path| required_permission(path).is_some());
        let method = path
            .and_then(|path| path.rsplit('/').next())
            .unwrap_or_default();
        let peer = Remote::address_in(request.extensions());
        let claimed = request.extensions().get::<ClaimedUser>();
        let claimed = claimed.map(|user| user.0.as_str());
        Access::at_gate(&user, method, peer).record_error_of(claimed, &status);
        status.into_http()
    }
}

fn denied(code: Code, reason: impl Into<String>) -> Status {
    status_with_metadata(code, ErrorKind::Denied, false, reason)
}

fn connection_limit_message(limit: &str) -> String {
    format!(
        "this node has too many connections, the limit {limit}; hint: close some, use another node, or raise the limit"
    )
}

/// The status for a connection over the limit. It makes clients try another node.
fn connection_limit_status() -> Status {
    let status = unavailable(connection_limit_message("connections_max"));
    with_reason(status, Reason::Overloaded)
}

fn invalid_token(message: impl Into<String>) -> Status {
    with_reason(denied(Code::Unauthenticated, message), Reason::InvalidToken)
}

impl<S> Layer<S> for Gate {
    type Service = GateService<S>;

    fn layer(&self, inner: S) -> GateService<S> {
        GateService {
            gate: self.clone(),
            inner,
        }
    }
}

/// A service that only receives the requests that its [`Gate`] admits.
#[derive(Clone, Debug)]
pub(crate) struct GateService<S> {
    gate: Gate,
    inner: S,
}

impl<S> Service<Request<Body>> for GateService<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<Either<Ready<Result<S::Response, S::Error>>, S::Future>, UserResponse<S>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let gate = &self.gate;
        let (token, permission) = match gate.admit(&mut request) {
            Ok(admitted) => admitted,
            Err(status) => {
                let response = gate.reject(&request, status);
                return Either::Left(Either::Left(ready(Ok(response))));
            }
        };
        if token.is_none() && gate.users.is_some() && has_node_key(&request) {
            request.extensions_mut().insert(NODE_KEY_USER.clone());
        }
        match (token, &gate.users) {
            (Some(token), Some(users)) if permission != Permission::Public => {
                // Only `self.inner` was polled for readiness, not its clone, so use it for this request and leave the
                // clone in its place.
                let service_clone = self.inner.clone();
                let inner = std::mem::replace(&mut self.inner, service_clone);
                let users = users.clone();
                let response_future =
                    serve_with_token(gate.clone(), users, inner, request, (token, permission));
                Either::Right(Box::pin(response_future))
            }
            _ => Either::Left(Either::Right(
                self.inner.call(gate.with_body_quota(request, "")),
            )),
        }
    }
}

/// Whether the connection was authenticated with the node key.
fn has_node_key(request: &Request<Body>) -> bool {
    let remote = request.extensions().get::<Remote>();
    remote.is_some_and(|remote| remote.caller == Caller::Node)
}

/// The response future for a request with a token.
type UserResponse<S> = Pin<
    Box<dyn Future<Output = Result<Response<Body>, <S as Service<Request<Body>>>::Error>> + Send>,
>;

/// Serves a request with a token, until the token expires or is revoked.
async fn serve_with_token<S>(
    gate: Gate,
    users: Arc<Users>,
    mut inner: S,
    mut request: Request<Body>,
    (token, mut permission): (TokenHash, Permission),
) -> Result<Response<Body>, S::Error>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    // A tool's request has the permissions of its call, so the user's roles don't matter. The user's token must still
    // be valid, because it authenticates a worker on another machine.
    let is_tool = request.headers().contains_key(headers::CALL_TOKEN);
    if is_tool {
        permission = Permission::Public;
    }
    let user = match users.find(token, permission).await {
        Ok(user) => user,
        Err(status) => return Ok(gate.reject(&request, status)),
    };
    let new_revocation = || users.revocation(token, Permission::Public, user.clone());
    if let Some(remote) = request.extensions().get::<Remote>()
        && !remote.protect_connection(&user.name, new_revocation())
    {
        return Ok(connection_limit_status().into_http());
    }
    request = gate.with_body_quota(request, &user.name);
    let mut revocation = users.revocation(token, permission, user.clone());
    if CLIENT_STREAMING_METHODS.contains(&request.uri().path()) {
        // End the request stream too, or the caller could keep sending after its response has ended.
        let revocation = users.revocation(token, permission, user.clone());
        request = request.map(|body| until_revoked(body, revocation));
    }
    if permission == Permission::OfferTools {
        set_verified_principal(request.headers_mut(), &user);
        request.extensions_mut().insert(StreamToken(users, token));
    }
    let user = match is_tool && !RequestOptions::wants_all_sessions(request.headers()) {
        true => Arc::new(user.for_tools()),
        false => user,
    };
    request.extensions_mut().insert(user);
    tokio::select! {
        response = inner.call(request) => Ok(response?.map(|body| until_revoked(body, revocation))),
        status = &mut revocation => Ok(status.into_http()),
    }
}

/// Replaces the caller's declared principal with the verified one. The service through which external workers offer
/// tools doesn't know about users, and displays this header as it is.
fn set_verified_principal(headers: &mut HeaderMap, user: &VerifiedUser) {
    let Ok(declared) = headers::text(headers, headers::PRINCIPAL) else {
        // The service itself rejects a malformed header.
        return;
    };
    let principal = user.principal(&declared.unwrap_or_default());
    headers.remove(headers::PRINCIPAL);
    headers.remove(format!("{}-bin", headers::PRINCIPAL));
    let mut metadata = MetadataMap::from_headers(std::mem::take(headers));
    headers::insert_text(&mut metadata, headers::PRINCIPAL, &principal.name);
    *headers = metadata.into_headers();
}
