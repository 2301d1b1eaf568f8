//! A test cluster of three nodes. Each node has its own runtime, so that it can be killed like a process.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use snakepit_machine::{
    Answer, Body, Command, CreateSession, Origin, RegisterVariable, RowsExt, Value,
};
use snakepit_raft::{
    Clocks, Consistency, Group, LocalNode, PeerChannel, ProposeError, Proposed, RaftOptions, Role,
    Stores, SystemClocks, copies,
};
use snakepit_storage::{Identity, LogStore, NodeAddress, StateStore};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;

use crate::proxy::Proxy;

/// Timeout for all operations. They are faster even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(40);

pub const IDS: [u64; 3] = [1, 2, 3];

pub fn deadline() -> Instant {
    Instant::now() + TIMEOUT
}

#[track_caller]
pub fn eventually<'a>(
    what: &'a str,
    mut holds: impl FnMut() -> bool + 'a,
) -> impl Future<Output = ()> + 'a {
    let caller = std::panic::Location::caller();
    async move {
        let deadline = deadline();
        while !holds() {
            assert!(
                Instant::now() < deadline,
                "{caller}: timeout, still waiting until {what}"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

struct Running {
    runtime: Runtime,
    group: Group,
    store: Arc<StateStore>,
    /// Cancelled to stop the server. Active requests are still completed.
    stop_serving: CancellationToken,
    server_task: JoinHandle<Result<(), tonic::transport::Error>>,
}

struct Node {
    dir: TempDir,
    proxy: Proxy,
    running: Option<Running>,
}

/// A group of nodes with their disks and proxies.
pub struct Cluster {
    nodes: BTreeMap<u64, Node>,
    options: RaftOptions,
    /// The clocks of the nodes that start from now on.
    pub clocks: Arc<dyn Clocks>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let nodes = self.nodes.values_mut();
        let runtimes: Vec<_> = nodes
            .filter_map(|node| Some(node.running.take()?.runtime))
            .collect();
        // RocksDB must have stopped when the process exits. This thread must not block on other runtimes, so another
        // thread does.
        let end = move || {
            for runtime in runtimes {
                runtime.shutdown_timeout(TIMEOUT);
            }
        };
        let _ = std::thread::spawn(end).join();
    }
}

/// Options with which a stalled machine causes no election. A killed or stopped leader is replaced at once.
pub fn options() -> RaftOptions {
    RaftOptions {
        election_timeout_min_ms: 2_500,
        election_timeout_max_ms: 3_500,
        ..quick_elections()
    }
}

/// For tests that lose the quorum, or that need a timeout to replace the leader.
pub fn quick_elections() -> RaftOptions {
    RaftOptions::default()
}

/// Options with which no timeout replaces the leader.
pub fn no_timeouts() -> RaftOptions {
    RaftOptions {
        election_timeout_min_ms: 500_000,
        election_timeout_max_ms: 600_000,
        ..options()
    }
}

/// Like a real node, serve a connection only from its first byte on. A request that is cancelled while it connects leaves
/// a silent connection behind, and a graceful stop would wait for its HTTP/2 handshake forever.
fn connections(listener: TcpListener) -> impl Stream<Item = std::io::Result<TcpStream>> {
    let opened = TcpListenerStream::new(listener).map(|stream| async {
        let stream = stream?;
        let _ = stream.peek(&mut [0]).await;
        Ok(stream)
    });
    opened.buffer_unordered(usize::MAX)
}

impl Cluster {
    /// Start three nodes that do not form a group yet.
    pub async fn start_nodes(options: RaftOptions) -> Self {
        let mut this = Self {
            nodes: BTreeMap::new(),
            options,
            clocks: Arc::new(SystemClocks),
        };
        for id in IDS {
            this.add(id).await;
        }
        this
    }

    /// Start a node with an empty disk.
    pub async fn add(&mut self, id: u64) {
        let node = Node {
            dir: TempDir::new().unwrap(),
            proxy: Proxy::start().await,
            running: None,
        };
        self.nodes.insert(id, node);
        self.start(id).await;
    }

    pub fn dir(&self, id: u64) -> &std::path::Path {
        self.nodes[&id].dir.path()
    }

    /// Start three nodes that form a group, with session "s" and an empty string variable "v".
    pub async fn form(options: RaftOptions) -> Self {
        let this = Self::start_nodes(options).await;
        this.initialize().await;
        this.write(1, create("s")).await;
        this.write(2, register("v")).await;
        this.settle().await;
        this
    }

    /// Wait until all nodes have the membership, the highest version of the state machine, and equal logs.
    pub async fn settle(&self) {
        let deadline = deadline();
        loop {
            self.wait_until_equal().await;
            let highest = snakepit_machine::automatic_version(self.options.machine_version_max);
            if self.store(1).head().machine_version == highest {
                return;
            }
            assert!(Instant::now() < deadline, "the version does not rise");
            // It rises with the first entry after all members have reported. This one is rejected, so it changes no rows.
            self.propose(1, command("", set("missing"))).await.unwrap();
        }
    }

    /// Initialize the group on node 1.
    pub async fn initialize(&self) {
        self.group(1).initialize(self.members()).await.unwrap();
    }

    pub fn members(&self) -> BTreeMap<u64, NodeAddress> {
        let address = |node: &Node| NodeAddress {
            incarnation: Identity::read(node.dir.path())
                .unwrap()
                .unwrap()
                .incarnation,
            client: String::new(),
            peer: node.proxy.address.to_string(),
            http: String::new(),
        };
        self.nodes
            .iter()
            .map(|(id, node)| (*id, address(node)))
            .collect()
    }

    /// A channel from one node to another.
    pub fn channel(&self, from: u64, to: u64) -> PeerChannel {
        self.group(from).channel_to(to, &self.members()[&to])
    }

    /// Start a node with the data on its disk.
    pub async fn start(&mut self, id: u64) {
        self.start_with(id, self.options.clone()).await;
    }

    /// Start a node with the data on its disk, and with its own options.
    pub async fn start_with(&mut self, id: u64, options: RaftOptions) {
        let node = self.nodes.get_mut(&id).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let path = node.dir.path().to_owned();
        let peer = node.proxy.address.to_string();
        let clocks = self.clocks.clone();
        let started = runtime.spawn(async move {
            let (log, state) = open(&path, id).await;
            let store = state.clone();
            let identity = Identity::read(&path).unwrap().unwrap();
            let run = identity.starts;
            let address = NodeAddress {
                incarnation: identity.incarnation.clone(),
                peer,
                ..NodeAddress::default()
            };
            let local = LocalNode::with_run(identity, run).with_address(address);
            let stores = Stores { log, state };
            let (log, state) = (stores.log.clone(), stores.state.clone());
            let group = Group::start(local, options, log, state, clocks)
                .await
                .unwrap();
            let services = group.services().add_service(copies(&group, &stores));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let stop_serving = CancellationToken::new();
            let server = tonic::transport::Server::builder()
                .add_routes(services)
                .serve_with_incoming_shutdown(
                    connections(listener),
                    stop_serving.clone().cancelled_owned(),
                );
            (group, store, address, stop_serving, tokio::spawn(server))
        });
        let (group, store, address, stop_serving, server_task) = started.await.unwrap();
        node.proxy.set_target(Some(address));
        node.running = Some(Running {
            runtime,
            group,
            store,
            stop_serving,
            server_task,
        });
    }

    pub fn kill(&mut self, id: u64) {
        self.kill_behind(id, None);
    }

    /// Kill a node, and let its proxy forward new connections to another address.
    pub fn kill_behind(&mut self, id: u64, target: Option<SocketAddr>) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.proxy.set_target(target);
        node.running.take().unwrap().runtime.shutdown_background();
    }

    /// Start a killed node at another address.
    pub async fn start_elsewhere(&mut self, id: u64) {
        self.nodes.get_mut(&id).unwrap().proxy = Proxy::start().await;
        self.start(id).await;
    }

    /// Stop a node gracefully. Before that, each node sends a read, so that there are open streams, which must not
    /// prevent the stop.
    pub async fn stop(&mut self, id: u64) {
        self.stop_group(id).await.shutdown_background();
    }

    /// Like [`Cluster::stop`], but the node's runtime continues, as in a process that does more than run the node.
    pub async fn stop_group(&mut self, id: u64) -> Runtime {
        for other in self.running() {
            let group = self.group(other);
            let barrier = group.barrier(Consistency::Linearizable, deadline());
            barrier.await.unwrap();
        }
        let node = self.nodes.get_mut(&id).unwrap();
        let running = node.running.take().unwrap();
        running.group.stop().await;
        running.stop_serving.cancel();
        let ended = tokio::time::timeout(TIMEOUT, running.server_task).await;
        ended.expect("the server stops in time").unwrap().unwrap();
        node.proxy.set_target(None);
        running.runtime
    }

    pub fn proxy(&self, id: u64) -> Proxy {
        self.nodes[&id].proxy.clone()
    }

    pub fn group(&self, id: u64) -> Group {
        self.nodes[&id].running.as_ref().unwrap().group.clone()
    }

    /// The runtime of a node, for tasks that must die with it.
    pub fn runtime(&self, id: u64) -> &Runtime {
        &self.nodes[&id].running.as_ref().unwrap().runtime
    }

    pub fn store(&self, id: u64) -> Arc<StateStore> {
        self.nodes[&id].running.as_ref().unwrap().store.clone()
    }

    pub fn running(&self) -> Vec<u64> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.running.is_some())
            .map(|(id, _)| *id)
            .collect()
    }

    /// Maximum time until a failed leader is replaced.
    pub fn leader_timeout(&self) -> Duration {
        Duration::from_millis(2 * self.options.election_timeout_max_ms)
    }

    /// Wait until all running nodes agree on a leader, and return it.
    pub async fn leader(&self) -> u64 {
        self.leader_of(&self.running()).await
    }

    /// Wait until the running nodes among `nodes` agree on a leader, and return it.
    pub async fn leader_of(&self, nodes: &[u64]) -> u64 {
        let mut running = self.running();
        running.retain(|id| nodes.contains(id));
        let agreed = || {
            let mut leaders = running.iter().map(|id| self.group(*id).status().leader);
            let first = leaders.next().flatten()?;
            let is_leader =
                running.contains(&first) && self.group(first).status().role == Role::Leader;
            (is_leader && leaders.all(|other| other == Some(first))).then_some(first)
        };
        eventually("all nodes agree on a leader", || agreed().is_some()).await;
        agreed().unwrap_or(running[0])
    }

    pub async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        self.running().into_iter().find(|id| *id != leader).unwrap()
    }

    pub async fn propose(&self, id: u64, command: Command) -> Result<Proposed, ProposeError> {
        self.group(id).propose(command, deadline()).await
    }

    /// Propose a command that must succeed.
    #[track_caller]
    pub fn write(&self, id: u64, body: Body) -> impl Future<Output = Answer> + use<> {
        let caller = std::panic::Location::caller();
        let group = self.group(id);
        async move {
            let proposed = group.propose(command("", body), deadline()).await;
            match proposed.map(|proposed| proposed.outcome) {
                Ok(Ok(answer)) => answer,
                other => panic!("{caller}: {other:?}"),
            }
        }
    }

    /// Read the version of a variable on a node, with a linearizable barrier.
    pub async fn version(&self, id: u64, name: &str) -> u64 {
        self.group(id)
            .barrier(Consistency::Linearizable, deadline())
            .await
            .unwrap();
        self.store(id)
            .rows()
            .variable_named("s", name)
            .unwrap()
            .unwrap()
            .version
    }

    /// Wait until all running nodes have applied the same entries, and check that their data is identical.
    pub async fn wait_until_equal(&self) {
        let running = self.running();
        for id in &running {
            self.group(*id)
                .barrier(Consistency::Linearizable, deadline())
                .await
                .unwrap();
        }
        let heads = || {
            running
                .iter()
                .map(|id| self.store(*id).head())
                .collect::<Vec<_>>()
        };
        eventually("all nodes have applied the same entries", || {
            heads()
                .windows(2)
                .all(|pair| pair[0].applied == pair[1].applied)
        })
        .await;
        let heads = heads();
        assert!(heads.windows(2).all(|pair| pair[0] == pair[1]), "{heads:?}");
        let digests: Vec<_> = running
            .iter()
            .map(|id| self.store(*id).rows_digest().unwrap())
            .collect();
        assert!(
            digests.windows(2).all(|pair| pair[0] == pair[1]),
            "{digests:?}"
        );
    }
}

