//! Pools whose adapter cannot be imported: everything else works, and all nodes report the reason.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::json;
use snakepit_client::ClientError;
use snakepit_cluster_tests::tools::{call, definition, in_pool, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, eventually};

const POOL: &str = "typo";
const REASON: &str = "there is no module my_tolls";
/// Much less than the time that calls wait for a worker.
const AT_ONCE: Duration = Duration::from_secs(20);

/// Check that a node reports the reason, on its status page and to callers.
async fn reports_reason(cluster: &Cluster, id: u64) {
    let (code, page) = eventually("the node reports the problem", || async {
        match cluster.http(id, "/readyz?verbose").await {
            (code, page) if page.contains(REASON) => Ok((code, page)),
            (_, page) => Err(page),
        }
    })
    .await;
    let line = format!("[!]workers warning: pool {POOL} has no worker: {REASON}");
    assert!(code == "200" && page.contains(&line), "{page}");
    assert!(page.contains("readyz check passed"), "{page}");
    let (began, request) = (Instant::now(), in_pool(call("echo", json!({})), POOL));
    let refused = cluster.client_of(id).call_tool(request).await.unwrap_err();
    assert!(matches!(refused, ClientError::Refused(_)), "{refused:?}");
    let message = format!("pool {POOL} has no worker: {REASON}; hint: correct the adapter's name");
    assert!(refused.message().starts_with(&message), "{refused:?}");
    assert!(began.elapsed() < AT_ONCE, "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_a_broken_pool_serves_everything_else() {
    let mut cluster = Cluster::start(Spec::nodes(1).workers(1).adapter("busy")).await;
    cluster.session("precious").await;
    let broken = definition("my_tolls", 2, json!({"queue_timeout_ms": 60_000}));
    cluster
        .client()
        .put_pool(POOL, &broken, 0, true)
        .await
        .unwrap();
    reports_reason(&cluster, 1).await;
    cluster.kill(&[1]);
    cluster.restart(&[1]).await;
    reports_reason(&cluster, 1).await;
    let node = cluster.client_of(1);
    assert!(node.get_session("precious").await.is_ok());
    let answer = run_tool(&node, call("echo", json!({"value": 1}))).await;
    assert_eq!(answer.outcome, Ok(json!(1)));
    cluster
        .client()
        .create_session("new", None, BTreeMap::new())
        .await
        .unwrap();
    let corrected = definition("busy", 1, json!({}));
    cluster.put_pool(POOL, &corrected, &cluster.ids()).await;
    run_tool(
        &cluster.client(),
        in_pool(call("echo", json!({"value": 1})), POOL),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_pool_reports_the_problem_too() {
    let spec = Spec::nodes(2).set_on(2, "node.labels.zone", "\"south\"");
    let cluster = Cluster::start(spec).await;
    let placement = json!({"placement": {"zone": "south"}});
    let broken = definition("my_tolls", 1, placement);
    cluster
        .client()
        .put_pool(POOL, &broken, 0, true)
        .await
        .unwrap();
    let refused = eventually("node 1 knows the pool", || async {
        let request = in_pool(call("echo", json!({})), POOL);
        match cluster.client_of(1).call_tool(request).await {
            Err(ClientError::Refused(message)) => Ok(message),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert!(refused.contains(REASON), "{refused}");
}
