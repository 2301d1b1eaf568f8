//! A cluster of processes.

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::Signal;
use snakepit_client::{Access, Client, ClientOptions, Endpoint, StatusResponse};
use snakepit_proto::transport::NodeKeys;
use tempfile::TempDir;

use crate::deadline::{eventually, within};
use crate::network::Network;
use crate::node::Node;
use crate::ports::own_address;
use crate::processes;
use crate::settings::{Spec, quoted};

/// Time limit for a node's status.
const STATUS: Duration = Duration::from_secs(2);
/// Time limit for a cluster to be ready, including its workers.
const READY: Duration = Duration::from_secs(60);
/// All processes that a node started must end within this time after the node.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster. Dropping it kills its nodes, and fails the test if other processes of the cluster do not end then.
#[derive(Debug)]
pub struct Cluster {
    /// The specification that it was created from.
    pub spec: Spec,
    nodes: Vec<Node>,
    address: Ipv4Addr,
    mark: String,
    /// Only in a faulty cluster.
    network: Option<Network>,
    /// The file with the node key, if the cluster is encrypted.
    node_key: Option<PathBuf>,
    /// Whether the nodes have formed a cluster.
    initialized: bool,
    // Must be the last field, so that it is dropped last.
    _dir: TempDir,
}

impl Cluster {
    /// Create the folders and settings of all nodes, without starting them.
    pub fn prepare(mut spec: Spec) -> Self {
        let dir = tempfile::Builder::new().prefix("spt-").tempdir();
        let dir = dir.expect("the folder for temporary files can be written");
        let node_key = spec.encrypted.then(|| dir.path().join("node.key"));
        if let Some(path) = &node_key {
            NodeKeys::create(path).expect("the folder for temporary files can be written");
            spec = spec.set("node.key", quoted(&path.display().to_string()));
        }
        let address = own_address();
        let mark = format!("{}-{address}", uuid::Uuid::new_v4().simple());
        let nodes = (1..=spec.nodes).map(|id| Node::new(&spec, id, address, dir.path(), &mark));
        Self {
            network: spec.faulty.then(|| Network::new(address, spec.nodes)),
            nodes: nodes.collect(),
            spec,
            address,
            mark,
            node_key,
            initialized: false,
            _dir: dir,
        }
    }

    /// Like [`Self::prepare`], but the settings of each node list all members.
    pub fn prepare_listed(spec: Spec) -> Self {
        let mut cluster = Self::prepare(spec);
        let mut members = String::new();
        for id in cluster.ids() {
            let addresses = &cluster.node_ref(id).addresses;
            let [client, peer, http] = [&addresses.client, &addresses.peer, &addresses.http]
                .map(|address| quoted(address));
            let _ = write!(
                members,
                "[[member]]\nid = {id}\nclient = {client}\npeer = {peer}\nhttp = {http}\n"
            );
        }
        for id in cluster.ids() {
            let settings = std::fs::read_to_string(cluster.node(id).settings());
            let settings = settings.expect("the node has settings");
            cluster.node(id).write_settings(&(settings + &members));
        }
        cluster
    }

    /// Start all nodes, and wait until they are ready.
    pub async fn start(spec: Spec) -> Self {
        let mut cluster = Self::prepare(spec);
        for id in cluster.ids() {
            cluster.node(id).start();
        }
        cluster.wait_ready().await;
        cluster
    }

    /// Ids of all nodes.
    pub fn ids(&self) -> Vec<u64> {
        (1..=self.spec.nodes).collect()
    }

    /// Ids of the nodes that are running and not paused.
    pub fn up(&self) -> Vec<u64> {
        let up = self
            .nodes
            .iter()
            .filter(|node| node.is_started() && !node.is_paused());
        up.map(|node| node.id).collect()
    }

    /// Ids of all nodes except this one.
    pub fn others(&self, id: u64) -> Vec<u64> {
        self.ids()
            .into_iter()
            .filter(|other| *other != id)
            .collect()
    }

    /// A node, to start, stop or change it.
    pub fn node(&mut self, id: u64) -> &mut Node {
        let index = usize::try_from(id - 1).expect("it is small");
        &mut self.nodes[index]
    }

    /// A node, to read from it.
    pub fn node_ref(&self, id: u64) -> &Node {
        let index = usize::try_from(id - 1).expect("it is small");
        &self.nodes[index]
    }

