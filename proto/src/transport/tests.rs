//! Tests of encrypted connections, with a gRPC server on this machine.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::time_provider::TimeProvider;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional, duplex};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, watch};
use tokio_rustls::TlsAcceptor;
use tonic::codegen::tokio_stream;
use tonic::service::Routes;
use tonic::transport::{Endpoint, Server};
use tonic::{Code, Status};

use super::{NodeKeys, PublicKey, Security, connect, is_untrusted, last_failure, never_begun};
use crate::cluster::StatusRequest;
use crate::cluster::cluster_client::ClusterClient;

/// The certificates that each client of a server has shown.
type Shown = mpsc::Receiver<Vec<CertificateDer<'static>>>;

/// Start a server that answers each call with `UNIMPLEMENTED`. Without a configuration, it uses plain text.
async fn serve(config: Option<Arc<ServerConfig>>) -> (Endpoint, Shown) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let (sender, shown) = mpsc::channel(8);
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let Some(config) = config.clone() else {
                tokio::spawn(answer(stream));
                continue;
            };
            if let Ok(stream) = TlsAcceptor::from(config).accept(stream).await {
                let certificates = stream.get_ref().1.peer_certificates();
                let certificates = certificates.unwrap_or_default().to_vec();
                sender.send(certificates).await.unwrap();
                tokio::spawn(answer(stream));
            }
        }
    });
    let endpoint = Endpoint::from_shared(address).unwrap();
    let endpoint = endpoint.connect_timeout(Duration::from_secs(5));
    (endpoint, shown)
}

async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let (mut near, far) = duplex(1 << 16);
    let server = Server::builder().add_routes(Routes::default());
    let incoming = tokio_stream::once(Ok::<_, io::Error>(far));
    server.serve_with_incoming(incoming).await.unwrap();
    let _ = copy_bidirectional(&mut stream, &mut near).await;
}

async fn call(endpoint: &Endpoint, security: Security) -> Status {
    let mut client = ClusterClient::new(connect(endpoint.clone(), security));
    let answer = client.status(StatusRequest::default()).await;
    answer.unwrap_err()
}

/// New keys in a file of this folder.
fn create(dir: &Path, name: &str) -> Arc<NodeKeys> {
    Arc::new(NodeKeys::create(&dir.join(name)).unwrap())
}

fn client(key: PublicKey) -> Security {
    Security::Tls(key.client_config(), key.server_name())
}

fn node(keys: &Arc<NodeKeys>) -> Security {
    Security::Node(watch::channel(keys.clone()).1)
}

#[tokio::test]
async fn clients_need_only_the_public_key() {
    let dir = tempfile::tempdir().unwrap();
    let (keys, others) = (create(dir.path(), "a"), create(dir.path(), "b"));
    let (endpoint, mut shown) = serve(Some(keys.client_server_config(None))).await;

    let status = call(&endpoint, client(keys.public_keys()[0])).await;
    assert_eq!(status.code(), Code::Unimplemented, "{status:?}");
    assert!(!keys.is_node(&shown.recv().await.unwrap()));

    let status = call(&endpoint, client(others.public_keys()[0])).await;
    assert!(never_begun(&status) && is_untrusted(&status), "{status:?}");
    assert!(status.message().contains("another key"), "{status:?}");

    let status = call(&endpoint, Security::Plain).await;
    assert_ne!(status.code(), Code::Unimplemented);
    assert!(!is_untrusted(&status), "{status:?}");
}

