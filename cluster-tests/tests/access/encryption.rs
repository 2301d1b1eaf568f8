//! Clusters with a node key: nobody else can read their traffic, the key can be replaced while they run, and silent
//! callers delay nobody.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use snakepit_client::{Access, Client, ClientOptions, Registration};
use snakepit_cluster_tests::raw::assert_refused;
use snakepit_cluster_tests::settings::quoted;
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_proto::bridge::PingRequest;
use snakepit_proto::transport::NodeKeys;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tonic::Code;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

/// Number of silent connections. `SNAKEPIT_CONNECTIONS` overrides it.
const CONNECTIONS: usize = 500;
/// A value that a reader of the network would recognize.
const SECRET: &str = "nobody-else-may-read-this";

fn path_value(path: &Path) -> String {
    quoted(&path.display().to_string())
}

/// Options of a client that has the keys in a file.
fn with_keys(path: &Path) -> ClientOptions {
    ClientOptions {
        access: Access::node(NodeKeys::load(path).unwrap()),
        ..ClientOptions::default()
    }
}

fn text(name: &str, value: &str) -> Registration {
    Registration {
        name: name.into(),
        type_name: "string".into(),
        value: json!(value),
        ..Registration::default()
    }
}

/// Everything that was sent through a relay.
type Recorded = Arc<Mutex<Vec<u8>>>;

/// Relay all connections to an address, and record both directions.
async fn relay(listener: TcpListener, to: String, recorded: Recorded) {
    let mut connections = JoinSet::new();
    while let Ok((caller, _)) = listener.accept().await {
        let Ok(target) = TcpStream::connect(&to).await else {
            // The node has not started yet.
            continue;
        };
        for stream in [&caller, &target] {
            stream.set_nodelay(true).unwrap();
        }
        let (from_caller, to_caller) = caller.into_split();
        let (from_target, to_target) = target.into_split();
        for (mut from, mut to) in [(from_caller, to_target), (from_target, to_caller)] {
            let recorded = recorded.clone();
            connections.spawn(async move {
                let mut buffer = vec![0; 64 << 10];
                while let Ok(count @ 1..) = from.read(&mut buffer).await {
                    recorded.lock().unwrap().extend(&buffer[..count]);
                    if to.write_all(&buffer[..count]).await.is_err() {
                        return;
                    }
                }
            });
        }
    }
}

