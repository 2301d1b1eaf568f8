//! Users: their tokens work on all nodes, end everywhere, and appear nowhere.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use snakepit_client::Worker;
use snakepit_cluster_tests::command::output_of;
use snakepit_cluster_tests::raw::any;
use snakepit_cluster_tests::users::with_token;
use snakepit_cluster_tests::{Cluster, Spec, eventually, within};
use snakepit_machine::Payload;
use snakepit_proto::bridge::*;
use snakepit_proto::cluster::cluster_client::ClusterClient;
use snakepit_proto::cluster::{PutPoolRequest, StatusRequest};
use snakepit_proto::headers::CALL_TOKEN;
use snakepit_proto::worker::worker_service_client::WorkerServiceClient;
use snakepit_proto::worker::{FromWorker, Hello, from_worker};
use tokio_stream::StreamExt as _;
use tonic::{Code, Status, Streaming};

/// Nodes notice a removal within two seconds. A busy machine may need longer.
const REMOVED_WITHIN: Duration = Duration::from_secs(4);

/// Watch session `s` on a node.
async fn watch(cluster: &Cluster, id: u64, token: &str) -> Streaming<VariableUpdate> {
    let request = WatchVariablesRequest {
        session_id: "s".into(),
        ..Default::default()
    };
    let mut node = cluster.bridge(id).await;
    let response = node.watch_variables(with_token(request, token)).await;
    response.unwrap().into_inner()
}

