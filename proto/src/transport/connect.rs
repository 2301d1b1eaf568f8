//! The one function that connects to nodes.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use rustls::{CertificateError, ClientConfig};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::ConnectError;
use tonic::codegen::http::Uri;
use tonic::codegen::http::uri::Scheme;
use tonic::transport::{Channel, Endpoint};
use tower::{ServiceExt as _, service_fn};

use super::failures;
use super::node_key::NodeKeys;

/// How much the kernel, and also TLS, may buffer without sending it. Bytes in flight don't count.
///
/// The kernel's default is megabytes. On a slow link, a ping behind them would time out, and so would each retry of a large
/// request. With this limit, the queue stays in HTTP/2, where pings go first.
const UNSENT_BYTES_MAX: u32 = 16 << 10;

/// How a connection is protected.
#[derive(Clone, Debug, Default)]
pub enum Security {
    /// Plain text.
    #[default]
    Plain,
    /// TLS. The node must prove that it has this name.
    Tls(Arc<ClientConfig>, ServerName<'static>),
    /// TLS. The node must prove that it has the host name in its address.
    TlsToHost(Arc<ClientConfig>),
    /// TLS as a node, with one of the node keys. Each new connection uses the latest keys.
    Node(watch::Receiver<Arc<NodeKeys>>),
    /// The same, or plain text if the other node does not accept TLS with these keys.
    NodeOrPlain(watch::Receiver<Arc<NodeKeys>>),
}

/// A configuration of TLS, and the name that the other side must prove. `None` stands for plain text.
type Attempt = Option<(Arc<ClientConfig>, ServerName<'static>)>;

impl Security {
    /// What to try at an address, one after the other.
    fn attempts(&self, address: &Uri) -> Result<Vec<Attempt>, InvalidDnsNameError> {
        let (keys, is_plain_allowed) = match self {
            Self::Plain => return Ok(vec![None]),
            Self::Tls(config, name) => return Ok(vec![Some((config.clone(), name.clone()))]),
            Self::TlsToHost(config) => {
                let host = address.host().unwrap_or_default();
                let name = ServerName::try_from(host.trim_matches(['[', ']']))?;
                return Ok(vec![Some((config.clone(), name.to_owned()))]);
            }
            Self::Node(keys) => (keys, false),
            Self::NodeOrPlain(keys) => (keys, true),
        };
        let configs = keys.borrow().peer_client_configs();
        let tls = configs.into_iter().map(Some);
        Ok(tls.chain(is_plain_allowed.then_some(None)).collect())
    }
}

/// A channel to a node. It connects with its first use, and reconnects after a failure. The address of the endpoint begins
/// with `http://`, also for TLS.
pub fn connect(endpoint: Endpoint, security: Security) -> Channel {
    let http = http_connector(&endpoint);
    if matches!(security, Security::Plain) {
        let connector = service_fn(move |address: Uri| {
            let opening = dial(http.clone(), address.clone());
            async move { conclude(&address, opening.await.map(TokioIo::new)) }
        });
        return Channel::new(connector, endpoint);
    }
    let time_limit = endpoint.get_connect_timeout().unwrap_or(Duration::MAX);
    let connector = service_fn(move |address: Uri| {
        let opening = open(http.clone(), address.clone(), security.clone(), time_limit);
        async move { conclude(&address, opening.await) }
    });
    // `connect_with_connector_lazy` has its own time limit, after which the error has another type.
    Channel::new(connector, with_https_origin(endpoint))
}

/// End an attempt to connect. The type of the error tells callers that their request was not sent.
fn conclude<T>(address: &Uri, result: Result<T, BoxError>) -> Result<T, ConnectError> {
    failures::record(address, result.as_ref().err().map(|error| &**error as _));
    result.map_err(ConnectError)
}

/// The connector that tonic uses for plain text.
fn http_connector(endpoint: &Endpoint) -> HttpConnector {
    let mut http = HttpConnector::new();
    http.set_nodelay(endpoint.get_tcp_nodelay());
    http.set_keepalive(endpoint.get_tcp_keepalive());
    http.set_keepalive_interval(endpoint.get_tcp_keepalive_interval());
    http.set_keepalive_retries(endpoint.get_tcp_keepalive_retries());
    http.set_connect_timeout(endpoint.get_connect_timeout());
    http
}

async fn dial(http: HttpConnector, address: Uri) -> Result<TcpStream, BoxError> {
    let stream = http.oneshot(address).await?.into_inner();
    // Some sandboxed kernels lack this option.
    let _ = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    Ok(stream)
}

/// Requests name the scheme `https`, because proxies check it.
fn with_https_origin(endpoint: Endpoint) -> Endpoint {
    let mut parts = endpoint.uri().clone().into_parts();
    parts.scheme = Some(Scheme::HTTPS);
    match Uri::from_parts(parts) {
        Ok(origin) => endpoint.origin(origin),
        Err(_) => endpoint,
    }
}

/// A connection in plain text or with TLS.
trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Open a connection. If the handshake of an attempt fails, the next attempt needs a new connection.
async fn open(
    http: HttpConnector,
    address: Uri,
    security: Security,
    time_limit: Duration,
) -> Result<TokioIo<Box<dyn Connection>>, BoxError> {
    let mut failure = None;
    for attempt in security.attempts(&address)? {
        let stream = dial(http.clone(), address.clone()).await?;
        let Some((config, name)) = attempt else {
            let stream: Box<dyn Connection> = Box::new(stream);
            return Ok(TokioIo::new(stream));
        };
        match handshake(stream, config, name, time_limit).await {
            Ok(stream) => return Ok(TokioIo::new(stream)),
            // A node that starts or stops does not answer. It may have a key and refuse all requests in plain text, but a
            // connection in plain text would stay.
            Err(error) if !error.has_answered => return Err(error.into()),
            // The first key is the newest one, so its error says most.
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.map_or_else(|| "there is no node key".into(), Into::into))
}

async fn handshake(
    stream: TcpStream,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    time_limit: Duration,
) -> Result<Box<dyn Connection>, HandshakeError> {
    let connecting = TlsConnector::from(config).connect(name, stream);
    match timeout(time_limit, connecting).await {
        Ok(Ok(mut stream)) => {
            let (_, tls) = stream.get_mut();
            tls.set_buffer_limit(Some(UNSENT_BYTES_MAX as usize));
            Ok(Box::new(stream))
        }
        Ok(Err(error)) => Err(HandshakeError::new(&error)),
        Err(_) => Err(HandshakeError {
            reason: "it does not answer".into(),
            has_answered: false,
            is_untrusted: false,
        }),
    }
}

/// Why no encrypted connection was possible.
#[derive(Debug)]
pub(super) struct HandshakeError {
    reason: String,
    has_answered: bool,
    /// Whether the node has another key or certificate than the client expects.
    pub(super) is_untrusted: bool,
}

impl HandshakeError {
    fn new(error: &io::Error) -> Self {
        let cause = error.get_ref();
        let cause = cause.and_then(|cause| cause.downcast_ref::<rustls::Error>());
        let reason = match cause {
            Some(rustls::Error::InvalidCertificate(reason)) => refusal(reason),
            Some(rustls::Error::InvalidMessage(_)) => "it answers in plain text".into(),
            _ => error.to_string(),
        };
        Self {
            reason,
            has_answered: cause.is_some(),
            is_untrusted: matches!(cause, Some(rustls::Error::InvalidCertificate(_))),
        }
    }
}

/// Why this side has refused a certificate, and what to do.
fn refusal(reason: &CertificateError) -> String {
    match reason {
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => format!(
            "according to this machine's clock, its certificate is not valid yet ({reason}); hint: correct the clock"
        ),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => format!(
            "according to this machine's clock, its certificate has expired ({reason}); hint: renew the certificate, \
             or correct the clock"
        ),
        _ => format!(
            "it has another key or certificate ({reason}); hint: get a new connection string, or the current node key"
        ),
    }
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no encrypted connection to the node: {}", self.reason)
    }
}

impl std::error::Error for HandshakeError {}
