//! Binds a node's addresses and accepts connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream};
use metrics::counter;
use snakepit_config::Settings;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::either::Either;

use super::caller::{ConnectionSecurity, Trust};
use super::certificates::Certificates;
use super::connection::Connection;
use super::limit::{ConnectionLimit, Slot};
use super::tls::{Socket, Tls};
use super::{Port, STALL_TIMEOUT};
use crate::telemetry::CONNECTIONS;

/// The pause after a failed accept, which can happen when there are too many open files.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a caller gets to send its first byte and complete the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's listeners.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// For clients (gRPC).
    pub(crate) client: Listener,
    /// For other nodes (gRPC).
    pub(crate) peer: Listener,
    /// For health checks and metrics.
    pub(crate) http: Listener,
    /// For the HTTP API, MCP and the console, if configured.
    pub(crate) web: Option<Listener>,
}

impl Listeners {
    /// Binds all addresses. Without certificates, all connections are plaintext.
    pub(crate) async fn bind(
        settings: &Settings,
        certificates: Option<&Arc<Certificates>>,
    ) -> anyhow::Result<Self> {
        let bind = |port, address| Listener::bind(port, address, settings, certificates.cloned());
        let listen = &settings.listen;
        Ok(Self {
            client: bind(Port::Client, listen.client).await?,
            peer: bind(Port::Peer, listen.peer).await?,
            http: bind(Port::Http, listen.http).await?,
            web: match listen.web() {
                Some(address) => Some(bind(Port::Web, address).await?),
                None => None,
            },
        })
    }
}

/// Turns a listener's TCP streams into connections with an identified caller.
#[derive(Debug)]
struct Acceptor {
    port: Port,
    trust: Trust,
    batch_responses: bool,
    certificates: Option<Arc<Certificates>>,
}

/// Accepts connections on one address.
#[derive(Debug)]
pub(crate) struct Listener {
    socket: TcpListener,
    acceptor: Arc<Acceptor>,
    pub(super) limit: Arc<ConnectionLimit>,
    pub(super) connections_max: usize,
    /// Connections that are still in their handshake. Each has its own task, so a silent caller delays nobody else.
    handshakes: JoinSet<Option<Connection>>,
}

impl Listener {
    /// A plaintext listener for browsers, outside a node.
    pub(crate) async fn for_browsers(
        address: SocketAddr,
        settings: &Settings,
    ) -> anyhow::Result<Self> {
        Self::bind(Port::Web, address, settings, None).await
    }

    async fn bind(
        port: Port,
        address: SocketAddr,
        settings: &Settings,
        certificates: Option<Arc<Certificates>>,
    ) -> anyhow::Result<Self> {
        let limits = &settings.limits;
        let connections_max = match port {
            Port::Client | Port::Peer => limits.connections_max,
            Port::Http => limits.http_connections_max,
            Port::Web => limits.web_connections_max,
        };
        // Register both counters now, so that an operator who checks for plaintext clients sees a zero if there are
        // none.
        for security_label in ["plain", "tls"] {
            counter!(CONNECTIONS, "listener" => port.name(), "security" => security_label)
                .increment(0);
        }
        let acceptor = Acceptor {
            port,
            trust: Trust::from_settings(&settings.node, port == Port::Http),
            batch_responses: settings.listen.batch_responses
                && matches!(port, Port::Client | Port::Peer),
            certificates,
        };
        Ok(Self {
            socket: bind(port, address).await?,
            acceptor: Arc::new(acceptor),
            limit: ConnectionLimit::new(connections_max),
            connections_max,
            handshakes: JoinSet::new(),
        })
    }

    /// The bound address.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// The stream of connections, for a gRPC server.
    pub(crate) fn into_stream(self) -> impl Stream<Item = io::Result<Connection>> {
        stream::unfold(self, |mut listener| async move {
            Some((Ok(listener.accept().await), listener))
        })
    }

