//! Tests the accept path with real local connections.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, CertifiedKey, KeyPair};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use snakepit_config::Settings;
use snakepit_proto::transport::{NodeKeys, provider};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected as _;

use super::caller::{Caller, Untrusted};
use super::{Certificates, Listeners, serve_http};

/// How long accepting a connection may take. It is shorter than the handshake timeout.
const SOON: Duration = Duration::from_secs(4);

/// A client's TLS configuration, and the server name that it expects.
type ClientTls = (Arc<ClientConfig>, ServerName<'static>);

/// The settings of a node with a new node key.
fn settings(dir: &TempDir) -> (Settings, NodeKeys) {
    let mut settings = Settings::default();
    settings.node.key = dir.path().join("node.key");
    let listen = &mut settings.listen;
    for address in [&mut listen.client, &mut listen.peer, &mut listen.http] {
        address.set_port(0);
    }
    let keys = NodeKeys::create(&settings.node.key).unwrap();
    (settings, keys)
}

async fn listen(settings: &Settings) -> Listeners {
    let certificates = Certificates::load(settings).unwrap();
    let listeners = Listeners::bind(settings, certificates.as_ref()).await;
    listeners.unwrap()
}

fn as_client(keys: &NodeKeys) -> Option<ClientTls> {
    let key = keys.public_keys()[0];
    Some((key.client_config(), key.server_name()))
}

fn as_node(keys: &NodeKeys) -> Option<ClientTls> {
    keys.peer_client_configs().pop()
}

/// Connects and sends one byte, over TLS or in plaintext.
async fn connect(
    address: SocketAddr,
    tls: Option<ClientTls>,
) -> Either<TcpStream, TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await.unwrap();
    let mut stream = match tls {
        None => Either::Left(stream),
        Some((config, name)) => {
            let connector = TlsConnector::from(config);
            Either::Right(connector.connect(name, stream).await.unwrap())
        }
    };
    stream.write_all(b"P").await.unwrap();
    stream.flush().await.unwrap();
    stream
}

#[tokio::test]
async fn one_port_takes_tls_and_plain_text() {
    let dir = tempfile::tempdir().unwrap();
    let (mut settings, keys) = settings(&dir);
    let anonymous = Caller::Untrusted(Untrusted::Anonymous);
    for (insecure, untrusted) in [(false, anonymous), (true, Caller::TrustedAnonymous)] {
        settings.node.insecure = insecure;
        let mut listener = listen(&settings).await.client;
        let address = listener.address().unwrap();
        for (tls, caller) in [
            (as_node(&keys), Caller::Node),
            (as_client(&keys), untrusted),
            (None, untrusted),
        ] {
            let opened = tokio::join!(listener.accept(), connect(address, tls));
            let (mut connection, mut client) = opened;
            assert_eq!(connection.connect_info().caller, caller);
            assert_eq!(connection.read_u8().await.unwrap(), b'P');
            connection.write_all(b"pong").await.unwrap();
            connection.flush().await.unwrap();
            let mut answer = [0; 4];
            client.read_exact(&mut answer).await.unwrap();
            assert_eq!(&answer, b"pong");
        }
    }
}

#[tokio::test]
async fn silent_callers_delay_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let (mut settings, keys) = settings(&dir);
    settings.limits.connections_max = 16;
    let mut listener = listen(&settings).await.client;
    let address = listener.address().unwrap();
    let mut silent = Vec::new();
    for number in 0..40 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        if number % 2 == 0 {
            // The start of a handshake.
            stream.write_all(b"\x16\x03\x01").await.unwrap();
        }
        silent.push(stream);
    }
    let opened = async { tokio::join!(listener.accept(), connect(address, as_node(&keys))) };
    let opened = tokio::time::timeout(SOON, opened).await;
    let (connection, _client) = opened.expect("the node does not wait for the others");
    assert_eq!(connection.connect_info().caller, Caller::Node);
    for oldest in &mut silent[..24] {
        let end = tokio::time::timeout(SOON, oldest.read_u8()).await;
        assert!(end.expect("it has made room").is_err());
    }
}