async fn relay_listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Whether the secret can be read in the traffic between nodes, and between a client and its node, while it is written.
async fn is_readable(key: Option<&Path>) -> [bool; 2] {
    let mut spec = Spec::nodes(3).set("node.same_user_only", true);
    let mut options = ClientOptions::default();
    if let Some(key) = key {
        spec = spec.set("node.key", path_value(key));
        options = with_keys(key);
    }
    let mut relays = Vec::new();
    for id in 1..=3 {
        let (listener, address) = relay_listener().await;
        spec = spec.set_on(id, "advertise.peer", quoted(&address.to_string()));
        relays.push(listener);
    }
    let mut cluster = Cluster::prepare(spec);
    let [between_nodes, of_client] = [(); 2].map(|()| Recorded::default());
    let mut tasks = JoinSet::new();
    for (id, listener) in (1..).zip(relays) {
        let address = cluster.node_ref(id).addresses.peer.clone();
        tasks.spawn(relay(listener, address, between_nodes.clone()));
    }
    let (listener, address) = relay_listener().await;
    let node = cluster.node_ref(1).addresses.client.clone();
    tasks.spawn(relay(listener, node, of_client.clone()));
    cluster.restart(&[1, 2, 3]).await;

    let client = Client::new([address.to_string().parse().unwrap()], options).unwrap();
    let created = client.create_session("s", None, Default::default()).await;
    created.unwrap();
    for number in 0..10 {
        let registration = text(&format!("v{number}"), SECRET);
        client.register_variable("s", registration).await.unwrap();
    }
    cluster.agree().await;
    [between_nodes, of_client].map(|recorded| {
        let recorded = recorded.lock().unwrap();
        let mut parts = recorded.windows(SECRET.len());
        parts.any(|part| part == SECRET.as_bytes())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traffic_has_no_readable_text() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("node.key");
    NodeKeys::create(&key).unwrap();
    assert_eq!(is_readable(Some(&key)).await, [false; 2]);
    assert_eq!(is_readable(None).await, [true; 2], "the test finds text");
}

#[tokio::test]
async fn only_callers_with_the_key_are_served() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("node.key");
    NodeKeys::create(&key).unwrap();
    let spec = Spec::nodes(3).set("node.key", path_value(&key));
    // The nodes also need the key to create their cluster.
    let mut cluster = Cluster::prepare_listed(spec);
    for id in cluster.ids() {
        cluster.node(id).start();
    }
    let client = cluster.client_from(1, with_keys(&key));
    eventually("the nodes create a cluster", || {
        client.create_session("s", None, Default::default())
    })
    .await;

    let refused = cluster.bridge(1).await.ping(PingRequest::default()).await;
    assert_refused(
        refused,
        Code::Unauthenticated,
        "; hint: use a connection string",
    );
    let other = dir.path().join("other.key");
    NodeKeys::create(&other).unwrap();
    let stranger = cluster.client_from(1, with_keys(&other));
    let began = Instant::now();
    let refused = stranger.status().await;
    assert!(refused.unwrap_err().to_string().contains("another key"));
    let waited = began.elapsed();
    assert!(waited < stranger.options().timeout / 2, "{waited:?}");

    let mut health = HealthClient::new(cluster.channel(1).await);
    health.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(cluster.http(1, "/metrics").await.0, "200");
}

/// Clients that write until a test ends.
struct Writers {
    stop: Arc<AtomicBool>,
    writers: JoinSet<u64>,
}

impl Writers {
    async fn begin(clients: Vec<Client>) -> Self {
        let created = clients[0].create_session("load", None, Default::default());
        created.await.unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let mut writers = JoinSet::new();
        for (number, client) in clients.into_iter().enumerate() {
            let (stop, name) = (stop.clone(), format!("v{number}"));
            writers.spawn(async move {
                let registered = client.register_variable("load", text(&name, "0"));
                registered.await.unwrap();
                let mut written = 0;
                while !stop.load(Ordering::Relaxed) {
                    let value = json!(written.to_string());
                    let changed = client.set_variable("load", &name, &value, None).await;
                    changed.expect("no request fails");
                    written += 1;
                }
                written
            });
        }
        Self { stop, writers }
    }

    async fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        for written in self.writers.join_all().await {
            assert!(written > 0);
        }
    }
}

/// Stop a node, change its settings, and start it again.
async fn restart_with(cluster: &mut Cluster, id: u64, change: impl FnOnce(String) -> String) {
    assert!(cluster.node(id).stop().success());
    let settings = fs::read_to_string(cluster.node(id).settings()).unwrap();
    cluster.node(id).write_settings(&change(settings));
    cluster.restart(&[id]).await;
}