async fn ping(cluster: &Cluster, id: u64, token: &str) -> Result<(), Status> {
    let request = with_token(PingRequest::default(), token);
    cluster.bridge(id).await.ping(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_inherits_the_lifetime_and_can_revoke_at_once() {
    let cluster = Cluster::start(Spec::nodes(1).encrypted()).await;
    let first = cluster.token("add shop --for never");
    let second = cluster.token("renew shop");
    for token in [&first, &second] {
        ping(&cluster, 1, token).await.unwrap();
    }
    let (renewed, _) = cluster.succeed(&["user", "renew", "shop", "--revoke-old"]);
    assert_eq!(renewed["expires_ms"], 0);
    for token in [&first, &second] {
        let status = ping(&cluster, 1, token).await.unwrap_err();
        assert_eq!(status.code(), Code::Unauthenticated);
    }

    let (added, _) = cluster.succeed(&["user", "add", "guest", "--for", "7d"]);
    let (renewed, _) = cluster.succeed(&["user", "renew", "guest"]);
    let [added, renewed] = [added, renewed].map(|user| user["expires_ms"].as_u64().unwrap());
    assert!((added..added + 3_600_000).contains(&renewed));
    let (_, notes) = cluster.succeed(&["user", "renew", "guest"]);
    assert!(notes.contains("also revoked"), "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_user_loses_all_requests_and_streams() {
    let cluster = Cluster::start(Spec::nodes(3).workers(1).encrypted()).await;
    let client = cluster.client();
    let created = client.create_session("s", None, BTreeMap::new()).await;
    created.unwrap();
    let (ann, bob) = (cluster.token("add ann"), cluster.token("add bob"));
    let mut watches = Vec::new();
    for id in cluster.ids() {
        watches.push(watch(&cluster, id, &ann).await);
    }
    let mut other_watch = watch(&cluster, 2, &bob).await;
    let mut node = cluster.bridge(3).await;
    let sleep = ExecuteToolRequest {
        tool_name: "sleep_ms".into(),
        parameters: [("ms".to_owned(), any("float", "30000"))].into(),
        ..Default::default()
    };
    let sleep = with_token(sleep, &ann);
    let call = tokio::spawn(async move { node.execute_tool(sleep).await });
    let is_one_busy = |workers: &[Worker]| workers.iter().any(|worker| worker.running > 0);
    cluster
        .workers_when(3, "default", "the call runs", is_one_busy)
        .await;

    // A new token ends neither the old one nor its streams.
    let renewed = cluster.token("renew ann");
    for (id, token) in [(1, &ann), (2, &renewed), (3, &renewed)] {
        ping(&cluster, id, token).await.unwrap();
    }
    assert!(!call.is_finished());
    output_of(cluster.command(&["user", "rm", "ann"]));
    let all_end = async {
        for watch in &mut watches {
            let status = watch.message().await.unwrap_err();
            assert_eq!(status.code(), Code::Unauthenticated, "{status:?}");
        }
        let status = call.await.unwrap().unwrap_err();
        assert_eq!(status.code(), Code::Unauthenticated, "{status:?}");
    };
    let ended = tokio::time::timeout(REMOVED_WITHIN, all_end).await;
    ended.expect("the watches and the call end");
    for id in cluster.ids() {
        let status = ping(&cluster, id, &renewed).await.unwrap_err();
        assert_eq!(status.code(), Code::Unauthenticated, "{status:?}");
    }

    // Others notice nothing.
    let registration = RegisterVariableRequest {
        session_id: "s".into(),
        name: "x".into(),
        r#type: "integer".into(),
        initial_value: Some(any("integer", "1")),
        ..Default::default()
    };
    let mut node = cluster.bridge(1).await;
    let registered = node.register_variable(with_token(registration, &bob)).await;
    registered.unwrap();
    let update = other_watch.message().await.unwrap().unwrap();
    assert_eq!(update.variable.unwrap().name, "x");
    let events = cluster.verify().await;
    let principal_of = |is_wanted: fn(&Payload) -> bool| {
        let event = events.iter().find(|event| is_wanted(&event.payload));
        event.unwrap().principal.clone()
    };
    let registered = principal_of(|payload| matches!(payload, Payload::VariableRegistered(_)));
    assert_eq!((&*registered.name, registered.verified), ("bob", true));
    let granted = principal_of(|payload| matches!(payload, Payload::UserPut(_)));
    assert!(
        granted.name.starts_with("node-key/") && granted.verified,
        "{granted:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_need_the_right_role() {
    let cluster = Cluster::start(Spec::nodes(1).encrypted()).await;
    let [auditor, client] = ["add prometheus --role auditor", "add ann"].map(|words| {
        let token = cluster.token(words);
        format!("Authorization: Bearer {token}\r\n")
    });
    let wrong = "Authorization: Bearer sp_ann_x\r\n";
    for (path, headers, status, text) in [
        ("/metrics", "", "200", "snakepit_events"),
        ("/metrics", auditor.as_str(), "200", "snakepit_events"),
        (
            "/metrics",
            client.as_str(),
            "403",
            "one of these roles: auditor",
        ),
        ("/metrics", wrong, "401", "ask an administrator"),
        ("/readyz", wrong, "200", "ok"),
    ] {
        let (code, response) = cluster.http_with(1, path, headers).await;
        assert_eq!(code, status, "{response}");
        assert!(response.contains(text), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_output_of_a_node_contains_a_token() {
    let spec = Spec::nodes(1).set("log.level", "\"debug\"").encrypted();
    let cluster = Cluster::start(spec).await;
    let token = cluster.token("add ann");
    let secret = token.strip_prefix("sp_ann_").unwrap().to_owned();
    ping(&cluster, 1, &token).await.unwrap();
    let mut operator = ClusterClient::new(cluster.channel(1).await);
    let request = with_token(PutPoolRequest::default(), &token);
    let denied = operator.put_pool(request).await.unwrap_err();
    assert_eq!(denied.code(), Code::PermissionDenied, "{denied:?}");
    let (users, _) = cluster.succeed(&["user", "ls"]);
    assert_eq!(users[0]["name"], json!("ann"));
    output_of(cluster.command(&["user", "rm", "ann"]));
    let ended = eventually("the token has ended", || async {
        match ping(&cluster, 1, &token).await {
            Ok(()) => Err("it still works"),
            Err(status) => Ok(status),
        }
    });
    let ended = ended.await;
    let export = cluster.node_ref(1).dir.join("events");
    output_of(cluster.command(&["log", "export", "--out", export.to_str().unwrap()]));
    let outputs = [
        ("errors", format!("{denied:?} {ended:?}")),
        ("users", users.to_string()),
        ("events", format!("{:?}", cluster.verify().await)),
        (
            "export",
            String::from_utf8_lossy(&std::fs::read(&export).unwrap()).into_owned(),
        ),
        ("metrics", cluster.http(1, "/metrics").await.1),
        ("log", cluster.node_ref(1).log()),
    ];
    for (name, output) in outputs {
        assert!(!output.is_empty(), "{name}");
        assert!(!output.contains(&secret), "{name}: {output}");
    }
}

/// The first message of a process that offers the tool `extra`.
fn hello() -> FromWorker {
    let tool = ToolSpec {
        name: "extra".into(),
        ..Default::default()
    };
    let hello = Hello {
        protocol: 1,
        worker_id: "outside-1".into(),
        tools: vec![tool],
        slots: 1,
        credits: 1,
        offer: "outside".into(),
        ..Default::default()
    };
    FromWorker {
        message: Some(from_worker::Message::Hello(hello)),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_worker_no_longer_offers_tools() {
    let cluster = Cluster::start(Spec::nodes(1).encrypted()).await;
    let client = cluster.client();
    let is_offered = async |expected: bool| {
        let tools = client.list_tools().await.unwrap().value;
        match tools.is_empty() != expected {
            true => Ok(()),
            false => Err(tools.len()),
        }
    };
    let token = cluster.token("add outside --role worker");
    // This process does not care that its responses have ended.
    let messages = tokio_stream::once(hello()).chain(tokio_stream::pending());
    let mut node = WorkerServiceClient::new(cluster.channel(1).await);
    let offer = node.connect(with_token(messages, &token)).await.unwrap();
    eventually("the tool is offered", || is_offered(true)).await;
    output_of(cluster.command(&["user", "rm", "outside"]));
    within(REMOVED_WITHIN, "the offer ends", || is_offered(false)).await;
    drop(offer);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_running_calls_give_rights_to_tools() {
    let cluster = Cluster::start(Spec::nodes(1).encrypted()).await;
    let token = cluster.token("add outside --role worker");
    let mut request = with_token(StatusRequest::default(), &token);
    let call_token = "1-2".parse().unwrap();
    request.metadata_mut().insert(CALL_TOKEN, call_token);
    let mut node = ClusterClient::new(cluster.channel(1).await);
    let refused = node.status(request).await.unwrap_err();
    assert!(refused.message().contains("has ended"), "{refused:?}");
}
