//! Clusters that begin with the data of another one: what comes back, and what does not.

use std::fs;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt as _;
use serde_json::{Value as Json, json};
use snakepit_client::{Client, NewSession, Registration, WatchQuery};
use snakepit_cluster_tests::calls::get;
use snakepit_cluster_tests::command::{run, snakepit, succeed, text};
use snakepit_cluster_tests::raw::assert_refused;
use snakepit_cluster_tests::{Cluster, Spec};
use tonic::Code;

/// Time to live of a session that expires while the cluster is down.
const SHORT: Duration = Duration::from_secs(10);

/// Restore a source into the data directory of the only node of a cluster.
fn restore(source: &Path, to: &Cluster, options: &[&str]) -> (Json, String) {
    let mut command = snakepit(&["restore", text(source), "-o", "json"]);
    command.args(options);
    succeed(command.arg("--config").arg(to.node_ref(1).settings()))
}

/// Create a session with the integer `x`.
async fn create(client: &Client, session: &str, new: NewSession) {
    client.open_session(session, new).await.unwrap();
    let x = Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(1),
        ..Registration::default()
    };
    client.register_variable(session, x).await.unwrap();
}

/// The value of `x`, or the error as text.
async fn read(cluster: &Cluster, session: &str) -> Result<Json, String> {
    let variable = cluster.client().get_variable(session, "x").await;
    let variable = variable.map_err(|error| error.to_string())?;
    Ok(variable.value.value)
}

#[tokio::test(flavor = "multi_thread")]
async fn erased_subjects_stay_erased_and_expired_sessions_live_again() {
    let mut old = Cluster::start(Spec::nodes(1)).await;
    let client = old.client();
    for subject in ["ada", "bo"] {
        let new = NewSession {
            subject: subject.into(),
            ..NewSession::default()
        };
        create(&client, &format!("sealed:{subject}"), new).await;
    }
    let new = NewSession {
        ttl: Some(SHORT),
        ..NewSession::default()
    };
    create(&client, "short", new).await;
    let before = client.digest(0).await.unwrap().position.to_string();
    client.erase_subject("ada").await.unwrap();

    let dir = tempfile::tempdir().unwrap();
    let (backup, keys) = (dir.path().join("backup"), dir.path().join("keys"));
    let mut command = old.command_on(&[1], &["backup", text(&backup), "--keys", text(&keys)]);
    succeed(command.arg("--config").arg(old.node_ref(1).settings()));
    old.kill(&[1]);
    tokio::time::sleep(SHORT).await;

    let keys = ["--keys", keys.to_str().unwrap()];
    let data = old.node_ref(1).data();
    let restores: [(&Path, &[&str], bool); 3] = [
        (&backup, &keys, true),
        (&backup, &[], false),
        // The erasure came after this moment.
        (&data, &["--at", &before], true),
    ];
    for (source, options, has_keys) in restores {
        let mut copy = Cluster::prepare(Spec::nodes(1));
        let mut command = snakepit(&["restore", text(source), "-o", "json"]);
        command.args(options).arg("--config");
        let (output, warnings) = run(command.arg(copy.node_ref(1).settings()));
        assert_eq!(
            output.status.code(),
            Some(i32::from(!has_keys)),
            "{warnings}"
        );
        let restored: Json = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(restored["sessions"], json!(3));
        assert_eq!(
            warnings.contains("keys are missing"),
            !has_keys,
            "{warnings}"
        );
        copy.restart(&[1]).await;
        assert_eq!(read(&copy, "short").await, Ok(json!(1)));
        let erased = read(&copy, "sealed:ada").await.unwrap_err();
        assert!(erased.contains("subject ada were erased"), "{erased}");
        if has_keys {
            assert_eq!(read(&copy, "sealed:bo").await, Ok(json!(1)));
        } else {
            // A `Client` would retry until its timeout.
            let sealed = copy
                .calls(1)
                .bridge
                .get_variable(get("sealed:bo", "x"))
                .await;
            assert_refused(sealed, Code::Unavailable, "has the key of subject bo");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_watches_that_have_seen_undone_changes_end() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    let client = cluster.client();
    let mut watches = Vec::new();
    for session in ["undone", "unchanged"] {
        create(&client, session, NewSession::default()).await;
        let query = WatchQuery {
            session: session.into(),
            initial: true,
            ..WatchQuery::default()
        };
        let mut watch = client.watch_variables(query);
        assert_eq!(watch.next().await.unwrap().unwrap().kind, "initial_value");
        watches.push(watch);
    }
    let before = client.digest(0).await.unwrap().position.to_string();
    let set = async |session: &str, value: i64| {
        let set = client.set_variable(session, "x", &json!(value), None).await;
        set.unwrap();
    };
    set("undone", 2).await;
    let seen = watches[0].next().await.unwrap().unwrap();
    assert_eq!(seen.variable.value, json!(2));

    cluster.kill(&[1]);
    let old = cluster.node_ref(1).dir.join("old");
    fs::rename(cluster.node_ref(1).data(), &old).unwrap();
    restore(&old, &cluster, &["--at", &before]);
    cluster.restart(&[1]).await;
    assert_eq!(read(&cluster, "undone").await, Ok(json!(1)));
    let error = watches[0].next().await.unwrap().unwrap_err();
    assert!(error.to_string().contains("restored"), "{error}");
    set("unchanged", 3).await;
    let next = watches[1].next().await.unwrap().unwrap();
    assert_eq!(next.variable.value, json!(3));
}
