//! A place for a local cluster that the `snakepit` command starts.

use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use serde_json::Value as Json;

use crate::command::{output_of, printed, run, snakepit};
use crate::processes::{self, MARK};
use crate::{ports, programs};

/// A folder, a range of ports, and a mark for one test. Dropping it kills all processes that the test has started.
#[derive(Debug)]
pub struct Sandbox {
    /// The folder of the cluster.
    pub dir: tempfile::TempDir,
    /// The first port of the range.
    pub base_port: u16,
    /// Number of nodes that commands connect to.
    pub nodes: u16,
    /// The mark in the environment of all processes.
    pub mark: String,
}

impl Sandbox {
    /// A new sandbox, whose commands connect to this number of nodes.
    pub fn for_nodes(nodes: u16) -> Self {
        let dir = tempfile::Builder::new().prefix("spt-").tempdir();
        let dir = dir.expect("the folder for temporary files can be written");
        Self {
            dir,
            base_port: ports::own_range(),
            nodes,
            mark: format!("cli-{}", uuid::Uuid::new_v4().simple()),
        }
    }

    /// A sandbox with a running cluster of one node. `options` are those of `cluster up`.
    pub fn with_node(options: &[&str]) -> Self {
        let sandbox = Self::for_nodes(1);
        let port = sandbox.base_port.to_string();
        let up = ["cluster", "up", "--detach", "--nodes", "1", "--base-port"];
        sandbox.succeed(&[&up[..], &[&port], options].concat());
        sandbox
    }

    /// Run a command that prints JSON.
    pub fn run(&self, line: &[&str]) -> Output {
        run(self.command(line).args(["-o", "json"])).0
    }

    /// A command that knows the folder and the addresses of the cluster.
    pub fn command(&self, line: &[&str]) -> Command {
        let mut command = snakepit(line);
        let ports = (0..self.nodes).map(|node| (self.base_port + node).to_string());
        let endpoints = format!("127.0.0.1:{}", ports.collect::<Vec<_>>().join(","));
        command
            .env(MARK, &self.mark)
            // Tests write their adapters to this folder.
            .env("PYTHONPATH", self.dir.path())
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env("SNAKEPIT_CLUSTER_DIR", self.dir.path())
            .env("SNAKEPIT_ENDPOINTS", endpoints)
            .env("SNAKEPIT_PRINCIPAL", "somebody")
            .stdin(Stdio::null());
        command
    }

    /// Run a command that must succeed, and return its output.
    pub fn succeed(&self, line: &[&str]) -> Json {
        let (out, _) = output_of(self.command(line).args(["-o", "json"]));
        serde_json::from_str(&out).unwrap_or(Json::Null)
    }

    /// Run a command that must fail, and return its exit code and its standard error.
    pub fn fail(&self, line: &[&str]) -> (Option<i32>, String) {
        let output = self.run(line);
        assert!(!output.status.success(), "{line:?}");
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )
    }

    /// Run a command in a terminal, in which nobody types. Returns its exit code and its output.
    pub fn in_terminal(&self, line: &str) -> (Option<i32>, String) {
        let mut script = Command::new("script");
        let line = format!("{} {line}", programs::snakepit().display());
        script.args(["-qec", &line, "/dev/null"]);
        for (name, value) in self.command(&[]).get_envs() {
            value.map(|value| script.env(name, value));
        }
        let (output, _) = run(script.stdin(Stdio::null()));
        (output.status.code(), printed(&output))
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for id in 1..=3 {
                let log = std::fs::read_to_string(self.dir.path().join(format!("node-{id}/log")));
                println!("--- node {id}\n{}", log.unwrap_or_default());
            }
        }
        for process in processes::with_mark(&self.mark, &[]) {
            processes::signal(process.pid, Signal::KILL);
        }
    }
}
