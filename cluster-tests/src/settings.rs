//! The specification of a cluster, and the settings files of its nodes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use crate::programs;

/// The specification of a cluster.
#[derive(Clone, Debug)]
pub struct Spec {
    /// Number of nodes.
    pub nodes: u64,
    /// Id of the cluster.
    pub cluster_id: String,
    /// Settings of all nodes: section, key, value as TOML.
    set: Vec<(String, String, String)>,
    /// Settings of single nodes: node, section, key, value as TOML.
    set_on: Vec<(u64, String, String, String)>,
    /// Number of workers of each node; 0 if the node is missing.
    workers: BTreeMap<u64, usize>,
    /// Further settings of the pools: key, value as TOML.
    pool: Vec<(String, String)>,
    adapter: String,
    /// The Python of the workers, if it is not today's.
    python: Option<PathBuf>,
    /// Whether tests can simulate faults of the machines.
    pub(crate) faulty: bool,
    /// Whether the nodes have a node key.
    pub(crate) encrypted: bool,
    /// Whether the nodes have the Raft timeouts of production.
    quick_elections: bool,
}

impl Spec {
    /// A number of nodes without workers, and with long Raft timeouts, so that a busy machine causes no election.
    /// A leader that is killed or stopped is still replaced immediately.
    pub fn nodes(nodes: u64) -> Self {
        Self {
            nodes,
            cluster_id: "tested".into(),
            set: Vec::new(),
            set_on: Vec::new(),
            workers: BTreeMap::new(),
            pool: Vec::new(),
            adapter: "snakepit.demo.showcase".into(),
            python: None,
            faulty: false,
            encrypted: false,
            quick_elections: false,
        }
    }

    /// Give all nodes a node key. They then know only users and other nodes.
    #[must_use]
    pub fn encrypted(mut self) -> Self {
        self.encrypted = true;
        self
    }

    /// Set `section.key` on all nodes; the value is TOML.
    #[must_use]
    pub fn set(mut self, path: &str, value: impl ToString) -> Self {
        let (section, key) = path.split_once('.').expect("section.key");
        self.set.retain(|old| (&*old.0, &*old.1) != (section, key));
        self.set
            .push((section.into(), key.into(), value.to_string()));
        self
    }

    /// Allow simulated faults of clocks, disks, power and connections, see [`crate::faults`] and [`crate::network`].
    #[must_use]
    pub fn faulty(mut self) -> Self {
        self.faulty = true;
        self.quick_elections()
    }

    /// Use the Raft timeouts of production, for tests of partitions, frozen nodes and leases. Tests also need them if a
    /// node must vote soon after its restart, or if they set one of these timeouts.
    #[must_use]
    pub fn quick_elections(mut self) -> Self {
        self.quick_elections = true;
        self
    }

    /// Set `section.key` on one node; the value is TOML.
    #[must_use]
    pub fn set_on(mut self, id: u64, path: &str, value: impl ToString) -> Self {
        let (section, key) = path.split_once('.').expect("section.key");
        let (section, key) = (section.to_owned(), key.to_owned());
        self.set_on.push((id, section, key, value.to_string()));
        self
    }

    /// Set the number of workers on each node.
    #[must_use]
    pub fn workers(mut self, workers: usize) -> Self {
        self.workers = (1..=self.nodes).map(|id| (id, workers)).collect();
        self
    }

    /// Set the number of workers on one node.
    #[must_use]
    pub fn workers_on(mut self, id: u64, workers: usize) -> Self {
        self.workers.insert(id, workers);
        self
    }

    /// Set the adapter of the workers: a module in `adapters/`. The default is the showcase.
    #[must_use]
    pub fn adapter(mut self, adapter: &str) -> Self {
        self.adapter = adapter.into();
        self
    }

    /// Set the Python of the workers. The default is [`programs::python`].
    #[must_use]
    pub fn python(mut self, python: &Path) -> Self {
        self.python = Some(python.to_owned());
        self
    }

    /// Add a setting of the pool on all nodes; the value is TOML.
    #[must_use]
    pub fn pool(mut self, key: &str, value: impl ToString) -> Self {
        self.pool.push((key.into(), value.to_string()));
        self
    }

    /// The number of workers on a node.
    pub fn workers_of(&self, id: u64) -> usize {
        self.workers.get(&id).copied().unwrap_or(0)
    }

    /// The settings file of a node.
    pub fn toml(&self, id: u64, address: Ipv4Addr, data: &Path) -> String {
        let mut sections: BTreeMap<&str, String> = BTreeMap::new();
        let mut put = |section, key: &str, value: &str| {
            let _ = writeln!(sections.entry(section).or_default(), "{key} = {value}");
        };
        put("node", "id", &id.to_string());
        put("node", "cluster_id", &quoted(&self.cluster_id));
        put("node", "data_dir", &quoted(&data.display().to_string()));
        for (kind, address) in Addresses::of(address, id).by_kind() {
            put("listen", kind, &quoted(&address));
        }
        if !self.quick_elections {
            put("raft", "heartbeat_interval_ms", "1000");
            put("raft", "election_timeout_min_ms", "4000");
            put("raft", "election_timeout_max_ms", "5000");
        }
        for (section, key, value) in &self.set {
            put(section, key, value);
        }
        for (_, section, key, value) in self.set_on.iter().filter(|(node, ..)| *node == id) {
            put(section, key, value);
        }
        let mut text = String::new();
        for (section, lines) in sections {
            let _ = write!(text, "[{section}]\n{lines}\n");
        }
        if self.workers_of(id) > 0 {
            let python = self.python.clone().unwrap_or_else(programs::python);
            let _ = write!(
                text,
                "[[pool]]\nname = \"default\"\nadapter = {}\nsize = {}\npython = {}\n",
                quoted(&self.adapter),
                self.workers_of(id),
                quoted(&python.display().to_string()),
            );
            for (key, value) in &self.pool {
                let _ = writeln!(text, "{key} = {value}");
            }
            let path = quoted(&programs::adapters().display().to_string());
            let _ = write!(
                text,
                "[pool.env]\nPYTHONPATH = {path}\nPYTHONDONTWRITEBYTECODE = \"1\"\n"
            );
        }
        text
    }
}

/// The peer port of a node is this number plus its id. `faults.c` depends on this range.
pub(crate) const PEER_PORTS: u64 = 1_600;

/// The addresses of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// Address for clients.
    pub client: String,
    /// Address for other nodes.
    pub peer: String,
    /// Address of the HTTP listener.
    pub http: String,
}

impl Addresses {
    /// The addresses of a node. No other cluster uses this IP address, so the ports are fixed. They differ
    /// from the default ports and the reserved ranges, because nodes of other tests may listen there on all addresses.
    pub fn of(address: Ipv4Addr, id: u64) -> Self {
        let with_port = |base: u64| format!("{address}:{}", base + id);
        Self {
            client: with_port(1_500),
            peer: with_port(PEER_PORTS),
            http: with_port(1_700),
        }
    }

    fn by_kind(&self) -> [(&'static str, String); 3] {
        [
            ("client", self.client.clone()),
            ("peer", self.peer.clone()),
            ("http", self.http.clone()),
        ]
    }
}

/// A string as TOML, which has the same escapes as JSON.
pub fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
