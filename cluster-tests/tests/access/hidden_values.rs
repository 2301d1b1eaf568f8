//! No way leads to a value that the caller may not read, or to the answer of another caller.

use futures_util::StreamExt as _;
use serde_json::json;
use snakepit_client::{Commit, ListChange};
use snakepit_cluster_tests::calls::{
    Calls, clean_up, commit, create, delete, get, put_program, register, roll_back, set,
    set_access, stop_optimization,
};
use snakepit_cluster_tests::raw::{any, assert_refused, integer, with_metadata};
use snakepit_cluster_tests::users::with_token;
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient;
use snakepit_proto::bridge::{ExecuteToolRequest, ToolSpec, WatchVariablesRequest};
use snakepit_proto::headers::{CALL_TOKEN, PRINCIPAL, REQUEST_ID};
use snakepit_proto::session::sessions_client::SessionsClient;
use snakepit_proto::session::{
    self, Change, CommitRequest, ExportSessionRequest, ReadListRequest, ViewSessionRequest, change,
};
use snakepit_proto::worker::worker_service_client::WorkerServiceClient;
use snakepit_proto::worker::{self, FromWorker, Hello, from_worker, to_worker};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request};

const ONLY_ANN_READS: &str = r#"{"read": {"principals": ["ann"]}}"#;

fn by<T>(principal: &str, message: T) -> Request<T> {
    with_metadata(message, &[(PRINCIPAL, principal)])
}

fn with_id<T>(principal: &str, id: &str, message: T) -> Request<T> {
    with_metadata(message, &[(PRINCIPAL, principal), (REQUEST_ID, id)])
}

fn one_change(name: &str, change: change::Change) -> CommitRequest {
    let change = Change {
        name: name.into(),
        change: Some(change),
        ..Change::default()
    };
    CommitRequest {
        changes: vec![change],
        ..commit("s", &[])
    }
}

#[tokio::test]
async fn responses_to_writes_lack_values_that_the_caller_may_not_read() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let Calls {
        mut bridge,
        mut sessions,
        ..
    } = cluster.calls(1);
    bridge.initialize_session(create("s")).await.unwrap();
    bridge
        .register_variable(register("s", "n", "integer", "7"))
        .await
        .unwrap();
    sessions
        .set_access(set_access("s", "n", ONLY_ANN_READS))
        .await
        .unwrap();
    for (caller, expected) in [("bob", None), ("ann", Some(integer(7)))] {
        let add = one_change("n", change::Change::Add(integer(0)));
        let added = sessions.commit(by(caller, add)).await.unwrap().into_inner();
        assert_eq!(added.changed["n"].sum, expected);
        let rolled_back = bridge
            .rollback_variable(by(caller, roll_back("s", "n", 1)))
            .await;
        assert_eq!(
            rolled_back.unwrap().into_inner().variable.unwrap().value,
            expected
        );
        let stopped = bridge
            .stop_optimization(by(caller, stop_optimization("s", "n", "")))
            .await;
        assert_eq!(stopped.unwrap().into_inner().final_value, expected);
    }
}

