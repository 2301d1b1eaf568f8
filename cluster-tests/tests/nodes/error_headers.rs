//! Errors name the missing object, the limit and the time until a retry in headers, whichever node refuses the request.

use serde_json::json;
use snakepit_client::CallRequest;
use snakepit_cluster_tests::calls::{self, Change};
use snakepit_cluster_tests::tools::{Lines, call, definition, wire_request};
use snakepit_cluster_tests::{Cluster, Spec, eventually, raw};
use snakepit_proto::bridge::{BatchGetVariablesRequest, WatchVariablesRequest};
use snakepit_proto::headers;
use tonic::Status;

/// The kind, the missing object and the limit, as the headers have them.
fn data(status: &Status) -> [&str; 3] {
    [headers::ERROR_KIND, headers::MISSING, headers::LIMIT].map(|name| raw::header_of(status, name))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_name_the_missing_object_and_the_limit() {
    let spec = Spec::nodes(3)
        .set("limits.sessions_max", 1)
        .set("limits.value_bytes_max", 1_024)
        .set("limits.batch_variables_max", 1)
        .set("limits.watches_max", 0);
    let cluster = Cluster::start(spec).await;
    cluster.session("s").await;
    let (long, large) = ("名".repeat(60), json!("x".repeat(2_000)).to_string());
    let names = [
        "größe",
        &long,
        "a; hint: b",
        "Program not found: the limit pools_max",
    ];
    for mut node in cluster.all_calls() {
        for name in names {
            let changes: [(Change, _); 4] = [
                (
                    calls::set(name, "v", 1).into(),
                    ["not_found", "session", ""],
                ),
                (
                    calls::delete("s", name).into(),
                    ["not_found", "variable", ""],
                ),
                (
                    calls::create(name).into(),
                    ["exhausted", "", "sessions_max"],
                ),
                (
                    calls::register("s", name, "string", &large).into(),
                    ["invalid", "", "value_bytes_max"],
                ),
            ];
            for (change, expected) in changes {
                let status = change.send(&node, &[]).await.unwrap_err();
                assert_eq!(data(&status), expected, "node {}: {status}", node.node);
            }
        }
        // The message for this name does not fit into its header.
        let longest = "名".repeat(10_000);
        for name in names.into_iter().chain([longest.as_str()]) {
            for (get, object) in [
                (calls::get(name, "v"), "session"),
                (calls::get("s", name), "variable"),
            ] {
                let status = node.bridge.get_variable(get).await.unwrap_err();
                assert_eq!(data(&status), ["not_found", object, ""], "{status}");
            }
        }
        let batch = BatchGetVariablesRequest {
            session_id: "s".into(),
            variable_identifiers: vec!["a".into(), "b".into()],
            ..Default::default()
        };
        let status = node.bridge.get_variables(batch).await.unwrap_err();
        assert_eq!(data(&status), ["invalid", "", "batch_variables_max"]);
        let watch = WatchVariablesRequest {
            session_id: "s".into(),
            ..Default::default()
        };
        let status = node.bridge.watch_variables(watch).await.unwrap_err();
        assert_eq!(data(&status), ["exhausted", "", "watches_max"]);
    }
}

/// Waits until node 2 answers a call with an error of this kind.
async fn refusal(cluster: &Cluster, call: &CallRequest, kind: &str) -> Status {
    eventually("the call is refused", || async {
        match cluster
            .bridge(2)
            .await
            .execute_tool(wire_request(call))
            .await
        {
            Err(status) if data(&status)[0] == kind => Ok(status),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_of_a_pool_on_another_node_keep_their_headers() {
    let cluster = Cluster::start(Spec::nodes(2).set_on(1, "node.labels.runs", "\"yes\"")).await;
    let settings = json!({
        "placement": {"runs": "yes"},
        "queue_timeout_ms": 200,
        "credits_per_slot": 1,
        "breaker_failures": 1,
        "breaker_reset_ms": 600_000,
    });
    cluster
        .put_pool("p", &definition("busy", 1, settings), &[1])
        .await;
    let pid = call("pid", json!({}));
    cluster.wait_for_tool(2, &pid).await;

    let lines = Lines::default();
    let hold = call(
        "append",
        json!({"path": lines.path(), "line": "held", "ms": 600_000}),
    );
    let mut bridge = cluster.bridge(1).await;
    let held = tokio::spawn(async move { bridge.execute_tool(wire_request(&hold)).await });
    lines.wait_for("held").await;
    let status = refusal(&cluster, &pid, "exhausted").await;
    assert_eq!(
        data(&status),
        ["exhausted", "", "queue_timeout_ms"],
        "{status}"
    );
    held.abort();

    let crash = call("crash", json!({"path": lines.path()}));
    let status = refusal(&cluster, &crash, "circuit_open").await;
    let retry_after_ms: u64 = raw::header_of(&status, headers::RETRY_AFTER_MS)
        .parse()
        .unwrap();
    assert!((1..=600_000).contains(&retry_after_ms), "{retry_after_ms}");
}
