//! The file `cluster.json`, which records the nodes of a local cluster.

use std::fs::{self, File, TryLockError};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use snakepit_report::{Error, Result, failed, file};

use crate::layout::Layout;
use crate::process::ProcessId;

/// Name of the pool that `--workers`, `--adapter` and `--python` configure.
pub const POOL: &str = "default";

/// Default adapter of the workers.
pub const ADAPTER: &str = "snakepit.demo.showcase";

/// Default number of nodes.
pub const NODES: u16 = 3;
/// Default port for clients of the first node.
pub const BASE_PORT: u16 = 7001;

const FORMAT: u32 = 1;
/// Difference between a node's ports for other nodes and for clients.
const PEER_OFFSET: u16 = 100;
/// Difference between a node's ports for HTTP and for clients.
const HTTP_OFFSET: u16 = 200;
/// Difference between a node's ports for MCP clients and browsers, and for other clients.
const WEB_OFFSET: u16 = 300;

/// A local cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    format: u32,
    /// The id of the cluster.
    pub cluster_id: String,
    /// Whether the nodes have formed a cluster. If not, `snakepit cluster up` begins one. A cluster.json without
    /// this field is of nodes that formed a cluster by themselves.
    #[serde(default = "yes")]
    pub begun: bool,
    /// Whether the first node has the data of another cluster. Then the other nodes join it, instead of forming a new
    /// cluster.
    #[serde(default)]
    pub restored: bool,
    /// The nodes that join a restored cluster without a vote.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub non_voters: Vec<u64>,
    /// The port for clients of the first node.
    pub base_port: u16,
    /// The folder in which the cluster was created. Old cluster.json files lack it.
    #[serde(default)]
    pub folder: Option<PathBuf>,
    /// `None` if the nodes start no workers.
    pub pool: Option<PoolSpec>,
    /// The Raft settings of all nodes.
    #[serde(default)]
    pub raft: RaftSpec,
    /// The nodes on this machine.
    pub nodes: Vec<NodeRecord>,
    /// The highest number that a node has had. Numbers are never used again.
    #[serde(default)]
    last_id: u64,
    /// The host name or IP address at which other machines reach the nodes. Without it, they listen only on loopback.
    #[serde(default)]
    pub address: Option<String>,
    /// The file with the node key, if there is one.
    #[serde(skip)]
    pub node_key: Option<PathBuf>,
}

fn yes() -> bool {
    true
}

/// The workers of each node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSpec {
    /// Their number.
    pub workers: u32,
    /// The module or class with their tools.
    pub adapter: String,
    /// Their interpreter.
    pub python: String,
    /// The folder with the adapter, if the cluster was started there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cwd: Option<String>,
    /// The number of concurrent calls of each worker, if the user has chosen one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// Whether the pool has the defaults of new pools. Older cluster.json files lack this, and their pools don't.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_defaults: bool,
}

/// Raft settings. `None` is the node's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RaftSpec {
    /// The timeouts of elections follow from it.
    pub heartbeat_interval_ms: Option<u64>,
    /// Number of log entries between two snapshots. Only old cluster.json files set it.
    pub snapshot_entries: Option<u64>,
    /// Number of log entries that stay after a snapshot. Only old cluster.json files set it.
    pub log_entries_kept: Option<u64>,
}

/// A node of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Its number.
    pub id: u64,
    /// Its address for clients.
    pub client: String,
    /// Its address for other nodes.
    pub peer: String,
    /// Its address for health checks and metrics.
    pub http: String,
    /// The node's last process, which may have ended.
    pub process: Option<ProcessId>,
    /// The lost node that this one replaces, until the replacement is complete.
    pub replaces: Option<u64>,
}

impl NodeRecord {
    /// A node on the loopback address.
    fn new(id: u64, port: u16) -> Self {
        let address = |port: u16| format!("127.0.0.1:{port}");
        Self {
            id,
            client: address(port),
            peer: address(port + PEER_OFFSET),
            http: address(port + HTTP_OFFSET),
            process: None,
            replaces: None,
        }
    }

    /// The node's address for MCP clients and browsers.
    pub fn web(&self) -> Option<SocketAddr> {
        let client: SocketAddr = self.client.parse().ok()?;
        let port = client.port().checked_add(WEB_OFFSET)?;
        Some((Ipv4Addr::LOCALHOST, port).into())
    }

    /// The node's process, if it runs.
    pub fn running(&self) -> Option<&ProcessId> {
        self.process.as_ref().filter(|process| process.is_alive())
    }
}

impl Record {
    /// Record a new cluster on the loopback address, without workers.
    pub fn new(nodes: u16, base_port: u16) -> Self {
        let cluster_id = format!("c-{}", uuid::Uuid::now_v7().simple());
        let last_id = u64::from(nodes);
        let nodes =
            (0..nodes).map(|number| NodeRecord::new(u64::from(number) + 1, base_port + number));
        Self {
            format: FORMAT,
            cluster_id,
            begun: false,
            base_port,
            folder: std::env::current_dir().ok(),
            nodes: nodes.collect(),
            last_id,
            ..Self::default()
        }
    }

