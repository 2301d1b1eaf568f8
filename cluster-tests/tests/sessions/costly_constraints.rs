//! Constraints that are costly to check, or to report. They neither stop nor block a cluster.

use std::collections::HashMap;

use serde_json::json;
use snakepit_cluster_tests::{Cluster, Spec, raw};
use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient;
use snakepit_proto::bridge::*;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

const SESSION: &str = "s";

async fn register(
    bridge: &mut BridgeServiceClient<Channel>,
    name: &str,
    type_name: &str,
    value: serde_json::Value,
    constraints: serde_json::Value,
) -> Result<Response<RegisterVariableResponse>, Status> {
    let request = RegisterVariableRequest {
        session_id: SESSION.into(),
        name: name.into(),
        r#type: type_name.into(),
        initial_value: Some(raw::any(type_name, value.to_string())),
        constraints_json: constraints.to_string(),
        ..RegisterVariableRequest::default()
    };
    bridge.register_variable(request).await
}

async fn cluster(spec: Spec) -> (Cluster, BridgeServiceClient<Channel>) {
    let cluster = Cluster::start(spec).await;
    let mut bridge = cluster.bridge(1).await;
    let request = InitializeSessionRequest {
        session_id: SESSION.into(),
        ..InitializeSessionRequest::default()
    };
    bridge.initialize_session(request).await.unwrap();
    (cluster, bridge)
}

/// If each refusal quoted all choices of its variable, a request of 57 kB would create an entry that no node can apply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundreds_of_refusals_are_small() {
    const VARIABLES: usize = 300;
    let (mut cluster, mut bridge) = cluster(Spec::nodes(1)).await;
    let choices = json!({"choices": ["a", "b".repeat(32_000)]});
    for number in 0..VARIABLES {
        let name = format!("v{number}");
        let registered = register(&mut bridge, &name, "choice", json!("a"), choices.clone());
        registered.await.unwrap();
    }
    let registered = register(&mut bridge, "good", "integer", json!(1), json!({})).await;
    registered.unwrap();
    let batch = || {
        let invalid =
            (0..VARIABLES).map(|number| (format!("v{number}"), raw::any("choice", "\"c\"")));
        let valid = ("good".to_owned(), raw::integer(2));
        let request = BatchSetVariablesRequest {
            session_id: SESSION.into(),
            updates: invalid
                .chain([valid])
                .collect::<HashMap<_, _>>()
                .into_iter()
                .collect(),
            ..BatchSetVariablesRequest::default()
        };
        raw::with_request_id(request, "batch")
    };
    // The request concerns more rows than the limit allows.
    let refused = bridge.set_variables(batch()).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(
        refused.message().contains("exceed change_bytes_max"),
        "{refused}"
    );

    // A smaller batch applies the valid updates. The repeated request gets the same response.
    let smaller_batch = || {
        let mut request = batch();
        let is_kept = |name: &String| name == "good" || name.len() <= 3;
        request.get_mut().updates.retain(|name, _| is_kept(name));
        request
    };
    let first = bridge
        .set_variables(smaller_batch())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(first.new_versions["good"], 2);
    assert_eq!(first.errors.len(), 100);
    assert!(
        first.errors["v7"].starts_with("variable v7: must be one of: a, b"),
        "{first:?}"
    );
    assert!(first.errors["v7"].len() <= 1_024);
    let repeated = bridge
        .set_variables(smaller_batch())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(repeated.new_versions, first.new_versions);
    assert_eq!(repeated.error_kinds, first.error_kinds);

    let ids = cluster.up();
    cluster.kill(&ids);
    cluster.restart(&ids).await;
    cluster.verify().await;
}

/// A pattern can take minutes, so nodes must not match it while they apply an entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_patterns_do_not_block_other_requests() {
    // The patterns take longer. If they blocked other requests, these would reach the limit too.
    let spec = Spec::nodes(1).set("limits.request_timeout_ms", 5_000);
    let (cluster, mut bridge) = cluster(spec).await;
    let constraints = json!({"pattern": "[ab]*a[ab]{9000}c"});
    let long = register(
        &mut bridge,
        "long",
        "string",
        json!("ab".repeat(200_000)),
        constraints.clone(),
    );
    let refused = long.await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    assert!(
        refused
            .message()
            .contains("text with a pattern may have 16384"),
        "{refused}"
    );

    let mut slow = Vec::new();
    for number in 0..4 {
        let (mut bridge, constraints) = (cluster.bridge(1).await, constraints.clone());
        slow.push(tokio::spawn(async move {
            let text = json!("ab".repeat(8_000));
            register(
                &mut bridge,
                &format!("slow{number}"),
                "string",
                text,
                constraints,
            )
            .await
        }));
    }
    for number in 0..50 {
        let name = format!("quick{number}");
        let registered = register(
            &mut bridge,
            &name,
            "integer",
            json!(number),
            json!({"min": 0}),
        );
        registered.await.unwrap();
    }
    for slow in slow {
        let refused = slow.await.unwrap().unwrap_err();
        assert!(
            matches!(
                refused.code(),
                Code::InvalidArgument | Code::DeadlineExceeded
            ),
            "{refused}"
        );
    }
}

/// Parsing and printing a large integer takes quadratic time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_digits_is_limited() {
    let (_cluster, mut bridge) = cluster(Spec::nodes(1)).await;
    let request = |digits: usize| RegisterVariableRequest {
        session_id: SESSION.into(),
        name: "n".into(),
        r#type: "integer".into(),
        initial_value: Some(raw::any("integer", "7".repeat(digits))),
        constraints_json: r#"{"max": 5}"#.into(),
        ..RegisterVariableRequest::default()
    };
    for (digits, text) in [(4_000, "above maximum 5"), (1_000_000, "the limit is 5000")] {
        let refused = bridge.register_variable(request(digits)).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(text), "{refused}");
    }
}
