//! Finds the processes of a cluster by a mark in their environment, which all descendants of a node inherit.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// The environment variable with the mark.
pub const MARK: &str = "CLUSTER_TESTS_MARK";

/// A process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The process id.
    pub pid: u32,
    /// The command line.
    pub command: String,
}

/// Running processes with this mark, without those in `except`.
pub fn with_mark(mark: &str, except: &[u32]) -> Vec<Process> {
    with_variable(MARK, mark, except)
}

/// Running processes with this environment variable, without those in `except`.
pub fn with_variable(name: &str, value: &str, except: &[u32]) -> Vec<Process> {
    let entry = format!("{name}={value}");
    let Ok(all) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let pids = all.filter_map(|item| item.ok()?.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| !except.contains(pid))
        .filter(|pid| {
            let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environment
                .split(|byte| *byte == 0)
                .any(|variable| variable == entry.as_bytes())
        })
        .filter(|pid| is_alive(*pid))
        .map(|pid| Process {
            pid,
            command: command(pid),
        })
        .collect()
}

/// An environment variable of a process, as it was when the process started.
pub fn variable(pid: u32, name: &str) -> Option<String> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    environment
        .split(|byte| *byte == 0)
        .filter_map(|entry| std::str::from_utf8(entry).ok()?.split_once('='))
        .find(|(variable, _)| *variable == name)
        .map(|(_, value)| value.to_owned())
}

/// Whether any thread of a process is running. False for zombies.
pub fn is_alive(pid: u32) -> bool {
    let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else {
        return false;
    };
    let Some((_, fields)) = stat.rsplit_once(") ") else {
        return false;
    };
    let fields: Vec<_> = fields.split_ascii_whitespace().collect();
    // Fields 3 and 20 of /proc/PID/stat: the state of the first thread, and the number of threads.
    !matches!(fields[0], "Z" | "X") || !matches!(fields[17], "0" | "1")
}

/// The children of a process, including zombies.
pub fn children(parent: u32) -> Vec<u32> {
    let children = children_with_states(parent);
    children.map(|(pid, _)| pid).collect()
}

/// Number of zombie children of a process.
pub fn dead_children(parent: u32) -> usize {
    let children = children_with_states(parent);
    children.filter(|(_, state)| state == "Z").count()
}

fn children_with_states(parent: u32) -> impl Iterator<Item = (u32, String)> {
    let all = fs::read_dir("/proc").into_iter().flatten();
    all.filter_map(move |item| {
        let stat = fs::read_to_string(item.ok()?.path().join("stat")).ok()?;
        let pid = stat.split_once(' ')?.0.parse().ok()?;
        let mut fields = stat.rsplit_once(") ")?.1.split_ascii_whitespace();
        let state = fields.next()?.to_owned();
        (fields.next()?.parse() == Ok(parent)).then_some((pid, state))
    })
}

/// Send a signal. Returns false if the process has ended.
pub fn signal(pid: u32, signal: Signal) -> bool {
    Pid::from_raw(pid.cast_signed()).is_some_and(|pid| kill_process(pid, signal).is_ok())
}

/// Wait until all processes with this mark have ended, except those in `except`. Returns those that still run after
/// `limit`.
pub fn wait_until_ended(mark: &str, except: &[u32], limit: Duration) -> Vec<Process> {
    let began = Instant::now();
    loop {
        let remaining = with_mark(mark, except);
        if remaining.is_empty() || began.elapsed() >= limit {
            return remaining;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn command(pid: u32) -> String {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&bytes)
        .replace('\0', " ")
        .chars()
        .take(200)
        .collect()
}
