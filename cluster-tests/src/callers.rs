//! Clients that call a tool of the adapter `busy` all the time. Each call appends a line to a file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use snakepit_client::{CallRequest, Client, ClientOptions};
use tokio::task::JoinSet;

use crate::tools::{call, not_done};
use crate::{Cluster, within};

/// Number of calls that must end between two restarts.
const CALLS: u64 = 60;
/// How long a call that did not run is retried.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Running clients.
#[derive(Debug)]
pub struct Callers {
    stop: Arc<AtomicBool>,
    ended: Arc<AtomicU64>,
    callers: JoinSet<Vec<String>>,
}

impl Callers {
    /// Start three clients for each of three nodes.
    pub fn begin(cluster: &Cluster, tool: &'static str, path: PathBuf) -> Self {
        let (stop, ended) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        let mut callers = JoinSet::new();
        for caller in 0..9 {
            let client = cluster.client_from(1 + caller % 3, ClientOptions::default());
            let (stop, ended, path) = (stop.clone(), ended.clone(), path.clone());
            callers.spawn(async move {
                let mut lines = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let line = format!("{caller}-{}", lines.len());
                    call_until_done(&client, tool, &path, &line).await;
                    lines.push(line);
                    ended.fetch_add(1, Ordering::Relaxed);
                }
                lines
            });
        }
        Self {
            stop,
            ended,
            callers,
        }
    }

    /// Wait until more calls have ended.
    pub async fn progress(&self) {
        let goal = self.ended.load(Ordering::Relaxed) + CALLS;
        within(TIMEOUT, "calls end", || async {
            let count = self.ended.load(Ordering::Relaxed);
            if count >= goal {
                Ok(())
            } else {
                Err(format!("{count} of {goal}"))
            }
        })
        .await;
    }

    /// Stop the clients, and return the lines of all their calls. No call may have failed.
    pub async fn end(mut self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        let mut lines = Vec::new();
        while let Some(result) = self.callers.join_next().await {
            lines.extend(result.expect("no call fails"));
        }
        lines
    }
}

/// Call a tool. Retry only if the error says that the call did not run.
async fn call_until_done(client: &Client, tool: &str, path: &Path, line: &str) {
    let began = Instant::now();
    loop {
        let append = CallRequest {
            idempotent: tool == "append_again",
            ..call(tool, json!({"path": path, "line": line, "ms": 15}))
        };
        match client.call_tool(append).await {
            Ok(answer) => {
                assert!(answer.value.outcome.is_ok(), "{answer:?}");
                return;
            }
            Err(error) if not_done(&error) && began.elapsed() < TIMEOUT => {
                println!("{line}: not done: {error}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(error) => panic!("{line}: {error:?}"),
        }
    }
}
