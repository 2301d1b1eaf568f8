//! Recorded calls: which variables they have read, and how they are replayed.

use serde_json::{Value as Json, json};
use snakepit_client::{CallAnswer, CallRequest, Registration, SessionQuery};
use snakepit_cluster_tests::command::run;
use snakepit_cluster_tests::tools::{call, definition, in_pool, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, audit, eventually};
use snakepit_machine::{CallReads, Event, Payload};

/// Three nodes, of which only the second runs workers, and a session with `weight` 2 and `bias` 1. Pools are given as
/// name, journal and version of the adapter.
async fn start(pools: &[(&str, &str, &str)]) -> Cluster {
    let spec = Spec::nodes(3).set_on(2, "node.labels.runs", "\"yes\"");
    let cluster = Cluster::start(spec).await;
    for (name, journal, scores) in pools {
        cluster
            .put_pool(name, &scoring(journal, scores), &[2])
            .await;
        let echo = in_pool(call("echo", json!({})), name);
        for id in cluster.ids() {
            cluster.wait_for_tool(id, &echo).await;
        }
    }
    cluster.session("s").await;
    for (name, value) in [("weight", 2), ("bias", 1)] {
        register(&cluster, name, value).await;
    }
    cluster
}

fn scoring(journal: &str, scores: &str) -> String {
    let settings = json!({
        "journal": journal,
        "placement": {"runs": "yes"},
        "breaker_failures": 0,
        "env": {"SCORES": scores},
    });
    definition("scores", 1, settings)
}

async fn register(cluster: &Cluster, name: &str, value: i64) {
    let registration = Registration {
        name: name.into(),
        type_name: "integer".into(),
        value: json!(value),
        ..Registration::default()
    };
    let registered = cluster.client().register_variable("s", registration).await;
    registered.unwrap();
}

async fn set(cluster: &Cluster, name: &str, value: i64) {
    let client = cluster.client();
    client
        .set_variable("s", name, &json!(value), None)
        .await
        .unwrap();
}

fn score(pool: &str) -> CallRequest {
    in_pool(in_session(call("score", json!({"text": "abc"})), "s"), pool)
}

/// Run a command. Returns its output, or its error as a string, and its exit code.
fn snakepit(cluster: &Cluster, arguments: &[&str]) -> (Json, Option<i32>) {
    let mut command = cluster.command_on(&[1], arguments);
    let (output, error) = run(command.args(["--principal", "kim"]));
    let json = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| json!(error));
    (json, output.status.code())
}

/// The variables that a call has read, according to the journal.
pub(super) async fn reads(cluster: &Cluster, answer: &CallAnswer) -> CallReads {
    let reads_of = |event: Event| match event.payload {
        Payload::CallEnded(call) if call.call_id == answer.call_id => Some(CallReads {
            noted: call.reads,
            left_out: call.reads_left_out,
        }),
        Payload::CallsRecorded(body) => body
            .calls
            .into_iter()
            .find(|call| call.call_id == answer.call_id)
            .map(|call| CallReads {
                noted: call.reads,
                left_out: call.reads_left_out,
            }),
        _ => None,
    };
    eventually("the end of the call is in the log", || async {
        let events = cluster.events(1).await;
        let reads = events.into_iter().find_map(reads_of);
        reads.ok_or("not yet")
    })
    .await
}

