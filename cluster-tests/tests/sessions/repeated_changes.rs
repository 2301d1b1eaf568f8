//! Repeated requests: each kind of change returns the first response again, and has no second effect.

use std::collections::{BTreeMap, BTreeSet};

use snakepit_cluster_tests::calls::{
    Calls, Change, add_dependency, clean_up, commit, create, delete, delete_program, put_program,
    register, register_tools, remove_dependency, roll_back, set, set_access, set_all,
    start_optimization, stop_optimization,
};
use snakepit_cluster_tests::raw::with_request_id;
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_machine::{Event, Payload};
use snakepit_proto::bridge::HeartbeatRequest;
use snakepit_proto::headers::REQUEST_ID;
use snakepit_proto::session::{ExportSessionRequest, ImportSessionRequest};

/// Send a change with a request id made from its number, and return the response.
async fn send(node: &Calls, number: usize, change: &Change, phase: &str) -> String {
    let id = format!("request-{number}");
    let response = change.send(node, &[(REQUEST_ID, &id)]).await;
    response
        .unwrap_or_else(|status| panic!("node {}, {phase}, {change:?}: {status:?}", node.node))
        .into_inner()
}

/// Send all changes again to each node. They must return the first responses.
async fn send_again(nodes: &[Calls], changes: &[Change], answers: &[String], phase: &str) {
    for node in nodes {
        for (number, (change, first)) in changes.iter().zip(answers).enumerate() {
            let repeated = send(node, number, change, phase).await;
            assert_eq!(repeated, *first, "node {}, {phase}: {change:?}", node.node);
        }
    }
}

