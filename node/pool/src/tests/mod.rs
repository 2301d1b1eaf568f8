//! Tests with real Python workers. They use the interpreter in `SNAKEPIT_PYTHON`, or `.venv/bin/python` in the
//! repository. The cluster tests cover workers of a node that is killed, because they run whole nodes. The
//! guard has its own test.

mod calls;
mod ends;
mod loading;
mod replacement;
mod starts;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use prost::Message as _;
use prost_types::Any;
use snakepit_machine::Principal;
use snakepit_proto::bridge::ExecuteToolRequest;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::pools::EARLY_CALLS_MAX;
use crate::*;

/// A generous limit for things that take a moment on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(20);

const STRING: &str = "type.googleapis.com/snakepit.string";
const INTEGER: &str = "type.googleapis.com/snakepit.integer";

const TEST_TOOLS: &str = "
import os, subprocess, threading, time
from snakepit import tool

@tool('Start a child process and return its id.')
def start_child() -> int:
    return subprocess.Popen(['sleep', '600']).pid

shared_memory = []

@tool('Create shared memory that stays as long as the process, and return its name.')
def share() -> str:
    from multiprocessing.shared_memory import SharedMemory
    shared_memory.append(SharedMemory(create=True, size=4096))
    return shared_memory[-1].name

four_calls = threading.Barrier(4)

@tool('Wait until four calls run at the same time.')
def meet() -> int:
    return four_calls.wait(20)

@tool('Exit without a result.')
def leave(code: int) -> None:
    os._exit(code)

@tool('Append a mark to a file, then sleep.')
def mark_and_sleep(path: str, ms: float) -> int:
    with open(path, 'a') as file:
        file.write('x')
    time.sleep(ms / 1000)
    return os.getpid()
";

fn python() -> String {
    if let Ok(python) = std::env::var("SNAKEPIT_PYTHON") {
        return python;
    }
    let python = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.venv/bin/python");
    assert!(
        python.exists(),
        "these tests need a Python with the package installed: set SNAKEPIT_PYTHON, or make .venv"
    );
    python.to_string_lossy().into_owned()
}

struct TestNode {
    pools: Pools,
    folder: tempfile::TempDir,
}

impl TestNode {
    async fn new(change: impl FnOnce(&mut PoolSettings)) -> Self {
        let node = Self::start(change);
        if tokio::time::timeout(TIMEOUT, node.pools.ready())
            .await
            .is_err()
        {
            panic!("no worker became ready: {:?}", node.pools.readiness());
        }
        node
    }

    fn start(change: impl FnOnce(&mut PoolSettings)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("test_tools.py"), TEST_TOOLS).unwrap();
        let mut settings = PoolSettings {
            name: "test".into(),
            adapter: "snakepit.demo.showcase".into(),
            python: python(),
            size: 1,
            env: BTreeMap::from([("PYTHONPATH".into(), folder.path().display().to_string())]),
            drain_timeout_ms: 2_000.into(),
            ..Default::default()
        };
        change(&mut settings);
        let socket = socket_path(folder.path()).unwrap();
        let pools = Pools::start(vec![settings], 1, socket).unwrap();
        Self { pools, folder }
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    async fn call(&self, tool: &str, arguments: &[(&str, &str)]) -> Result<CallOutcome, CallError> {
        self.pools.call(call(tool, arguments)).await
    }

    /// Wait until a worker runs a call.
    async fn wait_for_busy_worker(&self) -> u32 {
        let busy = || {
            self.pools
                .workers()
                .into_iter()
                .find(|worker| worker.running > 0)
        };
        wait_for("a busy worker", || busy().map(|worker| worker.pid)).await
    }

    async fn stop(self) {
        let pids: Vec<_> = self
            .pools
            .workers()
            .iter()
            .map(|worker| worker.pid)
            .collect();
        self.pools
            .drain_and_stop(Instant::now() + Duration::from_secs(5))
            .await;
        for pid in pids.into_iter().filter(|pid| *pid != 0) {
            assert!(!alive(pid), "process {pid} is still alive");
        }
    }
}

/// Write a module that the workers can import.
fn module(settings: &PoolSettings, name: &str, source: &str) {
    let folder = Path::new(&settings.env["PYTHONPATH"]);
    std::fs::write(folder.join(name), source).unwrap();
}

fn call(tool: &str, arguments: &[(&str, &str)]) -> ToolCall {
    let any = |json: &str| Any {
        type_url: if json.starts_with('"') {
            STRING
        } else {
            INTEGER
        }
        .to_owned(),
        value: json.as_bytes().to_vec(),
    };
    ToolCall {
        call_id: format!("call-of-{tool}"),
        request: ExecuteToolRequest {
            tool_name: tool.into(),
            parameters: arguments
                .iter()
                .map(|(name, json)| ((*name).into(), any(json)))
                .collect(),
            ..Default::default()
        },
        principal: Principal {
            name: "tester".into(),
            verified: false,
        },
        ..Default::default()
    }
}

fn json(text: &str) -> String {
    format!("{text:?}")
}

fn value(outcome: &CallOutcome) -> String {
    assert!(outcome.result.success, "{:?}", outcome.result.error);
    String::from_utf8(outcome.result.value.as_ref().unwrap().value.clone()).unwrap()
}

fn alive(pid: u32) -> bool {
    let state = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .ok()
        .and_then(|text| {
            text.rsplit(") ")
                .next()
                .and_then(|rest| rest.chars().next())
        });
    state.is_some_and(|state| state != 'Z')
}

fn kill(pid: u32) {
    let pid = rustix::process::Pid::from_raw(pid.cast_signed()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
}

async fn wait_for<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let limit = Instant::now() + TIMEOUT;
    loop {
        if let Some(check) = check() {
            return check;
        }
        assert!(Instant::now() < limit, "timeout while waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