    /// The record of a cluster that is restored from this one. The nodes keep their ids and ports, unless the arguments
    /// ask for others. A node that `has_vote` comes first, because the restore begins there.
    #[must_use]
    pub fn successor(
        &self,
        count: Option<u16>,
        base_port: Option<u16>,
        has_vote: impl Fn(u64) -> bool,
    ) -> Self {
        let is_replaced = |id| self.nodes.iter().any(|node| node.replaces == Some(id));
        let mut nodes = self.nodes.clone();
        nodes.retain(|node| !is_replaced(node.id));
        nodes.sort_by_key(|node| !has_vote(node.id));
        let count = count.map_or(nodes.len().max(1), usize::from);
        nodes.truncate(count);
        let non_voters = nodes.iter().skip(1).map(|node| node.id);
        let mut record = Self {
            begun: false,
            restored: true,
            non_voters: non_voters.filter(|id| !has_vote(*id)).collect(),
            base_port: base_port.unwrap_or(self.base_port),
            nodes: Vec::new(),
            ..self.clone()
        };
        record.skip_ids(self.nodes.iter().map(|node| node.id).max().unwrap_or(0));
        let mut ids = Vec::from_iter(nodes.iter().map(|node| node.id));
        ids.resize_with(count, || record.new_id());
        if record.base_port == self.base_port {
            let stopped = nodes.into_iter().map(|node| NodeRecord {
                process: None,
                replaces: None,
                ..node
            });
            record.nodes.extend(stopped);
        }
        for port in record.base_port..=record.base_port + PEER_OFFSET {
            let Some(id) = ids.get(record.nodes.len()) else {
                break;
            };
            let node = NodeRecord::new(*id, port);
            if record.nodes.iter().all(|other| other.client != node.client) {
                record.nodes.push(node);
            }
        }
        record
    }

    /// Use only numbers above this one. Nodes on other machines may have had the others.
    pub fn skip_ids(&mut self, highest: u64) {
        self.last_id = self.last_id.max(highest);
    }

    /// A number for a new node.
    pub fn new_id(&mut self) -> u64 {
        let highest = self.nodes.iter().map(|node| node.id).max().unwrap_or(0);
        self.last_id = highest.max(self.last_id) + 1;
        self.last_id
    }

    /// Record a new node on the loopback address, with free ports.
    pub fn add_node(&mut self) -> Result<NodeRecord> {
        let id = self.new_id();
        let ports = self.base_port..self.base_port + PEER_OFFSET;
        let mut nodes = ports.map(|port| NodeRecord::new(id, port));
        let is_free = |node: &NodeRecord| {
            let mut others = self.nodes.iter();
            others.all(|other| other.peer != node.peer) && check_ports(node).is_ok()
        };
        let node = nodes.find(is_free).ok_or_else(|| {
            failed!("no ports are free for another node")
                .hint("stop other programs on this machine")
        })?;
        self.nodes.push(node.clone());
        Ok(node)
    }

    /// Forget nodes that have left the cluster.
    pub fn remove_nodes(layout: &Layout, ids: &[u64]) -> Result {
        Self::change(layout, |record| {
            record.nodes.retain(|node| !ids.contains(&node.id))
        })
    }

    /// Read the record; `None` if the directory has no cluster.
    pub fn find(layout: &Layout) -> Result<Option<Self>> {
        let path = layout.record();
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::file("read", &path)(error)),
        };
        let path = path.display();
        let mut record: Self = serde_json::from_str(&text)
            .map_err(|error| failed!("{path} is damaged: {error}").hint("use a different --dir"))?;
        record.node_key = Some(layout.node_key()).filter(|path| path.exists());
        match record.format {
            FORMAT => Ok(Some(record)),
            format => Err(failed!("{path} has format {format}, not {FORMAT}")
                .hint("use the release that wrote it, or a different --dir")),
        }
    }

    /// Read the record of the cluster in the user's directory; `None` if there is none.
    pub fn of_user() -> Result<Option<Self>> {
        Self::find(&user_layout()?)
    }

    /// Read the record; an error if the directory has no cluster.
    pub fn load(layout: &Layout) -> Result<Self> {
        Self::find(layout)?.ok_or_else(|| no_cluster(layout))
    }

    /// Write the record atomically.
    pub fn save(&self, layout: &Layout) -> Result {
        let text = serde_json::to_string_pretty(self).map_err(Error::failed)?;
        file::write(&layout.record(), text.as_bytes())
    }

    /// Change the record while the directory is locked.
    pub fn change(layout: &Layout, change: impl FnOnce(&mut Self)) -> Result {
        let _lock = lock(layout)?;
        let mut record = Self::load(layout)?;
        change(&mut record);
        record.save(layout)
    }

    /// The node with this number.
    pub fn node(&self, id: u64) -> Result<&NodeRecord> {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.ok_or_else(|| {
            let ids: Vec<_> = self.nodes.iter().map(|node| node.id.to_string()).collect();
            failed!("there is no node {id}")
                .hint(format!("the cluster has nodes {}", ids.join(", ")))
        })
    }

    /// The client addresses of all nodes, in the format of `SNAKEPIT_ENDPOINTS`.
    pub fn endpoints(&self) -> String {
        let addresses: Vec<_> = self.nodes.iter().map(|node| &*node.client).collect();
        addresses.join(",")
    }
}

