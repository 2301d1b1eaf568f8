//! Authenticates and authorizes callers of the web port. They have the same permissions as over gRPC, but cross-origin
//! pages have none.

use std::future::pending;
use std::sync::Arc;

use hyper::header::{HeaderValue, ORIGIN};
use hyper::http::request::Parts;
use snakepit_config::{Settings, origins};
use tonic::{Code, Status};

use super::permissions::required_permission;
use super::revocation::Revocation;
use super::users::{TokenHash, Users};
use super::warnings::Refusals;
use super::{NODE_KEY_USER, cross_origin, denied, take_token, too_many_connections};
use crate::failure::Failure;
use crate::gate::warnings::warn_about_principal;
use crate::listen::{Caller, Remote, Untrusted};
use crate::quota::Quota;
use crate::request::{Permission, VerifiedUser};

/// Logged instead of the request's path, which is untrusted text.
const LISTENER: &str = "listen.web";

/// The gate of the web port; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct WebGate {
    /// `None` if the server ignores tokens.
    users: Option<Arc<Users>>,
    /// The address at which others reach the server.
    address: Arc<str>,
    /// The origins whose pages may use the HTTP API.
    origins: Arc<[String]>,
    pub(super) receive_limit: Arc<Quota>,
    refusals: Arc<Refusals>,
}

/// The sender of a request that has passed the gate.
#[derive(Clone, Debug)]
pub(crate) struct WebCaller(Credential);

#[derive(Clone, Debug)]
enum Credential {
    /// The connection itself grants full access.
    Connection(Option<Arc<VerifiedUser>>),
    /// With the name of its user.
    Token(Arc<Users>, TokenHash, String),
}

/// The permission to use a method.
pub(crate) struct Admission {
    /// Who uses it, if the node has verified a user.
    pub(crate) user: Option<Arc<VerifiedUser>>,
    /// Ends when the user loses the permission.
    pub(crate) end: Revocation,
}

impl WebGate {
    pub(crate) fn new(settings: &Settings, users: Option<Arc<Users>>) -> Self {
        Self {
            users,
            address: settings.web_address().into(),
            origins: origins(&settings.listen.web_origins).flatten().collect(),
            receive_limit: Quota::new(settings.limits.received_bytes_max),
            refusals: Arc::default(),
        }
    }

    /// Find out who sends a request, and take the token from its headers.
    ///
    /// # Errors
    ///
    /// The status says why the sender may do nothing, and what to do.
    pub(crate) async fn check(&self, request: &mut Parts) -> Result<WebCaller, Status> {
        let result = self.authenticate(request).await;
        result.inspect_err(|status| self.refusals.report(LISTENER, status))
    }

    /// For the HTTP API, before [`Self::check`]: rejects cross-origin requests even if they have a token, unless their
    /// origin is in `listen.web_origins`. Returns such an allowed origin.
    pub(crate) fn check_origin(&self, request: &mut Parts) -> Result<Option<HeaderValue>, Status> {
        let origin = request.headers.get(ORIGIN);
        let origin = origin.and_then(|origin| origin.to_str().ok());
        if origin.is_some_and(|origin| self.origins.iter().any(|named| named == origin)) {
            // Without these headers, the request counts as that of a program.
            request.headers.remove("sec-fetch-site");
            return Ok(request.headers.remove(ORIGIN));
        }
        if !cross_origin::has_other_origin(request) {
            return Ok(None);
        }
        let reason = "cross-origin request rejected; hint: to allow another origin, add it to listen.web_origins; a reverse proxy must forward the Host header, in nginx with `proxy_set_header Host $http_host;`";
        let status = denied(Code::PermissionDenied, reason);
        self.refusals.report(LISTENER, &status);
        Err(status)
    }

    async fn authenticate(&self, request: &mut Parts) -> Result<WebCaller, Status> {
        let token = take_token(&mut request.headers)?;
        warn_about_principal(&request.headers);
        let remote = request.extensions.get::<Remote>();
        let caller = remote.map_or(Caller::Untrusted(Untrusted::Anonymous), |remote| {
            remote.caller
        });
        let may_send_token = caller.untrusted().is_none_or(Untrusted::may_send_token);
        if let (Some(token), Some(users), true) = (token, &self.users, may_send_token) {
            // A cross-origin page has no token, so skip that check. Behind a proxy, the host can have any name.
            let user = users.find(token, Permission::Nothing).await?;
            let end = users.revocation(token, Permission::Nothing, user.clone());
            keep_connection(remote, &user.name, end)?;
            let name = user.name.clone();
            return Ok(WebCaller(Credential::Token(users.clone(), token, name)));
        }
        if let Some(reason) = cross_origin::rejection_reason(request, &self.address) {
            return Err(denied(Code::PermissionDenied, reason));
        }
        if caller.untrusted().is_none() {
            keep_connection(remote, "", pending::<()>())?;
        }
        let reason = match caller {
            Caller::Node => {
                return Ok(WebCaller(Credential::Connection(Some(
                    NODE_KEY_USER.clone(),
                ))));
            }
            Caller::LocalUser | Caller::Anyone => {
                return Ok(WebCaller(Credential::Connection(None)));
            }
            Caller::Untrusted(Untrusted::Anonymous | Untrusted::Plaintext) => {
                "authentication required; hint: send a user's token in the header `authorization: Bearer TOKEN`, and use https from other machines"
            }
            Caller::Untrusted(untrusted) => untrusted.refusal(),
        };
        Err(denied(Code::Unauthenticated, reason))
    }
}

/// See [`Remote::keep_connection`].
fn keep_connection(
    remote: Option<&Remote>,
    user: &str,
    access_end: impl Future + Send + 'static,
) -> Result<(), Status> {
    if remote.is_none_or(|remote| remote.keep_connection(user, access_end)) {
        return Ok(());
    }
    let limit = "web_connections_max";
    Err(Failure::Exhausted(too_many_connections(limit), Some(limit)).into_status())
}

impl WebCaller {
    /// The user whose share of the node's limits the request takes; empty without a token.
    pub(crate) fn name(&self) -> &str {
        match &self.0 {
            Credential::Token(_, _, name) => name,
            Credential::Connection(_) => "",
        }
    }

    /// Whether the sender may do everything without a token.
    pub(crate) fn is_trusted(&self) -> bool {
        matches!(self.0, Credential::Connection(_))
    }

    /// Check that the sender may use a method of a gRPC service.
    ///
    /// # Errors
    ///
    /// The status says why not.
    pub(crate) async fn admit(&self, service: &str, method: &str) -> Result<Admission, Status> {
        let (users, token) = match &self.0 {
            Credential::Connection(user) => {
                let (user, end) = (user.clone(), Box::pin(pending()));
                return Ok(Admission { user, end });
            }
            Credential::Token(users, token, _) => (users, *token),
        };
        let path = format!("/{service}/{method}");
        let permission = required_permission(&path);
        let permission = permission.ok_or_else(|| Status::unimplemented(path))?;
        let user = users.find(token, permission).await?;
        Ok(Admission {
            end: users.revocation(token, permission, user.clone()),
            user: Some(user),
        })
    }
}
