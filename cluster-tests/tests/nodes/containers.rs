//! A node as process 1 of a container without an init, as Compose and Kubernetes start it.

use std::process::Command;

use rustix::process::Signal;
use serde_json::json;
use snakepit_cluster_tests::command::output_of;
use snakepit_cluster_tests::isolated::{as_process_1, can_isolate};
use snakepit_cluster_tests::tools::{call, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, eventually, processes, programs};

/// Connects to the socket for workers, as a process of `podman exec` and as an orphan of one.
const OUTSIDER: &str = r#"
import os, socket, sys, time

def connect():
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(25)
        connection.connect(sys.argv[1])
        print("served" if connection.recv(1) else "rejected", flush=True)

connect()
if os.fork() == 0:
    while os.getppid() != 1:
        time.sleep(0.01)
    connect()
"#;

/// Start a node with a worker. Also returns the id that its process 1 has outside of the container.
async fn start() -> (Cluster, u32) {
    let mut cluster = Cluster::prepare(Spec::nodes(1).workers(1).adapter("stubborn"));
    cluster.node(1).launcher = as_process_1().into_iter().map(str::to_owned).collect();
    cluster.restart(&[1]).await;
    let first = only_child(cluster.node(1).pid());
    (cluster, first)
}

fn only_child(parent: u32) -> u32 {
    let children = processes::children(parent);
    assert_eq!(children.len(), 1, "{children:?}");
    children[0]
}

#[tokio::test]
async fn process_1_runs_tools_rejects_outsiders_and_stops_cleanly() {
    if !can_isolate() {
        return;
    }
    let (mut cluster, first) = start().await;
    let node = only_child(first);
    // Ctrl-Z must not freeze the node.
    processes::signal(node, Signal::TSTP);
    let answer = run_tool(&cluster.client(), call("echo", json!({"value": 7}))).await;
    assert_eq!(answer.outcome.unwrap(), json!(7));
    run_tool(&cluster.client(), call("orphan", json!({}))).await;

    let mut enter = Command::new("nsenter");
    enter.args(["--target", &first.to_string(), "--pid", "--mount"]);
    if !rustix::process::geteuid().is_root() {
        enter.args(["--user", "--preserve-credentials"]);
    }
    enter.arg(programs::python()).args(["-c", OUTSIDER]);
    let (printed, _) = output_of(enter.arg(cluster.node(1).data().join("worker.sock")));
    assert_eq!(printed, "rejected\nrejected\n");
    eventually("all orphans are reaped", || async {
        match (processes::children(first), processes::dead_children(node)) {
            (children, 0) if children == [node] => Ok(()),
            left => Err(left),
        }
    })
    .await;

    processes::signal(first, Signal::TERM);
    assert!(cluster.node(1).join().success());
}

#[tokio::test]
async fn process_1_reports_that_the_node_was_killed() {
    if !can_isolate() {
        return;
    }
    let (mut cluster, first) = start().await;
    processes::signal(only_child(first), Signal::KILL);
    assert_eq!(cluster.node(1).join().code(), Some(137));
}
