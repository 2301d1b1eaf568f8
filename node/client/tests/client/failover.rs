//! Failover, retries and their errors, with fake nodes.

use std::time::Duration;

use serde_json::json;
use snakepit_client::{CallRequest, Client, ClientError, ClientOptions, Endpoint, EventQuery};
use snakepit_proto::headers;
use tokio::net::TcpSocket;
use tonic::Code;

use crate::fake::{Fake, Reaction};

fn client(endpoints: &[&Endpoint]) -> Client {
    let options = ClientOptions {
        principal: "tester".into(),
        timeout: Duration::from_secs(3),
        attempt_timeout: Duration::from_millis(300),
        ..Default::default()
    };
    Client::new(endpoints.iter().map(|&endpoint| endpoint.clone()), options).unwrap()
}

/// A port that refuses connections. Its socket stays open, so that no other test gets the port.
fn closed_port() -> Endpoint {
    let socket = Box::leak(Box::new(TcpSocket::new_v4().unwrap()));
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    socket.local_addr().unwrap().to_string().parse().unwrap()
}

const MAYBE: &[(&str, &str)] = &[(headers::DONE, "maybe")];
const NO: &[(&str, &str)] = &[(headers::DONE, "no")];

#[tokio::test]
async fn writes_are_retried_with_the_same_request_id() {
    let reactions = [
        Reaction::Fail(Code::Unavailable, NO),
        Reaction::Fail(Code::Unknown, MAYBE),
        Reaction::Hang,
    ];
    let (fake, endpoint) = Fake::start(reactions).await;
    let client = client(&[&endpoint]);
    let answer = client
        .set_variable("s", "x", &json!(1), Some(3))
        .await
        .unwrap();
    assert_eq!((answer.value, answer.index), (7, 42));
    let ids = fake.ids();
    assert_eq!(ids.len(), 4);
    assert!(
        !ids[0].is_empty() && ids.iter().all(|id| *id == ids[0]),
        "{ids:?}"
    );
    assert_eq!(fake.requests.lock().unwrap()[0].1, "tester");
    client
        .set_variable("s", "x", &json!(1), None)
        .await
        .unwrap();
    assert_ne!(fake.ids()[4], ids[0]);
}

#[tokio::test]
async fn a_failed_node_is_not_used_again() {
    let dead = closed_port();
    let (fake, endpoint) = Fake::start([]).await;
    let client = client(&[&dead, &endpoint]);
    client
        .create_session("s", None, Default::default())
        .await
        .unwrap();
    assert_eq!(client.endpoint(), endpoint);
    client.get_session("s").await.unwrap();
    let ids = fake.ids();
    assert_eq!(ids.len(), 2);
    assert_eq!(ids[1], "", "reads carry no request id");
}

#[tokio::test]
async fn the_client_switches_to_the_returned_leader() {
    let (leader, leader_endpoint) = Fake::start([]).await;
    let (_, follower) = Fake::start([Reaction::FailWithLeader(
        Code::Unavailable,
        leader_endpoint.to_string(),
    )])
    .await;
    let client = client(&[&follower]);
    client
        .create_session("s", None, Default::default())
        .await
        .unwrap();
    assert_eq!(leader.ids().len(), 1);
    assert_eq!(client.endpoint(), leader_endpoint);
}

#[tokio::test]
async fn refused_requests_are_not_retried() {
    let (fake, endpoint) = Fake::start([Reaction::Fail(Code::Aborted, NO)]).await;
    let error = client(&[&endpoint])
        .set_variable("s", "x", &json!(1), None)
        .await
        .unwrap_err();
    assert_eq!(error, ClientError::Conflict("scripted".into()));
    assert_eq!(fake.ids().len(), 1);
}

#[tokio::test]
async fn broken_responses_are_retried_a_few_times() {
    let broken = |count| std::iter::repeat_n(Reaction::Fail(Code::Internal, &[]), count);
    for (reactions, attempts, is_ok) in [
        (broken(2), 3, true),
        (broken(9), 5, false),
        // The node itself reports this error.
        (
            std::iter::repeat_n(Reaction::Fail(Code::Internal, MAYBE), 1),
            1,
            false,
        ),
    ] {
        let (fake, endpoint) = Fake::start(reactions).await;
        let client = Client::new([endpoint], ClientOptions::default()).unwrap();
        let result = client.delete_session("s").await;
        assert_eq!((fake.ids().len(), result.is_ok()), (attempts, is_ok));
    }
}

#[tokio::test]
async fn a_tool_call_that_may_have_started_is_not_retried() {
    let reactions = [
        Reaction::Fail(Code::Unavailable, NO),
        Reaction::Fail(Code::Unavailable, MAYBE),
    ];
    let (fake, endpoint) = Fake::start(reactions).await;
    let call = CallRequest {
        tool: "t".into(),
        ..Default::default()
    };
    let error = client(&[&endpoint]).call_tool(call).await.unwrap_err();
    assert!(matches!(error, ClientError::Unknown(_)) && error.maybe_done());
    assert_eq!(fake.ids().len(), 2);
}

