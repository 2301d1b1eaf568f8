//! Nodes drop the events that a folder has, and read them from there.

mod bases;

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use snakepit_client::{ClientOptions, Registration};
use snakepit_cluster_tests::command::{fail, output_of, text};
use snakepit_cluster_tests::settings::quoted;
use snakepit_cluster_tests::{Cluster, Spec, eventually};

use super::continuous::findings;

/// Write a variable again and again, with values that cannot be compressed much.
pub(super) async fn write(cluster: &Cluster, session: &str, count: u64) {
    let client = &cluster.client();
    let created = client.create_session(session, None, BTreeMap::new());
    created.await.unwrap();
    let registration = Registration {
        name: "x".into(),
        type_name: "string".into(),
        value: json!(""),
        ..Registration::default()
    };
    let registered = client.register_variable(session, registration);
    registered.await.unwrap();
    let write = |_| async move {
        let value: String = (0..3_000).map(|_| rand::random_range('a'..='z')).collect();
        let value = json!(value);
        client
            .set_variable(session, "x", &value, None)
            .await
            .unwrap();
    };
    stream::iter(0..count).for_each_concurrent(4, write).await;
}

pub(super) async fn wait_until_dropped(cluster: &Cluster, position: u64) {
    eventually("all nodes have dropped the events", || async {
        for status in cluster.statuses().await? {
            if status.dropped_position < position || !status.dropping_problem.is_empty() {
                return Err(format!("{status:?}"));
            }
        }
        Ok(())
    })
    .await;
}

pub(super) async fn wait_for_problem(cluster: &Cluster, id: u64, problem: &str) {
    eventually("the problem is reported", || async {
        let reported = cluster.try_status(id).await?.dropping_problem;
        reported.contains(problem).then_some(()).ok_or(reported)
    })
    .await;
}

/// What one node says about the past of the session `old`.
pub(super) fn past(cluster: &Cluster, id: u64) -> [String; 2] {
    let blame = ["var", "blame", "x", "--session", "old"];
    let replay = ["log", "replay", "--to", "20"];
    [&blame[..], &replay].map(|words| output_of(cluster.command_on(&[id], words)).0)
}

pub(super) fn spec(nodes: u64, folder: &std::path::Path) -> Spec {
    Spec::nodes(nodes)
        .set("archive.url", quoted(text(folder)))
        .set("archive.interval_s", 1)
        .set("archive.local_bytes_max", 200_000)
        .set("raft.log_entries_kept", 0)
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_events_stay_readable_through_restarts_joins_and_backups() {
    let (folder, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut cluster = Cluster::start(spec(3, folder.path())).await;
    // These are too few to be dropped, which would make `log archive` fail.
    write(&cluster, "old", 20).await;
    let (before, end) = (past(&cluster, 1), cluster.agree().await.position);
    cluster.succeed(&["log", "archive", "--through", "20"]);
    write(&cluster, "new", 200).await;
    wait_until_dropped(&cluster, end).await;
    let all = cluster.ids();
    cluster.kill(&all);
    cluster.restart(&all).await;
    let new = cluster.add();
    cluster.node(new).start();
    let mut member = cluster.status(new).await.own.unwrap();
    member.voter = true;
    let client = cluster.client();
    client.change_nodes(vec![member], Vec::new()).await.unwrap();
    eventually("the new node votes", || async {
        let members = cluster.try_status(new).await?.members;
        let voters = members.iter().filter(|member| member.voter).count();
        (voters == 4).then_some(()).ok_or(voters.to_string())
    })
    .await;
    wait_until_dropped(&cluster, end).await;
    for id in cluster.ids() {
        assert_eq!(past(&cluster, id), before, "node {id}");
        let (_, segments) = cluster.client_of(id).segments().await.unwrap();
        assert_eq!(segments[0].standing, "dropped");
    }
    cluster.client().prove_inclusion(7, 0).await.unwrap();
    cluster.succeed(&["backup", text(copy.path())]);
    cluster.succeed(&["log", "verify", "--dir", text(copy.path())]);
    cluster.node(1).stop();
    cluster.succeed(&["log", "verify", "--dir", text(&cluster.node_ref(1).data())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_that_lacks_dropped_events_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let [folder, away, other] = ["share", "away", "other"].map(|name| dir.path().join(name));
    fs::create_dir(&folder).unwrap();
    let mut cluster = Cluster::start(spec(1, &folder)).await;
    write(&cluster, "old", 30).await;
    let (before, end) = (past(&cluster, 1), cluster.agree().await.position);
    write(&cluster, "new", 200).await;
    wait_until_dropped(&cluster, end).await;

    cluster.node(1).stop();
    fs::rename(&folder, &away).unwrap();
    cluster.restart(&[1]).await;
    wait_for_problem(&cluster, 1, "lacks dropped events").await;
    assert!(findings(&cluster, "archive").contains("has stopped dropping events"));
    // Clients retry until their timeout.
    let options = ClientOptions {
        timeout: Duration::from_secs(1),
        ..ClientOptions::default()
    };
    let client = cluster.client_from(1, options);
    eventually("the error names the archive", || async {
        let error = client.prove_inclusion(7, 0).await.unwrap_err().to_string();
        let is_named = error.contains(&format!("only in the archive {}", text(&folder)));
        is_named.then_some(()).ok_or(error)
    })
    .await;
    cluster.succeed(&["var", "set", "x", "still", "-s", "old"]);
    cluster.succeed(&["var", "get", "x", "-s", "old"]);
    let copy = dir.path().join("copy");
    let refusal = fail(cluster.command(&["backup", text(&copy)]), 3);
    assert!(
        refusal.contains("only in the archive") && !refusal.contains("lost"),
        "{refusal}"
    );
    // Only a folder that is there shows that its files are gone.
    fs::create_dir(&folder).unwrap();
    let (_, notes) = cluster.succeed(&["backup", text(&copy)]);
    assert!(notes.contains("has lost events"), "{notes}");
    cluster.node(1).stop();
    fs::remove_dir_all(&folder).unwrap();
    fs::rename(&away, &folder).unwrap();
    cluster.restart(&[1]).await;
    wait_until_dropped(&cluster, end).await;
    assert_eq!(past(&cluster, 1)[1], before[1]);

    let settings = fs::read_to_string(cluster.node_ref(1).settings()).unwrap();
    let mut without: Vec<_> = settings.lines().collect();
    without.retain(|line| !line.contains(text(&folder)) && !line.contains("local_bytes_max"));
    let changed = settings.replace(text(&folder), text(&other));
    for (settings, problem) in [
        (without.join("\n"), "is not set"),
        (changed, "lacks dropped"),
    ] {
        cluster.node(1).stop();
        cluster.node_ref(1).write_settings(&settings);
        cluster.restart(&[1]).await;
        wait_for_problem(&cluster, 1, problem).await;
        assert!(cluster.node_ref(1).log().contains(problem));
    }
    // The leader fills the new archive from the old one.
    fs::create_dir(&other).unwrap();
    wait_until_dropped(&cluster, end).await;
    fs::remove_dir_all(&folder).unwrap();
    assert_eq!(past(&cluster, 1)[1], before[1]);
}
