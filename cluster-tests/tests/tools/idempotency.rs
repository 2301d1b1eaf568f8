//! Calls with an idempotency key run once, whatever happens to their callers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;
use snakepit_client::{CallRequest, EventFilter, EventQuery};
use snakepit_cluster_tests::tools::{Lines, call, in_session, run_tool, wire_request};
use snakepit_cluster_tests::{Cluster, Spec, audit, eventually, raw};
use snakepit_proto::bridge::{ExecuteToolResponse, InitializeSessionRequest};
use snakepit_proto::headers::{DONE, ERROR_KIND, IDEMPOTENCY_KEY, REQUEST_ID};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

/// A call that appends a line, and then blocks its slot.
fn append(lines: &Lines, line: &str, ms: u64) -> CallRequest {
    let parameters = json!({"path": lines.path(), "line": line, "ms": ms});
    call("append", parameters)
}

/// A call that appends a line, and then blocks its slot until the file `end` exists.
fn append_until(lines: &Lines, line: &str, end: &Lines) -> CallRequest {
    let parameters = json!({"path": lines.path(), "line": line, "end": end.path()});
    call("append_until", parameters)
}

type Response = Result<ExecuteToolResponse, Status>;

/// Start a call with the key `key`, without the client library. The connection closes when the task is aborted.
async fn start(cluster: &Cluster, id: u64, call: &CallRequest) -> JoinHandle<Response> {
    let mut bridge = cluster.bridge(id).await;
    let request = raw::with_metadata(wire_request(call), &[(IDEMPOTENCY_KEY, "key")]);
    tokio::spawn(async move { Ok(bridge.execute_tool(request).await?.into_inner()) })
}

