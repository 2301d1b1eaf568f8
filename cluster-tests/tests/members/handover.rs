//! Nodes that are stopped under load, one after the other or all at the same time.

use std::time::{Duration, Instant};

use serde_json::json;
use snakepit_cluster_tests::history::Outcome;
use snakepit_cluster_tests::{Cluster, Load, Spec, tools};

const WRITES: u64 = 80;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_hands_over_before_it_stops() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let load = Load::begin(&cluster).await;
    load.progress(WRITES).await;
    let leader = cluster.leader().await;
    let status = cluster.node(leader).stop();
    assert!(status.success(), "{status}");
    assert!(
        cluster
            .node_ref(leader)
            .log()
            .contains("leadership was handed over")
    );
    load.progress(WRITES).await;
    cluster.restart(&[leader]).await;
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_restarted_one_after_the_other() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let load = Load::begin(&cluster).await;
    for id in cluster.ids() {
        load.progress(WRITES).await;
        assert!(cluster.node(id).stop().success());
        cluster.restart(&[id]).await;
    }
    load.progress(WRITES).await;
    let history = load.end_and_check(&cluster).await;
    // The clients notice nothing, because they retry each request on other nodes.
    let failed = history
        .iter()
        .filter(|operation| matches!(operation.outcome, Outcome::NotDone(_) | Outcome::Unknown(_)));
    let failed: Vec<_> = failed.collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_stop_at_the_same_time() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let load = Load::begin(&cluster).await;
    load.progress(WRITES).await;
    let all = cluster.ids();
    for id in &all {
        let pid = cluster.node(*id).pid();
        snakepit_cluster_tests::processes::signal(pid, rustix::process::Signal::TERM);
    }
    for id in &all {
        // Do not use `stop`, because a second signal would end the node at once.
        cluster.node(*id).join();
    }
    cluster.restart(&all).await;
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_majority_stops_with_unrecorded_calls() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections().workers(1)).await;
    cluster
        .wait_for_tool(3, &tools::call("echo", json!({"value": 1})))
        .await;
    cluster.kill(&[1, 2]);
    tools::run_tool(
        &cluster.client_of(3),
        tools::call("echo", json!({"value": 1})),
    )
    .await;
    let began = Instant::now();
    let status = cluster.node(3).stop();
    assert!(status.success(), "{status}");
    // `snakepit cluster down` kills a node after 15 s.
    assert!(began.elapsed() < Duration::from_secs(15));
}
