//! The process of the leader dies, and the others elect a new one without waiting for a timeout.

use std::collections::BTreeMap;

use serde_json::json;
use snakepit_client::Registration;
use snakepit_cluster_tests::{Cluster, Spec};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_without_a_timeout() {
    let spec = Spec::nodes(3)
        .quick_elections()
        .encrypted()
        .set("raft.election_timeout_min_ms", 500_000)
        .set("raft.election_timeout_max_ms", 600_000);
    let mut cluster = Cluster::start(spec).await;
    let leader = cluster.leader().await;
    let client = cluster.client_from(leader, cluster.client().options().clone());
    let created = client.create_session("s", None, BTreeMap::new()).await;
    created.unwrap();
    let variable = Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(1),
        ..Registration::default()
    };
    client.register_variable("s", variable).await.unwrap();

    cluster.kill(&[leader]);
    let set = client.set_variable("s", "x", &json!(2), None).await;
    set.unwrap();
    let mut elections = 0.0;
    for id in cluster.others(leader) {
        let read = cluster.client_of(id).get_variable("s", "x").await;
        assert_eq!(read.unwrap().value.value, json!(2));
        let metric = "snakepit_raft_quick_elections_total";
        elections += cluster.metric(id, metric).await.unwrap();
    }
    assert_eq!(elections, 1.0);
}
