//! The status, `doctor` and the metrics warn before a limit is reached or a disk is full.

use std::time::Duration;

use serde_json::{Value as Json, json};
use snakepit_client::{Commit, PutUserRequest, SessionQuery};
use snakepit_cluster_tests::command::fail;
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_storage::state_store::free_bytes;

/// The verdicts and findings of one check of `doctor`.
fn doctor(cluster: &Cluster, name: &str) -> Vec<String> {
    let (output, _) = cluster.run(&["doctor"]);
    let checks: Vec<Json> = serde_json::from_slice(&output.stdout).unwrap();
    let own = checks.iter().filter(|check| check["name"] == name);
    let text = |check: &Json, field: &str| check[field].as_str().unwrap().to_owned();
    own.map(|check| format!("{}: {}", text(check, "verdict"), text(check, "found")))
        .collect()
}

#[tokio::test]
async fn a_limit_is_reported_before_it_is_reached() {
    let spec = Spec::nodes(1)
        .workers(1)
        .set("limits.sessions_max", 5)
        .set("limits.jobs_per_session_max", 5)
        .set("limits.pools_max", 0);
    let mut cluster = Cluster::start(spec).await;
    for session in ["a", "b", "c"] {
        cluster.session(session).await;
    }
    assert_eq!(doctor(&cluster, "limits"), ["ok: no limit is near"]);

    cluster.session("d").await;
    let near = "the cluster is near a limit: 4 of 5 sessions";
    assert_eq!(doctor(&cluster, "limits"), [format!("warn: {near}")]);
    let (_, warnings) = cluster.succeed(&["cluster", "status"]);
    assert!(warnings.contains(near), "{warnings}");
    assert!(warnings.contains("limits.sessions_max"), "{warnings}");

    // Only the session with the most jobs counts. A node takes its first sample when it starts.
    for session in ["a", "a", "b", "b", "b"] {
        cluster.succeed(&[
            "job", "submit", "echo", "value=1", "--delay", "1h", "-s", session,
        ]);
    }
    cluster.node(1).stop();
    cluster.restart(&[1]).await;
    for (limit, ratio) in [("sessions", 0.8), ("jobs_per_session", 0.6), ("pools", 0.0)] {
        let metric = format!("snakepit_limit_used_ratio{{limit=\"{limit}\"}}");
        eventually(&metric, || async {
            let value = cluster.metric(1, &metric).await?;
            (value == ratio).then_some(()).ok_or(value.to_string())
        })
        .await;
    }
    let (nodes, _) = cluster.succeed(&["cluster", "status"]);
    let sessions = json!({"used": 4, "max": 5, "near": true});
    assert_eq!(nodes[0]["limits"]["sessions"], sessions);
    assert!(nodes[0]["disk_used_bytes"]["events"].as_u64().unwrap() > 0);

    // The remedy in the hint. It spares the sessions with jobs.
    fail(cluster.command(&["session", "rm", "a", "--idle", "1h"]), 2);
    for (idle, deleted) in [("1h", json!([])), ("1ms", json!(["c", "d"]))] {
        let (result, _) = cluster.succeed(&["session", "rm", "--matching", "*", "--idle", idle]);
        assert_eq!(result["deleted"], deleted);
    }
}

#[tokio::test]
async fn a_disk_is_reported_before_it_is_full() {
    let reserve = free_bytes(&std::env::temp_dir()) / 2;
    let cluster = Cluster::start(Spec::nodes(1).set("limits.disk_reserve_bytes", reserve)).await;
    cluster.session("s").await;
    let low = "the disk of node 1 is filling up";
    let found = doctor(&cluster, "disks");
    assert!(found[0].starts_with(&format!("warn: {low}")), "{found:?}");
    let (_, warnings) = cluster.succeed(&["cluster", "status"]);
    assert!(warnings.contains(low), "{warnings}");
    assert!(warnings.contains("audit.archive_dir"), "{warnings}");
}

#[tokio::test]
async fn a_full_node_refuses_to_archive_and_names_the_remedies() {
    // More than a quarter of the reserve is free, so the node runs, but less than half.
    let reserve = free_bytes(&std::env::temp_dir()) * 3;
    let cluster = Cluster::start(Spec::nodes(1).set("limits.disk_reserve_bytes", reserve)).await;
    let error = fail(cluster.command(&["session", "create", "s"]), 1);
    for words in ["audit.archive_dir", "half", "history stays"] {
        assert!(error.contains(words), "{error}");
    }
    // A change of users is accepted, and gives an event to archive.
    let user = PutUserRequest {
        name: "someone".into(),
        roles: vec!["admin".into()],
        token_hash: vec![1; 32].into(),
        ..Default::default()
    };
    cluster.client().put_user(user).await.unwrap();
    let error = fail(cluster.command(&["log", "archive", "--through", "1"]), 1);
    assert!(error.contains("too little disk space"), "{error}");
    assert!(error.contains("audit.archive_dir"), "{error}");
}

/// The row of a session with a long TTL does not record each write.
#[tokio::test]
async fn a_session_that_is_written_is_not_idle() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let client = cluster.client();
    for session in ["busy", "idle"] {
        cluster.session(session).await;
    }
    let idle_sessions = async |idle| {
        let query = SessionQuery {
            idle,
            ..Default::default()
        };
        let found = client.find_sessions(&query, 10, "").await.unwrap().value;
        found
            .items
            .into_iter()
            .map(|session| session.id)
            .collect::<Vec<_>>()
    };
    eventually("only the other session is idle", || async {
        client
            .commit("busy", Commit::default().set("x", &json!(1)))
            .await
            .unwrap();
        let found = idle_sessions(Duration::from_secs(1)).await;
        (found == ["idle"])
            .then_some(())
            .ok_or(format!("{found:?}"))
    })
    .await;
}