fn no_cluster(layout: &Layout) -> Error {
    failed!("there is no cluster in {}", layout.dir().display())
        .hint("start one with `snakepit cluster up`, or set its directory with --dir")
}

/// Lock the directory until the returned file is dropped.
pub fn lock(layout: &Layout) -> Result<File> {
    let path = layout.lock();
    let locked = File::create(&path).and_then(|file| {
        file.lock()?;
        Ok(file)
    });
    match locked {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(no_cluster(layout)),
        locked => locked.map_err(Error::file("lock", &path)),
    }
}

/// The directory that commands use without --dir.
fn user_layout() -> Result<Layout> {
    let dir = std::env::var_os("SNAKEPIT_CLUSTER_DIR").map(PathBuf::from);
    Layout::new(dir.as_deref())
}

/// Whether `snakepit cluster up` is preparing a cluster in the user's directory. It locks the directory meanwhile.
pub fn is_starting() -> bool {
    let file = user_layout().map(|layout| File::open(layout.lock()));
    let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    file.is_ok_and(|file| file.is_ok_and(is_locked))
}

/// Check that all ports of a node are free.
pub fn check_ports(node: &NodeRecord) -> Result {
    for (address, users) in [
        (&node.client, "clients"),
        (&node.peer, "other nodes"),
        (&node.http, "HTTP"),
    ] {
        TcpListener::bind(address).map_err(|error| {
            let port = address.rsplit_once(':').map_or("", |(_, port)| port);
            let reason = match error.kind() {
                // The Python class `LocalCluster` looks for this text, and then tries other ports.
                std::io::ErrorKind::AddrInUse => "is in use".to_owned(),
                _ => format!("cannot be bound: {error}"),
            };
            let id = node.id;
            failed!("node {id} needs port {port} for {users}, but it {reason}")
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use snakepit_report::Kind;

    #[test]
    fn nodes_have_consecutive_ports() {
        let record = Record::new(3, 7001);
        let last = &record.nodes[2];
        assert_eq!((last.id, last.client.as_str()), (3, "127.0.0.1:7003"));
        assert_eq!(
            (last.peer.as_str(), last.http.as_str()),
            ("127.0.0.1:7103", "127.0.0.1:7203")
        );
        assert!(record.cluster_id.starts_with("c-"));
    }

    #[test]
    fn numbers_are_never_used_again() {
        let mut record = Record::new(3, 20_000);
        assert_eq!(record.new_id(), 4);
        record.nodes.truncate(1);
        assert_eq!(record.new_id(), 5);
    }

    #[test]
    fn records_of_earlier_releases_are_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path())).unwrap();
        let text = r#"{
            "format": 1, "cluster_id": "c-1", "base_port": 7001, "pool": null,
            "raft": {"heartbeat_interval_ms": null, "snapshot_entries": 500, "log_entries_kept": null},
            "nodes": [{"id": 1, "client": "a:1", "peer": "a:2", "http": "a:3", "process": null}]
        }"#;
        fs::write(layout.record(), text).unwrap();
        let record = Record::load(&layout).unwrap();
        assert!(record.begun && record.nodes[0].replaces.is_none());
        assert_eq!(record.raft.snapshot_entries, Some(500));
    }

    #[test]
    fn records_are_saved_and_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path())).unwrap();
        assert!(Record::find(&layout).unwrap().is_none());
        let record = Record::new(1, 9000);
        record.save(&layout).unwrap();
        let process = ProcessId::find(std::process::id());
        Record::change(&layout, |record| record.nodes[0].process = process).unwrap();
        let loaded = Record::load(&layout).unwrap();
        assert!(loaded.nodes[0].running().is_some());
        assert_eq!(loaded.cluster_id, record.cluster_id);
        assert_eq!(loaded.node(2).unwrap_err().kind, Kind::Failed);
    }

    #[test]
    fn a_port_in_use_is_reported() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut node = Record::new(1, 7001).nodes.remove(0);
        node.client = "127.0.0.1:0".into();
        node.http = "127.0.0.1:0".into();
        node.peer = address.to_string();
        let error = check_ports(&node).unwrap_err().to_string();
        let port = address.port();
        assert!(
            error.starts_with(&format!("error: node 1 needs port {port} for other nodes")),
            "{error}"
        );
        node.peer = "127.0.0.1:0".into();
        check_ports(&node).unwrap();
    }
}
