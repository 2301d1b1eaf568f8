//! An operator deletes or truncates files in data directories. The nodes keep all acknowledged writes, or refuse to run and
//! name a remedy that works.

mod trials;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rand::RngExt as _;
use serde_json::json;
use snakepit_client::{Client, Commit};
use snakepit_cluster_tests::command::{self, output_of, printed, text};
use snakepit_cluster_tests::{Cluster, Sandbox, Spec, eventually, seed};

const LOST: &str = "has lost synced writes";

/// All files and folders below a folder.
fn below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let paths = entries.flat_map(|entry| [vec![entry.path()], below(&entry.path())]);
    paths.flatten().collect()
}

fn is_wal(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "log")
}

/// `find -name '*.log' -delete`
fn delete_wals(folder: &Path) {
    for path in below(folder).iter().filter(|path| is_wal(path)) {
        let _ = fs::remove_file(path);
    }
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    output_of(Command::new("cp").arg("-a").args([from, to]));
}

async fn set(client: &Client, value: u64) {
    let commit = Commit::default().set("x", &json!(value));
    client.commit("s", commit).await.unwrap();
}

async fn get(client: &Client) -> u64 {
    let variable = client.get_variable("s", "x").await.unwrap();
    variable.value.value.as_u64().unwrap()
}

/// Restore into a new node. Returns the result and the warnings, or the error.
async fn restore(dirs: &[PathBuf]) -> Result<(Cluster, serde_json::Value, String), String> {
    let mut restored = Cluster::prepare(Spec::nodes(1));
    let mut words = command::snakepit(&["restore", "-o", "json", "--config"]);
    let (output, warnings) = command::run(words.arg(restored.node(1).settings()).args(dirs));
    if !output.status.success() {
        return Err(warnings);
    }
    restored.node(1).start();
    restored.status(1).await;
    let result = serde_json::from_slice(&output.stdout).unwrap();
    Ok((restored, result, warnings))
}

fn data_dirs(cluster: &Cluster) -> Vec<PathBuf> {
    let ids = cluster.ids().into_iter();
    ids.map(|id| cluster.node_ref(id).data()).collect()
}