#[tokio::test]
async fn nodes_with_a_common_key_accept_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let old = create(dir.path(), "a");
    let both = Arc::new(NodeKeys::add(&dir.path().join("a")).unwrap());
    let others = create(dir.path(), "b");
    for (server, caller) in [(&old, &old), (&old, &both), (&both, &old), (&both, &both)] {
        let configs = [
            server.peer_server_config(),
            server.client_server_config(None),
        ];
        for config in configs {
            let (endpoint, mut shown) = serve(Some(config)).await;
            let status = call(&endpoint, node(caller)).await;
            assert_eq!(status.code(), Code::Unimplemented, "{status:?}");
            let certificates = shown.recv().await.unwrap();
            assert!(server.is_node(&certificates) && !others.is_node(&certificates));
        }
    }

    let (endpoint, _shown) = serve(Some(old.peer_server_config())).await;
    let status = call(&endpoint, node(&others)).await;
    assert!(never_begun(&status), "{status:?}");
    let status = call(&endpoint, client(old.public_keys()[0])).await;
    assert_ne!(status.code(), Code::Unimplemented, "not a node");
}

#[tokio::test]
async fn clients_of_both_keys_are_served_while_a_key_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    create(dir.path(), "a");
    let keys = NodeKeys::add(&dir.path().join("a")).unwrap();
    let (endpoint, _shown) = serve(Some(keys.client_server_config(None))).await;
    assert_eq!(keys.public_keys().len(), 2);
    for key in keys.public_keys() {
        let status = call(&endpoint, client(key)).await;
        assert_eq!(status.code(), Code::Unimplemented, "{status:?}");
    }
}

#[tokio::test]
async fn only_insecure_nodes_use_plain_text() {
    let dir = tempfile::tempdir().unwrap();
    let keys = create(dir.path(), "a");
    let (endpoint, _shown) = serve(None).await;
    let status = call(&endpoint, node(&keys)).await;
    assert!(never_begun(&status), "{status:?}");
    let insecure = Security::NodeOrPlain(watch::channel(keys).1);
    let status = call(&endpoint, insecure.clone()).await;
    assert_eq!(status.code(), Code::Unimplemented, "{status:?}");

    // A node binds its address before it can answer.
    let starting = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", starting.local_addr().unwrap());
    let endpoint = Endpoint::from_shared(address).unwrap();
    let endpoint = endpoint.connect_timeout(Duration::from_millis(100));
    let status = call(&endpoint.timeout(Duration::from_secs(5)), insecure).await;
    assert!(never_begun(&status), "{status:?}");
}

#[tokio::test]
async fn the_last_failure_is_known_until_a_connection_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let (keys, old) = (create(dir.path(), "a"), create(dir.path(), "b"));
    let (endpoint, _shown) = serve(Some(keys.peer_server_config())).await;
    let address = endpoint.uri().authority().unwrap().as_str();
    call(&endpoint, node(&old)).await;
    let reason = last_failure(address).unwrap();
    assert!(reason.contains("the current node key"), "{reason}");
    call(&endpoint, node(&keys)).await;
    assert_eq!(last_failure(address), None);

    // The socket keeps the port, but does not listen.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = closed.local_addr().unwrap().to_string();
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let status = call(&endpoint, Security::Plain).await;
    assert!(never_begun(&status), "{status:?}");
    let reason = last_failure(&address).unwrap();
    assert!(reason.contains("Connection refused"), "{reason}");
}

/// A clock that stands at this many years after 1970.
#[derive(Debug)]
struct Clock(u64);

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        let time = Duration::from_secs(self.0 * 365 * 24 * 3600);
        Some(UnixTime::since_unix_epoch(time))
    }
}

#[tokio::test]
async fn a_wrong_clock_is_not_taken_for_a_wrong_key() {
    let dir = tempfile::tempdir().unwrap();
    let keys = create(dir.path(), "a");
    let (endpoint, _shown) = serve(Some(keys.client_server_config(None))).await;
    let key = keys.public_keys()[0];
    for (years, expected) in [(0, "is not valid yet"), (3000, "has expired")] {
        let mut config = Arc::unwrap_or_clone(key.client_config());
        config.time_provider = Arc::new(Clock(years));
        let status = call(&endpoint, Security::Tls(config.into(), key.server_name())).await;
        let message = status.message();
        assert!(never_begun(&status) && is_untrusted(&status), "{status:?}");
        assert!(message.contains(expected), "{message}");
        assert!(message.ends_with("correct the clock"), "{message}");
        assert!(!message.contains("key"), "{message}");
    }
}