/// Open the stores. A killed node releases them with a short delay, so this retries.
pub async fn open(path: &std::path::Path, id: u64) -> (Arc<LogStore>, Arc<StateStore>) {
    let deadline = deadline();
    Identity::open_or_create(path, id, Some("test")).unwrap();
    loop {
        let opened = LogStore::open(path).and_then(|log| Ok((log, StateStore::open(path)?)));
        match opened {
            Ok((log, state)) => return (Arc::new(log), Arc::new(state)),
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub fn command(request_id: &str, body: Body) -> Command {
    let origin = Origin {
        request_id: request_id.into(),
        ..Origin::default()
    };
    Command { origin, body }
}

pub fn create(session_id: &str) -> Body {
    Body::CreateSession(CreateSession {
        session_id: session_id.into(),
        metadata: BTreeMap::new(),
        ttl_ms: 3_600_000,
        config: Default::default(),
        subject: String::new(),
    })
}

pub fn register_text(name: &str, text: String) -> Body {
    Body::RegisterVariable(RegisterVariable {
        session_id: "s".into(),
        name: name.into(),
        type_name: "string".into(),
        value: Value::String(text),
        constraints_json: String::new(),
        metadata: BTreeMap::new(),
        access_json: String::new(),
    })
}

pub fn register(name: &str) -> Body {
    register_text(name, String::new())
}

/// The nodes other than the leader.
pub fn others(leader: u64) -> [u64; 2] {
    let mut others = IDS.into_iter().filter(|id| *id != leader);
    [others.next().unwrap(), others.next().unwrap()]
}

/// Set a variable by registering it again. This increases its version by one.
pub fn set(name: &str) -> Body {
    register_text(name, name.into())
}
