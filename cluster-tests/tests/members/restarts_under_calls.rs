//! All nodes are restarted one after the other while clients call tools. No call fails if clients retry when this is
//! safe.

use serde_json::json;
use snakepit_cluster_tests::callers::Callers;
use snakepit_cluster_tests::tools::{Lines, call, run_tool};
use snakepit_cluster_tests::{Cluster, Spec};

fn spec() -> Spec {
    Spec::nodes(3)
        .quick_elections()
        .workers(2)
        .adapter("busy")
        .pool("queue_timeout_ms", 30_000)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotent_calls_succeed_while_nodes_are_restarted() {
    let mut cluster = Cluster::start(spec()).await;
    let lines = Lines::default();
    let callers = Callers::begin(&cluster, "append_again", lines.path());
    for id in cluster.ids() {
        callers.progress().await;
        let status = cluster.node(id).stop();
        assert!(status.success(), "node {id}: {status}");
        callers.progress().await;
        cluster.restart(&[id]).await;
    }
    callers.progress().await;
    let called = callers.end().await;
    let counts = lines.counts();
    assert!(called.iter().all(|line| counts.contains_key(line)));
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_calls_run_once_while_nodes_are_restarted() {
    let mut cluster = Cluster::start(spec()).await;
    let lines = Lines::default();
    let callers = Callers::begin(&cluster, "append", lines.path());
    for id in cluster.ids() {
        callers.progress().await;
        let status = cluster.node(id).stop();
        assert!(status.success(), "node {id}: {status}");
        callers.progress().await;
        cluster.restart(&[id]).await;
    }
    callers.progress().await;
    let called = callers.end().await;
    let counts = lines.counts();
    assert_eq!(counts.len(), called.len());
    assert!(counts.values().all(|count| *count == 1), "a call ran twice");
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_finishes_its_calls_before_it_stops() {
    let mut cluster = Cluster::start(spec()).await;
    let lines = Lines::default();
    let (client, path) = (cluster.client_of(1), lines.path());
    let running = tokio::spawn(async move {
        run_tool(
            &client,
            call(
                "append",
                json!({"path": path, "line": "running", "ms": 2_000}),
            ),
        )
        .await
    });
    lines.wait_for("running").await;
    let status = tokio::task::block_in_place(|| cluster.node(1).stop());
    assert!(status.success(), "{status}");
    running.await.unwrap();
    assert_eq!(lines.all(), ["running"]);
}
