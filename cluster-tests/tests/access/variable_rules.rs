//! Access rules of variables, for each action and on each node.

use std::collections::BTreeMap;

use snakepit_cluster_tests::calls::{
    Calls, Change, add_dependency, create, delete, get, history, register, remove_dependency,
    roll_back, set, set_access, set_all, start_optimization, stop_optimization,
};
use snakepit_cluster_tests::raw::{assert_refused, with_metadata};
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_proto::bridge::*;
use snakepit_proto::headers::PRINCIPAL;
use snakepit_proto::session::ExportSessionRequest;
use tonic::Code;

const RULES: &str = r#"{"read": {"principals": ["alice", "read*"]}, "write": {"principals": ["alice", "writer"]}, "watch": {"principals": ["alice", "watch?"]}}"#;

/// Whether a caller may read, write and watch `x`.
async fn permissions(node: &Calls, principal: &str) -> (bool, bool, bool) {
    let metadata = [(PRINCIPAL, principal)];
    let mut bridge = node.bridge.clone();
    let is_allowed = |action: &str, codes: Vec<Code>| {
        let first = codes[0];
        assert!(
            codes.iter().all(|code| *code == first),
            "node {}, {principal}, {action}: {codes:?}",
            node.node
        );
        assert!(
            matches!(first, Code::Ok | Code::PermissionDenied),
            "node {}, {principal}, {action}: {first:?}",
            node.node
        );
        first == Code::Ok
    };
    fn code<T>(result: Result<T, tonic::Status>) -> Code {
        result.map_or_else(|status| status.code(), |_| Code::Ok)
    }
    let batch = BatchGetVariablesRequest {
        session_id: "s".into(),
        variable_identifiers: vec!["y".into(), "x".into()],
        ..Default::default()
    };
    let export = ExportSessionRequest {
        session_id: "s".into(),
        ..Default::default()
    };
    let reads = vec![
        code(
            bridge
                .get_variable(with_metadata(get("s", "x"), &metadata))
                .await,
        ),
        code(bridge.get_variables(with_metadata(batch, &metadata)).await),
        code(
            bridge
                .get_variable_history(with_metadata(history("s", "x", 1, 0), &metadata))
                .await,
        ),
        code(
            node.sessions
                .clone()
                .export_session(with_metadata(export, &metadata))
                .await,
        ),
    ];
    let read = is_allowed("read", reads);
    let list = ListVariablesRequest {
        session_id: "s".into(),
        ..Default::default()
    };
    let listed = bridge
        .list_variables(with_metadata(list, &metadata))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        listed.variables.iter().any(|variable| variable.name == "x"),
        read,
        "{principal}"
    );
    let session = bridge
        .initialize_session(with_metadata(create("s"), &metadata))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        session.initial_variables.contains_key("x"),
        read,
        "{principal}"
    );

    let writes: [Change; 10] = [
        set("s", "x", 1).into(),
        register("s", "x", "integer", "2").into(),
        roll_back("s", "x", 1).into(),
        add_dependency("s", "x", "y", "").into(),
        remove_dependency("s", "x", "y").into(),
        start_optimization("s", "x", "opt").into(),
        stop_optimization("s", "x", "").into(),
        set_access("s", "x", RULES).into(),
        set_access("s", "x", RULES).into(),
        delete("s", "x").into(),
    ];
    let mut codes = Vec::new();
    for change in writes {
        codes.push(code(change.send(node, &metadata).await));
    }
    let write = is_allowed("write", codes);
    if write {
        // The last change has deleted it.
        register_x(node).await;
    } else {
        let response = bridge
            .set_variables(with_metadata(
                set_all("s", &[("x", 9), ("y", 9)], false),
                &metadata,
            ))
            .await
            .unwrap()
            .into_inner();
        assert!(
            response.errors["x"].contains("may not write variable x"),
            "{response:?}"
        );
        assert!(response.new_versions.contains_key("y"), "{response:?}");
        let response = bridge
            .set_variables(with_metadata(
                set_all("s", &[("x", 9), ("y", 9)], true),
                &metadata,
            ))
            .await
            .unwrap()
            .into_inner();
        assert!(response.new_versions.is_empty(), "{response:?}");
    }
    let watch = WatchVariablesRequest {
        session_id: "s".into(),
        variable_identifiers: vec!["x".into()],
        ..Default::default()
    };
    let watch = is_allowed(
        "watch",
        vec![code(
            bridge
                .watch_variables(with_metadata(watch, &metadata))
                .await,
        )],
    );
    (read, write, watch)
}

async fn register_x(node: &Calls) {
    let mut bridge = node.bridge.clone();
    let x = RegisterVariableRequest {
        access_control_json: RULES.into(),
        ..register("s", "x", "integer", "0")
    };
    bridge.register_variable(x).await.unwrap();
}

#[tokio::test]
async fn each_action_follows_its_rule_on_each_node() {
    let cluster = Cluster::start(Spec::nodes(2)).await;
    let nodes = cluster.all_calls();
    nodes[0]
        .bridge
        .clone()
        .initialize_session(create("s"))
        .await
        .unwrap();
    nodes[0]
        .bridge
        .clone()
        .register_variable(register("s", "y", "integer", "0"))
        .await
        .unwrap();
    register_x(&nodes[0]).await;
    let allowed = BTreeMap::from([
        ("alice", (true, true, true)),
        ("reader", (true, false, false)),
        ("watch1", (false, false, true)),
        ("watch12", (false, false, false)),
        ("bob", (false, false, false)),
    ]);
    for node in &nodes {
        for (principal, allowed) in &allowed {
            assert_eq!(
                permissions(node, principal).await,
                *allowed,
                "node {}, {principal}",
                node.node
            );
        }
    }
    // Permission to write does not include permission to read.
    assert_eq!(permissions(&nodes[1], "writer").await, (false, true, false));
    for (rules, reason) in [
        ("[]", "not a JSON object"),
        ("{\"raed\": {}}", "raed"),
        ("{", "not a set of rules"),
    ] {
        let request = with_metadata(set_access("s", "x", rules), &[(PRINCIPAL, "alice")]);
        assert_refused(
            nodes[1].sessions.clone().set_access(request).await,
            Code::InvalidArgument,
            reason,
        );
    }
    // New rules apply on all nodes at once. Without rules, everybody has access.
    let request = with_metadata(
        set_access("s", "x", r#"{"write": {"principals": ["carol"]}}"#),
        &[(PRINCIPAL, "alice")],
    );
    nodes[0].sessions.clone().set_access(request).await.unwrap();
    for node in &nodes {
        let response = node
            .bridge
            .clone()
            .set_variable(with_metadata(set("s", "x", 1), &[(PRINCIPAL, "alice")]))
            .await;
        assert_refused(response, Code::PermissionDenied, "may not write variable x");
        node.bridge
            .clone()
            .get_variable(get("s", "x"))
            .await
            .unwrap();
    }
    let request = with_metadata(set_access("s", "x", ""), &[(PRINCIPAL, "carol")]);
    nodes[1].sessions.clone().set_access(request).await.unwrap();
    nodes[1]
        .bridge
        .clone()
        .set_variable(set("s", "x", 2))
        .await
        .unwrap();
    cluster.verify().await;
}
