//! Authenticates and authorizes callers of the web port. They have the same permissions as over gRPC, but cross-origin
//! pages have none.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper::header::{HeaderValue, ORIGIN};
use hyper::http::request::Parts;
use snakepit_config::{Settings, origins};
use tonic::{Code, Status};

use super::permissions::required_permission;
use super::revocation::Revocation;
use super::users::{TokenHash, Users};
use super::{
    ClaimedUser, NODE_KEY_USER, connection_limit_message, cross_origin, denied, take_token,
};
use crate::failure::Failure;
use crate::gate::principal::check_principal;
use crate::listen::{Caller, Remote, Untrusted};
use crate::quota::Quota;
use crate::request::{Permission, VerifiedUser};
use crate::telemetry::access::Access;

/// Logged instead of the request's path, which is untrusted text.
const LISTENER: &str = "listen.web";

/// The gate for the web port. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct WebGate {
    /// `None` if the server ignores tokens.
    users: Option<Arc<Users>>,
    /// The server's advertised address.
    address: Arc<str>,
    /// The origins whose pages may use the HTTP API.
    origins: Arc<[String]>,
    pub(super) receive_limit: Arc<Quota>,
}

/// An authenticated caller of the web port.
#[derive(Clone, Debug)]
pub(crate) struct WebCaller {
    credential: Credential,
    pub(crate) peer: Option<SocketAddr>,
}

#[derive(Clone, Debug)]
enum Credential {
    /// The connection itself grants full access.
    Connection(Option<Arc<VerifiedUser>>),
    /// A user's token, with the user's name.
    Token(Arc<Users>, TokenHash, String),
}

/// Proof that a caller may use a method.
pub(crate) struct Admission {
    /// The verified user, if any.
    pub(crate) user: Option<Arc<VerifiedUser>>,
    /// Resolves when the user loses the permission.
    pub(crate) revocation: Revocation,
}

impl WebGate {
    pub(crate) fn new(settings: &Settings, users: Option<Arc<Users>>) -> Self {
        Self {
            users,
            address: settings.web_address().into(),
            origins: origins(&settings.listen.web_origins).flatten().collect(),
            receive_limit: Quota::new(settings.limits.received_bytes_max),
        }
    }

    /// Authenticates a request, and removes the token from its headers.
    ///
    /// # Errors
    ///
    /// Returns a status with the reason for the rejection and a hint.
    pub(crate) async fn check(&self, request: &mut Parts) -> Result<WebCaller, Status> {
        let claimed = ClaimedUser::of(&request.headers).map(|user| user.0);
        let result = self.authenticate(request).await;
        let peer = Remote::address_in(&request.extensions);
        let access = Access::at_gate("", LISTENER, peer);
        let credential =
            result.inspect_err(|status| access.record_error_of(claimed.as_deref(), status))?;
        Ok(WebCaller { credential, peer })
    }

    /// Rejects cross-origin requests, even with a token, unless their origin is in `listen.web_origins`. Returns the
    /// origin if it is listed. The HTTP API calls this before [`Self::check`].
    pub(crate) fn check_origin(&self, request: &mut Parts) -> Result<Option<HeaderValue>, Status> {
        let origin = request.headers.get(ORIGIN);
        let origin = origin.and_then(|origin| origin.to_str().ok());
        if origin.is_some_and(|origin| self.origins.iter().any(|named| named == origin)) {
            // Remove these headers, so that later checks treat this as a non-browser request.
            request.headers.remove("sec-fetch-site");
            return Ok(request.headers.remove(ORIGIN));
        }
        if !cross_origin::is_cross_origin(request) {
            return Ok(None);
        }
        let reason = "cross-origin request rejected; hint: to allow another origin, add it to listen.web_origins; a reverse proxy must forward the Host header, in nginx with `proxy_set_header Host $http_host;`";
        let status = denied(Code::PermissionDenied, reason);
        Access::at_gate("", LISTENER, Remote::address_in(&request.extensions))
            .record_error(&status);
        Err(status)
    }

