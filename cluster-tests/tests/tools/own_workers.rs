//! Workers that a pool starts with its own command.

use serde_json::json;
use snakepit_cluster_tests::tools::{call, definition, in_pool, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, programs};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_may_use_grpc() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let script = programs::adapters().join("grpc_worker.py");
    let settings = definition("none", 1, json!({"command": [programs::python(), script]}));
    cluster.put_pool("own", &settings, &[1]).await;
    let answer = run_tool(&cluster.client(), in_pool(call("who", json!({})), "own")).await;
    assert_eq!(answer.outcome.unwrap(), json!("a worker of my own"));
}
