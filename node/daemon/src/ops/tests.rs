//! Tests the endpoints over a real listener.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_config::Settings;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::serve;
use crate::gate::MetricsGate;
use crate::listen::Listeners;
use crate::ops::health::{Check, CheckStatus, ReadinessChecks};
use crate::telemetry::Metrics;

/// Checks that a test changes while the server runs.
#[derive(Default)]
struct FakeChecks(Mutex<Vec<Check>>);

impl FakeChecks {
    fn set(&self, checks: &[(&'static str, CheckStatus, &str)]) {
        *self.0.lock().unwrap() = checks
            .iter()
            .map(|&(name, verdict, detail)| Check {
                name,
                verdict,
                detail: detail.to_owned(),
            })
            .collect();
    }
}

impl ReadinessChecks for FakeChecks {
    fn checks(&self) -> Vec<Check> {
        self.0.lock().unwrap().clone()
    }
}

struct Server {
    address: SocketAddr,
    checks: Arc<FakeChecks>,
    stop: CancellationToken,
    task: JoinHandle<std::io::Result<()>>,
}

async fn start(connections_max: usize) -> Server {
    let mut settings = Settings::default();
    let listen = &mut settings.listen;
    for address in [&mut listen.client, &mut listen.peer, &mut listen.http] {
        address.set_port(0);
    }
    settings.limits.http_connections_max = connections_max;
    let listener = Listeners::bind(&settings, None).await.unwrap().http;
    let address = listener.address().unwrap();
    let checks = Arc::new(FakeChecks::default());
    let stop = CancellationToken::new();
    let (_, metrics) = Metrics::build().unwrap();
    let gate = MetricsGate::default();
    let task = tokio::spawn(serve(listener, checks.clone(), metrics, gate, stop.clone()));
    Server {
        address,
        checks,
        stop,
        task,
    }
}

impl Server {
    /// Sends a GET request on a new connection, and returns the response's status, head and body.
    async fn get(&self, path: &str) -> (u16, String, String) {
        self.get_from("localhost", path).await
    }

    async fn get_from(&self, host: &str, path: &str) -> (u16, String, String) {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        (status, head.to_owned(), body.to_owned())
    }
}

#[tokio::test]
async fn alive_while_not_ready() {
    let server = start(8).await;
    server.checks.set(&[
        ("storage", CheckStatus::Ok, ""),
        ("raft-leader", CheckStatus::Failed, "no leader for 3 s"),
    ]);
    let (status, _, body) = server.get("/livez").await;
    assert_eq!((status, body.as_str()), (200, "ok"));
    let page = "[+]storage ok\n[-]raft-leader failed: no leader for 3 s\nreadyz check failed\n";
    let (status, _, body) = server.get("/readyz").await;
    assert_eq!((status, body.as_str()), (503, page));
    let (status, _, body) = server.get("/readyz?verbose").await;
    assert_eq!((status, body.as_str()), (503, page));
}

#[tokio::test]
async fn ready_despite_warnings() {
    let server = start(8).await;
    server.checks.set(&[
        ("storage", CheckStatus::Ok, ""),
        ("workers", CheckStatus::Warning, "pool a has none"),
    ]);
    let (status, head, body) = server.get("/readyz").await;
    assert_eq!((status, body.as_str()), (200, "ok"));
    assert!(head.contains("cache-control: no-store"), "{head}");
    let page = "[+]storage ok\n[!]workers warning: pool a has none\nreadyz check passed\n";
    for path in ["/readyz?verbose", "/readyz?a=b&verbose=1"] {
        assert_eq!(server.get(path).await.2, page);
    }
    assert_eq!(server.get("/readyz?verbosely").await.2, "ok");
}

#[tokio::test]
async fn index_and_errors_list_the_endpoints() {
    let server = start(8).await;
    let (status, head, body) = server.get("/").await;
    assert_eq!(status, 200);
    assert!(head.contains("content-type: text/plain"), "{head}");
    for endpoint in ["/livez", "/readyz", "/metrics"] {
        assert!(body.contains(endpoint), "{body}");
    }
    let (status, _, body) = server.get("/healthz").await;
    assert_eq!(status, 404);
    assert!(
        body.starts_with("not found\nhint: did you mean /livez?\n"),
        "{body}"
    );
    assert!(
        server
            .get("/x")
            .await
            .2
            .contains("gRPC is served on the client address")
    );
}

#[tokio::test]
async fn metrics_are_served_in_the_text_format() {
    let server = start(8).await;
    let (status, head, _) = server.get("/metrics").await;
    assert_eq!(status, 200);
    assert!(
        head.contains("content-type: text/plain; version=0.0.4"),
        "{head}"
    );
}

#[tokio::test]
async fn a_connection_above_the_limit_closes_the_oldest() {
    let server = start(2).await;
    let mut oldest = TcpStream::connect(server.address).await.unwrap();
    oldest.write_all(b"GET /livez HTTP/1.1\r\n").await.unwrap();
    for _ in 0..3 {
        assert_eq!(server.get("/livez").await.0, 200);
    }
    let mut idle = Vec::new();
    for _ in 0..20 {
        idle.push(TcpStream::connect(server.address).await.unwrap());
    }
    assert_eq!(server.get("/livez").await.0, 200);
    let mut response = String::new();
    let end = oldest.read_to_string(&mut response);
    let result = tokio::time::timeout(Duration::from_secs(5), end).await;
    assert!(result.is_ok(), "it is closed before the idle timeout");
}

#[tokio::test]
async fn requests_of_web_pages_are_refused() {
    let server = start(8).await;
    let (status, _, body) = server.get_from("evil.example", "/metrics").await;
    assert_eq!(status, 421, "{body}");
}

#[tokio::test]
async fn stops_despite_an_idle_connection() {
    let server = start(8).await;
    assert_eq!(server.get("/livez").await.0, 200);
    let mut idle = TcpStream::connect(server.address).await.unwrap();
    idle.write_all(b"GET /livez HTTP/1.1\r\n").await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    server.stop.cancel();
    let result = tokio::time::timeout(Duration::from_secs(5), server.task).await;
    result
        .expect("it stops within the grace period")
        .unwrap()
        .unwrap();
    assert!(TcpStream::connect(server.address).await.is_err());
}