    async fn authenticate(&self, request: &mut Parts) -> Result<Credential, Status> {
        let token = take_token(&mut request.headers)?;
        check_principal(&request.headers)?;
        let remote = request.extensions.get::<Remote>();
        let caller = remote.map_or(Caller::Untrusted(Untrusted::Anonymous), |remote| {
            remote.caller
        });
        let may_send_token = caller.untrusted().is_none_or(Untrusted::may_send_token);
        if let (Some(token), Some(users), true) = (token, &self.users, may_send_token) {
            // Skip the cross-origin check: a malicious page has no token, and behind a proxy the host can have any
            // name.
            let user = users.find(token, Permission::Public).await?;
            let revocation = users.revocation(token, Permission::Public, user.clone());
            protect_connection(remote, &user.name, revocation)?;
            let name = user.name.clone();
            return Ok(Credential::Token(users.clone(), token, name));
        }
        if let Some(reason) = cross_origin::rejection_reason(request, &self.address) {
            return Err(denied(Code::PermissionDenied, reason));
        }
        if caller.untrusted().is_none() {
            protect_connection(remote, "", pending::<()>())?;
        }
        let reason = match caller {
            Caller::Node => {
                return Ok(Credential::Connection(Some(NODE_KEY_USER.clone())));
            }
            Caller::LocalUser | Caller::TrustedAnonymous => {
                return Ok(Credential::Connection(None));
            }
            Caller::Untrusted(Untrusted::Anonymous | Untrusted::Plaintext) => {
                "authentication required; hint: send a user's token in the header `authorization: Bearer TOKEN`, and use https from other machines"
            }
            Caller::Untrusted(untrusted) => untrusted.rejection_message(),
        };
        Err(denied(Code::Unauthenticated, reason))
    }
}

/// Protects a connection from eviction, or fails if its user has too many. See [`Remote::protect_connection`].
fn protect_connection(
    remote: Option<&Remote>,
    user: &str,
    access_lost: impl Future + Send + 'static,
) -> Result<(), Status> {
    if remote.is_none_or(|remote| remote.protect_connection(user, access_lost)) {
        return Ok(());
    }
    let limit = "web_connections_max";
    Err(Failure::Exhausted(connection_limit_message(limit), Some(limit)).into_status())
}

impl WebCaller {
    /// Returns the user whose quota the request counts against. Empty without a token.
    pub(crate) fn name(&self) -> &str {
        match &self.credential {
            Credential::Token(_, _, name) => name,
            Credential::Connection(_) => "",
        }
    }

    /// Describes an operation of this caller for the node's log.
    pub(crate) fn access<'a>(&'a self, operation: &'a str) -> Access<'a> {
        Access::at_gate(self.name(), operation, self.peer)
    }

    /// Whether the caller has full access without a token.
    pub(crate) fn is_trusted(&self) -> bool {
        matches!(self.credential, Credential::Connection(_))
    }

    /// Checks that the caller may use a gRPC method.
    ///
    /// # Errors
    ///
    /// Returns a status with the reason for the rejection.
    pub(crate) async fn admit(&self, service: &str, method: &str) -> Result<Admission, Status> {
        let (users, token) = match &self.credential {
            Credential::Connection(user) => {
                let (user, revocation) = (user.clone(), Box::pin(pending()));
                return Ok(Admission { user, revocation });
            }
            Credential::Token(users, token, _) => (users, *token),
        };
        let path = format!("/{service}/{method}");
        let permission = required_permission(&path);
        let permission = permission.ok_or_else(|| Status::unimplemented(path))?;
        let user = users.find(token, permission).await;
        let user = user.inspect_err(|status| self.access(method).record_error(status))?;
        Ok(Admission {
            revocation: users.revocation(token, permission, user.clone()),
            user: Some(user),
        })
    }
}
