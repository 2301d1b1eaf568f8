//! An import that was interrupted is never taken for a whole session.

use serde_json::json;
use snakepit_client::{Commit, Moment};
use snakepit_cluster_tests::calls::{commit, create, get};
use snakepit_cluster_tests::raw::assert_refused;
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_proto::session::{ImportSessionRequest, SessionExport};
use tonic::Code;

#[tokio::test]
async fn an_incomplete_session_accepts_only_its_import_or_a_new_one() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let (client, mut node) = (cluster.client(), cluster.calls(1));
    client.open_session("s", Default::default()).await.unwrap();
    client
        .commit(
            "s",
            Commit::default().set("a", &json!(1)).set("b", &json!(2)),
        )
        .await
        .unwrap();
    let export = client.export_session("s").await.unwrap().value;
    let part = |part: u32, import_id| ImportSessionRequest {
        session_id: "copy".into(),
        export: Some(SessionExport {
            format: 2,
            part,
            more: part == 0,
            variables: vec![export.variables[part as usize].clone()],
            ..export.clone()
        }),
        import_id,
        ..Default::default()
    };
    let first = node
        .sessions
        .import_session(part(0, 1))
        .await
        .unwrap()
        .into_inner()
        .import_id;
    let position = cluster.status(1).await.position;
    let (code, text) = (Code::FailedPrecondition, "not complete");
    assert_refused(node.bridge.get_variable(get("copy", "a")).await, code, text);
    assert_refused(
        node.bridge.initialize_session(create("copy")).await,
        code,
        text,
    );
    assert_refused(
        node.sessions.commit(commit("copy", &[("c", 3)])).await,
        code,
        text,
    );

    // The steps of a replaced import reach neither its successor nor the complete session.
    let second = node
        .sessions
        .import_session(part(0, 1))
        .await
        .unwrap()
        .into_inner()
        .import_id;
    assert_refused(
        node.sessions.import_session(part(1, first)).await,
        Code::AlreadyExists,
        "replaced",
    );
    node.sessions.import_session(part(1, second)).await.unwrap();
    assert_refused(
        node.sessions.import_session(part(1, first)).await,
        Code::AlreadyExists,
        "replaced",
    );
    assert_refused(
        node.sessions.import_session(part(0, 1)).await,
        Code::AlreadyExists,
        "exists",
    );
    let (copy, original) = (
        client.get_session("copy").await.unwrap(),
        client.get_session("s").await.unwrap(),
    );
    assert_eq!((copy.variables, copy.ttl_s), (2, original.ttl_s));
    let earlier = client
        .export_session_at("copy", Moment::Position(position))
        .await;
    assert!(earlier.unwrap_err().to_string().contains("not complete"));

    // Earlier clients send no id. They replace no import, and their parts join no other one.
    client.delete_session("copy").await.unwrap();
    let node = &mut node.sessions;
    node.import_session(part(0, 0)).await.unwrap();
    assert_refused(
        node.import_session(part(0, 0)).await,
        Code::AlreadyExists,
        "exists",
    );
    let id = node
        .import_session(part(0, 1))
        .await
        .unwrap()
        .into_inner()
        .import_id;
    assert_refused(
        node.import_session(part(1, 0)).await,
        Code::AlreadyExists,
        "replaced",
    );
    node.import_session(part(1, id)).await.unwrap();
    assert_refused(
        node.import_session(part(1, 0)).await,
        Code::AlreadyExists,
        "replaced",
    );
    client.delete_session("copy").await.unwrap();
    for number in [0, 1] {
        node.import_session(part(number, 0)).await.unwrap();
    }
    assert_eq!(client.get_session("copy").await.unwrap().variables, 2);
    let refused = client
        .import_session("a\u{1b}[2J", export.clone())
        .await
        .unwrap_err();
    assert!(
        refused.to_string().contains("control characters"),
        "{refused}"
    );
    cluster.verify().await;
}
