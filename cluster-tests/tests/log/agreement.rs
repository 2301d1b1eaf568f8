//! The event log is the same on every node, has no gaps, and gives the state that the nodes serve.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use serde_json::json;
use snakepit_client::{Deletion, EventQuery, Registration};
use snakepit_cluster_tests::{Cluster, Load, Spec, audit, eventually, within};
use snakepit_machine::Payload;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_has_no_gaps_and_gives_the_rows_of_the_nodes() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    let load = Load::begin(&cluster).await;
    load.progress(200).await;
    load.end_and_check(&cluster).await;
    cluster
        .client()
        .end_session("load-b", Deletion::FORCED)
        .await
        .unwrap();
    let agreed = cluster.agree().await;
    let events = cluster.verify().await;

    let mut revisions: BTreeMap<&str, u64> = BTreeMap::new();
    let (mut position, mut time_ms, mut index) = (0, 0, 0);
    for event in &events {
        position += 1;
        assert_eq!(event.position, position);
        assert!(
            event.time_ms >= time_ms && event.raft_index >= index,
            "{event:?}"
        );
        (time_ms, index) = (event.time_ms, event.raft_index);
        let revision = revisions.entry(&event.session_id).or_default();
        *revision += 1;
        assert_eq!(event.revision, *revision, "{event:?}");
        let is_client = event.principal.name.starts_with("client-");
        let is_write = matches!(event.payload, Payload::VariableSet(_));
        assert!(is_client || !is_write, "{event:?}");
        assert!((1..=3).contains(&event.cause.node), "{event:?}");
    }
    // The log of a session has exactly its events from the whole log.
    let session_events: Vec<_> = events
        .iter()
        .filter(|event| event.session_id == "load-a")
        .cloned()
        .collect();
    for id in cluster.ids() {
        assert_eq!(
            audit::session_events(&cluster.client_of(id), "load-a").await,
            session_events
        );
        // The node returns all rows that the digest covers, in canonical order.
        let rows = cluster.client_of(id).read_rows().await.unwrap();
        let rows: Vec<_> = rows
            .map(|row| row.unwrap())
            .map(|row| (row.key, row.value))
            .collect()
            .await;
        assert_eq!(rows.len() as u64, agreed.rows);
        assert!(
            rows.is_sorted_by(|one, other| one.0 < other.0),
            "the rows are sorted"
        );
    }
}

#[tokio::test]
async fn following_the_log_continues_on_another_node() {
    let mut cluster = Cluster::start(Spec::nodes(3)).await;
    let follower = cluster.follower().await;
    let reader = cluster.client_from(follower, Default::default());
    let mut events = reader.read_events(EventQuery {
        follow: true,
        ..EventQuery::default()
    });
    let client = cluster.client_from(cluster.leader().await, Default::default());
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let registration = Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(0),
        ..Registration::default()
    };
    client.register_variable("s", registration).await.unwrap();
    let mut position = 0;
    let mut next = async |timeout: Duration| {
        let event = tokio::time::timeout(timeout, events.next())
            .await
            .expect("an event comes");
        position += 1;
        assert_eq!(
            event.expect("the log does not end").unwrap().position,
            position
        );
    };
    let timeout = Duration::from_secs(25);
    next(timeout).await;
    next(timeout).await;
    for value in 1..=5 {
        client
            .set_variable("s", "x", &json!(value), None)
            .await
            .unwrap();
        next(timeout).await;
    }
    // The node that sends the events dies. The reader continues on another node after the last event.
    cluster.kill(&[follower]);
    let client = cluster.client_from(cluster.leader().await, Default::default());
    for value in 6..=10 {
        client
            .set_variable("s", "x", &json!(value), None)
            .await
            .unwrap();
        next(timeout).await;
    }
}

#[tokio::test]
async fn a_digest_waits_for_its_index() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    let index = cluster
        .client()
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap()
        .index;
    for id in cluster.ids() {
        let digest = cluster.client_of(id).digest(index).await.unwrap();
        assert!(
            digest.applied_index >= index && digest.position >= 1,
            "{digest:?}"
        );
    }
    // A request for an index that does not exist yet fails at its deadline. The node still works afterwards.
    let node = cluster.client_of(1).with_timeout(Duration::from_secs(1));
    assert!(node.digest(index + 1_000_000).await.is_err());
    within(Duration::from_secs(20), "the node responds", || {
        cluster.try_status(1)
    })
    .await;
    let node = cluster.client_of(1);
    eventually("the node responds", || node.get_session("s")).await;
}
