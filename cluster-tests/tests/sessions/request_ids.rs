//! Requests with an id take effect once, also if they are repeated later or on other nodes.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde_json::json;
use snakepit_cluster_tests::calls::{register, roll_back, set as set_variable, start_optimization};
use snakepit_cluster_tests::raw::with_metadata;
use snakepit_cluster_tests::{Cluster, Spec, audit, raw};
use snakepit_machine::Payload;
use snakepit_proto::bridge::*;
use snakepit_proto::headers;
use tonic::Code;

/// A session with a variable `x`.
async fn create_session(cluster: &Cluster) {
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let registration = snakepit_client::Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(0),
        ..Default::default()
    };
    client.register_variable("s", registration).await.unwrap();
}

fn set(value: i64) -> SetVariableRequest {
    SetVariableRequest {
        session_id: "s".into(),
        variable_identifier: "x".into(),
        value: Some(raw::integer(value)),
        ..Default::default()
    }
}

/// Set `x` through a node, with a request id. Returns the new version.
async fn set_through(cluster: &Cluster, id: u64, value: i64, request_id: &str) -> i32 {
    let response = cluster
        .bridge(id)
        .await
        .set_variable(raw::with_request_id(set(value), request_id))
        .await;
    response
        .unwrap_or_else(|status| panic!("node {id}: {status:?}"))
        .into_inner()
        .new_version
}

/// Number of events that a request caused.
async fn events_of(cluster: &Cluster, request_id: &str) -> usize {
    let events = cluster.verify().await;
    events
        .iter()
        .filter(|event| event.cause.request_id == request_id)
        .count()
}

#[tokio::test]
async fn a_request_repeated_on_other_nodes_takes_effect_once() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    create_session(&cluster).await;
    assert_eq!(set_through(&cluster, 1, 10, "one").await, 2);
    assert_eq!(set_through(&cluster, 2, 11, "two").await, 3);
    for id in cluster.ids() {
        assert_eq!(
            set_through(&cluster, id, 10, "one").await,
            2,
            "the first response is repeated"
        );
        assert_eq!(set_through(&cluster, id, 11, "two").await, 3);
    }
    // Send the request several times concurrently.
    let ids = cluster.ids().into_iter().cycle().take(12);
    let versions = join_all(ids.map(|id| set_through(&cluster, id, 12, "three"))).await;
    assert!(versions.iter().all(|version| *version == 4), "{versions:?}");
    let x = cluster.client().get_variable("s", "x").await.unwrap().value;
    assert_eq!((x.version, x.value), (4, json!(12)));
    // A repeat gets its response although the expected version is outdated by then.
    for id in cluster.ids() {
        let swap = SetVariableRequest {
            expected_version: 4,
            ..set(13)
        };
        let swap = raw::with_request_id(swap, "swap");
        let response = cluster.bridge(id).await.set_variable(swap).await;
        assert_eq!(response.unwrap().into_inner().new_version, 5);
    }
    assert_eq!(events_of(&cluster, "three").await, 1);
}

#[tokio::test]
async fn a_request_repeated_after_a_change_of_leader_takes_effect_once() {
    let mut cluster = Cluster::start(Spec::nodes(3)).await;
    create_session(&cluster).await;
    let first = cluster.leader().await;
    assert_eq!(set_through(&cluster, first, 10, "one").await, 2);
    cluster.kill(&[first]);
    cluster.leader().await;
    for id in cluster.up() {
        assert_eq!(set_through(&cluster, id, 10, "one").await, 2);
    }
    cluster.restart(&[first]).await;
    assert_eq!(set_through(&cluster, first, 10, "one").await, 2);
    assert_eq!(events_of(&cluster, "one").await, 1);
}

#[tokio::test]
async fn a_request_id_cannot_be_used_for_a_different_kind_of_request() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    create_session(&cluster).await;
    assert_eq!(set_through(&cluster, 1, 10, "one").await, 2);
    let before = cluster.agree().await;
    let delete = DeleteVariableRequest {
        session_id: "s".into(),
        variable_identifier: "x".into(),
    };
    let refused = cluster
        .bridge(1)
        .await
        .delete_variable(raw::with_request_id(delete, "one"))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
    assert_eq!(raw::header_of(&refused, headers::DONE), "no");
    assert!(
        refused.message().contains("request id"),
        "{}",
        refused.message()
    );
    assert_eq!(cluster.agree().await.chain_head, before.chain_head);
}