#[tokio::test]
async fn each_change_can_be_repeated_after_a_crash_and_a_restart() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let nodes = cluster.all_calls();
    for session in ["given", "ending"] {
        nodes[0]
            .bridge
            .clone()
            .initialize_session(create(session))
            .await
            .unwrap();
    }
    nodes[0]
        .bridge
        .clone()
        .register_variable(register("given", "x", "map", r#"{"a":1}"#))
        .await
        .unwrap();
    let export = ExportSessionRequest {
        session_id: "given".into(),
        ..Default::default()
    };
    let export = nodes[0]
        .sessions
        .clone()
        .export_session(export)
        .await
        .unwrap()
        .into_inner();
    // No change affects the response of another one.
    let mut changes: Vec<Change> = vec![clean_up("ending", true).into()];
    for name in [
        "set", "batch", "back", "from", "to", "locked", "free", "ruled", "doomed",
    ] {
        changes.push(register("s", name, "integer", "1").into());
    }
    changes.extend([
        set("s", "set", 2).into(),
        set_all("s", &[("batch", 2), ("none", 2)], false).into(),
        set("s", "back", 2).into(),
        roll_back("s", "back", 1).into(),
        add_dependency("s", "from", "to", "requires").into(),
        add_dependency("s", "from", "set", "").into(),
        remove_dependency("s", "from", "set").into(),
        start_optimization("s", "locked", "opt").into(),
        start_optimization("s", "free", "opt").into(),
        stop_optimization("s", "free", "").into(),
        set_access("s", "ruled", r#"{"read": {}}"#).into(),
        delete("s", "doomed").into(),
        register_tools("s", "w", &["tool-a", "tool-b"]).into(),
        put_program("s", "p", "text").into(),
        put_program("", "p", "text").into(),
        put_program("s", "q", "text").into(),
        delete_program("s", "q").into(),
        delete_program("", "none").into(),
        commit("s", &[("committed", 1)]).into(),
        ImportSessionRequest {
            session_id: "copy".into(),
            export: Some(export),
            subject: String::new(),
            ..Default::default()
        }
        .into(),
    ]);
    let kinds: BTreeSet<&str> = changes
        .iter()
        .map(Change::name)
        .chain(["InitializeSession", "Heartbeat"])
        .collect();
    assert_eq!(kinds, Change::ALL.iter().copied().collect());

    // Other fields of this response show the current state. Only `created` must stay the same.
    let check_created = async |nodes: &[Calls]| {
        for node in nodes {
            let response = node
                .bridge
                .clone()
                .initialize_session(with_request_id(create("s"), "made"))
                .await;
            assert!(response.unwrap().into_inner().created, "node {}", node.node);
        }
    };
    check_created(&nodes[..1]).await;
    let mut answers = Vec::new();
    for (number, change) in changes.iter().enumerate() {
        answers.push(send(&nodes[0], number, change, "first").await);
    }
    let events = cluster.agree().await.position;
    send_again(&nodes, &changes, &answers, "at once").await;
    check_created(&nodes).await;
    let leader = cluster.leader().await;
    cluster.kill(&[leader]);
    cluster.leader().await;
    let remaining: Vec<_> = cluster
        .up()
        .into_iter()
        .map(|id| cluster.calls(id))
        .collect();
    send_again(&remaining, &changes, &answers, "without the leader").await;
    check_created(&remaining).await;
    cluster.restart(&[leader]).await;
    let all = cluster.ids();
    cluster.kill(&all);
    cluster.restart(&all).await;
    send_again(
        &cluster.all_calls(),
        &changes,
        &answers,
        "after a restart of all",
    )
    .await;
    check_created(&cluster.all_calls()).await;
    let is_change = |event: &Event| !matches!(event.payload, Payload::OutageEnded(_));
    let log = cluster.verify().await;
    let count = log.iter().filter(|event| is_change(event)).count();
    assert_eq!(count as u64, events, "no event is new");
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for event in log {
        if !event.cause.request_id.is_empty() {
            *counts.entry(event.cause.request_id.clone()).or_default() += 1;
        }
    }
    for (number, change) in changes.iter().enumerate() {
        let expected = match change {
            Change::ImportSession(_) => 2,
            Change::DeleteProgram(program) if program.session_id.is_empty() => 0,
            _ => 1,
        };
        assert_eq!(
            counts
                .get(&format!("request-{number}"))
                .copied()
                .unwrap_or(0),
            expected,
            "{change:?}"
        );
    }
    // Heartbeats are not remembered, but may have a request id.
    let heartbeat = HeartbeatRequest {
        session_id: "s".into(),
        ..Default::default()
    };
    for node in cluster.all_calls() {
        assert!(
            node.bridge
                .clone()
                .heartbeat(with_request_id(heartbeat.clone(), "beat"))
                .await
                .unwrap()
                .into_inner()
                .session_valid
        );
    }
}

/// Check that a request returns the same response again after other changes.
async fn check_repeated(before: &[Change], request: Change, after: &[Change]) {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let node = cluster.calls(1);
    node.bridge
        .clone()
        .initialize_session(create("s"))
        .await
        .unwrap();
    for value in 1..=2 {
        node.bridge
            .clone()
            .register_variable(register("s", "x", "integer", &value.to_string()))
            .await
            .unwrap();
    }
    for change in before {
        change.send(&node, &[]).await.unwrap();
    }
    let first = send(&node, 0, &request, "first").await;
    for change in after {
        change.send(&node, &[]).await.unwrap();
    }
    send_again(&[node], &[request], &[first], "later").await;
}

#[tokio::test]
async fn a_repeated_rollback_returns_the_same_after_another_write() {
    check_repeated(
        &[],
        roll_back("s", "x", 1).into(),
        &[set("s", "x", 7).into()],
    )
    .await;
}

#[tokio::test]
async fn a_repeated_rollback_returns_the_same_after_a_deletion() {
    check_repeated(
        &[],
        roll_back("s", "x", 1).into(),
        &[delete("s", "x").into()],
    )
    .await;
}

#[tokio::test]
async fn a_repeated_stop_of_an_optimization_returns_the_same_after_another_write() {
    check_repeated(
        &[start_optimization("s", "x", "opt").into()],
        stop_optimization("s", "x", "").into(),
        &[set("s", "x", 7).into()],
    )
    .await;
}