/// Gives the node a custom certificate.
fn use_certificate(settings: &mut Settings, dir: &TempDir, own: &CertifiedKey<KeyPair>) {
    let files = [
        ("CERTIFICATE", own.cert.der().to_vec()),
        ("PRIVATE KEY", own.signing_key.serialize_der()),
    ];
    for (label, content) in files {
        let content = STANDARD.encode(content);
        let text = format!("-----BEGIN {label}-----\n{content}\n-----END {label}-----\n");
        fs::write(dir.path().join(label), text).unwrap();
    }
    settings.listen.certificate = dir.path().join("CERTIFICATE");
    settings.listen.certificate_key = dir.path().join("PRIVATE KEY");
}

#[tokio::test]
async fn an_expired_certificate_does_not_stop_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let (mut settings, keys) = settings(&dir);
    let mut params = CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let signing_key = KeyPair::generate().unwrap();
    let cert = params.self_signed(&signing_key).unwrap();
    use_certificate(&mut settings, &dir, &CertifiedKey { cert, signing_key });
    let certificates = Certificates::load(&settings).unwrap().unwrap();
    let days_left = certificates.days_left().unwrap().to_string();
    assert!(days_left.starts_with("has expired"), "{days_left}");

    let mut listener = listen(&settings).await.client;
    let address = listener.address().unwrap();
    let (connection, _client) = tokio::join!(listener.accept(), connect(address, as_node(&keys)));
    assert_eq!(connection.connect_info().caller, Caller::Node);
}

#[tokio::test]
async fn clients_choose_the_certificate_by_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let (mut settings, keys) = settings(&dir);
    let own = rcgen::generate_simple_self_signed(["node.example".to_owned()]).unwrap();
    use_certificate(&mut settings, &dir, &own);

    let mut roots = RootCertStore::empty();
    roots.add(own.cert.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let by_name = Some((Arc::new(config), "node.example".try_into().unwrap()));

    let mut listener = listen(&settings).await.client;
    let address = listener.address().unwrap();
    for (tls, caller) in [
        (by_name.clone(), Caller::Untrusted(Untrusted::Anonymous)),
        (as_node(&keys), Caller::Node),
    ] {
        let (connection, _client) = tokio::join!(listener.accept(), connect(address, tls));
        assert_eq!(connection.connect_info().caller, caller);
    }

    // Without a node key, localhost is trusted and other nodes use plaintext.
    settings.node.key = "".into();
    let mut listeners = listen(&settings).await;
    for (listener, tls) in [
        (&mut listeners.client, by_name),
        (&mut listeners.peer, None),
    ] {
        let address = listener.address().unwrap();
        let (connection, _client) = tokio::join!(listener.accept(), connect(address, tls));
        assert_eq!(connection.connect_info().caller, Caller::TrustedAnonymous);
    }
}

#[tokio::test]
async fn http2_handles_hosts_limits_and_shutdown_like_http1() {
    let dir = tempfile::tempdir().unwrap();
    let (mut settings, keys) = settings(&dir);
    settings.listen.web = "127.0.0.1:0".into();
    settings.limits.web_connections_max = 3;
    let listener = listen(&settings).await.web.unwrap();
    let address = listener.address().unwrap();
    // Each response echoes its request's host and body.
    let echo = async |headers: HeaderMap, body: Body| ([("host", headers["host"].clone())], body);
    let (router, stop) = (Router::new().fallback(echo), CancellationToken::new());
    let hour = Duration::from_secs(3_600);
    let server = tokio::spawn(serve_http(listener, router, stop.clone(), hour));
    let connect = async || {
        let (config, name) = as_node(&keys).unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        let stream = TlsConnector::from(config).connect(name, stream).await;
        h2::client::handshake(stream.unwrap()).await.unwrap()
    };
    // This client never reads, so it never acknowledges the shutdown.
    let _silent = connect().await;
    let (mut client, connection) = connect().await;
    tokio::spawn(connection);
    let mut send = async || {
        let request = Request::post("https://page.example:1/").body(()).unwrap();
        let (response, body) = client.send_request(request, false).unwrap();
        response.await.map(|response| (response, body))
    };
    let first = send().await.unwrap();
    // No gate claims the slots of further requests here, so the oldest is evicted at the limit.
    let (mut oldest, _body) = send().await.unwrap();
    let running = [first, send().await.unwrap()];
    assert!(oldest.body_mut().data().await.unwrap().is_err());
    stop.cancel();
    for (mut response, mut body) in running {
        assert_eq!(response.headers()["host"], "page.example:1");
        body.send_data("late".into(), true).unwrap();
        assert_eq!(response.body_mut().data().await.unwrap().unwrap(), "late");
    }
    server.await.unwrap().unwrap();
}
