//! Relays a request to the member whose id follows `@` in its path, for clients that can only reach this node.
//!
//! The gate checks the request first. The member checks it again with the caller's own credentials, so it grants the
//! same permissions and records the same principal as on a direct connection.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::header::{AUTHORIZATION, HeaderValue};
use snakepit_client::{Access, Client, ClientOptions};
use snakepit_proto::transport::{NodeKeys, causes, never_begun};
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::failure::{ErrorKind, status_with_metadata, unavailable};
use crate::replica::Replica;
use crate::request::VerifiedUser;

/// The path prefix of the services that a [`Relay`] wraps.
const RELAYED_PATH_PREFIX: &str = "/snakepit.cluster.v1.";

/// Maximum number of relayed requests awaiting a response. Each uses its own connection.
const IN_FLIGHT_MAX: usize = 64;

/// The member to relay a request to.
#[derive(Clone)]
struct Target {
    node: u64,
    /// A copy of the authorization headers, which the gate removes from the request.
    authorization: Vec<HeaderValue>,
}

/// Moves the target node's id from a request's path to its extensions.
pub(super) fn extract_target<B>(request: &mut Request<B>) {
    let path = request.uri().path();
    if path.starts_with(RELAYED_PATH_PREFIX)
        && let Some((method, node)) = path.split_once('@')
        && let (Ok(method), Ok(node)) = (method.parse(), node.parse())
    {
        *request.uri_mut() = method;
        let authorization = request.headers().get_all(AUTHORIZATION).iter();
        let authorization = authorization.cloned().collect();
        let target = Target {
            node,
            authorization,
        };
        request.extensions_mut().insert(target);
    }
}

/// A service that relays requests addressed to other members, and passes the rest to `inner`.
#[derive(Clone)]
pub(crate) struct Relay<S> {
    replica: Arc<Replica>,
    inner: S,
    permits: Arc<Semaphore>,
}

impl<S> Relay<S> {
    pub(crate) fn new(replica: &Arc<Replica>, inner: S) -> Self {
        Self {
            replica: replica.clone(),
            inner,
            permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
        }
    }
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
        let Some(target) = target.filter(|target| target.node != self.replica.id()) else {
            return Box::pin(self.inner.call(request));
        };
        let response = relay(self.replica.clone(), target, request);
        let permit = self.permits.clone().acquire_owned();
        Box::pin(async {
            let _permit = permit.await;
            Ok(response.await.unwrap_or_else(Status::into_http))
        })
    }
}

async fn relay(
    replica: Arc<Replica>,
    target: Target,
    mut request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let problem = |cause: String| {
        let (own, node) = (replica.id(), target.node);
        format!("node {own} cannot reach node {node}: {cause}")
    };
    let is_verified = request.extensions().get::<Arc<VerifiedUser>>().is_some();
    let channel = connect(&replica, target.node, is_verified);
    let channel = channel.map_err(|error| unavailable(problem(error.to_string())))?;
    request.extensions_mut().clear();
    for mut value in target.authorization.iter().filter(|_| is_verified).cloned() {
        value.set_sensitive(true);
        request.headers_mut().append(AUTHORIZATION, value);
    }
    channel.oneshot(request).await.map_err(|error| {
        let status = Status::from_error(Box::new(error));
        let cause = causes(&status).last().map(ToString::to_string);
        let message = problem(cause.unwrap_or_default());
        match never_begun(&status) {
            true => unavailable(message),
            false => status_with_metadata(Code::Unknown, ErrorKind::Unknown, true, message),
        }
    })
}

/// Connects to a member. For a verified caller, the connection uses the node key, because a token may only be sent over
/// TLS. The member still identifies the caller by the token. For an anonymous caller, the connection must not use the
/// key, or the log would record them as `node-key`.
fn connect(replica: &Replica, node: u64, is_verified: bool) -> anyhow::Result<Channel> {
    let status = replica.group.status();
    let Some(address) = status.address_of(node) else {
        anyhow::bail!("it knows no such member");
    };
    let mut options = ClientOptions::default();
    if is_verified {
        options.access = Access::node(NodeKeys::load(&replica.settings.node.key)?);
    }
    Ok(Client::new([address.client.parse()?], options)?.channel())
}
