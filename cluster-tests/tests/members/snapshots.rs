//! A node that missed log entries which the others have purged catches up with a snapshot.

use std::collections::BTreeMap;

use serde_json::json;
use snakepit_client::Registration;
use snakepit_cluster_tests::{Cluster, Spec, eventually};

/// A cluster that frequently creates snapshots, and purges all log entries that they cover.
fn spec() -> Spec {
    Spec::nodes(3)
        .quick_elections()
        .set("raft.snapshot_entries", 100)
        .set("raft.log_entries_kept", 0)
}

/// Write entries one by one until the leader has purged its log up to an index.
async fn write_until_purged(cluster: &Cluster, index: u64) {
    let client = cluster.client_from(cluster.leader().await, Default::default());
    let session = format!("beyond-{index}");
    client
        .create_session(&session, None, BTreeMap::new())
        .await
        .unwrap();
    let registration = Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(0),
        ..Default::default()
    };
    client
        .register_variable(&session, registration)
        .await
        .unwrap();
    for value in 1.. {
        client
            .set_variable(&session, "x", &json!(value), None)
            .await
            .unwrap();
        if value % 25 == 0 && cluster.status(cluster.leader().await).await.purged_index > index {
            return;
        }
        assert!(
            value < 5_000,
            "the log is not purged: {:?}",
            cluster.statuses().await
        );
    }
}

/// Wait until a node has caught up, and check that it used a snapshot.
async fn check_caught_up_by_snapshot(cluster: &Cluster, id: u64, last: u64) {
    let status = eventually("the node has caught up", || async {
        let status = cluster.try_status(id).await?;
        let leader = cluster.try_status(cluster.leader().await).await?;
        // The node deletes the entries that the snapshot covers a moment later.
        if status.applied_index >= leader.applied_index && status.purged_index > last {
            Ok(status)
        } else {
            Err(format!("{status:?}"))
        }
    })
    .await;
    // No log had the missing entries any more.
    assert!(status.snapshot_index > last, "{status:?}");
    cluster.verify().await;
}

#[tokio::test]
async fn a_node_catches_up_by_snapshot_after_it_was_down() {
    let mut cluster = Cluster::start(spec()).await;
    write_until_purged(&cluster, 0).await;
    let stopped = cluster.follower().await;
    let last = cluster.status(stopped).await.last_log_index;
    cluster.kill(&[stopped]);
    write_until_purged(&cluster, last).await;
    cluster.node(stopped).start();
    check_caught_up_by_snapshot(&cluster, stopped, last).await;
    // The node also works after another restart, and as the leader.
    write_until_purged(&cluster, last + 100).await;
    cluster.kill(&[stopped]);
    cluster.restart(&[stopped]).await;
    cluster.verify().await;
    cluster
        .client_of(cluster.leader().await)
        .transfer_leader(stopped)
        .await
        .unwrap();
    assert_eq!(cluster.leader().await, stopped);
    cluster
        .client_of(stopped)
        .create_session("after", None, BTreeMap::new())
        .await
        .unwrap();
    cluster.verify().await;
}

#[tokio::test]
async fn a_node_catches_up_by_snapshot_after_it_was_paused() {
    let mut cluster = Cluster::start(spec()).await;
    let paused = cluster.follower().await;
    let last = cluster.status(paused).await.last_log_index;
    cluster.node(paused).pause();
    write_until_purged(&cluster, last).await;
    cluster.node(paused).resume();
    check_caught_up_by_snapshot(&cluster, paused, last).await;
}

#[tokio::test]
async fn events_are_kept_when_the_log_is_purged() {
    let mut cluster = Cluster::start(spec()).await;
    write_until_purged(&cluster, 50).await;
    let all = cluster.ids();
    cluster.kill(&all);
    cluster.restart(&all).await;
    let events = cluster.verify().await;
    assert_eq!(events.first().map(|event| event.position), Some(1));
    let index = cluster.client_of(1).take_snapshot().await.unwrap();
    assert!(cluster.status(1).await.snapshot_index >= index);
    cluster.verify().await;
}
