//! Calls with an idempotency key.

use std::time::{Duration, Instant};

use snakepit_client::{CallAnswer, CallRequest, Client, ClientError};
use snakepit_cluster_tests::deadline::TIMEOUT;
use snakepit_cluster_tests::tools::{Lines, wire_request};
use snakepit_cluster_tests::{Cluster, Spec, raw};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::headers;
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use super::{append, with_fast_restarts};

/// Call a tool with an idempotency key, without the client library. Retry only while there is no leader.
async fn call_with_key(
    cluster: &Cluster,
    id: u64,
    key: &str,
    call: &CallRequest,
) -> Result<ExecuteToolResponse, Status> {
    let mut bridge = cluster.bridge(id).await;
    let began = Instant::now();
    loop {
        let request = raw::with_metadata(wire_request(call), &[(headers::IDEMPOTENCY_KEY, key)]);
        match bridge.execute_tool(request).await {
            Err(status) if status.code() == Code::Unavailable && began.elapsed() < TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            result => return result.map(tonic::Response::into_inner),
        }
    }
}

fn spawn_with_key(
    client: Client,
    key: &str,
    call: CallRequest,
) -> JoinHandle<Result<CallAnswer, ClientError>> {
    let call = CallRequest {
        idempotency_key: key.into(),
        ..call
    };
    tokio::spawn(async move { Ok(client.call_tool(call).await?.value) })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idempotency_key_identifies_one_call_on_all_nodes() {
    let mut cluster = Cluster::start(with_fast_restarts(Spec::nodes(3))).await;
    let lines = Lines::default();
    let path = lines.path();

    // Repeat a call that has ended.
    let request = append("append", &path, "one", 0);
    let first = spawn_with_key(cluster.client_of(1), "k1", request.clone())
        .await
        .unwrap()
        .unwrap();
    assert!(!first.recorded);
    for id in cluster.ids() {
        let repeated = spawn_with_key(cluster.client_of(id), "k1", request.clone())
            .await
            .unwrap()
            .unwrap();
        assert!(repeated.recorded, "node {id}: {repeated:?}");
        assert_eq!(
            (&repeated.outcome, &repeated.call_id, &repeated.worker_id),
            (&first.outcome, &first.call_id, &first.worker_id)
        );
    }
    let other = append("append", &path, "another", 0);
    let refused = call_with_key(&cluster, 2, "k1", &other).await;
    raw::assert_refused(refused, Code::InvalidArgument, "idempotency key");

    // Repeat a call that is running.
    let long = append("append", &path, "long", 2_000);
    let running = spawn_with_key(cluster.client_of(1), "k2", long.clone());
    lines.wait_for("long").await;
    let others = [2, 3].map(|id| spawn_with_key(cluster.client_of(id), "k2", long.clone()));
    let first = running.await.unwrap().unwrap();
    assert!(!first.recorded);
    for other in others {
        let repeated = other.await.unwrap().unwrap();
        assert!(
            repeated.recorded && repeated.outcome == first.outcome,
            "{repeated:?}"
        );
    }

    // A repeated call that reaches its deadline may have run.
    let slow = append("append", &path, "slow", 2_500);
    let running = spawn_with_key(cluster.client_of(1), "k3", slow.clone());
    lines.wait_for("slow").await;
    let mut request = wire_request(&slow);
    request.metadata.insert("timeout_ms".into(), "300".into());
    let request = raw::with_metadata(request, &[(headers::IDEMPOTENCY_KEY, "k3")]);
    let timed_out = cluster
        .bridge(2)
        .await
        .execute_tool(request)
        .await
        .unwrap_err();
    assert_eq!(timed_out.code(), Code::DeadlineExceeded, "{timed_out:?}");
    assert_eq!(
        raw::header_of(&timed_out, headers::DONE),
        "maybe",
        "{timed_out:?}"
    );
    running.await.unwrap().unwrap();

    // Repeat calls after the node that accepted them has died. It is unknown whether the first one ran.
    let (lost, idempotent) = (
        append("append", &path, "lost", 30_000),
        append("append_again", &path, "again", 3_000),
    );
    let lost_call = spawn_with_key(cluster.client_of(1), "k4", lost.clone());
    let idempotent_call = spawn_with_key(cluster.client_of(1), "k5", idempotent.clone());
    lines.wait_for("lost").await;
    lines.wait_for("again").await;
    cluster.kill(&[1]);
    lost_call.abort();
    idempotent_call.abort();
    let response = call_with_key(&cluster, 2, "k4", &lost).await.unwrap_err();
    assert_eq!(response.code(), Code::Unknown, "{response:?}");
    assert_eq!(
        raw::header_of(&response, headers::DONE),
        "maybe",
        "{response:?}"
    );
    assert_eq!(
        raw::header_of(&response, headers::ERROR_KIND),
        "lost",
        "{response:?}"
    );
    // The client does not retry until its deadline.
    let began = Instant::now();
    let response = spawn_with_key(cluster.client_of(3), "k4", lost.clone())
        .await
        .unwrap();
    assert!(
        matches!(response, Err(ClientError::Lost(_))),
        "{response:?}"
    );
    let elapsed = began.elapsed();
    assert!(elapsed < Duration::from_secs(25), "{elapsed:?}");
    // An idempotent call runs a second time, but not a third.
    let second_run = call_with_key(&cluster, 2, "k5", &idempotent).await.unwrap();
    assert!(second_run.success && !second_run.recorded, "{second_run:?}");
    let response = call_with_key(&cluster, 3, "k5", &idempotent).await.unwrap();
    assert!(response.success && response.recorded, "{response:?}");
    assert_eq!(response.call_id, second_run.call_id);

    let counts = lines.counts();
    for (line, expected) in [
        ("one", 1),
        ("another", 0),
        ("long", 1),
        ("slow", 1),
        ("lost", 1),
        ("again", 2),
    ] {
        assert_eq!(
            counts.get(line).copied().unwrap_or(0),
            expected,
            "{line}: {counts:?}"
        );
    }
}
