//! Only one of three nodes is running. It refuses requests in time, and acknowledges nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::json;
use snakepit_client::Registration;
use snakepit_cluster_tests::{Cluster, Spec, raw};
use snakepit_proto::bridge::*;
use snakepit_proto::headers;
use tonic::{Code, Status};

/// Deadline of a request, in milliseconds. It is a setting of the nodes, because the client would also enforce a
/// deadline of the request, and could do so before the node responds.
const TIMEOUT_MS: u64 = 1_500;
/// How much longer a response may take on a busy machine.
const GRACE: Duration = Duration::from_secs(10);

fn spec() -> Spec {
    Spec::nodes(3)
        .quick_elections()
        .set("limits.request_timeout_ms", TIMEOUT_MS)
}

async fn register_x(cluster: &Cluster) {
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let registration = Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(7),
        ..Default::default()
    };
    client.register_variable("s", registration).await.unwrap();
    cluster.agree().await;
}

async fn read(
    cluster: &Cluster,
    id: u64,
    consistency: &'static str,
) -> Result<GetVariableResponse, Status> {
    let get = GetVariableRequest {
        session_id: "s".into(),
        variable_identifier: "x".into(),
        bypass_cache: false,
        ..Default::default()
    };
    let request = raw::with_metadata(get, &[(headers::CONSISTENCY, consistency)]);
    within_deadline(cluster.bridge(id).await.get_variable(request)).await
}

async fn write(cluster: &Cluster, id: u64, value: i64) -> Result<SetVariableResponse, Status> {
    let set = SetVariableRequest {
        session_id: "s".into(),
        variable_identifier: "x".into(),
        value: Some(raw::integer(value)),
        ..Default::default()
    };
    within_deadline(cluster.bridge(id).await.set_variable(set)).await
}

async fn within_deadline<T>(
    response: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    let began = Instant::now();
    let response = response.await;
    assert!(
        began.elapsed() < GRACE,
        "no response in time: {:?}",
        began.elapsed()
    );
    response.map(tonic::Response::into_inner)
}

fn assert_unavailable<T: std::fmt::Debug>(operation: &str, result: Result<T, Status>) {
    let status = result.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{operation}: {status:?}");
    assert_eq!(
        raw::header_of(&status, headers::DONE),
        "no",
        "{operation}: {status:?}"
    );
    assert!(
        status.message().contains("hint: retry"),
        "{operation}: {status:?}"
    );
}

#[tokio::test]
async fn a_follower_without_a_majority() {
    let mut cluster = Cluster::start(spec()).await;
    register_x(&cluster).await;
    let remaining = cluster.follower().await;
    let dead = cluster.others(remaining);
    cluster.kill(&dead);
    assert_unavailable(
        "a linearizable read",
        read(&cluster, remaining, "linearizable").await,
    );
    assert_unavailable("a lease read", read(&cluster, remaining, "lease").await);
    assert_unavailable("a write", write(&cluster, remaining, 8).await);
    let stale = read(&cluster, remaining, "stale")
        .await
        .unwrap()
        .variable
        .unwrap();
    assert_eq!(stale.value.unwrap().value, b"7");
    // The refused write has no effect later.
    cluster.restart(&dead).await;
    let x = cluster.client().get_variable("s", "x").await.unwrap().value;
    assert_eq!((x.version, x.value), (1, json!(7)));
    cluster.verify().await;
}

#[tokio::test]
async fn a_leader_without_a_majority() {
    let mut cluster = Cluster::start(spec()).await;
    register_x(&cluster).await;
    let remaining = cluster.leader().await;
    let dead = cluster.others(remaining);
    cluster.kill(&dead);
    // The leader may have added the write to its log before it noticed. Then it must not report it as not done.
    let first = write(&cluster, remaining, 8).await.unwrap_err();
    let done = raw::header_of(&first, headers::DONE).to_owned();
    match first.code() {
        Code::Unavailable => assert_eq!(done, "no", "{first:?}"),
        Code::Unknown | Code::DeadlineExceeded => assert_eq!(done, "maybe", "{first:?}"),
        _ => panic!("{first:?}"),
    }
    assert_unavailable(
        "a linearizable read",
        read(&cluster, remaining, "linearizable").await,
    );
    let stale = read(&cluster, remaining, "stale")
        .await
        .unwrap()
        .variable
        .unwrap();
    assert_eq!(stale.value.unwrap().value, b"7");
    cluster.restart(&dead).await;
    let x = cluster.client().get_variable("s", "x").await.unwrap().value;
    let allowed = if done == "no" { vec![7] } else { vec![7, 8] };
    assert!(
        allowed.iter().any(|value| x.value == json!(value)),
        "{x:?} after {first:?}"
    );
    cluster.verify().await;
}

#[tokio::test]
async fn two_of_three_are_enough() {
    let mut cluster = Cluster::start(spec()).await;
    register_x(&cluster).await;
    let dead = cluster.leader().await;
    cluster.kill(&[dead]);
    cluster.leader().await;
    for id in cluster.up() {
        write(&cluster, id, 9).await.unwrap();
        read(&cluster, id, "linearizable").await.unwrap();
    }
    cluster.verify().await;
}