#[tokio::test]
async fn the_last_rules_protect_earlier_values() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let (client, mut node) = (cluster.client(), cluster.calls(1));
    for (session, deletes, closes, returns) in [
        ("a", true, false, false),
        ("b", false, true, false),
        ("c", false, true, true),
        ("d", true, true, false),
        ("e", true, false, true),
    ] {
        node.bridge
            .initialize_session(create(session))
            .await
            .unwrap();
        let secret = ListChange {
            items: vec![json!("secret")],
            ..ListChange::default()
        };
        client
            .commit(session, Commit::default().change_list("l", secret))
            .await
            .unwrap();
        let view = ViewSessionRequest {
            session_id: session.into(),
            ..Default::default()
        };
        let position = client.view_session(view.clone()).await.unwrap().position;
        node.sessions
            .set_access(set_access(session, "l", ONLY_ANN_READS))
            .await
            .unwrap();
        if deletes {
            node.bridge
                .delete_variable(delete(session, "l"))
                .await
                .unwrap();
        }
        if closes {
            node.bridge
                .cleanup_session(by("bob", clean_up(session, false)))
                .await
                .unwrap();
        }
        if returns {
            node.bridge
                .initialize_session(create(session))
                .await
                .unwrap();
            client
                .commit(session, Commit::default().set("l", &json!(0)))
                .await
                .unwrap();
        }
        for (caller, may_read) in [("bob", false), ("ann", true)] {
            let mut outputs = Vec::new();
            let view = ViewSessionRequest {
                at_position: position,
                ..view.clone()
            };
            outputs.push(
                node.sessions
                    .view_session(by(caller, view))
                    .await
                    .unwrap()
                    .into_inner()
                    .variables[0]
                    .value_json
                    .clone(),
            );
            let export = ExportSessionRequest {
                session_id: session.into(),
                at_position: position,
                at_ms: 0,
            };
            let export = node.sessions.export_session(by(caller, export)).await;
            let value = export
                .ok()
                .and_then(|export| export.into_inner().variables.remove(0).value);
            outputs.push(String::from_utf8(value.unwrap_or_default().value).unwrap());
            if !closes || returns {
                let part = ReadListRequest {
                    session_id: session.into(),
                    variable_identifier: "l".into(),
                    newest_first: true,
                    at_position: position,
                    ..Default::default()
                };
                let part = node.sessions.read_list(by(caller, part)).await;
                let item = part.ok().map(|part| part.into_inner().items.remove(0));
                outputs.push(String::from_utf8(item.unwrap_or_default().value).unwrap());

                client
                    .commit(session, Commit::default().set("later", &json!(1)))
                    .await
                    .unwrap();
                let watch = WatchVariablesRequest {
                    session_id: session.into(),
                    after_position: position - 1,
                    ..Default::default()
                };
                let mut updates = node
                    .bridge
                    .watch_variables(by(caller, watch))
                    .await
                    .unwrap()
                    .into_inner();
                let value = updates
                    .message()
                    .await
                    .ok()
                    .flatten()
                    .and_then(|update| update.variable?.value);
                outputs.push(String::from_utf8(value.unwrap_or_default().value).unwrap());
            }
            assert!(
                outputs
                    .iter()
                    .all(|output| output.contains("secret") == may_read),
                "{session}, {caller}: {outputs:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_request_id_belongs_to_one_principal() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    let (client, mut nodes) = (cluster.client(), cluster.all_calls());
    nodes[0]
        .bridge
        .initialize_session(create("s"))
        .await
        .unwrap();
    client
        .commit(
            "s",
            Commit::default()
                .set("codes", &json!([1, 2]))
                .set("n", &json!(0)),
        )
        .await
        .unwrap();
    let pop = session::ListChange {
        remove_last: 1,
        return_removed: true,
        ..Default::default()
    };
    let pop = one_change("codes", change::Change::List(pop));
    for node in &mut nodes {
        let popped = node
            .sessions
            .commit(with_id("ann", "pop", pop.clone()))
            .await
            .unwrap()
            .into_inner();
        assert_eq!(popped.changed["codes"].removed, [integer(2)]);
        let taken = node
            .sessions
            .commit(with_id("bob", "pop", commit("s", &[])))
            .await;
        assert!(taken.unwrap().into_inner().changed.is_empty());
    }

    // Each caller's write takes effect once, on whichever node it is repeated.
    for node in &mut nodes {
        for (caller, version) in [("ann", 2), ("bob", 3), ("eve", 4)] {
            let set = node
                .bridge
                .set_variable(with_id(caller, "1", set("s", "n", version.into())))
                .await;
            assert_eq!(set.unwrap().into_inner().new_version, version);
        }
    }
    for node in &mut nodes {
        for (caller, version) in [("ann", 5), ("bob", 6)] {
            let rolled_back = node
                .bridge
                .rollback_variable(with_id(caller, "2", roll_back("s", "n", 3)))
                .await;
            assert_eq!(
                rolled_back.unwrap().into_inner().variable.unwrap().version,
                version
            );
        }
    }
    let variable = nodes[0]
        .bridge
        .get_variable(get("s", "n"))
        .await
        .unwrap()
        .into_inner()
        .variable
        .unwrap();
    assert_eq!((variable.version, variable.value), (6, Some(integer(3))));
    for (caller, created) in [("ann", true), ("bob", false), ("ann", true)] {
        let opened = nodes[1]
            .bridge
            .initialize_session(with_id(caller, "3", create("t")))
            .await;
        assert_eq!(opened.unwrap().into_inner().created, created);
    }

    // A large request is not kept for a second attempt.
    let large = register(
        "s",
        "text",
        "string",
        &json!("x".repeat(100_000)).to_string(),
    );
    assert_refused(
        nodes[2]
            .bridge
            .register_variable(with_id("zoe", "1", large))
            .await,
        Code::InvalidArgument,
        "another principal",
    );
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tool_has_the_rights_of_its_caller_until_its_call_ends() {
    let cluster = Cluster::start(Spec::nodes(1).encrypted()).await;
    let client = cluster.client();
    client
        .open_session("a/1", Default::default())
        .await
        .unwrap();
    let worker_token = cluster.token("add outside --role worker");
    let send = |message| FromWorker {
        message: Some(message),
    };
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
    let (outgoing, messages) = tokio::sync::mpsc::channel(1);
    outgoing
        .send(send(from_worker::Message::Hello(hello)))
        .await
        .unwrap();
    let channel = cluster.channel(1).await;
    let offer = with_token(ReceiverStream::new(messages), &worker_token);
    let mut incoming = WorkerServiceClient::new(channel.clone())
        .connect(offer)
        .await
        .unwrap()
        .into_inner();
    eventually("the tool is offered", || async {
        client.list_tools().await.unwrap().value.pop().ok_or("none")
    })
    .await;

    for (words, may_change) in [("add ann --sessions a/*", false), ("add bob", true)] {
        let call = ExecuteToolRequest {
            session_id: "a/1".into(),
            tool_name: "extra".into(),
            ..Default::default()
        };
        let (call, mut bridge) = (
            with_token(call, &cluster.token(words)),
            BridgeServiceClient::new(channel.clone()),
        );
        let caller = tokio::spawn(async move { bridge.execute_tool(call).await });
        let call = loop {
            if let Some(to_worker::Message::Calls(mut calls)) =
                incoming.message().await.unwrap().unwrap().message
            {
                break calls.calls.remove(0);
            }
        };
        let bearer = format!("Bearer {worker_token}");
        let of_tool = [
            ("authorization", bearer.as_str()),
            (CALL_TOKEN, call.call_token.as_str()),
        ];
        let put = with_metadata(put_program("", "p", "text"), &of_tool);
        let put = SessionsClient::new(channel.clone()).put_program(put).await;
        assert_eq!(
            put.map_err(|status| status.code()).err(),
            (!may_change).then_some(Code::PermissionDenied)
        );

        let watch = with_metadata(
            WatchVariablesRequest {
                session_id: "a/1".into(),
                ..Default::default()
            },
            &of_tool,
        );
        let mut updates = BridgeServiceClient::new(channel.clone())
            .watch_variables(watch)
            .await
            .unwrap()
            .into_inner();
        let write = async || {
            client
                .commit("a/1", Commit::default().add("n", &json!(1)))
                .await
                .unwrap()
        };
        write().await;
        updates.next().await.unwrap().unwrap();
        let result = worker::Result {
            sequence: call.sequence,
            success: true,
            value: Some(any("integer", "1")),
            ..Default::default()
        };
        let results = worker::Results {
            results: vec![result],
            ..Default::default()
        };
        outgoing
            .send(send(from_worker::Message::Results(results)))
            .await
            .unwrap();
        caller.await.unwrap().unwrap();
        write().await;
        let ended = updates.next().await.unwrap().unwrap_err();
        assert!(ended.message().contains("has ended"), "{ended:?}");
    }
}
