//! Nodes of different releases use the highest version of the state machine that all of them support.

use std::collections::BTreeMap;

use snakepit_cluster_tests::{Cluster, Spec, eventually};

/// A session id that version 2 refuses.
const ID: &str = "a\u{1b}b";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_version_waits_until_all_nodes_support_it() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections().set_on(
        3,
        "raft.machine_version_max",
        1,
    ))
    .await;
    let client = cluster.client();
    client
        .create_session(ID, None, BTreeMap::new())
        .await
        .unwrap();
    client.delete_session(ID).await.unwrap();

    // While node 3 is down, the others must assume that it still supports only version 1.
    cluster.node(3).stop();
    client
        .create_session(ID, None, BTreeMap::new())
        .await
        .unwrap();
    client.delete_session(ID).await.unwrap();
    let text = std::fs::read_to_string(cluster.node(3).settings()).unwrap();
    let old = "machine_version_max = 1";
    assert!(text.contains(old));
    cluster
        .node(3)
        .write_settings(&text.replace(old, "machine_version_max = 2"));
    cluster.restart(&[3]).await;
    eventually("the new version is in use", || async {
        match client.create_session(ID, None, BTreeMap::new()).await {
            Err(refused) => Ok(refused.to_string()),
            Ok(_) => {
                client.delete_session(ID).await.unwrap();
                Err("the id was accepted")
            }
        }
    })
    .await;
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    cluster.agree().await;
    for status in cluster.statuses().await.unwrap() {
        assert_eq!(status.machine_version, 2, "node {}", status.node_id);
    }
    cluster.verify().await;

    // A node that supports only the old version cannot join any more.
    cluster.node(3).stop();
    cluster.node(3).write_settings(&text);
    let (status, output) = cluster.node(3).run_until_exit();
    assert!(!status.success());
    assert!(
        output.contains("uses version 2 of the state machine"),
        "{output}"
    );
}