    /// The network between the nodes.
    ///
    /// # Panics
    ///
    /// If the cluster is not faulty.
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the cluster is faulty")
    }

    /// The loopback address of all nodes.
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// The mark in the environment of all processes of the cluster.
    pub fn mark(&self) -> &str {
        &self.mark
    }

    /// Kill nodes.
    pub fn kill(&mut self, ids: &[u64]) {
        // Send all signals first, so that no node notices that another one has ended.
        for id in ids {
            processes::signal(self.node(*id).pid(), Signal::KILL);
        }
        for id in ids {
            self.node(*id).kill();
        }
    }

    /// Simulate a power cut of nodes at the same time.
    pub fn cut_power(&mut self, ids: &[u64]) {
        for id in ids {
            processes::signal(self.node(*id).pid(), Signal::KILL);
        }
        for id in ids {
            self.node(*id).cut_power();
        }
    }

    /// Create a node with the next id, without starting it.
    pub fn add(&mut self) -> u64 {
        self.spec.nodes += 1;
        let id = self.spec.nodes;
        let node = Node::new(&self.spec, id, self.address, self._dir.path(), &self.mark);
        self.nodes.push(node);
        id
    }

    /// Start nodes, and wait until all running nodes are ready.
    pub async fn restart(&mut self, ids: &[u64]) {
        for id in ids {
            self.node(*id).start();
        }
        self.wait_ready().await;
    }

    /// The client address of a node.
    pub fn endpoint(&self, id: u64) -> Endpoint {
        self.node_ref(id)
            .addresses
            .client
            .parse()
            .expect("an endpoint")
    }

    /// A client of all nodes that tries this one first.
    pub fn client_from(&self, id: u64, options: ClientOptions) -> Client {
        let mut ids = self.ids();
        ids.rotate_left(usize::try_from(id - 1).expect("it is small") % self.nodes.len());
        let endpoints = ids.into_iter().map(|id| self.endpoint(id));
        Client::new(endpoints, options).expect("endpoints")
    }

    /// The file with the node key.
    ///
    /// # Panics
    ///
    /// If the cluster is not encrypted.
    pub fn node_key(&self) -> &Path {
        self.node_key.as_deref().expect("the cluster is encrypted")
    }

    /// The options of a client that may do everything.
    fn options(&self) -> ClientOptions {
        let keys = self.node_key.as_deref().map(NodeKeys::load);
        let access = keys.map(|keys| Access::node(keys.expect("the file has a key")));
        ClientOptions {
            access: access.unwrap_or_default(),
            ..ClientOptions::default()
        }
    }

    /// A client of all nodes.
    pub fn client(&self) -> Client {
        self.client_from(1, self.options())
    }

    /// A client of this node only.
    pub fn client_of(&self, id: u64) -> Client {
        Client::new([self.endpoint(id)], self.options()).expect("endpoints")
    }

    /// Status of a node, or an error if it does not respond.
    pub async fn try_status(&self, id: u64) -> Result<StatusResponse, String> {
        let client = self.client_of(id).with_timeout(STATUS);
        client
            .status()
            .await
            .map_err(|error| format!("node {id}: {error}"))
    }

    /// Status of a node.
    pub async fn status(&self, id: u64) -> StatusResponse {
        eventually("the node returns its status", || self.try_status(id)).await
    }

    /// Status of all running nodes.
    pub async fn statuses(&self) -> Result<Vec<StatusResponse>, String> {
        join_all(self.up().into_iter().map(|id| self.try_status(id)))
            .await
            .into_iter()
            .collect()
    }

    /// The leader, once all running nodes agree on it.
    pub async fn leader(&self) -> u64 {
        eventually("the nodes agree on a leader", || async {
            common_leader(&self.statuses().await?)
        })
        .await
    }

    /// A follower.
    pub async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        let mut others = self.up().into_iter().filter(|id| *id != leader);
        others.next().expect("more than one node is running")
    }

    /// Wait until all running nodes agree on a leader, have their workers, and have applied all entries that were
    /// committed when they first agreed. Under load, they never have all entries that are committed at the moment.
    pub async fn wait_ready(&mut self) {
        for node in &mut self.nodes {
            assert!(
                !node.is_started() || node.is_running(),
                "node {} has ended",
                node.id
            );
        }
        if !std::mem::replace(&mut self.initialized, true) {
            let client = self.client();
            within(READY, "the nodes form a cluster", || async {
                let initialized = client.initialize_cluster().await;
                initialized.map_err(|error| error.to_string())
            })
            .await;
        }
        let committed = OnceLock::new();
        within(READY, "the nodes are ready", || async {
            let statuses = self.statuses().await?;
            common_leader(&statuses)?;
            let newest = statuses.iter().map(|status| status.committed_index).max();
            let goal = *committed.get_or_init(|| newest.unwrap_or(0));
            for status in &statuses {
                let id = status.node_id;
                if status.applied_index < goal {
                    return Err(format!("node {id} is behind: {}", status.applied_index));
                }
                if (status.workers_ready as usize) < self.spec.workers_of(id) {
                    return Err(format!("node {id} has {} workers", status.workers_ready));
                }
            }
            Ok(())
        })
        .await;
    }
}

fn common_leader(statuses: &[StatusResponse]) -> Result<u64, String> {
    let views: Vec<_> = statuses
        .iter()
        .map(|s| (s.node_id, s.role.clone(), s.term, s.leader_id))
        .collect();
    let is_leader = |id: u64| {
        views
            .iter()
            .any(|(node, role, ..)| *node == id && role == "leader")
    };
    match views.first() {
        Some((_, _, term, leader))
            if is_leader(*leader) && views.iter().all(|(_, _, t, l)| (t, l) == (term, leader)) =>
        {
            Ok(*leader)
        }
        _ => Err(format!("(node, role, term, leader): {views:?}")),
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failed = std::thread::panicking();
        if failed {
            self.nodes.iter().for_each(Node::show_log);
        }
        self.nodes.iter_mut().for_each(Node::kill);
        let remaining = processes::wait_until_ended(&self.mark, &[], CLEANUP_TIMEOUT);
        for process in &remaining {
            processes::signal(process.pid, Signal::KILL);
        }
        if !remaining.is_empty() {
            let message = format!(
                "still running {CLEANUP_TIMEOUT:?} after their nodes were killed: {remaining:?}"
            );
            if failed {
                println!("{message}");
            } else {
                panic!("{message}");
            }
        }
    }
}
