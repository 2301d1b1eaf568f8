//! Sessions end at their deadline, on all nodes at the same time.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::json;
use snakepit_client::{
    Client, Consistency, Moment, PutProgram, Registration, Session, SessionQuery,
};
use snakepit_cluster_tests::{Cluster, Spec, audit, eventually};
use snakepit_machine::{Payload, stored};

/// How far the cluster's time may be from the wall clock, which it follows only through delayed readings.
const SKEW_MS: u64 = 500;

/// The wall clock, which the nodes share with the test.
fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    u64::try_from(since.as_millis()).unwrap()
}

async fn create_session(client: &Client, ttl: Duration) {
    assert!(
        client
            .create_session("s", Some(ttl), BTreeMap::new())
            .await
            .unwrap()
            .value
    );
    let registration = Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(0),
        ..Default::default()
    };
    client.register_variable("s", registration).await.unwrap();
}

/// The session from a list, because listing sessions does not count as use.
async fn session_in_list(client: &Client) -> Option<Session> {
    client
        .find_sessions(&Default::default(), 0, "")
        .await
        .unwrap()
        .value
        .items
        .into_iter()
        .find(|session| session.id == "s")
}

async fn wait_for_end(client: &Client) {
    eventually("the session has ended", || async {
        match session_in_list(client).await {
            None => Ok(()),
            some => Err(some),
        }
    })
    .await;
}

#[tokio::test]
async fn a_session_ends_on_every_node_at_its_deadline() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    create_session(&cluster.client(), Duration::from_secs(4)).await;
    let nodes: Vec<_> = cluster
        .ids()
        .into_iter()
        .map(|id| cluster.client_of(id))
        .collect();
    let deadline = loop {
        // Wait until the deadline does not change any more, because the last use may not be in the log yet.
        let session = session_in_list(&nodes[0]).await.expect("it exists");
        tokio::time::sleep(Duration::from_millis(300)).await;
        if session_in_list(&nodes[0])
            .await
            .is_none_or(|later| later.expires_ms == session.expires_ms)
        {
            break session.expires_ms;
        }
    };
    for node in nodes.iter().cycle() {
        let asked_ms = now_ms();
        if session_in_list(node).await.is_none() {
            assert!(now_ms() + SKEW_MS >= deadline, "it has ended too early");
            break;
        }
        assert!(asked_ms < deadline + SKEW_MS, "it has not ended in time");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // One node has seen the end, so no later read may find the session.
    for (id, node) in cluster.ids().into_iter().zip(&nodes) {
        let stale = node.clone().with_consistency(Consistency::Stale);
        for consistency in [
            Consistency::Linearizable,
            Consistency::Lease,
            Consistency::Stale,
        ] {
            if consistency == Consistency::Stale {
                // These reads use the time of their own node, which may be a heartbeat behind.
                wait_for_end(&stale).await;
            }
            let node = node.clone().with_consistency(consistency);
            let kind = node.get_session("s").await.map_err(|error| error.kind());
            assert_eq!(
                kind.map(|session| session.value),
                Err("not_found"),
                "node {id}, {consistency:?}"
            );
            let kind = node
                .get_variable("s", "x")
                .await
                .map_err(|error| error.kind());
            assert_eq!(
                kind.map(|variable| variable.value),
                Err("not_found"),
                "node {id}, {consistency:?}"
            );
        }
        assert_eq!(
            node.set_variable("s", "x", &json!(1), None)
                .await
                .unwrap_err()
                .kind(),
            "not_found"
        );
        assert!(!node.heartbeat("s").await.unwrap().value);
        assert!(session_in_list(node).await.is_none());
    }
    eventually("the expiry is in the log", || async {
        match cluster
            .statuses()
            .await?
            .iter()
            .map(|status| status.sessions)
            .max()
        {
            Some(0) => Ok(()),
            other => Err(format!("{other:?} sessions")),
        }
    })
    .await;
    let error = nodes[0].get_session("s").await.unwrap_err().to_string();
    let (_, hint) = error
        .split_once("Session not found: s; it expired at 2")
        .unwrap();
    let (_, position) = hint.split_once("--at ").unwrap();
    let (position, _) = position.split_once(' ').unwrap();
    let before = Moment::Position(position.parse().unwrap());
    let export = nodes[0].export_session_at("s", before).await.unwrap();
    assert_eq!(export.variables.len(), 1, "the hint names its last state");
    let events = cluster.verify().await;
    let expired: Vec<_> = events
        .iter()
        .filter_map(|event| match event.payload {
            Payload::SessionExpired(stored::SessionExpired { deadline_ms }) => {
                Some((deadline_ms, event.time_ms))
            }
            _ => None,
        })
        .collect();
    assert_eq!(expired.len(), 1, "{expired:?}");
    assert_eq!(expired[0].0, deadline);
    assert!(expired[0].1 >= deadline, "{expired:?}");
}

