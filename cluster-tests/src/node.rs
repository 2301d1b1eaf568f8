//! The process of a node.

use std::fs::{self, OpenOptions};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::faults::Faults;
use crate::processes::{self, MARK};
use crate::programs;
use crate::settings::{Addresses, Spec};

/// Time limit for a node to end after a signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(25);
/// Number of log lines to print when a test fails.
const LOG_LINES: usize = 60;

/// A node: its folder, its addresses, and its process while it runs.
#[derive(Debug)]
pub struct Node {
    /// Id of the node.
    pub id: u64,
    /// Addresses of the node.
    pub addresses: Addresses,
    /// Its folder, with `node.toml`, `data/` and `log`.
    pub dir: PathBuf,
    /// The mark in the environment of its processes.
    mark: String,
    faults: Option<Faults>,
    /// A command that starts the node, such as `prlimit --nofile=1024`. It must replace itself by the node.
    pub launcher: Vec<String>,
    /// The program for the next start, if it is not today's.
    pub program: Option<PathBuf>,
    child: Option<Child>,
    paused: bool,
}

impl Node {
    pub(crate) fn new(spec: &Spec, id: u64, address: Ipv4Addr, root: &Path, mark: &str) -> Self {
        let dir = root.join(format!("n{id}"));
        fs::create_dir_all(&dir).expect("the folder for temporary files can be written");
        let faults = spec.faulty.then(|| Faults::new(root, &dir));
        if let Some(faults) = &faults {
            faults.use_network(id);
        }
        let node = Self {
            id,
            addresses: Addresses::of(address, id),
            faults,
            dir,
            mark: mark.to_owned(),
            launcher: Vec::new(),
            program: None,
            child: None,
            paused: false,
        };
        node.write_settings(&spec.toml(id, address, &node.data()));
        node
    }

    /// The data folder.
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The settings file.
    pub fn settings(&self) -> PathBuf {
        self.dir.join("node.toml")
    }

    /// Replace the settings file. The settings apply from the next start.
    pub fn write_settings(&self, text: &str) {
        fs::write(self.settings(), text).expect("the folder for temporary files can be written");
    }

    /// Start the process.
    pub fn start(&mut self) {
        assert!(self.child.is_none(), "node {} runs already", self.id);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.dir.join("log"));
        let log = log.expect("the folder for temporary files can be written");
        let mut command = self.command();
        command
            .stdout(log.try_clone().expect("a file can be shared"))
            .stderr(log);
        self.child = Some(command.spawn().expect("the binary can be run"));
    }

    /// Start a process that must exit by itself. Returns its exit status and its standard error.
    ///
    /// # Panics
    ///
    /// If the process does not exit.
    pub fn run_until_exit(&self) -> (ExitStatus, String) {
        let mut child = self
            .command()
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn();
        let child = child.as_mut().expect("the binary can be run");
        let status = wait(child, EXIT_TIMEOUT).unwrap_or_else(|| {
            let _ = child.kill();
            let _ = child.wait();
            panic!("node {} keeps running, but should refuse to start", self.id)
        });
        let mut output = String::new();
        let pipe = child.stderr.as_mut().expect("it is piped");
        std::io::Read::read_to_string(pipe, &mut output).expect("a pipe can be read");
        (status, output)
    }

    fn command(&self) -> Command {
        let program = self.program.clone().unwrap_or_else(programs::snakepit);
        let mut command = match self.launcher.split_first() {
            None => Command::new(program),
            Some((launcher, arguments)) => {
                let mut command = Command::new(launcher);
                command.args(arguments).arg(program);
                command
            }
        };
        command.arg("node").arg("--config").arg(self.settings());
        command
            .stdin(Stdio::null())
            .current_dir(&self.dir)
            .env(MARK, &self.mark);
        programs::remove_settings(&mut command);
        if let Some(faults) = &self.faults {
            faults.load_into(&mut command);
        }
        command
    }

    /// Whether the process is running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.as_mut().map(Child::try_wait), Some(Ok(None)))
    }

    /// Whether the node was started, and not stopped or killed since. Stays true if the process crashes.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// The process id.
    ///
    /// # Panics
    ///
    /// If the node was not started.
    pub fn pid(&self) -> u32 {
        self.child
            .as_ref()
            .unwrap_or_else(|| panic!("node {} is not running", self.id))
            .id()
    }

    /// Kill the process with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        self.paused = false;
    }

    /// The faults of the node's machine.
    ///
    /// # Panics
    ///
    /// If the cluster is not faulty.
    pub fn faults(&self) -> &Faults {
        self.faults.as_ref().expect("the cluster is faulty")
    }

    /// Simulate a power cut: kill the process, and remove data that was not synced from its files.
    pub fn cut_power(&mut self) {
        self.kill();
        self.faults().lose_unsynced(&self.data());
    }

    /// Delete the data folder.
    pub fn lose_disk(&self) {
        fs::remove_dir_all(self.data()).expect("no process uses the files");
    }

    /// Stop the process with SIGTERM, and return its exit status.
    ///
    /// # Panics
    ///
    /// If the process does not exit.
    pub fn stop(&mut self) -> ExitStatus {
        processes::signal(self.pid(), Signal::TERM);
        self.join()
    }

    /// Wait until the process exits, and return its exit status.
    ///
    /// # Panics
    ///
    /// If the process does not exit.
    pub fn join(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("it is running");
        match wait(&mut child, EXIT_TIMEOUT) {
            Some(status) => status,
            None => {
                self.child = Some(child);
                panic!("node {} does not exit", self.id)
            }
        }
    }

    /// Suspend the process with SIGSTOP, to simulate a machine that hangs.
    pub fn pause(&mut self) {
        self.paused = processes::signal(self.pid(), Signal::STOP);
    }

    /// Continue a paused process.
    pub fn resume(&mut self) {
        processes::signal(self.pid(), Signal::CONT);
        self.paused = false;
    }

    /// Whether the process is paused.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// The node's log.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// Print the end of the log.
    pub fn show_log(&self) {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        println!("--- node {}, end of {} log lines", self.id, lines.len());
        for line in &lines[lines.len().saturating_sub(LOG_LINES)..] {
            println!("{line}");
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

fn wait(child: &mut Child, limit: Duration) -> Option<ExitStatus> {
    let began = Instant::now();
    while began.elapsed() < limit {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    None
}
