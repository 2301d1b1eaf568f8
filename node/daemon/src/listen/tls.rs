//! Optional TLS. A connection's first byte tells TLS from plaintext, so one port accepts both.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use snakepit_proto::transport::NodeKeys;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::caller::ConnectionSecurity;

/// The first byte of a TLS connection. HTTP starts with a letter.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// A plaintext or TLS stream.
pub(super) type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// A snapshot of a listener's TLS configuration.
#[derive(Clone, Debug)]
pub(super) struct Tls {
    pub(super) config: Arc<ServerConfig>,
    /// `None` if the node only has a custom certificate.
    pub(super) keys: Option<Arc<NodeKeys>>,
}

impl Tls {
    /// Waits for a connection's first byte, and completes the handshake if that byte starts one.
    pub(super) async fn open(self, stream: TcpStream) -> io::Result<(Socket, ConnectionSecurity)> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first != [TLS_HANDSHAKE_BYTE] {
            return Ok((Either::Left(stream), ConnectionSecurity::Plaintext));
        }
        let stream = TlsAcceptor::from(self.config).accept(stream).await?;
        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let is_node = self.keys.is_some_and(|keys| keys.is_node(certificates));
        let security = match is_node {
            true => ConnectionSecurity::NodeKey,
            false => ConnectionSecurity::Tls,
        };
        Ok((Either::Right(Box::new(stream)), security))
    }
}
