//! Nodes whose settings list all members create their cluster without a command.

use std::collections::BTreeMap;

use snakepit_cluster_tests::{Cluster, Spec, eventually};

#[tokio::test]
async fn listed_nodes_create_a_cluster_only_if_all_are_empty() {
    let mut cluster = Cluster::prepare_listed(Spec::nodes(3).quick_elections());
    for id in [1, 3] {
        cluster.node(id).start();
    }
    // One node is missing, so there is no cluster yet.
    assert!(cluster.status(3).await.members.is_empty());
    assert!(cluster.status(1).await.members.is_empty());
    cluster.node(2).start();
    cluster.leader().await;
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();

    // The first node has lost its disk. It must not create a second cluster.
    for id in cluster.ids() {
        cluster.node(id).stop();
    }
    cluster.node(1).lose_disk();
    for id in cluster.ids() {
        cluster.node(id).start();
    }
    eventually("the node refuses to create a cluster", || async {
        let log = cluster.node_ref(1).log();
        let refused = log.contains("already belongs to a cluster");
        if refused { Ok(()) } else { Err(log) }
    })
    .await;
    assert!(cluster.client_of(2).get_session("s").await.is_ok());
    assert!(cluster.status(1).await.members.is_empty());
}
