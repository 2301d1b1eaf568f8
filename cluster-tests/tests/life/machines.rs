//! Machines with fixed addresses, on which nodes come and go, and the command that the operator runs.

use std::collections::BTreeMap;
use std::fs;
use std::future::ready;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;
use snakepit_client::{Client, StatusResponse};
use snakepit_cluster_tests::command::{run, snakepit};
use snakepit_cluster_tests::{Cluster, Spec, within};

use super::PATIENCE;

/// Number of machines. With more, the ports of the network would reach into those of other tests.
pub const COUNT: u64 = 8;

/// The number of a machine. Its node may have any id.
pub type Machine = u64;

pub struct Machines {
    /// What it calls the id of a node is the number of the machine.
    pub cluster: Cluster,
    clients: BTreeMap<Machine, Client>,
    /// How far all clocks are ahead, including that of the operator's commands.
    ahead_s: i64,
}

impl Machines {
    pub fn new(spec: Spec) -> Self {
        Self {
            cluster: Cluster::prepare(spec.encrypted()),
            clients: BTreeMap::new(),
            ahead_s: 0,
        }
    }

    /// Let time pass while no node runs.
    pub fn advance_clocks(&mut self, seconds: i64) {
        self.ahead_s += seconds;
        for machine in self.cluster.ids() {
            let faults = self.cluster.node_ref(machine).faults();
            faults.clock_ahead_s(self.ahead_s);
        }
    }

    /// Start the nodes of a new cluster.
    pub fn found(&mut self, machines: &[Machine]) {
        for machine in machines {
            self.start(*machine);
        }
        self.run(machines, &["cluster", "init"]).succeed();
    }

    /// Give a machine the settings of a node with this id, and no data.
    pub fn install(&mut self, machine: Machine, id: u64) {
        self.wipe(machine);
        let node = self.cluster.node_ref(machine);
        let spec = &self.cluster.spec;
        let settings = spec.toml(machine, self.cluster.address(), &node.data());
        let (default, id) = (format!("\nid = {machine}\n"), format!("\nid = {id}\n"));
        node.write_settings(&settings.replace(&default, &id));
    }

    pub fn start(&mut self, machine: Machine) {
        self.cluster.node(machine).start();
        // A client remembers its cluster, and the machine may belong to another one now.
        let client = self.cluster.client_of(machine).with_timeout(PATIENCE);
        let client = client.at(&self.cluster.endpoint(machine)).unwrap();
        self.clients.insert(machine, client);
    }

    pub fn kill(&mut self, machine: Machine) {
        self.cluster.node(machine).kill();
    }

    /// Kill the node, and delete its data directory.
    pub fn wipe(&mut self, machine: Machine) {
        self.kill(machine);
        if self.data(machine).exists() {
            self.cluster.node(machine).lose_disk();
        }
    }

    /// Wait until a node has stopped by itself.
    pub async fn await_exit(&mut self, machine: Machine, condition: &str) {
        let node = self.cluster.node(machine);
        within(PATIENCE, condition, || match node.is_running() {
            true => ready(Err(format!("the node on machine {machine} still runs"))),
            false => ready(Ok(())),
        })
        .await;
        node.kill();
    }

    /// Cut off exactly these machines from the nodes on all others. Clients still reach them.
    pub fn cut_off(&self, machines: &[Machine]) {
        let directions = machines.iter().flat_map(|machine| {
            (1..=COUNT).flat_map(|other| [(*machine, other), (other, *machine)])
        });
        self.cluster.network().block(directions);
    }

    pub fn data(&self, machine: Machine) -> PathBuf {
        self.cluster.node_ref(machine).data()
    }

    pub fn settings(&self, machine: Machine) -> String {
        text(&self.cluster.node_ref(machine).settings())
    }

    /// The address for clients.
    pub fn address(&self, machine: Machine) -> String {
        self.cluster.node_ref(machine).addresses.client.clone()
    }

    /// A client with the node key that uses only this machine.
    pub fn client(&self, machine: Machine) -> &Client {
        &self.clients[&machine]
    }

    pub async fn status(&self, machine: Machine) -> StatusResponse {
        let status = self.client(machine).status().await;
        status.unwrap_or_else(|error| panic!("machine {machine} gives no status: {error}"))
    }

    /// Wait until a node has everything that was acknowledged. Returns the position of its last event.
    pub async fn catch_up(&self, machine: Machine) -> u64 {
        let read = self.client(machine).get_session("plain").await;
        read.unwrap_or_else(|error| {
            panic!("the member on machine {machine} serves no reads: {error}")
        });
        self.status(machine).await.position
    }

    /// Run the command for the nodes on these machines. Without a connection string, it uses the node key.
    pub fn run_as(&self, machines: &[Machine], words: &[&str], string: Option<&str>) -> Outcome {
        let mut command = snakepit(words);
        // It must not find a login or a local cluster of the person who runs the test.
        let home = &self.cluster.node_ref(1).dir;
        command.env_clear().env("HOME", home);
        if self.ahead_s > 0 {
            self.cluster.node_ref(1).faults().load_into(&mut command);
        }
        command.args(["-o", "json"]);
        if !words.contains(&"--timeout") {
            command.args(["--timeout", &patience()]);
        }
        let addresses = machines.iter().map(|machine| self.address(*machine));
        let mut endpoints = addresses.collect::<Vec<_>>().join(",");
        if let Some(string) = string {
            let (user, rest) = string.split_once('@').unwrap();
            endpoints = format!("{user}@{endpoints}/{}", rest.split_once('/').unwrap().1);
        } else {
            command.arg("--node-key").arg(self.cluster.node_key());
        }
        if !machines.is_empty() {
            command.args(["--endpoints", &endpoints]);
        }
        let line = words.join(" ");
        println!("    snakepit {line}");
        let (output, notes) = run(command);
        let outcome = Outcome {
            line,
            code: output.status.code().expect("the command ends by itself"),
            json: serde_json::from_slice(&output.stdout).unwrap_or_default(),
            notes,
        };
        if outcome.code != 0 {
            println!("    exit code {}: {}", outcome.code, outcome.notes.trim());
        }
        outcome
    }

    /// Run the command with the node key.
    pub fn run(&self, machines: &[Machine], words: &[&str]) -> Outcome {
        self.run_as(machines, words, None)
    }
}

pub struct Outcome {
    line: String,
    pub code: i32,
    pub json: Json,
    /// Standard error.
    pub notes: String,
}

impl Outcome {
    /// The result of a command that has no reason to fail.
    #[track_caller]
    pub fn succeed(self) -> Json {
        let (line, notes, json) = (self.line, self.notes, self.json);
        assert!(
            self.code == 0,
            "`{line}` has no reason to fail: {notes} {json}"
        );
        json
    }

    /// Whether a restore has written its data directory. Without some keys it must do so, and still fail.
    pub fn has_restored(&self) -> bool {
        let missing = self.json["without_keys"].as_array();
        missing.is_some_and(|missing| self.code == i32::from(!missing.is_empty()))
    }
}

/// [`PATIENCE`] as the value of an option.
pub fn patience() -> String {
    format!("{}s", PATIENCE.as_secs())
}

pub fn text(path: &Path) -> String {
    path.display().to_string()
}

/// The files in a folder with their sizes. A missing folder has none.
pub fn files(folder: &Path) -> BTreeMap<String, u64> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let files = entries.map(|entry| {
        let name = entry.file_name().into_string().unwrap();
        (name, entry.metadata().unwrap().len())
    });
    files.collect()
}