/// A cluster in which only the leader and one follower have set `x` to 4. Returns these two, and the lagging node, which is down.
async fn with_lagging_node(
    before_writes: impl AsyncFnOnce(&mut Cluster, u64),
) -> (Cluster, [u64; 3]) {
    let mut cluster = Cluster::start(Spec::nodes(3).set("audit.compare_interval_ms", 100)).await;
    cluster.session("s").await;
    set(&cluster.client(), 1).await;
    cluster.agree().await;
    let leader = cluster.leader().await;
    let (follower, lagging) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    before_writes(&mut cluster, follower).await;
    cluster.kill(&[lagging]);
    for value in 2..=4 {
        set(&cluster.client_of(leader), value).await;
    }
    (cluster, [leader, follower, lagging])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_nodes_survive_a_cleanup_script() {
    let mut cluster = Cluster::start(Spec::nodes(3)).await;
    let (all, client) = (cluster.ids(), cluster.client());
    cluster.session("s").await;
    set(&client, 1).await;
    data_dirs(&cluster).iter().for_each(|dir| delete_wals(dir));
    set(&client, 2).await;
    for id in &all {
        eventually("the node has saved its writes", || async {
            let log = cluster.node_ref(*id).log();
            let is_saved = log.contains("was deleted") && log.contains("a new WAL was started");
            is_saved.then_some(()).ok_or(log)
        })
        .await;
    }
    set(&client, 3).await;
    cluster.kill(&all);
    cluster.restart(&all).await;
    assert_eq!(get(&client).await, 3);

    set(&client, 4).await;
    for id in &all {
        assert!(cluster.node(*id).stop().success());
    }
    data_dirs(&cluster).iter().for_each(|dir| delete_wals(dir));
    cluster.restart(&all).await;
    assert_eq!(get(&client).await, 4);
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_without_its_log_elects_nobody() {
    let (mut cluster, [leader, follower, lagging]) = with_lagging_node(async |_, _| {}).await;
    cluster.kill(&[leader, follower]);
    let data = cluster.node(follower).data();
    fs::remove_dir_all(data.join("raft")).unwrap();
    let identity = fs::read(data.join("identity.json")).unwrap();
    let (status, error) = cluster.node(follower).run_until_exit();
    assert!(!status.success() && error.contains(LOST), "{error}");
    assert_eq!(fs::read(data.join("identity.json")).unwrap(), identity);
    let (output, _) = cluster.run(&["log", "verify", "--dir", text(&data)]);
    assert!(!output.status.success() && printed(&output).contains(LOST));

    let dirs = [follower, lagging, leader].map(|id| cluster.node(id).data());
    let (_, result, warnings) = restore(&dirs[..2]).await.unwrap();
    assert!(
        result["may_lack_writes"] == true && warnings.contains(LOST),
        "{warnings}"
    );
    let (restored, result, _) = restore(&dirs).await.unwrap();
    assert_eq!(result["may_lack_writes"], false);
    assert_eq!(get(&restored.client()).await, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_of_a_commit_is_kept() {
    let snapshot = tempfile::tempdir().unwrap();
    let snapshot = snapshot.path().join("data");
    let take_snapshot = async |cluster: &mut Cluster, id| {
        cluster.node(id).stop();
        copy(&cluster.node(id).data(), &snapshot);
        cluster.restart(&[id]).await;
    };
    let (mut cluster, [keeper, follower, lagging]) = with_lagging_node(take_snapshot).await;
    cluster.kill(&[keeper, follower]);
    copy(&snapshot, &cluster.node(follower).data());
    // Until now, long timeouts have kept a busy machine from raising the keeper's term.
    let quick = cluster.spec.clone().quick_elections();
    for id in [follower, lagging] {
        let settings = quick.toml(id, cluster.address(), &cluster.node(id).data());
        cluster.node(id).write_settings(&settings);
    }
    cluster.restart(&[follower, lagging]).await;
    assert_eq!(get(&cluster.client()).await, 1);
    set(&cluster.client(), 7).await;

    cluster.node(keeper).start();
    assert!(!cluster.node(keeper).join().success());
    let data = cluster.node(keeper).data();
    let choices = [
        format!("restore {}", text(&data)),
        format!("cluster replace {keeper}"),
    ];
    let reinstated = cluster.run(&["cluster", "reinstate", text(&data)]).1;
    let restarted = cluster.node(keeper).run_until_exit().1;
    for error in [cluster.node(keeper).log(), reinstated, restarted] {
        assert!(choices.iter().all(|it| error.contains(it)), "{error}");
    }
    let (doctor, _) = cluster.run(&["doctor"]);
    let report = format!("node {keeper} is out of service, because it has committed writes");
    assert!(!doctor.status.success() && printed(&doctor).contains(&report));
    let (verified, _) = command::run(cluster.command_on(&cluster.ids(), &["log", "verify"]));
    assert!(!verified.status.success());

    cluster.kill(&[follower, lagging]);
    let error = restore(&data_dirs(&cluster)).await.unwrap_err();
    assert!(
        error.contains(&format!("restore from only {}", text(&data))),
        "{error}"
    );
    let others = [follower, lagging].map(|id| cluster.node(id).data());
    for (dirs, value) in [(&[data][..], 4), (&others[..], 7)] {
        let (restored, _, _) = restore(dirs).await.unwrap();
        assert_eq!(get(&restored.client()).await, value);
    }
}

#[test]
fn the_remedies_work_for_a_local_cluster() {
    let (sandbox, restored) = (Sandbox::for_nodes(3), Sandbox::for_nodes(3));
    let up = |sandbox: &Sandbox, options: &[&str]| {
        let port = sandbox.base_port.to_string();
        let words = [
            "cluster",
            "up",
            "--detach",
            "--workers",
            "0",
            "--base-port",
            &port,
        ];
        output_of(sandbox.command(&[&words, options].concat())).1
    };
    let get = |sandbox: &Sandbox| output_of(sandbox.command(&["var", "get", "x", "-s", "s"])).0;
    let lose_log = |id: &str| {
        sandbox.succeed(&["cluster", "kill", id]);
        delete_wals(&sandbox.dir.path().join(format!("node-{id}/data/raft")));
        let (_, error) = sandbox.fail(&["cluster", "start", id]);
        assert!(error.contains(LOST), "{error}");
    };
    up(&sandbox, &[]);
    sandbox.succeed(&["session", "create", "s"]);
    sandbox.succeed(&["var", "set", "x", "4", "-s", "s"]);
    lose_log("3");
    assert!(printed(&sandbox.run(&["doctor"])).contains(LOST));
    sandbox.succeed(&["cluster", "replace", "3"]);
    sandbox.succeed(&["var", "set", "x", "5", "-s", "s"]);

    lose_log("1");
    lose_log("2");
    sandbox.succeed(&["cluster", "down"]);
    let (_, error) = sandbox.fail(&["cluster", "replace", "2", "--wait", "1s"]);
    assert!(error.contains("node 2 was not replaced"), "{error}");
    let (_, error) = sandbox.fail(&["cluster", "up", "--detach"]);
    assert!(error.contains(LOST), "{error}");
    let warnings = up(&restored, &["--from", text(sandbox.dir.path())]);
    assert!(
        warnings.contains("the latest writes may be missing"),
        "{warnings}"
    );
    assert_eq!(get(&restored).trim(), "5");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_can_accept_the_loss() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    cluster.session("s").await;
    set(&cluster.client(), 4).await;
    cluster.kill(&[1]);
    let data = cluster.node(1).data();
    fs::remove_dir_all(data.join("raft")).unwrap();
    let (_, warnings) = cluster.succeed(&["cluster", "reinstate", text(&data)]);
    assert!(
        warnings.contains("can now elect a leader that lacks"),
        "{warnings}"
    );
    let marker = data.join("raft.reinstated");
    assert!(warnings.contains(text(&marker)), "{warnings}");
    fs::remove_file(marker).unwrap();
    cluster.node(1).start();
    assert_eq!(cluster.node(1).join().code(), Some(1));

    cluster.succeed(&["cluster", "reinstate", text(&data)]);
    cluster.restart(&[1]).await;
    assert!(
        cluster
            .node(1)
            .log()
            .contains("continues without the writes")
    );
    assert_eq!(get(&cluster.client()).await, 4);
    set(&cluster.client(), 5).await;
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_runbook_for_other_files_works() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    cluster.session("s").await;
    set(&cluster.client(), 4).await;
    cluster.kill(&[1]);
    let data = cluster.node(1).data();
    fs::remove_file(data.join("state/00000001/CURRENT")).unwrap();
    for _ in 0..2 {
        cluster.node(1).start();
        assert_eq!(cluster.node(1).join().code(), Some(1));
    }
    assert!(cluster.node(1).log().contains("aside and start the node"));
    let error = restore(&data_dirs(&cluster)).await.err().unwrap();
    assert!(error.contains("aside and start that node"), "{error}");
    fs::rename(data.join("state"), data.join("state.damaged")).unwrap();
    cluster.restart(&[1]).await;
    assert_eq!(get(&cluster.client()).await, 4);

    let (current, moved) = (data.join("raft/CURRENT"), data.join("moved"));
    fs::rename(&current, &moved).unwrap();
    eventually("the node reports it", || async {
        let is_reported = cluster.node_ref(1).log().contains("won't start again");
        is_reported.then_some(()).ok_or(String::new())
    })
    .await;
    let (doctor, _) = cluster.run(&["doctor"]);
    assert!(!doctor.status.success() && printed(&doctor).contains("won't start again"));
    fs::rename(&moved, &current).unwrap();

    cluster.kill(&[1]);
    let runbook = include_str!("../../../../docs/operations/operating.md");
    let identity = runbook.lines().find(|it| it.contains("lost its identity"));
    fs::write(data.join("identity.json"), identity.unwrap()).unwrap();
    let (restored, ..) = restore(&data_dirs(&cluster)).await.unwrap();
    assert_eq!(get(&restored.client()).await, 4);
}

/// Each start creates or recovers both stores, so early kills and power cuts interrupt all of those steps.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_starts_and_joins_cause_no_refusal() {
    let mut random = seed::random(seed::choose(), 0);
    let spec = Spec::nodes(1).faulty().set("raft.log_entries_kept", 0);
    let mut interrupt = async |cluster: &mut Cluster, id: u64| {
        for round in 0..seed::rounds(25) as u64 {
            cluster.node(id).start();
            let delay = Duration::from_micros(random.random_range(0..12_000) * (round % 25 + 1));
            tokio::time::sleep(delay).await;
            assert!(cluster.node(id).is_running(), "{}", cluster.node(id).log());
            match random.random() && cluster.node(id).data().exists() {
                true => cluster.node(id).cut_power(),
                false => cluster.node(id).kill(),
            }
        }
    };
    let mut cluster = Cluster::prepare(spec);
    interrupt(&mut cluster, 1).await;
    cluster.restart(&[1]).await;
    cluster.session("s").await;
    set(&cluster.client(), 4).await;
    cluster.client().take_snapshot().await.unwrap();

    let new = cluster.add();
    cluster.node(new).start();
    let member = cluster.status(new).await.own.unwrap();
    cluster.node(new).kill();
    let leader = cluster.client_of(1);
    leader.change_nodes(vec![member], Vec::new()).await.unwrap();
    interrupt(&mut cluster, new).await;
    cluster.restart(&[new]).await;

    // As after a detected difference, the next start replaces the state.
    cluster.node(new).stop();
    let heal = cluster.node(new).data().join("heal.json");
    fs::write(&heal, r#"{"reason":"a test"}"#).unwrap();
    cluster.node(new).faults().record_synced(&heal);
    interrupt(&mut cluster, new).await;
    cluster.restart(&[new]).await;
    assert_eq!(get(&cluster.client_of(new)).await, 4);
    assert!(!cluster.node(new).log().contains(LOST));
    cluster.verify().await;
}