async fn send(cluster: &Cluster, id: u64, call: &CallRequest) -> Response {
    start(cluster, id, call).await.await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_ends_although_its_client_disappears() {
    let cluster = Cluster::start(Spec::nodes(2).workers(1).adapter("busy")).await;
    let lines = Lines::default();
    let slow = append(&lines, "one", 1_500);
    let first = start(&cluster, 1, &slow).await;
    lines.wait_for("one").await;
    first.abort();
    for id in cluster.ids() {
        let response = send(&cluster, id, &slow).await.unwrap();
        assert!(response.success && response.recorded, "{response:?}");
    }
    assert_eq!(lines.all(), ["one"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_ends_although_the_node_is_at_its_limit_of_requests() {
    let spec = Spec::nodes(1)
        .workers(2)
        .adapter("busy")
        .set("limits.concurrent_requests_max", 2);
    let cluster = Cluster::start(spec).await;
    cluster.session("s").await;
    let (lines, end) = (Lines::default(), Lines::default());
    let (client, long) = (cluster.client(), append_until(&lines, "long", &end));
    let long = tokio::spawn(async move { run_tool(&client, long).await });
    lines.wait_for("long").await;
    // The tool sends requests, too.
    let parameters = json!({"name": "x", "value": 1, "ms": 200});
    let set = in_session(call("set_and_hold", parameters), "s");
    let first = send(&cluster, 1, &set).await.unwrap();
    assert!(first.success && !first.recorded, "{first:?}");
    let repeated = send(&cluster, 1, &set).await.unwrap();
    assert!(repeated.recorded, "{repeated:?}");
    assert_eq!(repeated.call_id, first.call_id);
    std::fs::write(end.path(), "").unwrap();
    long.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_refuses_a_key_without_a_request_id() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let mut bridge = cluster.bridge(1).await;
    let create = |headers| {
        let request = InitializeSessionRequest {
            session_id: "s".into(),
            ..Default::default()
        };
        raw::with_metadata(request, headers)
    };
    let both = [(IDEMPOTENCY_KEY, "key"), (REQUEST_ID, "key")];
    let status = bridge
        .initialize_session(create(&both[..1]))
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
    let response = bridge.initialize_session(create(&both[..])).await.unwrap();
    assert!(response.into_inner().created);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_after_a_lost_attempt_does_not_say_that_the_call_did_not_run() {
    let spec = Spec::nodes(1)
        .workers(1)
        .adapter("busy")
        .pool("breaker_failures", 1)
        .pool("breaker_reset_ms", 600_000)
        .pool("retry_backoff_ms", 5);
    let cluster = Cluster::start(spec).await;
    let lines = Lines::default();
    std::fs::write(lines.path(), "").unwrap();
    let mut crash = wire_request(&call("crash", json!({"path": lines.path()})));
    crash.metadata.insert("idempotent".into(), "true".into());
    let mut bridge = cluster.bridge(1).await;
    // The first attempt kills the worker, and opens the circuit.
    for done in ["maybe", "no"] {
        let status = bridge.execute_tool(crash.clone()).await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable, "{status:?}");
        assert_eq!(raw::header_of(&status, ERROR_KIND), "circuit_open");
        assert_eq!(raw::header_of(&status, DONE), done, "{status:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_calls_do_not_use_up_their_key() {
    let spec = Spec::nodes(1)
        .workers(1)
        .adapter("busy")
        .pool("queue_max", 0);
    let cluster = Cluster::start(spec).await;
    let (lines, end) = (Lines::default(), Lines::default());
    let (client, first) = (cluster.client(), append_until(&lines, "first", &end));
    let first = tokio::spawn(async move { run_tool(&client, first).await });
    lines.wait_for("first").await;
    let second = append(&lines, "second", 0);
    for _ in 0..20 {
        let refused = send(&cluster, 1, &second).await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
        assert_eq!(raw::header_of(&refused, DONE), "no");
    }
    std::fs::write(end.path(), "").unwrap();
    first.await.unwrap();
    for recorded in [false, true] {
        let response = send(&cluster, 1, &second).await.unwrap();
        assert_eq!(response.recorded, recorded, "{response:?}");
    }
    assert_eq!(lines.all(), ["first", "second"]);
}

/// Let a day pass, and send so many requests that the cluster forgets older ones.
async fn forget_requests(cluster: &Cluster, round: i64) {
    for id in cluster.ids() {
        cluster.node_ref(id).faults().clock_ahead_s(round * 87_000);
    }
    let client = cluster.client();
    eventually("the cluster's time follows the clocks", || async {
        match client.status().await.unwrap().clock_offset_ms {
            -10_000..10_000 => Ok(()),
            offset_ms => Err(offset_ms),
        }
    })
    .await;
    let value = json!(round);
    for _ in 0..11 {
        let writes = (0..100).map(|_| client.set_variable("s", "x", &value, None));
        try_join_all(writes).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_keeps_its_key_for_longer_than_requests_are_remembered() {
    let spec = Spec::nodes(3)
        .faulty()
        .workers(1)
        .adapter("busy")
        .pool("call_timeout_ms", 600_000);
    let cluster = Cluster::start(spec).await;
    let client = cluster.client();
    let month = Some(Duration::from_hours(30 * 24));
    client
        .create_session("s", month, BTreeMap::new())
        .await
        .unwrap();
    let registration = snakepit_client::Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(0),
        ..Default::default()
    };
    client.register_variable("s", registration).await.unwrap();
    let (lines, end) = (Lines::default(), Lines::default());
    let long = in_session(append_until(&lines, "one", &end), "s");
    let first = start(&cluster, 1, &long).await;
    lines.wait_for("one").await;
    for round in 1..=3 {
        forget_requests(&cluster, round).await;
        eventually("the call renews its key", || async {
            let filter = EventFilter {
                events: vec!["CallKeyHeld".into()],
                ..EventFilter::default()
            };
            let query = EventQuery {
                filter,
                ..EventQuery::default()
            };
            match audit::events(&cluster.client_of(1), query).await.len() {
                count if count >= round as usize => Ok(()),
                count => Err(count),
            }
        })
        .await;
    }
    let second = start(&cluster, 2, &long).await;
    std::fs::write(end.path(), "").unwrap();
    let first = first.await.unwrap().unwrap();
    let second = second.await.unwrap().unwrap();
    assert!(first.success && !first.recorded, "{first:?}");
    assert!(second.recorded && second.call_id == first.call_id);
    // The log also remembers the end for the full time.
    forget_requests(&cluster, 4).await;
    assert!(send(&cluster, 3, &long).await.unwrap().recorded);
    assert_eq!(lines.all(), ["one"]);
    cluster.verify().await;
}
