//! Follows the runbooks of the page on backups, with its commands unchanged except for their paths.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value as Json;
use snakepit_cluster_tests::command::{fail, printed, run, text};
use snakepit_cluster_tests::settings::quoted;
use snakepit_cluster_tests::{Cluster, Spec, eventually, programs};
use tempfile::TempDir;

use super::continuous::{findings, uploaded};
use super::dropping::{past, spec, wait_for_problem, wait_until_dropped, write};

const PAGE: &str = "../docs/operations/backup.md";

/// The folder that stands for `/mnt`.
struct Mounts(TempDir);

impl Mounts {
    fn new() -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        for name in ["archive", "backup", "vault"] {
            fs::create_dir_all(this.path(name)).unwrap();
        }
        this
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name).join("prod")
    }

    /// A block of commands below a heading.
    fn block(&self, cluster: &Cluster, heading: &str, number: usize) -> Command {
        let page = fs::read_to_string(programs::crate_dir().join(PAGE)).unwrap();
        let (_, section) = page.split_once(&format!("\n## {heading}\n")).unwrap();
        let block = section.split("```text\n").nth(number).unwrap();
        let script = block.split_once("```").unwrap().0;
        let script = script.replace("/mnt/", &format!("{}/", text(self.0.path())));
        let settings = cluster.node_ref(1).settings();
        let script = script.replace("/etc/snakepit/node.toml", text(&settings));
        let (snakepit, mut shell) = (cluster.command_on(&[1], &[]), Command::new("sh"));
        let function = "program=$0 options=$*; snakepit() { \"$program\" \"$@\" $options; }";
        shell.args(["-ec", &format!("{function}\n{script}")]);
        shell.arg(snakepit.get_program()).args(snakepit.get_args());
        for (name, value) in snakepit.get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        shell
    }

    /// Run a block that must succeed. Returns its warnings.
    fn follow(&self, cluster: &Cluster, heading: &str, number: usize) -> String {
        let (output, warnings) = run(self.block(cluster, heading, number));
        assert!(output.status.success(), "{}", printed(&output));
        warnings
    }

    /// The nightly job of the manual.
    fn nightly(&self, cluster: &Cluster, name: &str) -> Command {
        let mut command = cluster.command(&["backup", text(&self.path(name))]);
        command.arg("--keys").arg(self.path("vault"));
        command.arg("--config").arg(cluster.node_ref(1).settings());
        command
    }

    fn names(&self, name: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(name)).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names = Vec::from_iter(names);
        names.sort();
        names
    }

    /// The first segment of the archive.
    fn oldest(&self, name: &str) -> PathBuf {
        let is_first = |name: &String| name.starts_with("events-1-") && name.ends_with(".index");
        let index = self.names(name).into_iter().find(is_first).unwrap();
        let stem = index.split_once('.').unwrap().0;
        self.path(name).join(format!("{stem}.segment"))
    }
}

/// A node that has dropped the session `old`, and what it said about that before.
async fn with_dropped_events(mounts: &Mounts) -> (Cluster, [String; 2]) {
    let cluster = Cluster::start(spec(1, &mounts.path("archive"))).await;
    write(&cluster, "old", 30).await;
    let (before, end) = (past(&cluster, 1), cluster.agree().await.position);
    write(&cluster, "new", 150).await;
    wait_until_dropped(&cluster, end).await;
    (cluster, before)
}

async fn restart(cluster: &mut Cluster, change: impl FnOnce(&Cluster)) {
    cluster.node(1).stop();
    change(cluster);
    cluster.restart(&[1]).await;
}

fn copy_tree(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.unwrap().success());
}

fn value(cluster: &Cluster) -> Json {
    cluster.succeed(&["var", "get", "x", "-s", "s"]).0["value"].clone()
}

async fn wait_for_upload_problem(cluster: &Cluster, problem: &str) {
    eventually("the leader reports the problem", || async {
        let reported = cluster.try_status(1).await?.archive.unwrap().problem;
        reported.contains(problem).then_some(()).ok_or(reported)
    })
    .await;
}

