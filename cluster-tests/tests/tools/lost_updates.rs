//! Plain tools that undo the changes of others are reported.

use serde_json::json;
use snakepit_client::Commit;
use snakepit_cluster_tests::tools::{call, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, eventually};

const METRIC: &str = "snakepit_lost_updates_total";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tool_that_undoes_a_change_is_counted_and_logged() {
    let cluster = Cluster::start(Spec::nodes(1).workers(1).adapter("late")).await;
    cluster.session("s").await;
    let client = cluster.client();
    let change = async |commit: Commit| {
        client.commit("s", commit).await.unwrap();
    };
    let double = || in_session(call("double", json!({})), "s");
    let go = || Commit::default().set("go", &json!(true));
    change(go().set("n", &json!(1))).await;
    run_tool(&client, double()).await;
    let (_, page) = cluster.http(1, "/metrics").await;
    assert!(!page.contains(METRIC), "nobody else has changed the value");

    change(Commit::default().delete("go").delete("has_read")).await;
    let caller = client.clone();
    let running = tokio::spawn(async move { run_tool(&caller, double()).await });
    eventually("the tool has read the value", || async {
        let signal = client.get_variable("s", "has_read").await;
        signal.map(drop).map_err(|error| error.to_string())
    })
    .await;
    change(go().set("n", &json!(10))).await;
    running.await.unwrap();
    let value = client.get_variable("s", "n").await.unwrap().value.value;
    assert_eq!(value, json!(4), "the tool has undone the change");
    let (_, page) = cluster.http(1, "/metrics").await;
    assert!(page.contains(&format!("{METRIC} 1\n")), "{page}");
    let log = cluster.node_ref(1).log();
    assert_eq!(log.matches("session: Transaction").count(), 1, "{log}");
}
