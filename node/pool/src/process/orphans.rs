//! Cleans up processes that workers leave behind. The kernel makes such orphans children of the node. The node
//! reaps dead orphans, and kills those whose worker has ended.
//!
//! The environment of an orphan tells which worker started it. An orphan may lack this information, because it
//! was only forked or has its own environment. If a worker has just ended by itself, the orphan is assumed to
//! come from it. Otherwise a running worker has detached the orphan, and it ends with the node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Weak;
use std::time::{Duration, Instant};

use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, waitid};

use crate::process::descendants::{children, kill_tree};
use crate::process::spawn::Spawner;
use crate::settings::INSTANCE;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum wait for killed processes to end.
const KILL_MAX: Duration = Duration::from_secs(1);
/// Number of checks before a child counts as an orphan. A new process may not be registered yet.
const ROUNDS_MIN: u32 = 2;
/// Marks the programs that the node runs to install a release; see `node/release/src/programs.rs`.
const INSTALLER: &str = "SNAKEPIT_INSTALLER";

/// A child of the node that is neither a worker nor the guard.
#[derive(Default)]
struct Orphan {
    /// Number of checks that found it.
    rounds: u32,
    /// Whether a worker ended shortly before it appeared.
    appeared_after_worker_exit: bool,
}

#[derive(Default)]
struct Cleanup {
    orphans: BTreeMap<i32, Orphan>,
    /// The guard's count of ended workers at the last check.
    exit_count: u64,
}

/// Clean up until the spawner is dropped.
pub(crate) async fn run_cleanup(spawner: Weak<Spawner>) {
    let mut cleanup = Cleanup::default();
    tokio::time::sleep(INTERVAL).await;
    while let Some(spawner) = spawner.upgrade() {
        cleanup.run(&spawner);
        drop(spawner);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Kill all orphans when the node stops and no worker is left. Waits at most [`KILL_MAX`]: a tool may have
/// started a process of another user, which the node cannot kill.
pub(crate) fn kill_all(spawner: &Spawner) {
    let orphans = unknown_children(spawner);
    for pid in &orphans {
        kill_tree(*pid);
    }
    let deadline = Instant::now() + KILL_MAX;
    for pid in orphans {
        while !is_reaped(pid) {
            if Instant::now() >= deadline {
                let pid = pid.as_raw_pid();
                tracing::warn!(pid, "cannot kill a process that a tool has started");
                break;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Children of the node that are neither workers nor the guard, and that did not exist before the first worker.
fn unknown_children(spawner: &Spawner) -> Vec<Pid> {
    let mut unknown = children(getpid());
    let guard = spawner.guard.lock();
    unknown.retain(|pid| {
        let pid = pid.as_raw_pid();
        !guard.tracks(pid) && !spawner.unrelated_children.contains(&pid)
    });
    unknown
}

impl Cleanup {
    fn run(&mut self, spawner: &Spawner) {
        let guard = spawner.guard.lock();
        let (workers, exit_count) = (guard.groups.clone(), guard.exit_count);
        drop(guard);
        let worker_exited_recently = exit_count != self.exit_count;
        let unknown = unknown_children(spawner);
        let still_exists = |orphan: i32| unknown.iter().any(|pid| pid.as_raw_pid() == orphan);
        self.orphans.retain(|orphan, _| still_exists(*orphan));
        let mut detached = BTreeSet::new();
        for pid in unknown {
            let orphan = self.orphans.entry(pid.as_raw_pid()).or_default();
            if environment_variable(pid, INSTALLER).is_some() {
                // The node waits for it. After its end, it has no environment, and is reaped if nobody else does that.
                orphan.rounds = 0;
                detached.insert(pid.as_raw_pid());
                continue;
            }
            orphan.rounds = orphan.rounds.saturating_add(1);
            orphan.appeared_after_worker_exit |=
                worker_exited_recently && orphan.rounds <= ROUNDS_MIN;
            if orphan.rounds < ROUNDS_MIN || is_reaped(pid) {
                continue;
            }
            let worker_exited = match worker_of(pid, spawner) {
                Some(worker) => !workers.contains(&worker),
                None => orphan.appeared_after_worker_exit,
            };
            if worker_exited {
                kill_tree(pid);
                let pid = pid.as_raw_pid();
                tracing::info!(pid, "process killed: its worker has ended");
            } else {
                detached.insert(pid.as_raw_pid());
            }
        }
        self.exit_count = exit_count;
        spawner.guard.lock().set_orphans(detached);
    }
}

/// Reap a process if it has ended. Returns true if it is gone. This is safe because no other code waits for
/// unknown children.
fn is_reaped(pid: Pid) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
    !matches!(waitid(WaitId::Pid(pid), options), Ok(None))
}

fn is_marked(pid: Pid, spawner: &Spawner) -> bool {
    environment_variable(pid, INSTANCE).is_some_and(|value| value == spawner.instance)
}

/// The process id of the worker that started an orphan. None if its environment does not tell.
fn worker_of(pid: Pid, spawner: &Spawner) -> Option<i32> {
    let worker = environment_variable(pid, "SNAKEPIT_WORKER_PID")?;
    worker.parse().ok().filter(|_| is_marked(pid, spawner))
}

/// Read a variable from another process's environment.
fn environment_variable(pid: Pid, name: &str) -> Option<String> {
    let environment = fs::read(format!("/proc/{}/environ", pid.as_raw_pid())).ok()?;
    environment
        .split(|byte| *byte == 0)
        .filter_map(|pair| std::str::from_utf8(pair).ok()?.split_once('='))
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value.to_owned())
}