#[tokio::test]
async fn use_extends_a_session() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let client = cluster.client();
    create_session(&client, Duration::from_secs(10)).await;
    let mut deadline = session_in_list(&client)
        .await
        .expect("it exists")
        .expires_ms;
    for kind in ["heartbeat", "read", "write"] {
        deadline = eventually(kind, || async {
            match kind {
                "heartbeat" => assert!(client.heartbeat("s").await.unwrap().value),
                "read" => assert_eq!(
                    client.get_variable("s", "x").await.unwrap().value.value,
                    json!(0)
                ),
                _ => drop(
                    client
                        .set_variable("s", "x", &json!(0), None)
                        .await
                        .unwrap(),
                ),
            }
            let new_deadline = session_in_list(&client)
                .await
                .expect("it exists")
                .expires_ms;
            if new_deadline > deadline {
                Ok(new_deadline)
            } else {
                Err(new_deadline)
            }
        })
        .await;
    }
    cluster.verify().await;
}

#[tokio::test]
async fn a_new_session_with_the_same_id_is_empty() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let client = cluster.client();
    create_session(&client, Duration::from_secs(3)).await;
    wait_for_end(&client).await;
    assert!(
        client
            .create_session("s", None, BTreeMap::new())
            .await
            .unwrap()
            .value
    );
    let session = client.get_session("s").await.unwrap().value;
    assert_eq!((session.variables, session.revision), (0, 1));
    let events = audit::session_events(&cluster.client_of(1), "s").await;
    let expired = events
        .iter()
        .filter(|event| matches!(event.payload, Payload::SessionExpired(_)));
    assert_eq!(expired.count(), 1);
    cluster.verify().await;
}

