//! Relays a request to the member whose id follows `@` in its path or its call token. A client may only be able to reach this
//! node, and only the node that issued a call token knows its call.
//!
//! The gate checks the request first. The member checks it again with the caller's own credentials, so it grants the
//! same permissions and records the same principal as on a direct connection.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use hyper::header::{AUTHORIZATION, HeaderValue};
use snakepit_client::{Access, Client, ClientOptions};
use snakepit_pool::issuer_of_token;
use snakepit_proto::headers::CALL_TOKEN;
use snakepit_proto::transport::{NodeKeys, causes, never_begun};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::failure::{ErrorKind, status_with_metadata, unavailable};
use crate::locks::Locked as _;
use crate::replica::Replica;
use crate::request::VerifiedUser;

/// The path prefix of the services whose paths may name a member.
const RELAYED_PATH_PREFIX: &str = "/snakepit.cluster.v1.";

/// The member to relay a request to.
#[derive(Clone)]
struct Target {
    node: u64,
    /// A copy of the authorization headers, which the gate removes from the request.
    authorization: Vec<HeaderValue>,
}

/// Moves the target node's id from a request's path or call token to its extensions, so that it is relayed at most once.
pub(super) fn extract_target<B>(request: &mut Request<B>) {
    let issuer = take_issuer(request);
    if let Some(node) = take_from_path(request).or(issuer) {
        let authorization = request.headers().get_all(AUTHORIZATION).iter();
        let authorization = authorization.cloned().collect();
        let target = Target {
            node,
            authorization,
        };
        request.extensions_mut().insert(target);
    }
}

fn take_from_path<B>(request: &mut Request<B>) -> Option<u64> {
    let path = Some(request.uri().path()).filter(|path| path.starts_with(RELAYED_PATH_PREFIX));
    let (method, node) = path?.split_once('@')?;
    let (method, node) = (method.parse().ok()?, node.parse().ok()?);
    *request.uri_mut() = method;
    Some(node)
}

fn take_issuer<B>(request: &mut Request<B>) -> Option<u64> {
    let (local, node) = issuer_of_token(request.headers().get(CALL_TOKEN)?.to_str().ok()?)?;
    let local = HeaderValue::from_str(local).ok()?;
    request.headers_mut().insert(CALL_TOKEN, local);
    Some(node)
}

/// The connections to the client ports of other members.
pub(crate) struct Members {
    replica: Arc<Replica>,
    /// By address, and by whether the channel uses the node key.
    channels: Mutex<HashMap<(String, bool), Channel>>,
}

impl Members {
    pub(crate) fn new(replica: Arc<Replica>) -> Arc<Self> {
        Arc::new(Self {
            replica,
            channels: Mutex::default(),
        })
    }

    /// Wraps a service, so that it only gets the requests for this node.
    pub(crate) fn relay<S>(self: &Arc<Self>, inner: S) -> Relay<S> {
        Relay {
            members: self.clone(),
            inner,
        }
    }

    async fn send(
        &self,
        target: Target,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let problem = |cause: String| {
            let (own, node) = (self.replica.id(), target.node);
            format!("node {own} cannot reach node {node}: {cause}")
        };
        let status = self.replica.group.status();
        let address = status.address_of(target.node);
        let address =
            address.ok_or_else(|| unavailable(problem("it knows no such member".into())))?;
        let is_verified = request.extensions().get::<Arc<VerifiedUser>>().is_some();
        let key = (address.client.clone(), is_verified);
        let channel = self.channel(&key);
        let channel = channel.map_err(|error| unavailable(problem(error.to_string())))?;
        request.extensions_mut().clear();
        for mut value in target.authorization.iter().filter(|_| is_verified).cloned() {
            value.set_sensitive(true);
            request.headers_mut().append(AUTHORIZATION, value);
        }
        channel.oneshot(request).await.map_err(|error| {
            // The node key may have changed.
            self.channels.locked().remove(&key);
            let status = Status::from_error(Box::new(error));
            let cause = causes(&status).last().map(ToString::to_string);
            let message = problem(cause.unwrap_or_default());
            match never_begun(&status) {
                true => unavailable(message),
                false => status_with_metadata(Code::Unknown, ErrorKind::Unknown, true, message),
            }
        })
    }

    /// For a verified caller, the connection uses the node key, because a token may only be sent over TLS. The member still
    /// identifies the caller by the token. For an anonymous caller, the connection must not use the key, or the log would
    /// record them as `node-key`.
    fn channel(&self, key: &(String, bool)) -> anyhow::Result<Channel> {
        let mut channels = self.channels.locked();
        if let Some(channel) = channels.get(key) {
            return Ok(channel.clone());
        }
        let (address, is_verified) = key;
        let mut options = ClientOptions::default();
        if *is_verified {
            options.access = Access::node(NodeKeys::load(&self.replica.settings.node.key)?);
        }
        let channel = Client::new([address.parse()?], options)?.channel();
        let members = self.replica.group.status().members;
        channels.retain(|(address, _), _| members.iter().any(|it| it.address.client == *address));
        channels.insert(key.clone(), channel.clone());
        Ok(channel)
    }
}

/// A service that relays requests addressed to other members, and passes the rest to `inner`.
#[derive(Clone)]
pub(crate) struct Relay<S> {
    members: Arc<Members>,
    inner: S,
}

impl<S: NamedService> NamedService for Relay<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Relay<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let target = request.extensions_mut().remove::<Target>();
        let members = &self.members;
        let Some(target) = target.filter(|target| target.node != members.replica.id()) else {
            return Box::pin(self.inner.call(request));
        };
        let members = members.clone();
        Box::pin(async move {
            let response = members.send(target, request).await;
            Ok(response.unwrap_or_else(Status::into_http))
        })
    }
}
