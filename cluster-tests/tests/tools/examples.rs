//! Examples give right results to many callers at once: the tutorial's tool, and those that `snakepit gen adapter`
//! writes.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use serde_json::{Value as Json, json};
use snakepit_client::Client;
use snakepit_cluster_tests::command::{output_of, snakepit};
use snakepit_cluster_tests::tools::{call, definition, in_pool, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, programs, seed};

/// Half of them for each adapter. `SNAKEPIT_ROUNDS` sets another number.
const SESSIONS: usize = 20;
/// Few, so that calls of the same session run at the same time.
const SESSIONS_AT_ONCE: usize = 2;
const CALLERS: u32 = 20;

/// Write both adapters, without any change.
fn write_adapters(folder: &Path) {
    let tutorial = programs::crate_dir().join("../docs/start/tutorial.md");
    let page = std::fs::read_to_string(tutorial).unwrap();
    let (_, rest) = page.split_once("```python\n# my_tools.py\n").unwrap();
    let (tool, _) = rest.split_once("```").unwrap();
    std::fs::write(folder.join("my_tools.py"), tool).unwrap();
    output_of(snakepit(&["gen", "adapter", "generated", "--dir"]).arg(folder));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_callers_of_the_first_tools_lose_no_update() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let folder = tempfile::tempdir().unwrap();
    write_adapters(folder.path());
    for adapter in ["my_tools", "generated"] {
        let env = json!({"env": {"PYTHONPATH": folder.path()}});
        let pool = definition(adapter, 3, env);
        cluster.put_pool(adapter, &pool, &[1]).await;
    }
    let client = cluster.client();
    futures_util::stream::iter(0..seed::rounds(SESSIONS))
        .for_each_concurrent(SESSIONS_AT_ONCE, |number| check_session(&client, number))
        .await;
}

async fn check_session(client: &Client, number: usize) {
    let session = format!("s{number}");
    let created = client.create_session(&session, None, BTreeMap::new());
    created.await.unwrap();
    match number % 2 {
        0 => check_steps(client, &session).await,
        _ => check_sums(client, &session).await,
    }
}

async fn check_steps(client: &Client, session: &str) {
    // The best rate comes first, so that a later call can undo it.
    let steps = (1..=CALLERS).rev().map(|rate| {
        let arguments = json!({"rate": f64::from(rate)});
        run(client, session, "my_tools", "trial", arguments)
    });
    join_all(steps).await;
    let best = client.get_variable(session, "best").await.unwrap();
    assert_eq!(best.value.value.as_f64(), Some(CALLERS.into()), "{session}");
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
