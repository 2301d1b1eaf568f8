//! A node without writes moves its buffers to files.

use serde_json::json;
use snakepit_client::Registration;
use snakepit_cluster_tests::{Cluster, Spec, eventually};

#[tokio::test]
async fn freed_buffers_lose_no_write() {
    let spec = Spec::nodes(3).quick_elections().set(
        "log.level",
        "\"info,openraft=error,snakepit_node::run::idle=debug\"",
    );
    let mut cluster = Cluster::start(spec).await;
    cluster.session("s").await;
    let late = cluster.follower().await;
    cluster.kill(&[late]);
    let others = cluster.others(late);
    let text = json!("x".repeat(1 << 20));
    for number in 0..6 {
        let registration = Registration {
            name: format!("v{number}"),
            type_name: "string".into(),
            value: text.clone(),
            ..Registration::default()
        };
        let client = cluster.client_of(others[0]);
        client.register_variable("s", registration).await.unwrap();
    }
    for id in &others {
        eventually("both stores have freed their buffers", || async {
            let log = cluster.node_ref(*id).log();
            let has_freed =
                |line: &str| line.contains("freed its write buffers") && !line.contains("false");
            log.lines().any(has_freed).then_some(()).ok_or(log)
        })
        .await;
    }
    // The leader no longer has the entries in memory.
    cluster.restart(&[late]).await;
    cluster.verify().await;
    cluster.kill(&others);
    cluster.restart(&others).await;
    cluster.verify().await;
    let last = cluster.client().get_variable("s", "v5").await.unwrap();
    assert!(last.value.value == text);
}
