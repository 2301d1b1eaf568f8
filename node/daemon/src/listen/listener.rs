//! Binds the addresses of a node and accepts connections.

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

use super::caller::{Caller, Proof, Trust};
use super::certificates::Certificates;
use super::connection::Connection;
use super::limit::{Limit, Place};
use super::tls::{Socket, Tls};
use super::{Port, STALL_MAX};
use crate::telemetry::CONNECTIONS;

/// Pause after a connection could not be accepted, for example because there are too many open files.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Time that a caller has to send its first byte, and to finish the handshake of TLS.
const OPENING_MAX: Duration = Duration::from_secs(5);

/// The listeners of a node.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// For clients (gRPC).
    pub(crate) client: Listener,
    /// For other nodes (gRPC).
    pub(crate) peer: Listener,
    /// For health checks and metrics.
    pub(crate) http: Listener,
    /// For MCP clients and browsers, if the settings name an address.
    pub(crate) web: Option<Listener>,
}

impl Listeners {
    /// Bind all addresses. Without certificates, all connections are in plain text.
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

/// How a listener treats its connections.
#[derive(Debug)]
struct Rules {
    port: Port,
    trust: Trust,
    certificates: Option<Arc<Certificates>>,
}

/// Accepts the connections to one address.
#[derive(Debug)]
pub(crate) struct Listener {
    socket: TcpListener,
    rules: Arc<Rules>,
    pub(super) limit: Arc<Limit>,
    pub(super) connections_max: usize,
    /// Connections that are not ready yet. Each has a task, so that a silent caller delays nobody else.
    opening: JoinSet<Option<Connection>>,
}

impl Listener {
    /// A listener for browsers, in plain text, outside of a node.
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
        // Operators look for clients in plain text, and must see a zero if there are none.
        for security in ["plain", "tls"] {
            counter!(CONNECTIONS, "listener" => port.name(), "security" => security).increment(0);
        }
        let rules = Rules {
            port,
            trust: Trust::of(&settings.node, port == Port::Http),
            certificates,
        };
        Ok(Self {
            socket: bind(port, address).await?,
            rules: Arc::new(rules),
            limit: Limit::new(connections_max),
            connections_max,
            opening: JoinSet::new(),
        })
    }

    /// The bound address.
    ///
    /// # Errors
    ///
    /// The system does not know it.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// All connections, for a gRPC server.
    pub(crate) fn into_stream(self) -> impl Stream<Item = io::Result<Connection>> {
        stream::unfold(self, |mut listener| async move {
            Some((Ok(listener.accept().await), listener))
        })
    }

    /// The next connection.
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
                Some(opened) = self.opening.join_next() => {
                    if let Ok(Some(connection)) = opened {
                        return connection;
                    }
                }
            }
        }
    }

    /// Count a connection. Returns it if it is ready. Otherwise, a task opens it.
    fn admit(&mut self, stream: TcpStream, peer: SocketAddr) -> Option<Connection> {
        let place = self.limit.enter();
        // Otherwise, small responses are delayed until earlier ones are acknowledged.
        let _ = stream.set_nodelay(true);
        let Some(tls) = self.rules.tls() else {
            let stream = (Either::Left(stream), Proof::Nothing);
            return Some(self.rules.connection(stream, peer, place));
        };
        let rules = self.rules.clone();
        self.opening.spawn(rules.open(tls, stream, peer, place));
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

impl Rules {
    /// `None` if the port takes only plain text.
    fn tls(&self) -> Option<Tls> {
        self.certificates.as_ref()?.tls(self.port)
    }

    /// Finish the handshake of a connection. Returns `None` if this fails or takes too long, or if the connection must make
    /// room for another one.
    async fn open(
        self: Arc<Self>,
        tls: Tls,
        stream: TcpStream,
        peer: SocketAddr,
        place: Place,
    ) -> Option<Connection> {
        let opening = tokio::time::timeout(OPENING_MAX, tls.open(stream));
        let opened = place.closed().run_until_cancelled(opening).await?;
        match opened {
            Ok(Ok(stream)) => Some(self.connection(stream, peer, place)),
            Ok(Err(error)) => {
                tracing::debug!(%peer, %error, "a client did not complete the handshake");
                None
            }
            Err(_) => None,
        }
    }

    fn connection(&self, stream: (Socket, Proof), peer: SocketAddr, place: Place) -> Connection {
        let (stream, proof) = stream;
        let (socket, security) = match &stream {
            Either::Left(socket) => (socket, "plain"),
            Either::Right(stream) => (stream.get_ref().0, "tls"),
        };
        counter!(CONNECTIONS, "listener" => self.port.name(), "security" => security).increment(1);
        let caller = self.trust.caller(proof, socket, peer);
        if matches!(self.port, Port::Http | Port::Web) {
            // Close the connection if the client does not read its response.
            let _ =
                rustix::net::sockopt::set_tcp_user_timeout(socket, STALL_MAX.as_millis() as u32);
        }
        // A further HTTP connection always closes the oldest one, so that idle ones never block a health check.
        let keeps_place = self.port != Port::Http && !matches!(caller, Caller::Stranger(_));
        let is_http2 =
            matches!(&stream, Either::Right(tls) if tls.get_ref().1.alpn_protocol() == Some(b"h2"));
        let mut connection = Connection::new(stream, caller, place, keeps_place);
        connection.is_http2 = is_http2;
        connection
    }
}