/// Wait until all nodes accept or refuse the keys in a file.
async fn wait_until(cluster: &Cluster, is_accepted: bool, keys: &Path) {
    for id in cluster.ids() {
        eventually("the node has read its keys again", || async {
            let client = Client::new([cluster.endpoint(id)], with_keys(keys)).unwrap();
            let answer = client.with_timeout(Duration::from_secs(1)).status().await;
            match answer {
                Ok(_) if is_accepted => Ok(()),
                // Any other error, such as a timeout, does not show that the node refuses the keys.
                Err(error) if !is_accepted && error.to_string().contains("another key") => Ok(()),
                answer => Err(answer.map(drop)),
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_is_replaced_without_a_failed_request() {
    let dir = tempfile::tempdir().unwrap();
    let [old, both, new] = ["old", "both", "new"].map(|name| dir.path().join(name));
    NodeKeys::create(&old).unwrap();
    fs::copy(&old, &both).unwrap();
    NodeKeys::add(&both).unwrap();
    let text = fs::read_to_string(&both).unwrap();
    fs::write(&new, text.lines().next().unwrap()).unwrap();

    let file = |id: u64| -> PathBuf { dir.path().join(format!("{id}.key")) };
    let mut spec = Spec::nodes(3)
        .quick_elections()
        .set("node.same_user_only", true);
    for id in 1..=3 {
        fs::copy(&old, file(id)).unwrap();
        spec = spec.set_on(id, "node.key", path_value(&file(id)));
    }
    let mut cluster = Cluster::start(spec).await;
    let with_both = cluster.client_from(2, with_keys(&both));
    let writers = Writers::begin(vec![cluster.client(), with_both]).await;
    // A node that starts again connects to all others, whose list of keys may be different.
    fs::copy(&both, file(1)).unwrap();
    restart_with(&mut cluster, 1, |settings| settings).await;
    for id in 2..=3 {
        fs::copy(&both, file(id)).unwrap();
    }
    wait_until(&cluster, true, &new).await;
    for id in 1..=3 {
        fs::copy(&new, file(id)).unwrap();
    }
    wait_until(&cluster, false, &old).await;
    restart_with(&mut cluster, 2, |settings| settings).await;
    writers.end().await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_text_is_replaced_without_a_failed_request() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("node.key");
    NodeKeys::create(&key).unwrap();
    let spec = Spec::nodes(3)
        .quick_elections()
        .set("node.same_user_only", true)
        .set("node.insecure", true);
    let mut cluster = Cluster::start(spec).await;
    let writers = Writers::begin(vec![cluster.client()]).await;
    let with_key = format!("[node]\nkey = {}\n", path_value(&key));
    for id in cluster.ids() {
        let add_key = |settings: String| settings.replacen("[node]\n", &with_key, 1);
        restart_with(&mut cluster, id, add_key).await;
    }
    for id in cluster.ids() {
        let secure = |settings: String| settings.replace("insecure = true\n", "");
        restart_with(&mut cluster, id, secure).await;
    }
    writers.end().await;
    for id in cluster.ids() {
        let (_, metrics) = cluster.http(id, "/metrics").await;
        let mut lines = metrics.lines();
        let is_encrypted = lines.any(|line| {
            line.starts_with("snakepit_connections_total")
                && line.contains("listener=\"peer\"")
                && line.contains("security=\"tls\"")
                && !line.ends_with(" 0")
        });
        assert!(is_encrypted, "{metrics}");
    }

    // The nodes still serve the user who runs them. Without this exception, a node refuses plain text.
    assert!(cluster.node(1).stop().success());
    let settings = fs::read_to_string(cluster.node(1).settings()).unwrap();
    let strict = settings.replace("same_user_only = true\n", "");
    assert_ne!(strict, settings);
    cluster.node(1).write_settings(&strict);
    cluster.node(1).start();
    let with_key = cluster.client_from(1, with_keys(&key));
    let endpoint = cluster.endpoint(1);
    eventually("the node is up", || with_key.status_at(&endpoint)).await;
    let refused = cluster.bridge(1).await.ping(PingRequest::default()).await;
    assert_refused(
        refused,
        Code::Unauthenticated,
        "; hint: use a connection string",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_callers_delay_others_by_less_than_a_second() {
    let connections = std::env::var("SNAKEPIT_CONNECTIONS").map_or(CONNECTIONS, |connections| {
        connections.parse().expect("a number of connections")
    });
    let files = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: files.maximum,
        ..files
    };
    setrlimit(Resource::Nofile, raised).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("node.key");
    NodeKeys::create(&key).unwrap();
    let spec = Spec::nodes(1)
        .set("node.same_user_only", true)
        .set("node.key", path_value(&key))
        .set("limits.connections_max", (connections / 2).max(16));
    let cluster = Cluster::start(spec).await;

    let endpoint = cluster.endpoint(1);
    let (mut silent, mut delays) = (Vec::new(), Vec::new());
    for number in 0..connections {
        let mut stream = TcpStream::connect(endpoint.authority()).await.unwrap();
        if number % 2 == 0 {
            // The beginning of a handshake.
            stream.write_all(b"\x16\x03\x01").await.unwrap();
        }
        silent.push(stream);
        if number % (connections / 10).max(1) == 0 {
            let began = Instant::now();
            let client = Client::new([endpoint.clone()], with_keys(&key)).unwrap();
            client.status().await.unwrap();
            delays.push(began.elapsed());
        }
    }
    delays.sort();
    // The machine may be busy with other tests for a moment, but silent callers would delay each request.
    assert!(
        delays[delays.len() / 2] < Duration::from_secs(1),
        "{delays:?}"
    );
}