#[tokio::test]
async fn requests_without_an_id_take_effect_each_time() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    create_session(&cluster).await;
    let mut node = cluster.bridge(1).await;
    for version in 2..5 {
        assert_eq!(
            node.set_variable(set(1))
                .await
                .unwrap()
                .into_inner()
                .new_version,
            version
        );
    }
    let events = audit::session_events(&cluster.client_of(1), "s").await;
    let sets = events
        .iter()
        .filter(|event| matches!(event.payload, Payload::VariableSet(_)));
    assert_eq!(sets.count(), 3);
}

#[tokio::test]
async fn a_retry_of_a_committed_write_is_not_replicated() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    create_session(&cluster).await;
    set_through(&cluster, 1, 10, "one").await;
    let metadata = [(headers::REQUEST_ID, "one"), (headers::REPEAT, "yes")];
    let mut bridge = cluster.bridge(1).await;
    let mut indexes = Vec::new();
    for _ in 0..20 {
        let request = with_metadata(set(10), &metadata);
        let response = bridge.set_variable(request).await.unwrap();
        assert_eq!(response.get_ref().new_version, 2);
        indexes.push(raw::index(&response));
    }
    // The node may write entries of its own in between.
    assert!(indexes.windows(2).any(|it| it[0] == it[1]), "{indexes:?}");
}

#[tokio::test]
async fn a_repeated_request_does_not_change_a_later_session() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    create_session(&cluster).await;
    set_through(&cluster, 1, 10, "one").await;
    let client = cluster.client();
    assert!(client.delete_session("s").await.unwrap().value);
    create_session(&cluster).await;
    let mut repeated = raw::with_request_id(set(10), "one");
    let yes = "yes".parse().unwrap();
    repeated.metadata_mut().insert(headers::REPEAT, yes);
    let status = cluster.bridge(1).await.set_variable(repeated).await;
    let status = status.unwrap_err();
    assert!(
        status.message().contains("session s has ended"),
        "{status:?}"
    );
    assert_eq!(raw::header_of(&status, headers::ERROR_KIND), "lost");
    assert_eq!(raw::header_of(&status, headers::DONE), "maybe");
    let x = client.get_variable("s", "x").await.unwrap().value;
    assert_eq!((x.version, x.value), (1, json!(0)));
    assert_eq!(events_of(&cluster, "one").await, 1);
}

#[tokio::test]
async fn a_repeated_rollback_is_lost_with_its_session() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    create_session(&cluster).await;
    set_through(&cluster, 1, 10, "one").await;
    let send = async |metadata: &[(&'static str, &str)]| {
        let request = with_metadata(roll_back("s", "x", 1), metadata);
        cluster.bridge(1).await.rollback_variable(request).await
    };
    let id = (headers::REQUEST_ID, "two");
    send(&[id]).await.unwrap();
    cluster.client().delete_session("s").await.unwrap();
    assert_eq!(send(&[id]).await.unwrap_err().code(), Code::NotFound);
    let status = send(&[id, (headers::REPEAT, "yes")]).await.unwrap_err();
    assert_eq!(raw::header_of(&status, headers::ERROR_KIND), "lost");
    assert_eq!(raw::header_of(&status, headers::DONE), "maybe");
}

#[tokio::test]
async fn headers_can_have_any_text() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    create_session(&cluster).await;
    let zoe = (headers::PRINCIPAL, "Zoë");
    for (id, name) in [(1, "zähler"), (2, "two\nlines"), (3, "名前")] {
        let mut node = cluster.bridge(id).await;
        let variable = RegisterVariableRequest {
            access_control_json: r#"{"write": {"principals": ["Zoë"]}}"#.into(),
            ..register("s", name, "integer", "0")
        };
        node.register_variable(variable).await.unwrap();
        let start = start_optimization("s", name, "o");
        let started = node.start_optimization(with_metadata(start, &[zoe])).await;
        let optimization_id = started.unwrap().into_inner().optimization_id;
        let owner = [zoe, (headers::OPTIMIZATION_ID, &*optimization_id)];
        let set = with_metadata(set_variable("s", name, 7), &owner);
        let version = node.set_variable(set).await.unwrap().into_inner();
        assert_eq!(version.new_version, 2, "{name}");
        assert_eq!(set_through(&cluster, id, 10, "Änderung").await, 2);
    }
    assert_eq!(events_of(&cluster, "Änderung").await, 1);
}
