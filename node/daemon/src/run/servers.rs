//! A node's three gRPC servers: for clients, for other nodes, and for its workers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::FutureExt as _;
use snakepit_pool::{OwnProcesses as ChildProcessListener, listen_unix};
use snakepit_proto::bridge::bridge_service_server::BridgeServiceServer;
use snakepit_proto::cluster::audit_server::AuditServer;
use snakepit_proto::cluster::cluster_server::{self, ClusterServer};
use snakepit_proto::peer::calls_server::CallsServer;
use snakepit_proto::peer::copies_server::CopiesServer;
use snakepit_proto::peer::keys_server::KeysServer;
use snakepit_proto::peer::releases_server::ReleasesServer;
use snakepit_proto::session::jobs_server::{self, JobsServer};
use snakepit_proto::session::sessions_server::{self, SessionsServer};
use snakepit_proto::worker::worker_service_server::WorkerServiceServer;
use snakepit_raft::{CopiesService, Guard, PEER_MESSAGE_BYTES_MAX};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tower::{Layer as _, Service as _};

use crate::gate::{Gate, LineageCheckLayer, Members, Users};
use crate::listen::{Listener, REQUESTS_GRACE, tool_frames};
use crate::ops::health::{Readiness, report_health};
use crate::services::{Grpc, Node};
use crate::tasks;

/// The keep-alive interval for idle clients, and how long they get to respond.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// The limit on concurrent requests per connection.
const STREAMS_MAX: u32 = 1_024;
/// How many malformed requests close a connection. They are counted over its whole lifetime, and clients that cancel
/// many streams cause a few.
const STREAM_RESETS_MAX: usize = 16_384;

/// A gRPC server with the per-connection limits.
fn server() -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .http2_max_local_error_reset_streams(Some(STREAM_RESETS_MAX))
        // By default, a client that cancels 20 requests at once loses its connection, along with all its other
        // requests.
        .http2_max_pending_accept_reset_streams(Some(STREAMS_MAX as usize))
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20)
}

/// Builds a service with the configured message size limit.
macro_rules! size_limited_service {
    ($server:ident, $node:expr) => {{
        let limit = $node.replica.settings.limits.message_bytes_max;
        $server::new(Grpc($node.clone()))
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit)
    }};
}

/// Serves until `stop`, and then gives running requests time to finish.
async fn serve(
    name: &'static str,
    routes: Routes,
    (gate, node): (Gate, &Node),
    listener: Listener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let address = listener.address()?;
    tracing::info!(%address, "serving {name}");
    let server = server()
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_INTERVAL))
        .layer(gate)
        .layer(LineageCheckLayer(node.replica.state.clone()))
        .add_routes(routes)
        .serve_with_incoming_shutdown(listener.into_stream(), stop.clone().cancelled_owned());
    with_grace_period(server, stop)
        .await
        .with_context(|| format!("cannot serve {name}"))
}

/// Serves clients until `stop`.
pub(crate) async fn serve_clients(
    node: Arc<Node>,
    users: Arc<Users>,
    listener: Listener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let (health, health_service) = tonic_health::server::health_reporter();
    let checks = Arc::new(Readiness(node.clone()));
    tasks::spawn(report_health(health, checks, stop.clone()));
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(snakepit_proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()?;
    let (replica, grpc) = (&node.replica, Grpc(node.clone()));
    let members = Members::new(replica.clone());
    let mut routes = Routes::builder();
    routes
        .add_service(members.relay(size_limited_service!(BridgeServiceServer, node)))
        .add_service(members.relay(ClusterServer::new(grpc.clone())))
        .add_service(members.relay(AuditServer::new(grpc)))
        .add_service(members.relay(size_limited_service!(SessionsServer, node)))
        .add_service(members.relay(size_limited_service!(JobsServer, node)))
        .add_service(size_limited_service!(WorkerServiceServer, node))
        .add_service(health_service)
        .add_service(reflection);
    let gate = Gate::for_clients(&replica.settings).with_users(users);
    serve("clients", routes.routes(), (gate, &node), listener, stop).await
}

/// Serves other nodes until `stop`.
pub(crate) async fn serve_peers(
    node: Arc<Node>,
    copies: InterceptedService<CopiesServer<CopiesService>, Guard>,
    listener: Listener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let guard = node.replica.group.guard();
    let calls = CallsServer::new(Grpc(node.clone()))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
    let keys = KeysServer::new(Grpc(node.clone()));
    let releases = ReleasesServer::new(Grpc(node.clone()));
    let services = node.replica.group.services();
    let routes = services
        .add_service(copies)
        .add_service(InterceptedService::new(calls, guard.clone()))
        .add_service(InterceptedService::new(releases, guard.clone()))
        .add_service(InterceptedService::new(keys, guard));
    let gate = Gate::for_peers(&node.replica.settings);
    serve("other nodes", routes, (gate, &node), listener, stop).await
}

/// The Unix sockets that this node's workers connect to.
pub(crate) struct WorkerSockets {
    grpc: ChildProcessListener,
    frames: ChildProcessListener,
}

impl WorkerSockets {
    /// Listens on the gRPC socket, and on the frame socket next to it.
    pub(crate) fn listen(socket: &Path) -> anyhow::Result<Self> {
        let listen = |path: &Path| {
            listen_unix(path).with_context(|| format!("cannot listen on {}", path.display()))
        };
        Ok(Self {
            grpc: listen(socket)?,
            frames: listen(&tool_frames::socket_path(socket))?,
        })
    }
}

/// Serves this node's workers until `stop`.
pub(crate) async fn serve_workers(
    node: Arc<Node>,
    sockets: WorkerSockets,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let gate = Gate::for_workers(&node.replica.settings);
    let mut bridge = size_limited_service!(BridgeServiceServer, node);
    let mut sessions = size_limited_service!(SessionsServer, node);
    let mut jobs = size_limited_service!(JobsServer, node);
    // Framework integrations list their sessions from within jobs.
    let mut cluster = ClusterServer::new(Grpc(node.clone()));
    let grpc = server()
        .layer(gate.clone())
        .add_service(bridge.clone())
        .add_service(sessions.clone())
        .add_service(jobs.clone())
        .add_service(cluster.clone())
        .add_service(node.pools.worker_service())
        .serve_with_incoming_shutdown(sockets.grpc, stop.clone().cancelled_owned());
    // These services are always ready, and answer unknown paths with `Unimplemented`.
    let services = tower::service_fn(move |request: hyper::Request<tonic::body::Body>| {
        let path = request.uri().path().trim_start_matches('/');
        match path.starts_with(sessions_server::SERVICE_NAME) {
            true => sessions.call(request),
            false if path.starts_with(jobs_server::SERVICE_NAME) => jobs.call(request),
            false if path.starts_with(cluster_server::SERVICE_NAME) => cluster.call(request),
            false => bridge.call(request),
        }
    });
    let frames = tool_frames::serve(sockets.frames, gate.layer(services), stop.clone());
    let both = async { tokio::try_join!(grpc, frames.map(Ok)).map(|_| ()) };
    with_grace_period(both, stop)
        .await
        .context("cannot serve workers")
}

/// Runs a gRPC server until it ends, or until the grace period after `stop` runs out.
async fn with_grace_period(
    server: impl Future<Output = Result<(), tonic::transport::Error>>,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let grace_period = async {
        stop.cancelled().await;
        tokio::time::sleep(REQUESTS_GRACE).await;
    };
    tokio::select! {
        result = server => result,
        () = grace_period => Ok(()),
    }
}
