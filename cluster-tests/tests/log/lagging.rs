//! `log verify` and `doctor` while a node lacks acknowledged writes.

use std::time::Duration;

use serde_json::{Value as Json, json};
use snakepit_cluster_tests::command::{printed, run, succeed};
use snakepit_cluster_tests::{Cluster, Spec, eventually};

/// A cluster with one event, and the follower that is cut off and has none.
async fn with_an_empty_follower() -> (Cluster, u64) {
    let cluster = Cluster::start(Spec::nodes(3).faulty()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let others = cluster.others(follower).into_iter();
    let directions = others.flat_map(|other| [(other, follower), (follower, other)]);
    cluster.network().block(directions);
    succeed(cluster.command_on(&[leader], &["session", "create", "s"]));
    assert_eq!(cluster.status(follower).await.position, 0);
    (cluster, follower)
}

/// Run `log verify`. Returns its exit code, and each node's number of events and fault.
async fn verify(cluster: &Cluster, ids: &[u64]) -> (i32, Json) {
    let command = cluster.command_on(ids, &["log", "verify"]);
    let task = tokio::task::spawn_blocking(move || run(command));
    let (output, _) = task.await.unwrap();
    let verdicts: Vec<Json> = serde_json::from_slice(&output.stdout).unwrap();
    let summary = |node: &Json| json!([node["events"], node["fault"]]);
    (
        output.status.code().unwrap(),
        verdicts.iter().map(summary).collect(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_waits_for_a_node_that_catches_up() {
    let (cluster, _) = with_an_empty_follower().await;
    // The result must be the same whenever the node catches up. This delay lets the command find it empty.
    let reconnect = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.network().block([]);
    };
    let all = cluster.ids();
    let (verified, ()) = tokio::join!(verify(&cluster, &all), reconnect);
    assert_eq!(verified, (0, json!([[1, null], [1, null], [1, null]])));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_and_doctor_say_what_a_node_lacks() {
    let (cluster, follower) = with_an_empty_follower().await;
    let ids = [cluster.others(follower), vec![follower]].concat();
    let behind = "the node is behind, so only 0 of 1 events are verified on it";
    let expected = json!([[1, null], [1, null], [0, behind]]);
    assert_eq!(verify(&cluster, &ids).await, (3, expected));

    let finding = format!("node {follower} has no events yet, and the others agree");
    eventually("doctor compares the others", || async {
        let report = printed(&cluster.command_on(&ids, &["doctor"]).output().unwrap());
        report.contains(&finding).then_some(()).ok_or(report)
    })
    .await;

    let directions = ids
        .iter()
        .flat_map(|from| ids.iter().map(|to| (*from, *to)));
    cluster.network().block(directions);
    let unsure = "no leader has confirmed that the node has all acknowledged writes";
    let expected = json!([[1, unsure], [1, unsure], [0, unsure]]);
    assert_eq!(verify(&cluster, &ids).await, (3, expected));
}
