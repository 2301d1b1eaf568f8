//! Two clusters with one id: which of them may go on, and what a backup says.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;

use futures_util::StreamExt as _;
use serde_json::{Value as Json, json};
use snakepit_client::{PutUserRequest, WatchQuery};
use snakepit_cluster_tests::command::{fail, text};
use snakepit_cluster_tests::signing::signing_cluster;
use snakepit_cluster_tests::{Cluster, Spec, skip};

use super::dropping::{spec, wait_for_problem, wait_until_dropped, write};

/// A cluster with `x` in the session `s`.
async fn with_variable(spec: Spec) -> Cluster {
    let cluster = Cluster::start(spec).await;
    cluster.succeed(&["session", "create", "s"]);
    cluster.succeed(&["var", "set", "x", "1", "-s", "s"]);
    cluster
}

/// Kill all nodes, and move the directory of the first one away.
fn lose(cluster: &mut Cluster) -> PathBuf {
    cluster.kill(&cluster.up());
    let old = cluster.node_ref(1).dir.join("old");
    fs::rename(cluster.node_ref(1).data(), &old).unwrap();
    old
}

/// Restore into the directory of the first node, and start it.
async fn restore(cluster: &mut Cluster, words: &[&str]) {
    cluster.node(1).kill();
    let _ = fs::remove_dir_all(cluster.node_ref(1).data());
    let settings = cluster.node_ref(1).settings();
    cluster.succeed(&[&["restore", "--config", text(&settings)], words].concat());
    cluster.node(1).start();
    cluster.status(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_real_restore_stops_old_nodes_and_an_operator_can_undo_it() {
    let mut cluster = with_variable(Spec::nodes(3).quick_elections()).await;
    let old = lose(&mut cluster);
    restore(&mut cluster, &[text(&old), "--copy"]).await;
    cluster.node(2).start();
    cluster.node(3).start();
    cluster.client_of(2).get_session("s").await.unwrap();
    let (output, error) = cluster.run(&["cluster", "status"]);
    assert!(
        !output.status.success() && error.contains("two clusters have the id"),
        "{error}"
    );
    assert!(!cluster.node_ref(1).log().contains("cluster replace"));

    cluster.kill(&[3]);
    let folder = cluster.node_ref(1).dir.join("backup");
    let second = cluster.endpoint(2).to_string();
    // Without a majority, a backup saves what it can, and does not call this a success.
    let (output, error) = cluster.run(&[
        "backup",
        text(&folder),
        "--endpoints",
        &second,
        "--timeout",
        "3s",
    ]);
    assert_eq!(output.status.code(), Some(3), "{error}");
    assert!(error.contains("later writes may be missing"), "{error}");
    restore(&mut cluster, &[text(&folder)]).await;
    assert!(!cluster.node(2).join().success());
    for id in [2, 3] {
        let (_, error) = cluster.node_ref(id).run_until_exit();
        assert!(
            error.contains("a restored cluster has replaced this one"),
            "{error}"
        );
    }

    for id in [2, 3] {
        cluster.succeed(&["cluster", "reinstate", text(&cluster.node_ref(id).data())]);
        cluster.node(id).start();
    }
    cluster.client_of(2).get_session("s").await.unwrap();
    // The restored cluster does not give way to them either.
    cluster.client_of(1).get_session("s").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_notices_a_second_restore_of_the_same_events() {
    let mut cluster = with_variable(Spec::nodes(1)).await;
    let old = lose(&mut cluster);
    restore(&mut cluster, &[text(&old)]).await;
    cluster.succeed(&["var", "set", "x", "2", "-s", "s"]);
    let mut watch = cluster.client().watch_variables(WatchQuery {
        session: "s".into(),
        initial: true,
        ..WatchQuery::default()
    });
    assert_eq!(
        watch.next().await.unwrap().unwrap().variable.value,
        json!(2)
    );
    restore(&mut cluster, &[text(&old)]).await;
    for value in ["3", "4", "5"] {
        cluster.succeed(&["var", "set", "x", value, "-s", "s"]);
    }
    let error = watch.next().await.unwrap().unwrap_err();
    assert!(error.to_string().contains("restored"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_has_lost_its_events_tells_its_own_backup_from_a_fork() {
    let dir = tempfile::tempdir().unwrap();
    let [archive, snapshot, fork, own] =
        ["archive", "snapshot", "fork", "own"].map(|name| dir.path().join(name));
    let restart_with_empty_archive = async |cluster: &mut Cluster| {
        fs::remove_dir_all(&archive).unwrap();
        fs::create_dir(&archive).unwrap();
        cluster.restart(&[1]).await;
    };
    fs::create_dir(&archive).unwrap();
    let mut cluster = with_variable(spec(1, &archive)).await;
    let data = cluster.node_ref(1).data();
    cluster.node(1).stop();
    let copied = Command::new("cp")
        .arg("-a")
        .args([&data, &snapshot])
        .status();
    assert!(copied.unwrap().success());
    cluster.restart(&[1]).await;
    // Only the tree of the first 256 events can tell the two backups apart.
    write(&cluster, "old", 256).await;
    cluster.succeed(&["backup", text(&fork)]);

    lose(&mut cluster);
    fs::rename(&snapshot, &data).unwrap();
    restart_with_empty_archive(&mut cluster).await;
    write(&cluster, "old", 256).await;
    cluster.succeed(&["backup", text(&own)]);
    let end = cluster.agree().await.position;
    write(&cluster, "new", 150).await;
    wait_until_dropped(&cluster, end + 10).await;
    cluster.node(1).stop();
    restart_with_empty_archive(&mut cluster).await;
    wait_for_problem(&cluster, 1, "lacks dropped events").await;

    let refusal = fail(cluster.command(&["backup", text(&fork)]), 2);
    assert!(refusal.contains("the log has forked"), "{refusal}");
    let gap = fail(cluster.command(&["backup", text(&own)]), 1);
    assert!(gap.contains("the live data and the events after"), "{gap}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_restores_warn_about_what_looks_like_a_mistake() {
    let cluster = with_variable(Spec::nodes(1)).await;
    let dir = &cluster.node_ref(1).dir;
    let (folder, unmounted) = (dir.join("backup"), dir.join("share/backup"));
    assert_eq!(cluster.succeed(&["backup", text(&folder)]).1, "");
    let refusal = fail(cluster.command(&["backup", text(&unmounted)]), 1);
    assert!(refusal.contains("share does not exist"), "{refusal}");
    fs::create_dir(dir.join("share")).unwrap();
    let (_, warnings) = cluster.succeed(&["backup", text(&unmounted)]);
    assert!(warnings.contains("been backed up before"), "{warnings}");
    cluster.succeed(&["backup", text(&folder)]);
    let (listed, _) = cluster.succeed(&["backup", text(&folder), "--list"]);
    let states: Vec<_> = listed
        .as_array()
        .unwrap()
        .iter()
        .map(|row| &row["state"])
        .collect();
    assert_eq!(states, ["earlier", "latest"]);
    let (rehearsed, _) = cluster.succeed(&["backup", text(&folder), "--rehearse"]);
    assert_eq!(rehearsed["events"], listed[1]["last"]);

    let other = Cluster::prepare(Spec::nodes(1));
    let (settings, late) = (other.node_ref(1).settings(), "2100-01-01T00:00:00Z");
    let (_, warnings) = cluster.succeed(&[
        "restore",
        text(&folder),
        "--at",
        late,
        "--config",
        text(&settings),
    ]);
    assert!(warnings.contains("time given with --at"), "{warnings}");
    assert!(
        warnings.contains("so the restored one does not replace it"),
        "{warnings}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_without_a_trace_fails_the_rehearsal_until_all_files_are_reread() {
    let cluster = with_variable(Spec::nodes(1)).await;
    let folder = cluster.node_ref(1).dir.join("backup");
    let back_up = |flags: &[&str]| cluster.run(&[&["backup", text(&folder)], flags].concat());
    let (made, _) = cluster.succeed(&["backup", text(&folder)]);
    let manifest = fs::read(made["manifest"].as_str().unwrap()).unwrap();
    let manifest: Json = serde_json::from_slice(&manifest).unwrap();
    let path = folder.join(manifest["file"].as_str().unwrap());
    let modified = path.metadata().unwrap().modified().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).unwrap();
    let file = fs::File::open(&path).unwrap();
    file.set_modified(modified).unwrap();

    assert!(!back_up(&["--rehearse"]).0.status.success());
    let (made, _) = cluster.succeed(&["backup", text(&folder), "--reread-all"]);
    assert_eq!(made["repaired"], 1, "{made}");
    cluster.succeed(&["backup", text(&folder), "--rehearse"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_stay_out_of_the_backup_and_a_rehearsal_needs_the_signing_key() {
    let (cluster, _folder_of_key, _) = signing_cluster().await;
    cluster.succeed(&["session", "create", "s"]);
    let node = cluster.node_ref(1);
    let (folder, settings) = (node.dir.join("backup"), node.settings());
    std::os::unix::fs::symlink(&folder, node.dir.join("link")).unwrap();
    let inside = node.dir.join("link/keys");
    let (output, error) = cluster.run(&[
        "backup",
        text(&folder),
        "--keys",
        text(&inside),
        "--config",
        text(&settings),
    ]);
    assert!(!output.status.success() && !inside.exists(), "{error}");
    assert!(error.contains("is inside the backup"), "{error}");
    let keys = folder.join("../key-backup");
    let with_keys = |flags: &[&str]| {
        let words = ["backup", text(&folder), "--keys", text(&keys)];
        cluster.run(&[&words, flags].concat())
    };
    let unmounted = node.dir.join("vault/keys");
    let words = [
        "backup",
        text(&folder),
        "--keys",
        text(&unmounted),
        "--config",
        text(&settings),
    ];
    let refusal = fail(cluster.command(&words), 1);
    assert!(
        refusal.contains("were copied") && refusal.contains("vault does not exist"),
        "{refusal}"
    );
    let (output, warnings) = with_keys(&["--config", text(&settings)]);
    assert!(output.status.success(), "{warnings}");
    assert!(with_keys(&["--rehearse"]).0.status.success());
    fs::remove_file(keys.join("signing.key")).unwrap();
    let (output, error) = with_keys(&["--rehearse"]);
    assert!(
        !output.status.success() && error.contains("did not sign this backup"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn root_restores_for_the_user_of_the_service() {
    if !rustix::process::geteuid().is_root() {
        return skip("only root can run programs as another user");
    }
    const NOBODY: u32 = 65_534;
    let mut cluster = with_variable(Spec::nodes(1)).await;
    let old = lose(&mut cluster);
    let node = cluster.node_ref(1);
    std::os::unix::fs::chown(&node.dir, Some(NOBODY), Some(NOBODY)).unwrap();
    cluster.succeed(&["restore", text(&old), "--config", text(&node.settings())]);
    for name in ["", "lock", "identity.json", "raft/CURRENT", "keys"] {
        assert_eq!(
            node.data().join(name).metadata().unwrap().uid(),
            NOBODY,
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_for_tests_writes_to_no_folder_of_its_source() {
    let cluster = with_variable(Spec::nodes(1)).await;
    cluster.succeed(&["session", "create", "sealed:a", "--subject", "ada"]);
    let dir = &cluster.node_ref(1).dir;
    let (folder, keys, other) = (dir.join("backup"), dir.join("keys"), dir.join("other"));
    let back_up = |cluster: &Cluster, folder| {
        let settings = cluster.node_ref(1).settings();
        cluster.run(&[
            "backup",
            text(folder),
            "--keys",
            text(&keys),
            "--config",
            text(&settings),
        ])
    };
    assert!(back_up(&cluster, &folder).0.status.success());
    let mut copy = Cluster::prepare(Spec::nodes(1));
    restore(&mut copy, &[text(&folder), "--keys", text(&keys), "--copy"]).await;
    copy.succeed(&["subject", "erase", "ada"]);
    for folder in [&folder, &other] {
        let (output, error) = back_up(&copy, folder);
        assert!(
            !output.status.success() && error.contains("a test copy"),
            "{error}"
        );
    }
    cluster.succeed(&["backup", text(&folder), "--rehearse", "--keys", text(&keys)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_later_history_brings_back_no_removed_user() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    let folder = cluster.node_ref(1).dir.join("backup");
    let back_up = |cluster: &Cluster| {
        let (made, _) = cluster.succeed(&["backup", text(&folder)]);
        made["manifest"].as_str().unwrap().to_owned()
    };
    let gone = PutUserRequest {
        name: "gone".into(),
        roles: vec!["admin".into()],
        token_hash: vec![1; 32].into(),
        ..PutUserRequest::default()
    };
    cluster.client().put_user(gone.clone()).await.unwrap();
    let with_user = back_up(&cluster);
    cluster.succeed(&["user", "rm", "gone"]);
    let without_user = back_up(&cluster);
    restore(&mut cluster, &[&with_user]).await;
    assert_eq!(cluster.client().list_users().await.unwrap().users, []);
    let latest: Json = serde_json::from_slice(&fs::read(back_up(&cluster)).unwrap()).unwrap();
    fs::write(folder.join(latest["file"].as_str().unwrap()), "").unwrap();
    restore(&mut cluster, &[&without_user]).await;
    assert_eq!(cluster.client().list_users().await.unwrap().users, []);

    // Now the damaged history is an earlier one, and takes no user from the latest.
    let given_up = back_up(&cluster);
    restore(&mut cluster, &[&without_user]).await;
    cluster.client().put_user(gone).await.unwrap();
    back_up(&cluster);
    restore(&mut cluster, &[&given_up]).await;
    assert_eq!(cluster.client().list_users().await.unwrap().users.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_recovery_uses_the_history_that_was_live_at_its_time() {
    let mut cluster = with_variable(Spec::nodes(1)).await;
    let folder = cluster.node_ref(1).dir.join("backup");
    let folder = text(&folder);
    // Returns the time of the write.
    let write = |cluster: &Cluster, value: &str| {
        cluster.succeed(&["var", "set", "x", value, "-s", "s"]);
        let (output, _) = cluster.run(&["log", "replay", "--variable", "x"]);
        let events = String::from_utf8(output.stdout).unwrap();
        let last: Json = serde_json::from_str(events.lines().last().unwrap()).unwrap();
        last["time"].as_str().unwrap().to_owned()
    };
    let [early, middle, _] = ["2", "3", "4"].map(|value| write(&cluster, value));
    cluster.succeed(&["backup", folder]);
    restore(&mut cluster, &[folder, "--at", &early]).await;
    let late = write(&cluster, "5");
    let (made, _) = cluster.succeed(&["backup", folder]);

    let state = |dir, at| cluster.succeed(&["log", "state", "--dir", dir, "--at", at]);
    for (time, value) in [(&early, 2), (&middle, 3), (&late, 5)] {
        assert_eq!(state(folder, time).0[0]["value"], value);
    }
    let manifest = made["manifest"].as_str().unwrap();
    assert_eq!(state(manifest, &middle).0[0]["value"], 2);
    assert!(state(folder, "4").1.contains("also has an event 4"));

    // The directory of the restored node lacks that history.
    let (old, copy) = (lose(&mut cluster), Cluster::prepare(Spec::nodes(1)));
    let settings = copy.node_ref(1).settings();
    let words = ["--copy", "--at", &middle, "--config", text(&settings)];
    let (_, warnings) = copy.succeed(&[&["restore", text(&old)], &words[..]].concat());
    assert!(warnings.contains("an earlier restore went"), "{warnings}");

    restore(&mut cluster, &[folder, "--at", &middle]).await;
    assert_eq!(
        cluster.succeed(&["var", "get", "x", "-s", "s"]).0["value"],
        3
    );
}