    /// Waits for the next connection.
    pub(crate) async fn accept(&mut self) -> Connection {
        loop {
            tokio::select! {
                accepted = self.socket.accept() => match accepted {
                    Ok((stream, peer)) => {
                        if let Some(connection) = self.admit(stream, peer) {
                            return connection;
                        }
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
                    }
                },
                Some(handshake_result) = self.handshakes.join_next() => {
                    if let Ok(Some(connection)) = handshake_result {
                        return connection;
                    }
                }
            }
        }
    }

    /// Takes a slot for a connection. On a plaintext port, returns the connection immediately. Otherwise, starts its
    /// handshake in the background and returns `None`.
    fn admit(&mut self, stream: TcpStream, peer: SocketAddr) -> Option<Connection> {
        let slot = self.limit.acquire();
        // Disable Nagle's algorithm, which would hold small responses back until earlier ones are acknowledged.
        let _ = stream.set_nodelay(true);
        let Some(tls) = self.acceptor.tls() else {
            let stream = (Either::Left(stream), ConnectionSecurity::Plaintext);
            return Some(self.acceptor.connection(stream, peer, slot));
        };
        let acceptor = self.acceptor.clone();
        self.handshakes
            .spawn(acceptor.open(tls, stream, peer, slot));
        None
    }
}

async fn bind(port: Port, address: SocketAddr) -> anyhow::Result<TcpListener> {
    let name = port.name();
    TcpListener::bind(address).await.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => {
            anyhow::anyhow!("listen.{name} = {address} is in use; hint: stop the process that uses it, or choose a different port")
        }
        _ => anyhow::anyhow!("listen.{name} = {address} cannot be bound: {error}; hint: choose an address of this machine"),
    })
}

impl Acceptor {
    /// `None` if the port only accepts plaintext.
    fn tls(&self) -> Option<Tls> {
        self.certificates.as_ref()?.tls(self.port)
    }

    /// Completes a connection's handshake. Returns `None` if it fails or times out, or if the connection is evicted.
    async fn open(
        self: Arc<Self>,
        tls: Tls,
        stream: TcpStream,
        peer: SocketAddr,
        slot: Slot,
    ) -> Option<Connection> {
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.open(stream));
        let handshake_result = slot.evicted().run_until_cancelled(handshake).await?;
        match handshake_result {
            Ok(Ok(stream)) => Some(self.connection(stream, peer, slot)),
            Ok(Err(error)) => {
                tracing::debug!(%peer, %error, "a client did not complete the handshake");
                None
            }
            Err(_) => None,
        }
    }

    fn connection(
        &self,
        stream: (Socket, ConnectionSecurity),
        peer: SocketAddr,
        slot: Slot,
    ) -> Connection {
        let (stream, security) = stream;
        let (socket, security_label) = match &stream {
            Either::Left(socket) => (socket, "plain"),
            Either::Right(stream) => (stream.get_ref().0, "tls"),
        };
        counter!(CONNECTIONS, "listener" => self.port.name(), "security" => security_label)
            .increment(1);
        let caller = self.trust.caller(security, socket, peer);
        if matches!(self.port, Port::Http | Port::Web) {
            // Close the connection if the client stops reading its response.
            let _ = rustix::net::sockopt::set_tcp_user_timeout(
                socket,
                STALL_TIMEOUT.as_millis() as u32,
            );
        }
        // Connections to the operations port can always be evicted, so that idle ones never block a health check.
        let is_protected = self.port != Port::Http && caller.untrusted().is_none();
        let is_http2 =
            matches!(&stream, Either::Right(tls) if tls.get_ref().1.alpn_protocol() == Some(b"h2"));
        let mut connection = Connection::new(stream, caller, slot, is_protected);
        connection.batching = self.batch_responses.then(Default::default);
        connection.is_http2 = is_http2;
        connection.remote.address = Some(peer);
        connection
    }
}
