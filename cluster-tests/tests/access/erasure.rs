//! Sealed sessions: their values are never stored in plain text, and nobody can read them after their subject was
//! erased.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::StreamExt as _;
use serde_json::json;
use snakepit_client::{
    CallRequest, Client, Moment, NewSession, PutProgram, Registration, Rollback, SetMany,
    WatchQuery,
};
use snakepit_cluster_tests::command::output_of;
use snakepit_cluster_tests::tools::{call, definition, in_pool, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, eventually};

const SEALED: &str = "sealed:ada-1";
/// A text that no file may contain. It is short and has no repetitions, so that compression does not change it.
pub(super) const SECRET: &str = "Zq7XvPl2";
/// A text that files must contain, to verify the search.
const PLAIN: &str = "Yw3KdRt9";

/// Run a command that knows only one node, and must succeed.
fn snakepit(cluster: &Cluster, arguments: &[&str]) {
    output_of(cluster.command_on(&cluster.up()[..1], arguments));
}

fn files(dir: &Path, paths: &mut Vec<PathBuf>) {
    let entries = match std::fs::read_dir(dir) {
        // A running node removes old snapshots.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return,
        entries => entries.unwrap(),
    };
    for entry in entries {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => files(&path, paths),
            false => paths.push(path),
        }
    }
}

/// The files in a folder that contain some bytes.
pub(super) fn files_with(dir: &Path, pattern: &[u8]) -> Vec<PathBuf> {
    assert!(dir.is_dir(), "{dir:?} is no folder");
    let mut paths = Vec::new();
    files(dir, &mut paths);
    let contains_pattern = |path: &PathBuf| {
        let bytes = std::fs::read(path).unwrap_or_default();
        bytes.windows(pattern.len()).any(|window| window == pattern)
    };
    paths.into_iter().filter(contains_pattern).collect()
}

/// The bytes of all events and rows of a node.
pub(super) async fn all_bytes(client: &Client) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut events = client.read_events(Default::default());
    while let Some(event) = events.next().await {
        bytes.extend_from_slice(&event.unwrap().event);
    }
    let mut rows = client.read_rows().await.unwrap();
    while let Some(row) = rows.next().await {
        bytes.extend_from_slice(&row.unwrap().value);
    }
    bytes
}

pub(super) fn contains(bytes: &[u8], text: &str) -> bool {
    bytes
        .windows(text.len())
        .any(|window| window == text.as_bytes())
}

pub(super) async fn open_session(cluster: &Cluster, id: &str, subject: &str) {
    let session = NewSession {
        subject: subject.into(),
        ..NewSession::default()
    };
    cluster.client().open_session(id, session).await.unwrap();
}

fn secret(number: u64) -> String {
    format!("{SECRET}-{number}")
}

async fn write_values(client: &Client, session: &str, text: &str) {
    let values = [
        ("s", "string", json!(format!("{text}-0"))),
        ("m", "map", json!({ "k": format!("{text}-0") })),
        ("l", "list", json!([format!("{text}-0")])),
        ("i", "integer", json!(7)),
    ];
    for (name, type_name, value) in values {
        let registration = Registration {
            name: name.into(),
            type_name: type_name.into(),
            value,
            ..Registration::default()
        };
        client
            .register_variable(session, registration)
            .await
            .unwrap();
    }
    for number in 1..150 {
        let value = json!(format!("{text}-{number}"));
        client
            .set_variable(session, "s", &value, None)
            .await
            .unwrap();
    }
    let many = SetMany {
        values: [
            ("s".to_owned(), json!(format!("{text}-150"))),
            ("m".to_owned(), json!({ "k": format!("{text}-150") })),
        ]
        .into(),
        atomic: true,
        ..SetMany::default()
    };
    client.set_variables(session, many).await.unwrap();
    let program = PutProgram {
        value: json!({ "code": text }),
        ..PutProgram::default()
    };
    client.put_program(session, "p", program).await.unwrap();
}