/// A proxy answers with 502 or 504 also after it has forwarded a request. gRPC turns both into `UNAVAILABLE`.
#[tokio::test]
async fn a_tool_call_behind_a_failing_proxy_is_sent_once() {
    let (fake, endpoint) = Fake::start([Reaction::Fail(Code::Unavailable, &[])]).await;
    let call = CallRequest {
        tool: "t".into(),
        ..Default::default()
    };
    let error = client(&[&endpoint]).call_tool(call).await.unwrap_err();
    assert!(error.maybe_done(), "{error:?}");
    assert_eq!(fake.ids().len(), 1);
}

#[tokio::test]
async fn the_final_error_names_the_reason_of_each_node() {
    let dead = closed_port();
    let reasons = std::iter::repeat_n(Reaction::Fail(Code::Unavailable, NO), 2);
    let (_fake, endpoint) =
        Fake::start(reasons.chain(std::iter::repeat_n(Reaction::Hang, 9))).await;
    let error = client(&[&dead, &endpoint]).delete_session("s").await;
    let message = error.unwrap_err().to_string();
    assert!(
        message.contains("refused") && message.contains("scripted"),
        "{message}"
    );
    assert!(!message.contains("no answer"), "{message}");
}

#[tokio::test]
async fn a_lost_call_with_an_idempotency_key_is_not_retried() {
    const UNKNOWN: &[(&str, &str)] = &[(headers::ERROR_KIND, "unknown"), (headers::DONE, "maybe")];
    const LOST: &[(&str, &str)] = &[(headers::ERROR_KIND, "lost"), (headers::DONE, "maybe")];
    let reactions = [
        Reaction::Fail(Code::Unknown, UNKNOWN),
        Reaction::Fail(Code::Unknown, LOST),
    ];
    let (fake, endpoint) = Fake::start(reactions).await;
    let call = CallRequest {
        tool: "t".into(),
        idempotency_key: "k".into(),
        ..Default::default()
    };
    let error = client(&[&endpoint]).call_tool(call).await.unwrap_err();
    assert!(
        matches!(error, ClientError::Lost(_)) && error.maybe_done(),
        "{error:?}"
    );
    assert_eq!(
        fake.ids().len(),
        2,
        "the first error allows a retry, the second one does not"
    );
}

#[tokio::test]
async fn a_call_that_has_used_up_its_time_is_not_repeated() {
    let (fake, endpoint) = Fake::start([Reaction::Fail(Code::DeadlineExceeded, MAYBE)]).await;
    let call = CallRequest {
        tool: "t".into(),
        idempotent: true,
        ..Default::default()
    };
    let error = client(&[&endpoint]).call_tool(call).await.unwrap_err();
    assert!(matches!(error, ClientError::Unknown(_)), "{error:?}");
    assert_eq!(fake.ids().len(), 1);
}

#[tokio::test]
async fn the_pool_limits_calls_that_have_no_limit() {
    let reactions = [
        Reaction::Fail(Code::DeadlineExceeded, MAYBE),
        Reaction::Hang,
    ];
    let (fake, endpoint) = Fake::start(reactions).await;
    let client = client(&[&endpoint]).with_timeout(Duration::from_millis(100));
    let call = CallRequest {
        tool: "t".into(),
        idempotent: true,
        is_limited_by_pool: true,
        ..Default::default()
    };
    let error = client.call_tool(call.clone()).await.unwrap_err();
    assert!(error.maybe_done(), "{error:?}");
    assert_eq!(fake.ids().len(), 1, "the time of the pool is over");
    let call = tokio::time::timeout(Duration::from_millis(400), client.call_tool(call));
    assert!(call.await.is_err(), "the client has given up");
}

#[tokio::test]
async fn calls_respect_the_timeout_and_report_whether_they_may_be_done() {
    let dead = closed_port();
    let client = client(&[&dead]).with_timeout(Duration::from_millis(400));
    let started = std::time::Instant::now();
    let error = client.delete_session("s").await.unwrap_err();
    assert!(matches!(error, ClientError::Unavailable(_)), "{error:?}");
    assert!(started.elapsed() < ClientOptions::default().timeout);

    let reactions = std::iter::repeat_n(Reaction::Fail(Code::Unavailable, NO), 100);
    let reactions = [Reaction::Fail(Code::Unknown, MAYBE)]
        .into_iter()
        .chain(reactions);
    let (_fake, endpoint) = Fake::start(reactions).await;
    let client = client_at(&client, &endpoint);
    let error = client.delete_session("s").await.unwrap_err();
    assert!(matches!(error, ClientError::Unknown(_)), "{error:?}");
}

fn client_at(client: &Client, endpoint: &Endpoint) -> Client {
    client.at(endpoint).unwrap()
}

#[tokio::test]
async fn a_missing_service_is_reported() {
    use futures_util::StreamExt as _;
    let (_fake, endpoint) = Fake::start([]).await;
    let mut events = client(&[&endpoint]).read_events(EventQuery::default());
    assert!(matches!(
        events.next().await,
        Some(Err(ClientError::Other(_)))
    ));
    assert!(events.next().await.is_none());
}
