//! The example tool that `snakepit gen adapter` writes gives right results to many callers at once.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use serde_json::{Value as Json, json};
use snakepit_client::Client;
use snakepit_cluster_tests::command::{output_of, snakepit};
use snakepit_cluster_tests::tools::{call, definition, in_pool, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, seed};

/// `SNAKEPIT_ROUNDS` sets another number.
const SESSIONS: usize = 10;
/// Few, so that calls of the same session run at the same time.
const SESSIONS_AT_ONCE: usize = 2;
const CALLERS: u32 = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_callers_of_the_first_tools_lose_no_update() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let folder = tempfile::tempdir().unwrap();
    output_of(snakepit(&["gen", "adapter", "generated", "--dir"]).arg(folder.path()));
    let env = json!({"env": {"PYTHONPATH": folder.path()}});
    let pool = definition("generated", 3, env);
    cluster.put_pool("generated", &pool, &[1]).await;
    let client = cluster.client();
    futures_util::stream::iter(0..seed::rounds(SESSIONS))
        .for_each_concurrent(SESSIONS_AT_ONCE, |number| check_session(&client, number))
        .await;
}

async fn check_session(client: &Client, number: usize) {
    let session = format!("s{number}");
    let created = client.create_session(&session, None, BTreeMap::new());
    created.await.unwrap();
    check_sums(client, &session).await;
}

async fn check_sums(client: &Client, session: &str) {
    let sums = (0..CALLERS).map(|_| {
        let arguments = json!({"amount": 1.0});
        run(client, session, "generated", "add_up", arguments)
    });
    let mut sums: Vec<_> = join_all(sums)
        .await
        .iter()
        .filter_map(Json::as_f64)
        .collect();
    sums.sort_by(f64::total_cmp);
    let expected: Vec<_> = (1..=CALLERS).map(f64::from).collect();
    assert_eq!(sums, expected, "{session}");
}

/// Call a tool, and return its result.
async fn run(client: &Client, session: &str, pool: &str, tool: &str, arguments: Json) -> Json {
    let call = in_pool(in_session(call(tool, arguments), session), pool);
    run_tool(client, call).await.outcome.unwrap()
}