async fn wait_for_metric(cluster: &Cluster, name: &str, is_positive: bool) {
    eventually(name, || async {
        let value = cluster.metric(1, name).await?;
        ((value > 0.0) == is_positive)
            .then_some(())
            .ok_or(value.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_segment_is_repaired_from_the_second_backup_and_the_archive_moves() {
    let mounts = Mounts::new();
    let (mut cluster, before) = with_dropped_events(&mounts).await;
    assert!(findings(&cluster, "second backup").contains("warn"));
    assert!(run(mounts.nightly(&cluster, "backup")).0.status.success());
    wait_for_metric(&cluster, "snakepit_second_backup_timestamp_seconds", true).await;

    restart(&mut cluster, |_| {
        fs::remove_file(mounts.oldest("archive")).unwrap()
    })
    .await;
    wait_for_problem(&cluster, 1, "lacks dropped events").await;
    assert!(findings(&cluster, "complete").contains("fail"));
    assert_eq!(findings(&cluster, "second backup"), "");
    mounts.follow(&cluster, "Repair the archive", 1);
    let end = cluster.agree().await.position;
    write(&cluster, "later", 150).await;
    wait_until_dropped(&cluster, end).await;
    uploaded(&cluster).await;
    assert_eq!(past(&cluster, 1), before);

    cluster.node(1).stop();
    fs::create_dir(mounts.path("new").parent().unwrap()).unwrap();
    mounts.follow(&cluster, "Move the archive", 1);
    let settings = fs::read_to_string(cluster.node_ref(1).settings()).unwrap();
    cluster
        .node_ref(1)
        .write_settings(&settings.replace("archive/prod", "new/prod"));
    cluster.restart(&[1]).await;
    wait_until_dropped(&cluster, end).await;
    fs::remove_dir_all(mounts.path("archive")).unwrap();
    assert_eq!(past(&cluster, 1), before);
    cluster.succeed(&["log", "verify", "--dir", text(&mounts.path("new"))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn events_and_keys_are_saved_after_a_loss_and_dropping_resumes_once_it_is_accepted() {
    let mounts = Mounts::new();
    let (mut cluster, _) = with_dropped_events(&mounts).await;
    restart(&mut cluster, |_| {
        fs::remove_file(mounts.oldest("archive")).unwrap()
    })
    .await;
    cluster.succeed(&["session", "create", "sealed:s", "--subject", "ada"]);
    wait_for_metric(&cluster, "snakepit_key_backup_lag_seconds", true).await;
    wait_for_upload_problem(&cluster, "a restore recovers all live data").await;
    let refusal = fail(mounts.nightly(&cluster, "archive"), 1);
    assert!(refusal.contains("--accept-loss"), "{refusal}");
    assert!(
        mounts
            .names("vault")
            .iter()
            .any(|name| name.ends_with(".key"))
    );
    wait_for_metric(&cluster, "snakepit_key_backup_lag_seconds", false).await;
    assert_eq!(
        cluster
            .run(&["doctor", "--python", "false"])
            .0
            .status
            .code(),
        Some(1)
    );
    // A second backup starts over with a base.
    let (output, warnings) = run(mounts.nightly(&cluster, "backup"));
    assert!(
        output.status.success() && warnings.contains("begins with a base"),
        "{warnings}"
    );

    let warnings = mounts.follow(&cluster, "Repair the archive", 2);
    assert!(
        warnings.contains("accepted the loss of the events 1 to"),
        "{warnings}"
    );
    cluster.succeed(&["session", "create", "s"]);
    cluster.succeed(&["var", "set", "x", "1", "-s", "s"]);
    let end = cluster.agree().await.position;
    write(&cluster, "later", 150).await;
    wait_until_dropped(&cluster, end).await;
    uploaded(&cluster).await;
    assert!(findings(&cluster, "complete").contains("whose loss was accepted"));
    cluster.succeed(&["var", "blame", "x", "-s", "s"]);
    fail(cluster.command(&["log", "replay", "--session", "old"]), 1);
    assert!(run(mounts.nightly(&cluster, "archive")).0.status.success());
    let (archive, vault) = (mounts.path("archive"), mounts.path("vault"));
    let refusal = fail(
        cluster.command(&["backup", text(&archive), "--rehearse"]),
        1,
    );
    assert!(refusal.contains("without keys"), "{refusal}");
    cluster.succeed(&[
        "backup",
        text(&archive),
        "--rehearse",
        "--keys",
        text(&vault),
    ]);

    restart(&mut cluster, |cluster| {
        cluster.node_ref(1).lose_disk();
        mounts.follow(cluster, "Resolve a fork", 1);
    })
    .await;
    assert_eq!(value(&cluster), 1);
    wait_until_dropped(&cluster, end).await;
}

/// A node that uploads only when it starts and stops.
fn rarely(folder: &Path) -> Spec {
    let spec = Spec::nodes(1).set("archive.url", quoted(text(folder)));
    spec.set("archive.interval_s", 3_600)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolled_back_disk_changes_nothing_until_an_operator_chooses() {
    let mounts = Mounts::new();
    let mut cluster = Cluster::start(rarely(&mounts.path("archive"))).await;
    let (data, snapshot) = (cluster.node_ref(1).data(), mounts.0.path().join("snapshot"));
    cluster.succeed(&["session", "create", "s"]);
    restart(&mut cluster, |_| copy_tree(&data, &snapshot)).await;
    cluster.succeed(&["var", "set", "x", "\"later\"", "-s", "s"]);
    let roll_back = |cluster: &Cluster| {
        fs::remove_dir_all(cluster.node_ref(1).data()).unwrap();
        copy_tree(&snapshot, &data);
    };
    restart(&mut cluster, roll_back).await;
    let names = mounts.names("archive");
    cluster.succeed(&["var", "set", "x", "\"forked\"", "-s", "s"]);
    wait_for_upload_problem(&cluster, "the log has forked").await;
    assert!(fail(mounts.nightly(&cluster, "archive"), 2).contains("--take-over"));
    cluster.node(1).stop();
    assert_eq!(
        (mounts.names("archive"), mounts.names("vault")),
        (names, Vec::new())
    );

    // The second restore gets what the takeover has saved.
    let (archive, untouched) = (mounts.path("archive"), mounts.0.path().join("untouched"));
    copy_tree(&archive, &untouched);
    cluster.restart(&[1]).await;
    mounts.follow(&cluster, "Resolve a fork", 2);
    for expected in ["forked", "later"] {
        restart(&mut cluster, |cluster| {
            if expected == "later" {
                fs::remove_dir_all(&archive).unwrap();
                fs::rename(&untouched, &archive).unwrap();
            }
            cluster.node_ref(1).lose_disk();
            mounts.follow(cluster, "Resolve a fork", 1);
        })
        .await;
        assert_eq!(value(&cluster), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn staging_takes_over_the_archive_only_once_production_is_gone() {
    let mounts = Mounts::new();
    let archive = mounts.path("archive");
    let mut production = Cluster::start(spec(1, &archive)).await;
    production.succeed(&["session", "create", "s"]);
    uploaded(&production).await;
    let mut staging = Cluster::prepare(spec(1, &archive));
    mounts.follow(&staging, "Resolve a fork", 1);
    staging.restart(&[1]).await;
    wait_for_upload_problem(&staging, "may still be running").await;
    let refusal = fail(mounts.nightly(&staging, "archive"), 2);
    assert!(refusal.contains("is still running"), "{refusal}");

    production.kill(&[1]);
    mounts.follow(&staging, "Take over the archive", 1);
    staging.succeed(&["var", "set", "x", "1", "-s", "s"]);
    uploaded(&staging).await;
}