#[tokio::test]
async fn an_outage_of_all_nodes_ends_no_session() {
    const TTL_MS: u64 = 3_600_000;
    let mut cluster = Cluster::start(Spec::nodes(3).faulty()).await;
    create_session(&cluster.client(), Duration::from_millis(TTL_MS)).await;
    let program = PutProgram {
        value: json!("x"),
        ..PutProgram::default()
    };
    let client = cluster.client();
    client.put_program("", "p", program).await.unwrap();
    let all = cluster.ids();
    cluster.kill(&all);
    for id in &all {
        cluster.node(*id).faults().clock_ahead_s(24 * 3_600);
    }
    cluster.restart(&all).await;
    let restarted_ms = now_ms() + 24 * TTL_MS;
    for id in all {
        let node = cluster.client_of(id);
        let x = node.get_variable("s", "x").await.unwrap().value;
        assert_eq!(x.value, json!(0));
        node.get_program("", "p").await.unwrap();
    }
    // The deadlines are listed correctly, and nothing is deleted.
    let client = cluster.client();
    eventually("the cluster's time is correct", || async {
        let session = session_in_list(&client).await.expect("it exists");
        match session.expires_ms + 60_000 >= restarted_ms + TTL_MS {
            true => Ok(()),
            false => Err(session.expires_ms),
        }
    })
    .await;
    let events = cluster.verify().await;
    let count = |name: &str| {
        let events = events.iter();
        events.filter(|event| event.payload.name() == name).count()
    };
    assert!(count("OutageEnded") >= 1);
    assert_eq!(count("SessionExpired") + count("ProgramExpired"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_adds_only_its_duration_and_reads_count_daily() {
    const DAY_S: i64 = 24 * 3_600;
    // The setting of 0.10.0 still parses.
    let spec = Spec::nodes(3).faulty().set("limits.outage_grace_max_ms", 1);
    let mut cluster = Cluster::start(spec).await;
    create_session(&cluster.client(), Duration::from_secs(20 * 3_600)).await;
    let before = session_in_list(&cluster.client()).await.unwrap();
    for id in ["t-read", "t-unread"] {
        cluster.succeed(&["session", "create", id]);
    }
    let all = cluster.ids();
    cluster.kill(&all);
    for id in &all {
        cluster.node(*id).faults().clock_ahead_s(2 * DAY_S);
    }
    cluster.restart(&all).await;

    let client = cluster.client();
    let query = SessionQuery {
        idle: Duration::from_secs(23 * 3_600),
        ..SessionQuery::default()
    };
    eventually("only the read counts as a use", || async {
        client.get_session("t-read").await.unwrap();
        let idle = client.find_sessions(&query, 0, "").await.unwrap().value;
        let ids = Vec::from_iter(idle.items.into_iter().map(|session| session.id));
        (ids == ["s", "t-unread"]).then_some(()).ok_or(ids)
    })
    .await;

    let after = session_in_list(&client).await.unwrap();
    let events = cluster.verify().await;
    let downtimes = events.iter().map(|event| match &event.payload {
        Payload::OutageEnded(outage) if event.time_ms > before.created_ms => outage.downtime_ms,
        _ => 0,
    });
    let downtime_ms: u64 = downtimes.sum();
    assert_eq!(after.expires_ms, before.expires_ms + downtime_ms);
    assert!(downtime_ms.abs_diff(DAY_S.unsigned_abs() * 2_000) < 60_000);
}

#[tokio::test]
async fn a_time_to_live_can_be_a_minimum_and_can_change() {
    use snakepit_cluster_tests::calls::{create, get};
    use snakepit_cluster_tests::raw::with_metadata;
    use snakepit_proto::bridge::{HeartbeatRequest, InitializeSessionRequest, SessionConfig};

    let cluster = Cluster::start(Spec::nodes(1).set("session.default_ttl_s", 1_000)).await;
    let (client, mut bridge) = (cluster.client(), cluster.calls(1).bridge);
    for (session, ttl_seconds, ttl_is_minimum, expected) in [
        ("a", 900, true, 1_000),
        ("b", 1_100, true, 1_100),
        ("c", 900, false, 900),
        ("d", 0, true, 1_000),
        ("e", 0, false, 1_000),
    ] {
        let config = Some(SessionConfig {
            ttl_seconds,
            ..Default::default()
        });
        let request = InitializeSessionRequest {
            config,
            ttl_is_minimum,
            ..create(session)
        };
        bridge.initialize_session(request).await.unwrap();
        assert_eq!(client.get_session(session).await.unwrap().ttl_s, expected);
    }
    let heartbeat = HeartbeatRequest {
        session_id: "a".into(),
        ttl_seconds: 2,
        ..Default::default()
    };
    assert!(
        bridge
            .heartbeat(heartbeat)
            .await
            .unwrap()
            .into_inner()
            .session_valid
    );
    snakepit_cluster_tests::eventually("it ends although it is read", || {
        let mut bridge = bridge.clone();
        async move {
            let no_use = [(snakepit_proto::headers::USE, "no")];
            let session = snakepit_proto::bridge::GetSessionRequest {
                session_id: "a".into(),
            };
            match bridge.get_session(with_metadata(session, &no_use)).await {
                Ok(_) => Err("it lives"),
                Err(_) => Ok(()),
            }
        }
    })
    .await;
    let ended = bridge.get_variable(get("a", "x")).await.unwrap_err();
    assert!(ended.message().contains("Session not found"), "{ended:?}");
}
