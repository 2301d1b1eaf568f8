//! `log verify` and `doctor` while a node lacks acknowledged writes.

use std::time::Duration;

use serde_json::Value as Json;
use snakepit_cluster_tests::command::{printed, succeed};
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

/// Run `log verify`, which must succeed. Returns the number of events of each node, and the notes.
async fn verify(cluster: &Cluster, ids: &[u64]) -> (Vec<u64>, String) {
    let command = cluster.command_on(ids, &["log", "verify"]);
    let run = tokio::task::spawn_blocking(move || succeed(command));
    let (verdicts, notes) = run.await.unwrap();
    let events = |node: &Json| node["events"].as_u64().unwrap();
    (
        verdicts.as_array().unwrap().iter().map(events).collect(),
        notes,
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
    assert_eq!(verified, (vec![1, 1, 1], String::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_and_doctor_say_what_a_node_lacks() {
    let (cluster, follower) = with_an_empty_follower().await;
    let ids = [cluster.others(follower), vec![follower]].concat();
    let (events, notes) = verify(&cluster, &ids).await;
    assert_eq!(events, [1, 1, 0]);
    let name = format!("{follower} ({})", cluster.endpoint(follower));
    let warning =
        format!("warning: node {name} is behind, so only 0 of 1 events are verified on it");
    assert_eq!(notes.trim(), warning);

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
    let (events, notes) = verify(&cluster, &ids).await;
    assert_eq!(events, [1, 1, 0]);
    assert!(notes.contains("no leader has confirmed"), "{notes}");
}