/// Check that all reads work as in any other session.
async fn check_readable(cluster: &Cluster, id: u64) {
    let client = cluster.client_of(id);
    let value = |name: &'static str| {
        let client = client.clone();
        async move { client.get_variable(SEALED, name).await.unwrap().value.value }
    };
    assert_eq!(value("s").await, json!(secret(150)));
    assert_eq!(value("m").await, json!({ "k": secret(150) }));
    assert_eq!(value("i").await, json!(7));
    let variables = client
        .list_variables(SEALED, "", 0, "")
        .await
        .unwrap()
        .value;
    assert_eq!(variables.items.len(), 4);
    let history = client
        .variable_history(SEALED, "s", 3, None)
        .await
        .unwrap()
        .value;
    assert_eq!(history.entries[1].value, json!(secret(149)));
    let program = client.get_program(SEALED, "p").await.unwrap().value;
    assert_eq!(program.value, json!({ "code": SECRET }));
    let copy = client.export_session(SEALED).await.unwrap().value;
    assert_eq!((copy.variables.len(), copy.subject.as_str()), (4, "ada"));
    client
        .export_session_at(SEALED, Moment::Position(100))
        .await
        .unwrap();
}

fn echo(value: &str, key: &str) -> CallRequest {
    let echo = call("echo", json!({ "value": value }));
    CallRequest {
        idempotency_key: key.into(),
        ..in_pool(in_session(echo, SEALED), "full")
    }
}

#[tokio::test]
async fn erasing_a_subject_makes_its_values_unreadable() {
    let spec = Spec::nodes(3)
        .set("raft.snapshot_entries", 100)
        .set("raft.log_entries_kept", 10);
    let mut cluster = Cluster::start(spec).await;
    let settings = json!({ "journal": "full" });
    cluster
        .put_pool("full", &definition("busy", 1, settings), &cluster.ids())
        .await;
    open_session(&cluster, SEALED, "ada").await;
    open_session(&cluster, "plain", "").await;
    let client = cluster.client();
    let mut watch = client.watch_variables(WatchQuery {
        session: SEALED.into(),
        after_position: 1,
        ..WatchQuery::default()
    });
    write_values(&client, SEALED, SECRET).await;
    write_values(&client, "plain", PLAIN).await;
    for id in cluster.ids() {
        check_readable(&cluster, id).await;
    }
    let first = watch.next().await.unwrap().unwrap();
    assert_eq!(first.variable.value, json!(secret(0)));

    // A call with the journal `full`, and a repeated one.
    for _ in 0..2 {
        let answer = run_tool(&client, echo(&secret(1_000), "once")).await;
        assert_eq!(answer.outcome.unwrap(), json!(secret(1_000)));
    }
    let other = client
        .call_tool(echo(&secret(1_001), "once"))
        .await
        .unwrap_err();
    assert_eq!(other.kind(), "invalid", "{other}");
    // A copy must also be sealed.
    let copy = client.export_session(SEALED).await.unwrap().value;
    client
        .import_session("sealed:ada-2", copy.clone())
        .await
        .unwrap();
    let refused = client.import_session("copy", copy).await.unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("would hold its values in plain text"),
        "{refused}"
    );
    let rollback = Rollback {
        target_version: 1,
        ..Rollback::default()
    };
    let rolled_back = client
        .rollback_variable("sealed:ada-2", "m", rollback)
        .await
        .unwrap()
        .value;
    assert_eq!(rolled_back.value, json!({ "k": secret(150) }));
    // The refusal of an invalid value does not write it to the log.
    let invalid = json!(format!("{SECRET}-unfit"));
    let refused = client
        .set_variable(SEALED, "i", &invalid, None)
        .await
        .unwrap_err();
    assert_eq!(refused.kind(), "invalid", "{refused}");

    // Write the values to all kinds of files: snapshots, segments and exports.
    snakepit(&cluster, &["log", "archive", "--through", "150"]);
    let dir = tempfile::tempdir().unwrap();
    let export = dir.path().join("events.jsonl");
    snakepit(
        &cluster,
        &["log", "export", "--out", export.to_str().unwrap()],
    );
    cluster.agree().await;
    for id in cluster.ids() {
        cluster.client_of(id).take_snapshot().await.unwrap();
    }

    let keys = cluster.node_ref(1).data().join("keys");
    let mut key_files = Vec::new();
    files(&keys, &mut key_files);
    assert_eq!(key_files.len(), 1, "{key_files:?}");
    let key = std::fs::read(&key_files[0]).unwrap();
    for id in cluster.ids() {
        let data = cluster.node_ref(id).data();
        eventually("a node has the key", || async {
            let paths = files_with(&data.join("keys"), &key);
            (paths.len() == 1).then_some(()).ok_or("no key")
        })
        .await;
        assert_eq!(files_with(&data, SECRET.as_bytes()), Vec::<PathBuf>::new());
        assert_ne!(files_with(&data, PLAIN.as_bytes()), Vec::<PathBuf>::new());
        let bytes = all_bytes(&cluster.client_of(id)).await;
        assert!(!contains(&bytes, SECRET), "node {id}");
        assert!(contains(&bytes, PLAIN), "node {id}");
    }
    assert!(files_with(dir.path(), SECRET.as_bytes()).is_empty());
    let before = client.checkpoint(0).await.unwrap();

    // One node is down while the key is destroyed.
    let stopped = cluster.follower().await;
    cluster.kill(&[stopped]);
    let client = cluster.client_from(cluster.leader().await, Default::default());
    let erased = client.erase_subject("ada").await.unwrap();
    assert!(erased.erased);
    assert_eq!(erased.pending_nodes, [stopped]);
    cluster.restart(&[stopped]).await;
    for id in cluster.ids() {
        let data = cluster.node_ref(id).data();
        eventually("the key is deleted", || async {
            let paths = files_with(&data, &key);
            paths
                .is_empty()
                .then_some(())
                .ok_or_else(|| format!("{paths:?}"))
        })
        .await;
        assert!(files_with(&data, SECRET.as_bytes()).is_empty());
        for session in [SEALED, "sealed:ada-2"] {
            let refused = cluster
                .client_of(id)
                .get_variable(session, "s")
                .await
                .unwrap_err();
            assert!(
                refused.to_string().contains("subject ada were erased"),
                "{refused}"
            );
        }
    }
    let client = cluster.client();
    assert!(!client.erase_subject("ada").await.unwrap().erased);
    for refused in [
        client
            .set_variable(SEALED, "i", &json!(1), None)
            .await
            .err(),
        client.export_session(SEALED).await.err(),
        client
            .export_session_at(SEALED, Moment::Position(100))
            .await
            .err(),
        client.variable_history(SEALED, "s", 1, None).await.err(),
        client.call_tool(echo("x", "new")).await.err(),
    ] {
        let refused = refused.unwrap();
        assert_eq!(refused.kind(), "refused", "{refused}");
    }
    // Sessions of the subject can still be deleted. Other sessions are not affected.
    client.delete_session(SEALED).await.unwrap();
    client
        .set_variable("plain", "i", &json!(8), None)
        .await
        .unwrap();
    open_session(&cluster, "sealed:bob", "bob").await;
    write_values(&client, "sealed:bob", SECRET).await;
    let subjects = client.list_subjects().await.unwrap();
    let names: Vec<_> = subjects
        .iter()
        .map(|subject| (subject.name.as_str(), subject.erased_ms > 0))
        .collect();
    assert_eq!(names, [("ada", true), ("bob", false)]);

    // All proofs are still valid.
    snakepit(&cluster, &["log", "verify"]);
    let checkpoint = client.checkpoint(before.size).await.unwrap();
    assert_eq!(checkpoint.root, before.root);
    client.prove_inclusion(3, 0).await.unwrap();
    cluster.verify().await;
}

