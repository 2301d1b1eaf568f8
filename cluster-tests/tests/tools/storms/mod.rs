//! Many workers that crash or are replaced, and many calls.

mod changes;
mod circuits;
mod keys;
mod kills;

use std::path::Path;

use serde_json::json;
use snakepit_client::CallRequest;
use snakepit_cluster_tests::Spec;
use snakepit_cluster_tests::tools::call;

/// Number of workers on each node.
const WORKERS: usize = 4;

/// Settings with which crashed workers are replaced quickly, and crashes do not lead to refused calls.
pub(super) fn with_fast_restarts(spec: Spec) -> Spec {
    spec.workers(WORKERS)
        .adapter("busy")
        .pool("breaker_failures", 0)
        .pool("taint_crashes", 0)
        .pool("backoff_min_ms", 5)
        .pool("backoff_max_ms", 20)
        .pool("retries_max", 100)
        .pool("retry_backoff_ms", 5)
        .pool("retry_backoff_max_ms", 50)
        .pool("queue_timeout_ms", 60_000)
}

fn append(tool: &str, lines: &Path, line: &str, ms: u64) -> CallRequest {
    call(tool, json!({"path": lines, "line": line, "ms": ms}))
}
