//! Continuous backup to a folder. `python/tests/cluster/test_bucket.py` uses a bucket.

use std::fs;
use std::path::Path;

use snakepit_cluster_tests::command::text;
use snakepit_cluster_tests::settings::quoted;
use snakepit_cluster_tests::{Cluster, Spec, eventually};

async fn uploading(spec: Spec, folder: &Path) -> Cluster {
    let spec = spec.set("archive.url", quoted(text(folder)));
    Cluster::start(spec.set("archive.interval_s", 1)).await
}

/// Wait until the leader has uploaded all that it should. Returns the last uploaded event.
pub(super) async fn uploaded(cluster: &Cluster) -> u64 {
    eventually("all is uploaded", || async {
        let archive = cluster
            .status(cluster.leader().await)
            .await
            .archive
            .unwrap();
        let is_done = archive.lag_ms == 0 && archive.problem.is_empty();
        archive.position.filter(|_| is_done).ok_or(archive)
    })
    .await
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

/// What `doctor` has found in the checks with this name.
pub(super) fn findings(cluster: &Cluster, name: &str) -> String {
    let (output, _) = cluster.run(&["doctor", "--python", "false"]);
    let checks: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).unwrap();
    let checks = checks.iter().filter(|check| check["name"] == name);
    let found = checks.map(|check| format!("{} {}", check["verdict"], check["found"]));
    found.collect::<Vec<_>>().join("\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_continues_the_uploads_and_a_restored_cluster_too() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = uploading(Spec::nodes(3), dir.path()).await;
    cluster.succeed(&["session", "create", "s"]);
    uploaded(&cluster).await;
    cluster.kill(&[cluster.leader().await]);
    cluster.succeed(&["var", "set", "x", "1", "-s", "s"]);
    let last = uploaded(&cluster).await;

    cluster.kill(&cluster.up());
    cluster.node_ref(1).lose_disk();
    let settings = cluster.node_ref(1).settings();
    let (restored, notes) =
        cluster.succeed(&["restore", text(dir.path()), "--config", text(&settings)]);
    assert_eq!(restored["events"], last);
    assert!(
        notes.contains(&format!("continuous backup, which ends with event {last}")),
        "{notes}"
    );
    assert!(notes.contains("will take over the archive"), "{notes}");
    cluster.node(1).start();
    cluster.succeed(&["var", "set", "x", "2", "-s", "s"]);
    let last = uploaded(&cluster).await;
    let (verified, notes) = cluster.succeed(&["log", "verify", "--dir", text(dir.path())]);
    assert_eq!((verified[0]["events"].as_u64(), &*notes), (Some(last), ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn problems_and_uncopied_keys_are_reported_and_tails_are_merged() {
    let dir = tempfile::tempdir().unwrap();
    let (folder, keys) = (dir.path().join("share"), dir.path().join("keys"));
    let cluster = uploading(Spec::nodes(1).faulty(), &folder).await;
    cluster.succeed(&[
        "session",
        "create",
        "sealed:s",
        "--subject",
        "ada",
        "--ttl",
        "1d",
    ]);
    eventually("the missing folder is reported", || async {
        let lag = cluster.metric(1, "snakepit_archive_lag_seconds").await?;
        let (_, notes) = cluster.succeed(&["cluster", "status"]);
        let failing = cluster.metric(1, "snakepit_archive_failing").await?;
        let is_reported = lag > 0.0 && failing > 0.0 && notes.contains("is not a directory");
        is_reported.then_some(()).ok_or(notes)
    })
    .await;
    assert!(findings(&cluster, "archive").contains("uploads are failing"));
    fs::create_dir(&folder).unwrap();
    uploaded(&cluster).await;
    assert!(findings(&cluster, "archive").contains("up to date"));
    assert!(findings(&cluster, "key backup").contains("1 subject"));

    // An hour later, the next upload replaces the tail. Its record in the log starts no further upload.
    cluster.node_ref(1).faults().clock_ahead_s(3_601);
    cluster.succeed(&["session", "create", "other"]);
    let merged = uploaded(&cluster).await;
    eventually("the segment is recorded", || async {
        let position = cluster.status(1).await.backup_position;
        (position == merged).then_some(()).ok_or(position)
    })
    .await;
    let segment = names(&folder);
    assert_eq!((segment.len(), uploaded(&cluster).await), (3, merged));

    let settings = cluster.node_ref(1).settings();
    let (copied, _) = cluster.succeed(&[
        "backup",
        text(&folder),
        "--keys",
        text(&keys),
        "--config",
        text(&settings),
    ]);
    assert_eq!(copied["first"], merged + 1);
    eventually("the leader knows of the keys", || async {
        let archive = cluster.status(1).await.archive.unwrap();
        (archive.keys_copied_ms > 0).then_some(()).ok_or(archive)
    })
    .await;
    assert_eq!(findings(&cluster, "key backup"), "");
    // The command has added a file, its manifest, and the record of the keys. The leader adds the index.
    eventually("the new segment has an index", || async {
        let names = names(&folder);
        (names.len() == segment.len() + 4)
            .then_some(())
            .ok_or(names)
    })
    .await;
}
