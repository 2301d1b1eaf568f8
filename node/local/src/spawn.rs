//! Starts nodes and waits until they are ready.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use snakepit_report::{Error, Notes, Result, failed, tell};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::layout::Layout;
use crate::process::ProcessId;
use crate::record::{NodeRecord, Record, check_ports};
use crate::settings;

/// Pause between two checks of starting nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time limit for a node to say whether it is ready.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of the response, in bytes.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
/// Number of log lines to print if a node fails to start.
const LOG_LINES: usize = 12;
/// What helps if all nodes run, but have no leader.
pub const BUSY_HINT: &str =
    "a busy machine may need longer timeouts, such as `snakepit cluster up --heartbeat-ms 500`";
const WEB_VARIABLE: &str = "SNAKEPIT_LISTEN__WEB";

/// A node that this process started.
#[derive(Debug)]
pub struct Started {
    id: u64,
    http: String,
    child: Child,
    /// Size of the log when the node was started.
    log_start: u64,
}

/// A node that was started but is not ready.
#[derive(Debug, PartialEq, Eq)]
pub enum Unready {
    /// The node has ended. Its log had this size when it was started.
    Ended(u64, ExitStatus, u64),
    /// The node runs, but these checks fail.
    Slow(u64, String),
}

/// Start a node in its own process group, and record its process.
pub fn start(layout: &Layout, node: &NodeRecord, notes: Notes) -> Result<Started> {
    check_ports(node).map_err(|error| error.hint("stop the program that uses this port"))?;
    settings::follow_directory(layout, node.id)?;
    let program = std::env::current_exe()
        .map_err(|error| failed!("cannot find the snakepit executable: {error}"))?;
    let path = layout.log(node.id);
    let log = OpenOptions::new().create(true).append(true).open(&path);
    let log = log.and_then(|log| Ok((log.metadata()?.len(), log.try_clone()?, log)));
    let (log_start, errors, log) = log.map_err(Error::file("open", &path))?;
    let child = Command::new(&program)
        .arg("node")
        .arg("--config")
        .arg(layout.settings(node.id))
        .arg("--await-record")
        .args(threads_flag(layout))
        .envs(web_address(layout, node, notes).map(|address| (WEB_VARIABLE, address)))
        .stdin(Stdio::piped())
        .stdout(log)
        .stderr(errors)
        .process_group(0)
        .spawn()
        .map_err(Error::file("run", &program))?;
    let mut started = Started {
        id: node.id,
        http: node.http.clone(),
        child,
        log_start,
    };
    let process = ProcessId::find(started.child.id());
    let recorded = Record::change(layout, |record| {
        if let Some(node) = record.nodes.iter_mut().find(|other| other.id == node.id) {
            node.process = process;
        }
    });
    recorded.inspect_err(|_| started.kill())?;
    // Without this byte the node exits, so an interrupted command leaves no node that `cluster down` can't find.
    if let Some(mut input) = started.child.stdin.take() {
        // The callers report a node that has ended.
        let _ = input.write_all(b"\n");
    }
    Ok(started)
}

/// The flag that gives a node its share of the processors. More threads would only compete with those of the other nodes.
fn threads_flag(layout: &Layout) -> Option<String> {
    if std::env::var_os("TOKIO_WORKER_THREADS").is_some() {
        return None;
    }
    let nodes = Record::load(layout).ok()?.nodes.len();
    let processors = std::thread::available_parallelism().ok()?.get();
    (nodes > 1).then(|| format!("--threads={}", processors.div_ceil(nodes)))
}

/// The address for MCP clients and browsers that a node gets, unless the user has chosen one. It is not in the settings
/// file, so that it also applies to existing clusters, whose node.toml has no `listen.web`.
fn web_address(layout: &Layout, node: &NodeRecord, notes: Notes) -> Option<String> {
    if std::env::var_os(WEB_VARIABLE).is_some() || settings::has_web(layout, node.id) {
        return None;
    }
    let address = node.web()?;
    if let Err(error) = TcpListener::bind(address) {
        let id = node.id;
        tell!(
            notes,
            "warning: node {id} will not serve MCP clients or the console, because it cannot use {address}: {error}"
        );
        return None;
    }
    Some(address.to_string())
}

impl Started {
    /// `Ended` if the node has ended.
    fn ended(&mut self) -> Option<Unready> {
        let status = self.child.try_wait().ok().flatten()?;
        Some(Unready::Ended(self.id, status, self.log_start))
    }