pub(super) fn formatted(reads: &CallReads) -> Vec<String> {
    let lines = reads.noted.iter();
    lines
        .map(|read| format!("{}/{}@{}", read.session_id, read.name, read.version))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_journal_has_the_reads_of_calls_on_any_node() {
    let cluster = start(&[("full", "full", ""), ("outcome", "outcome", "")]).await;
    set(&cluster, "weight", 3).await;
    for id in cluster.ids() {
        for pool in ["full", "outcome"] {
            let answer = run_tool(&cluster.client_of(id), score(pool)).await;
            let reads_of_call = reads(&cluster, &answer).await;
            assert_eq!(
                formatted(&reads_of_call)[..2],
                ["s/weight@2", "s/bias@1"],
                "{pool} by {id}"
            );
            assert_eq!(reads_of_call.left_out, 0);

            // The journal also has the reads of failed calls and of streams.
            let failing = in_pool(in_session(call("fail", json!({})), "s"), pool);
            let failed = cluster
                .client_of(id)
                .call_tool(failing)
                .await
                .unwrap()
                .value;
            assert!(failed.outcome.is_err());
            assert_eq!(formatted(&reads(&cluster, &failed).await), ["s/weight@2"]);
            let counting = in_pool(in_session(call("count", json!({"to": 6})), "s"), pool);
            let chunks: Vec<_> =
                futures_util::StreamExt::collect(cluster.client_of(id).call_stream(counting)).await;
            let chunks: Vec<_> = chunks.into_iter().map(Result::unwrap).collect();
            assert_eq!(
                chunks.len(),
                3,
                "clients do not get the nodes' internal chunks"
            );
            let streamed = CallAnswer {
                call_id: chunks[0].call_id.clone(),
                ..failed
            };
            assert_eq!(formatted(&reads(&cluster, &streamed).await), ["s/weight@2"]);
        }
    }
    // The journal lists the first 256 reads, and counts the others.
    for number in 0..300 {
        register(&cluster, &format!("x{number:03}"), number).await;
    }
    let read_all = in_pool(in_session(call("read_all", json!({})), "s"), "full");
    let reads_of_call = reads(&cluster, &run_tool(&cluster.client_of(1), read_all).await).await;
    assert_eq!(reads_of_call.noted.len(), 256);
    let variables = cluster
        .client()
        .get_session("s")
        .await
        .unwrap()
        .value
        .variables;
    assert!(
        reads_of_call.left_out >= variables - 256,
        "{}",
        reads_of_call.left_out
    );
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blame_shows_the_reads_of_the_writing_call() {
    let cluster = start(&[("full", "full", ""), ("outcome", "outcome", "")]).await;
    let blamed = |line: &[&str]| {
        let (output, code) = snakepit(&cluster, &[&["var", "blame"], line].concat());
        assert_eq!(code, Some(0));
        output[0]["reads"].clone()
    };
    let weight = |value: Json| {
        let mut output = json!({"session": "s", "variable": "weight", "version": 1});
        output[value["key"].as_str().unwrap()] = value["is"].clone();
        output
    };
    let bias = json!({"session": "s", "variable": "bias", "version": 1, "value": 1});
    for (pool, version) in [("full", "1"), ("outcome", "2")] {
        let answer = run_tool(&cluster.client_of(3), score(pool)).await;
        reads(&cluster, &answer).await;
        let output = blamed(&["score", "-s", "s", "--at-version", version]);
        let expected = weight(json!({"key": "value", "is": 2}));
        assert_eq!(output[0], expected, "{pool}");
        assert_eq!(output[1], bias, "{pool}");
    }
    let first = ["score", "-s", "s", "--at-version", "1"];
    // A later write does not change the result.
    set(&cluster, "weight", 9).await;
    assert_eq!(blamed(&first)[0], weight(json!({"key": "value", "is": 2})));
    // `blame` does not show values that the caller may not read.
    let client = cluster.client();
    let for_ada = r#"{"read": {"principals": ["ada"]}}"#;
    client.set_access("s", "weight", for_ada).await.unwrap();
    let hidden = blamed(&first);
    assert!(hidden[0]["not_told"].is_string() && hidden[0].get("value").is_none());
    assert_eq!(hidden[1], bias);
    let ada = client.with_principal("ada");
    ada.set_access("s", "weight", "").await.unwrap();
    // `blame` still shows the value after the variable was deleted, and after it was registered again.
    cluster
        .client()
        .delete_variable("s", "weight")
        .await
        .unwrap();
    assert_eq!(blamed(&first)[0], weight(json!({"key": "value", "is": 2})));
    register(&cluster, "weight", 7).await;
    assert_eq!(blamed(&first)[0], weight(json!({"key": "value", "is": 2})));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recorded_call_is_replayed_in_a_fork_of_its_session() {
    let pools = [("full", "full", ""), ("new", "outcome", "new")];
    let cluster = start(&pools).await;
    let client = cluster.client_of(3);
    let mut request = score("full");
    request.idempotency_key = "once".into();
    let scored = run_tool(&client, request).await;
    let failing = in_pool(in_session(call("fail", json!({})), "s"), "full");
    let failed = client.call_tool(failing).await.unwrap().value;
    let unrecorded = run_tool(&client, score("new")).await;
    // The fork has the values from before the call.
    set(&cluster, "weight", 50).await;
    let before = audit::session_events(&cluster.client_of(1), "s").await;

    let replay = |call: &CallAnswer, options: &[&str]| {
        let arguments = [&["call", "replay", &call.call_id], options].concat();
        snakepit(&cluster, &arguments)
    };
    let (output, code) = replay(&scored, &[]);
    assert_eq!(
        (code, &output["equal"]),
        (Some(0), &json!(true)),
        "{output:#}"
    );
    assert_eq!(output["replayed"]["result"]["score"], 13);
    let (output, code) = replay(&failed, &[]);
    assert_eq!(code, Some(0), "{output:#}");
    assert_eq!(output["replayed"]["error"]["message"], "weight is 2");
    let (output, code) = replay(&scored, &["--pool", "new"]);
    let differences = json!([
        {"path": "/result/parts/1", "recorded": 2, "replayed": 3},
        {"path": "/result/score", "recorded": 13, "replayed": 19},
    ]);
    assert_eq!((code, &output["differences"]), (Some(1), &differences));
    let (output, code) = replay(&unrecorded, &[]);
    assert_eq!(code, Some(1));
    let output = output.as_str().expect("an error");
    assert!(
        output.contains("the log does not have its arguments"),
        "{output}"
    );

    let after = audit::session_events(&cluster.client_of(1), "s").await;
    assert_eq!(after, before, "the session itself does not change");
    let forks = SessionQuery {
        pattern: "replay-*".into(),
        ..Default::default()
    };
    let forks = cluster.client().find_sessions(&forks, 10, "").await;
    assert!(forks.unwrap().value.items.is_empty());
}