#[tokio::test]
async fn only_sealed_sessions_have_subjects() {
    let cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let client = cluster.client();
    let refused = |id: &'static str, subject: &'static str| {
        let client = client.clone();
        async move {
            let session = NewSession {
                subject: subject.into(),
                ..NewSession::default()
            };
            client
                .open_session(id, session)
                .await
                .unwrap_err()
                .to_string()
        }
    };
    let message = refused("s", "ada").await;
    assert!(
        message.contains("must begin with sealed:; hint: use sealed:s"),
        "{message}"
    );
    let message = refused("sealed:s", "").await;
    assert!(
        message.contains("are reserved for sealed sessions; hint: name a subject"),
        "{message}"
    );
    assert!(client.list_subjects().await.unwrap().is_empty());
    let missing = client.erase_subject("nobody").await.unwrap_err();
    assert_eq!(missing.kind(), "not_found", "{missing}");
    // A key is used only if a majority of the nodes can store it.
    let mut cluster = cluster;
    let leader = cluster.leader().await;
    for id in cluster.others(leader) {
        cluster.kill(&[id]);
    }
    let session = NewSession {
        subject: "eve".into(),
        ..NewSession::default()
    };
    let client = cluster
        .client_of(leader)
        .with_timeout(Duration::from_secs(3));
    let error = client
        .open_session("sealed:eve", session)
        .await
        .unwrap_err();
    let kinds = ["unavailable", "unknown"];
    assert!(kinds.contains(&error.kind()), "{error}");
}