    /// Kill the node and wait until it has ended.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Wait until each node is ready or has ended, and return those that are not ready. Waiting stops early if half of the
/// nodes have ended, because the others have no majority, and after the time limit.
pub async fn wait_for_start(nodes: &mut [Started], time_limit: Duration) -> Vec<Unready> {
    let deadline = Instant::now() + time_limit;
    loop {
        let mut unready = Vec::new();
        for node in nodes.iter_mut() {
            let checks = readiness(&node.http).await;
            // If the node has ended, a different program may have answered on its port.
            let slow = checks.err().map(|failed| Unready::Slow(node.id, failed));
            unready.extend(node.ended().or(slow));
        }
        let ended = unready.iter().filter(|node| node.has_ended()).count();
        let has_no_majority = ended * 2 >= nodes.len() && ended > 0;
        if ended == unready.len() || has_no_majority || Instant::now() >= deadline {
            return unready;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Start a node and wait until it is ready, unless the time limit is 0. Returns the number of its process.
pub async fn start_ready(
    layout: &Layout,
    node: &NodeRecord,
    time_limit: Duration,
    notes: Notes,
) -> Result<u32> {
    let mut started = [start(layout, node, notes)?];
    if !time_limit.is_zero()
        && let Some(unready) = wait_for_start(&mut started, time_limit).await.first()
    {
        return Err(unready.error(layout, time_limit, notes));
    }
    Ok(started[0].child.id())
}

/// Wait until one of the nodes has ended, and return its error.
pub async fn first_failure(layout: &Layout, nodes: &mut [Started], notes: Notes) -> Error {
    loop {
        if let Some(ended) = nodes.iter_mut().find_map(Started::ended) {
            return ended.error(layout, Duration::ZERO, notes);
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Unready {
    /// Whether the node has ended, and is not only slow.
    pub fn has_ended(&self) -> bool {
        matches!(self, Self::Ended(..))
    }

    /// The error of this node. If the node has ended, the last lines of its log become notes.
    pub fn error(&self, layout: &Layout, time_limit: Duration, notes: Notes) -> Error {
        match self {
            Self::Ended(id, status, log_start) => {
                let path = layout.log(*id);
                let log = std::fs::read(&path).unwrap_or_default();
                let start = usize::try_from(*log_start).unwrap_or(0);
                let log = String::from_utf8_lossy(log.get(start..).unwrap_or_default());
                let lines: Vec<_> = log.lines().collect();
                for line in &lines[lines.len().saturating_sub(LOG_LINES)..] {
                    tell!(notes, "node {id} | {line}");
                }
                failed!("node {id} exited during startup: {status}")
                    .hint(format!("its log is {}", path.display()))
            }
            Self::Slow(id, failed) => {
                let s = time_limit.as_secs();
                let log = layout.log(*id);
                Error::unavailable(format!("node {id} is not ready after {s} s: {failed}"))
                    .hint(format!(
                        "a majority of the nodes must be running; {BUSY_HINT}; the node is still starting: check `snakepit cluster status` and {}",
                        log.display()
                    ))
            }
        }
    }
}

/// Check that `/readyz` returns 200. The error names the failed checks, or says that the node does not answer.
async fn readiness(http: &str) -> Result<(), String> {
    let response = match timeout(REQUEST_TIMEOUT, get_readyz(http)).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) | Err(_) => return Err(format!("http://{http} does not answer")),
    };
    if response.starts_with("HTTP/1.1 200 ") {
        return Ok(());
    }
    let failed = response.lines().filter_map(|line| line.strip_prefix("[-]"));
    let failed: Vec<_> = failed.collect();
    Err(match failed.is_empty() {
        true => "it gives no reason".to_owned(),
        false => failed.join(", "),
    })
}

async fn get_readyz(http: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(http).await?;
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    let mut stream = stream.take(RESPONSE_BYTES_MAX);
    stream.read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The readiness of a node with this response.
    async fn readiness_of(response: &'static str) -> Result<(), String> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let respond = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(response.as_bytes()).await.unwrap();
            // Read the rest of the request, so that the connection is not reset.
            stream.shutdown().await.unwrap();
            stream.read_to_end(&mut Vec::new()).await.unwrap();
        };
        tokio::join!(readiness(&address), respond).0
    }

    #[tokio::test]
    async fn a_node_that_is_not_ready_says_why() {
        assert_eq!(readiness_of("HTTP/1.1 200 OK\r\n\r\nok").await, Ok(()));
        let response = "HTTP/1.1 503 Service Unavailable\r\n\r\n[+]raft ok\n[-]leader failed: none\n[!]workers warning\n";
        let failed = readiness_of(response).await.unwrap_err();
        assert_eq!(failed, "leader failed: none");
        let error = readiness("127.0.0.1:1").await.unwrap_err();
        assert!(error.contains("does not answer"), "{error}");
    }
}
