//! Power cuts, and disks that are lost, outdated, full, slow or broken. No acknowledged write is lost, and nodes with
//! an unknown data directory cannot take part.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use rand::RngExt as _;
use serde_json::json;
use snakepit_client::{
    Client, ClientError, Commit, Consistency, EventQuery, Moment, PutUserRequest, Registration,
};
use snakepit_cluster_tests::settings::quoted;
use snakepit_cluster_tests::{Cluster, Load, Spec, eventually, seed, skip, within};

/// Number of acknowledged writes to wait for before and after each fault.
const WRITES: u64 = 100;
const MIB: u64 = 1 << 20;

/// A cluster that frequently creates snapshots and purges log entries.
fn spec() -> Spec {
    Spec::nodes(3)
        .faulty()
        .set("raft.snapshot_entries", 100)
        .set("raft.log_entries_kept", 20)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cuts_lose_nothing_that_was_acknowledged() {
    let mut cluster = Cluster::start(spec()).await;
    let load = Load::begin(&cluster).await;
    let all = cluster.ids();
    for _ in 0..3 {
        load.progress(WRITES).await;
        cluster.cut_power(&all);
        cluster.restart(&all).await;
    }
    load.progress(WRITES).await;
    let follower = cluster.follower().await;
    cluster.cut_power(&[follower]);
    load.progress(WRITES).await;
    cluster.restart(&[follower]).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_and_broken_disks_do_not_stop_the_cluster() {
    let mut cluster = Cluster::start(spec()).await;
    let load = Load::begin(&cluster).await;
    let leader = cluster.leader().await;
    cluster.node(leader).faults().sync_takes_ms(300);
    load.progress(WRITES).await;
    cluster.node(leader).faults().sync_takes_ms(0);

    // If a sync fails, the node ends without acknowledging the write.
    let leader = cluster.leader().await;
    cluster.node(leader).faults().syncs_fail(true);
    cluster.node(leader).join();
    load.progress(WRITES).await;
    cluster.node(leader).faults().syncs_fail(false);
    cluster.restart(&[leader]).await;

    let follower = cluster.follower().await;
    cluster.node(follower).faults().writes_fail(true);
    cluster.node(follower).join();
    load.progress(WRITES).await;
    cluster.node(follower).faults().writes_fail(false);
    cluster.restart(&[follower]).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_little_free_space_only_deletions_are_accepted() {
    let reserve = 1_024 * MIB;
    let mut cluster = Cluster::start(spec().set("limits.disk_reserve_bytes", reserve)).await;
    let client = cluster.client();
    let create = |id: &'static str| client.create_session(id, None, BTreeMap::new());
    create("old").await.unwrap();
    let ttl = Some(Duration::from_secs(3));
    client
        .create_session("used", ttl, BTreeMap::new())
        .await
        .unwrap();
    let client_of_used = client.clone();
    let uses = tokio::spawn(async move {
        loop {
            if let Err(error) = client_of_used.get_session("used").await {
                return error;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    });
    cluster.node(1).faults().free_bytes(reserve / 2);
    tokio::time::sleep(Duration::from_secs(3)).await;
    create("one full disk is no problem").await.unwrap();

    cluster.node(2).faults().free_bytes(reserve / 2);
    let refused = eventually("writes are refused", || async {
        match create("new").await {
            Err(ClientError::Exhausted(reason)) => Ok(reason),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert!(refused.contains("nearly full"), "{refused}");
    client.get_session("old").await.unwrap();
    client.delete_session("old").await.unwrap();
    let (nodes, warnings) = cluster.succeed(&["cluster", "status"]);
    assert!(warnings.contains("rejecting writes"), "{warnings}");
    let mut rows = nodes.as_array().unwrap().iter();
    assert!(rows.any(|row| row["refuses_writes"] == true), "{nodes}");
    // An invitation adds a user. Without it, no machine with a larger disk could join.
    let user = PutUserRequest {
        name: "invited".into(),
        roles: vec!["admin".into()],
        token_hash: vec![1; 32].into(),
        ..PutUserRequest::default()
    };
    client.put_user(user).await.unwrap();
    // A session that is used does not expire meanwhile.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(!uses.is_finished(), "{:?}", uses.await);
    uses.abort();

    cluster.node(1).faults().free_bytes(0);
    eventually("writes are accepted again", || async {
        create("newer").await.map_err(|error| error.to_string())
    })
    .await;

    // A node stops before its disk is full, and says so. The others continue.
    cluster.node(2).faults().free_bytes(reserve / 8);
    assert!(!cluster.node(2).join().success());
    assert!(cluster.node(2).log().contains("too little to continue"));
    create("newest").await.unwrap();
}

/// Report the free space of disks of this size, which the files of the nodes fill.
async fn limit_disks(cluster: &Cluster, disk_bytes: u64) {
    loop {
        for id in cluster.ids() {
            let node = cluster.node_ref(id);
            let used_bytes = file_bytes(&node.data(), &mut BTreeSet::new());
            node.faults()
                .free_bytes(disk_bytes.saturating_sub(used_bytes).max(1));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Total size of the files in a folder. Files with several names count once.
fn file_bytes(folder: &Path, counted: &mut BTreeSet<u64>) -> u64 {
    // Files may be deleted meanwhile.
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => file_bytes(&entry.path(), counted),
        Ok(metadata) if counted.insert(metadata.ino()) => metadata.len(),
        _ => 0,
    });
    sizes.sum()
}

/// Write large values to a session until the cluster refuses writes.
async fn fill_disks(client: &Client, session: &str) {
    client
        .create_session(session, None, BTreeMap::new())
        .await
        .unwrap();
    // Compression saves nothing, because the text is random and the stores compress each value alone.
    let mut random = seed::random(seed::choose(), 0);
    let text: String = (0..256 << 10)
        .map(|_| char::from(random.random_range(b' '..b'~')))
        .collect();
    for number in 0.. {
        let registration = Registration {
            name: format!("v{number}"),
            type_name: "string".into(),
            value: json!(text),
            ..Default::default()
        };
        match client.register_variable(session, registration).await {
            Ok(_) => {}
            Err(ClientError::Exhausted(reason)) => {
                for words in ["audit.archive_dir", "half", "history stays"] {
                    assert!(reason.contains(words), "{reason}");
                }
                return;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

async fn wait_until_writable(client: &Client, session: &str) {
    // Nodes free space at most every ten seconds.
    let limit = Duration::from_secs(60);
    within(limit, "writes are accepted again", || async {
        let created = client.create_session(session, None, BTreeMap::new()).await;
        created.map_err(|error| error.to_string())
    })
    .await;
}

/// The error for a full disk names two remedies. Each of them is sufficient.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_cluster_is_usable_again_after_deletions_and_after_archiving() {
    let archive = tempfile::tempdir().unwrap();
    // Archiving leaves half of the reserve free, and flushes can take 100 MiB more after the last write.
    let spec = spec().set("limits.disk_reserve_bytes", 400 * MIB).set(
        "audit.archive_dir",
        quoted(archive.path().to_str().unwrap()),
    );
    let cluster = Cluster::start(spec).await;
    let client = cluster.client();
    let remedies = async {
        fill_disks(&client, "deleted").await;
        client.delete_session("deleted").await.unwrap();
        wait_until_writable(&client, "after the deletion").await;

        fill_disks(&client, "kept").await;
        let end = cluster.agree().await.position;
        client.archive_events(Moment::Position(end)).await.unwrap();
        wait_until_writable(&client, "after archiving").await;
    };
    tokio::select! {
        () = remedies => {}
        // The cluster refuses writes when its nodes use 100 MiB, which is enough to fill the buffers of their stores.
        () = limit_disks(&cluster, 500 * MIB) => {}
    }
    cluster.verify().await;
}

/// A small filesystem in memory, until it is dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: PathBuf, bytes: u64) -> Option<Self> {
        std::fs::create_dir(&path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"]);
        let mounted = mount.arg(&path).output();
        mounted
            .is_ok_and(|output| output.status.success())
            .then(|| Self(path))
    }

    /// Add a file that leaves only this much space.
    fn fill(&self, name: &str, free_bytes: u64) {
        let bytes = snakepit_storage::state_store::free_bytes(&self.0).saturating_sub(free_bytes);
        std::fs::write(self.0.join(name), vec![1; bytes as usize]).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_disk_can_be_verified_and_restored() {
    let mut cluster = Cluster::prepare(Spec::nodes(1).set("limits.disk_reserve_bytes", 0));
    let Some(disk) = SmallDisk::mount(cluster.node(1).data(), 1_024 * MIB) else {
        return skip("only root can mount a small filesystem");
    };
    cluster.restart(&[1]).await;
    cluster.session("s").await;
    cluster.kill(&[1]);
    let data = disk.0.to_str().unwrap();
    let remount = Command::new("mount")
        .args(["-o", "remount,ro", data])
        .status();
    assert!(remount.unwrap().success());

    cluster.succeed(&["log", "verify", "--dir", data]);
    let mut restored = Cluster::prepare(Spec::nodes(1));
    let settings = restored.node(1).settings();
    cluster.succeed(&["restore", data, "--config", settings.to_str().unwrap()]);
    restored.restart(&[1]).await;
    assert_eq!(restored.status(1).await.sessions, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archiving_on_a_really_full_disk_does_not_stop_the_node() {
    let reserve = 200 * MIB;
    let spec = Spec::nodes(1).set("limits.disk_reserve_bytes", reserve);
    let mut cluster = Cluster::prepare(spec.set("raft.log_entries_kept", 0));
    let Some(disk) = SmallDisk::mount(cluster.node(1).data(), 1_024 * MIB) else {
        return skip("only root can mount a small filesystem");
    };
    cluster.restart(&[1]).await;
    let client = cluster.client().with_timeout(Duration::from_secs(120));
    // One segment with all these events would leave less than a quarter of the reserve.
    let mut random = seed::random(seed::choose(), 0);
    let text: String = (0..MIB)
        .map(|_| char::from(random.random_range(b'#'..b'\\')))
        .collect();
    cluster.session("s").await;
    for _ in 0..150 {
        let commit = Commit::default().set("x", &json!(text));
        client.commit("s", commit).await.unwrap();
    }
    cluster.node(1).stop();
    cluster.restart(&[1]).await;
    let end = cluster.agree().await.position;
    client.take_snapshot().await.unwrap();
    eventually("the Raft log is purged", || async {
        let used = cluster.try_status(1).await?.disk_used_bytes;
        let is_purged = used.get("raft_log").is_some_and(|bytes| *bytes < 100 * MIB);
        is_purged.then_some(()).ok_or(format!("{used:?}"))
    })
    .await;

    disk.fill("ballast", 150 * MIB);
    let archived = client.archive_events(Moment::Position(end)).await;
    assert!(cluster.node(1).is_running());
    std::fs::remove_file(disk.0.join("ballast")).unwrap();
    // The room is smaller than a file of RocksDB, so how far the node gets depends on where those files end.
    if let Err(error) = archived {
        let refusal = "are archived, but node 1 has too little disk space";
        assert!(error.to_string().contains(refusal), "{error}");
        client.archive_events(Moment::Position(end)).await.unwrap();
    }
    eventually("the events have moved", || async {
        let (_, segments) = client.segments().await.unwrap();
        let has_moved = segments.iter().all(|segment| segment.standing == "moved");
        has_moved.then_some(()).ok_or(format!("{segments:?}"))
    })
    .await;

    // An unfinished segment does not prevent the start.
    cluster.kill(&[1]);
    disk.fill("archive/events-1.segment.0.tmp", 0);
    cluster.restart(&[1]).await;
    cluster.session("after the start").await;
    assert!(!cluster.node(1).log().contains("damaged"));
}

async fn register(client: &Client, name: &str) {
    let registration = Registration {
        name: name.into(),
        type_name: "integer".into(),
        value: json!(1),
        ..Default::default()
    };
    client.register_variable("s", registration).await.unwrap();
}

/// Wait until the log of a node contains a text.
async fn wait_for_log(cluster: &Cluster, id: u64, text: &str) {
    eventually("the node logs the reason", || async {
        let log = cluster.node_ref(id).log();
        if log.contains(text) { Ok(()) } else { Err(log) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_empty_disk_has_no_vote_until_it_is_replaced() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let (leader, lost) = (cluster.leader().await, cluster.follower().await);
    let other = cluster.others(lost).into_iter().find(|id| *id != leader);
    let other = other.unwrap();
    // The write is on two disks. One of them is lost while the other node is down.
    cluster.kill(&[other]);
    register(&client, "important").await;
    cluster.kill(&[leader, lost]);
    cluster.node(lost).lose_disk();
    cluster.node(lost).start();
    cluster.node(other).start();
    wait_for_log(&cluster, lost, "has no vote").await;
    wait_for_log(&cluster, lost, &format!("snakepit cluster replace {lost}")).await;
    assert_eq!(
        cluster.client_of(lost).status().await.unwrap().role,
        "waiting"
    );
    // It does not answer that nothing exists, and knows no cluster's time.
    let client_of_lost = cluster.client_of(lost).with_timeout(Duration::from_secs(2));
    let stale = client_of_lost.clone().with_consistency(Consistency::Stale);
    let events = client_of_lost.read_events(EventQuery::default());
    for error in [
        stale.get_session("s").await.unwrap_err(),
        events.try_collect::<Vec<_>>().await.unwrap_err(),
    ] {
        assert!(
            error.message().contains("has not joined a cluster"),
            "{error}"
        );
    }
    let status = client_of_lost.status().await.unwrap();
    assert_eq!(status.clock_offset_ms, 0);
    tokio::time::sleep(Duration::from_secs(2)).await;
    for id in [lost, other] {
        assert_ne!(cluster.client_of(id).status().await.unwrap().role, "leader");
    }

    cluster.node(leader).start();
    eventually("the write exists", || async {
        let variable = cluster
            .client_of(other)
            .get_variable("s", "important")
            .await;
        variable.map_err(|error| error.to_string())
    })
    .await;

    let new = cluster.add();
    cluster.node(new).start();
    let member = eventually("the new node responds", || async {
        let status = cluster.client_of(new).status().await;
        status.map_err(|error| error.to_string())
    })
    .await;
    cluster.node(lost).kill();
    let member = member.own.unwrap();
    eventually("the lost node is replaced", || async {
        let replaced = client.replace_node(lost, member.clone()).await;
        replaced.map_err(|error| error.to_string())
    })
    .await;
    // The remaining two nodes are a majority, so the new node has a vote.
    cluster.kill(&[other]);
    register(&client, "after").await;
    cluster.restart(&[other]).await;
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_disk_is_never_used_again() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let id = cluster.follower().await;
    cluster.node(id).stop();
    let (data, copy) = (cluster.node(id).data(), cluster.node(id).dir.join("copy"));
    let copy_folder = |from: &std::path::Path, to: &std::path::Path| {
        let status = Command::new("cp").arg("-a").args([from, to]).status();
        assert!(status.unwrap().success());
    };
    copy_folder(&data, &copy);
    cluster.restart(&[id]).await;
    for number in 0..50 {
        register(&client, &format!("v{number}")).await;
    }
    cluster.agree().await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.node(id).stop();
    cluster.node(id).lose_disk();
    copy_folder(&copy, &data);
    cluster.node(id).start();
    assert!(!cluster.node(id).join().success());
    let (status, output) = cluster.node(id).run_until_exit();
    assert!(!status.success());
    assert!(output.contains("must not be used any more"), "{output}");
    assert!(
        output.contains(&format!("cluster replace {id}")),
        "{output}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_two_clusters_refuse_each_other() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let lost = cluster.follower().await;
    cluster.node(lost).stop();
    cluster.node(lost).lose_disk();
    // A node of a different cluster starts on the address of this node.
    let text = std::fs::read_to_string(cluster.node(lost).settings()).unwrap();
    let text = text.replace("\"tested\"", "\"another\"");
    cluster.node(lost).write_settings(&text);
    cluster.node(lost).start();
    wait_for_log(&cluster, lost, "belongs to cluster another, not to tested").await;
    let up = cluster.others(lost);
    let client = cluster.client_of(up[0]);
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
}
