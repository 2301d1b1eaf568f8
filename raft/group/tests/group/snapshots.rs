//! Snapshots for nodes that were down for so long that the log no longer contains the entries they lack.

use snakepit_raft::{CopyClient, LocalNode, RaftOptions, Trust};
use snakepit_storage::{EntryId, Identity, LogEntry, LogStorage as _, StateStore, codec};

use crate::cluster::*;

pub fn short_log() -> RaftOptions {
    RaftOptions {
        snapshot_entries: 40,
        log_entries_kept: 5,
        ..quick_elections()
    }
}

/// Text that cannot be compressed, and is different for each seed.
fn noise(seed: u64, bytes: usize) -> String {
    let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut letter = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(b'!' + u8::try_from(state % 90).unwrap())
    };
    (0..bytes).map(|_| letter()).collect()
}

/// Write until the leader's log no longer contains the entries that a stopped node lacks.
pub async fn write_until_purged(cluster: &Cluster, stopped: u64, value_bytes: usize) {
    let leader = cluster.leader().await;
    assert_ne!(leader, stopped);
    let last = cluster.group(leader).status().last_log.unwrap();
    for number in 0..60 {
        let body = register_text(&format!("n{number}"), noise(number, value_bytes));
        cluster.write(leader, body).await;
    }
    cluster.group(leader).take_snapshot().await.unwrap();
    let group = cluster.group(leader);
    eventually("the log is purged", || {
        group.status().purged.is_some_and(|purged| purged > last)
    })
    .await;
}

/// While a snapshot is being taken, openraft ignores requests for another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_covers_writes_that_an_unfinished_one_lacks() {
    let cluster = Cluster::form(options()).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    let folder = cluster.dir(leader).join("snapshots");
    let is_unfinished = || {
        let mut snapshots = std::fs::read_dir(&folder).unwrap().flatten();
        snapshots.any(|snapshot| snapshot.path().extension().is_some())
    };
    for _ in 0..10 {
        let written = cluster.propose(leader, command("", set("v"))).await;
        let index = Some(written.unwrap().index);
        let first = group.take_snapshot();
        let second = async {
            while !is_unfinished() && group.status().snapshot < index {
                tokio::task::yield_now().await;
            }
            let written = cluster.propose(leader, command("", set("v"))).await;
            let snapshot = tokio::time::timeout_at(deadline(), group.take_snapshot()).await;
            assert!(snapshot.unwrap().unwrap() >= written.unwrap().index);
        };
        tokio::join!(first, second).0.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_down_gets_a_snapshot_and_continues() {
    let mut cluster = Cluster::form(short_log()).await;
    let stopped = cluster.follower().await;
    cluster.kill(stopped);
    write_until_purged(&cluster, stopped, 100).await;
    cluster.start(stopped).await;
    cluster.wait_until_equal().await;
    // The node could only get the missing entries with a snapshot. Raft reports the snapshot shortly after it is
    // installed.
    eventually("raft reports the snapshot", || {
        cluster.group(stopped).status().snapshot.is_some()
    })
    .await;

    // The snapshot contains all events, not only the rows.
    let leader = cluster.leader().await;
    let all = |id: u64| cluster.store(id).events(1, usize::MAX, usize::MAX).unwrap();
    assert_eq!(all(leader), all(stopped));

    // The node is a full member: the next write needs it for a majority.
    let other = IDS.into_iter().find(|id| *id != stopped).unwrap();
    cluster.kill(other);
    cluster.write(stopped, set("v")).await;
    cluster.start(other).await;
    cluster.wait_until_equal().await;

    // The snapshot is on its disk.
    cluster.kill(stopped);
    cluster.start(stopped).await;
    cluster.wait_until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_transfer_continues_where_it_stopped() {
    let mut cluster = Cluster::form(short_log()).await;
    let stopped = cluster.follower().await;
    cluster.kill(stopped);
    write_until_purged(&cluster, stopped, 64 << 10).await;
    let proxy = cluster.proxy(stopped);
    let before = proxy.bytes_received();
    let half = 2 << 20;
    proxy.close_after(half);
    cluster.start(stopped).await;
    cluster.wait_until_equal().await;
    assert!(
        proxy.has_closed_connection(),
        "the snapshot was smaller than this test needs"
    );
    // There are 60 values of 64 KiB, each in a row and in an event. A transfer that starts again would send at least
    // all of them, and the first half twice.
    let received = proxy.bytes_received() - before;
    let complete = 2 * 60 * (64 << 10);
    assert!(
        received < complete + half,
        "{received} bytes were received for a snapshot of about {complete}"
    );
}

/// A leader without a quorum pauses all replication at times, so that the others can elect a new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_regains_its_quorum_with_a_snapshot() {
    let mut cluster = Cluster::form(short_log()).await;
    let behind = cluster.follower().await;
    cluster.kill(behind);
    write_until_purged(&cluster, behind, 16 << 10).await;
    let (leader, other) = (cluster.leader().await, cluster.follower().await);
    cluster.kill(other);
    let group = cluster.group(leader);
    eventually("the quorum is lost", || group.spare_voters() < 0).await;
    cluster.proxy(behind).close_after(256 << 10);
    cluster.start(behind).await;
    cluster.write(leader, set("v")).await;
    cluster.wait_until_equal().await;
    assert!(cluster.proxy(behind).has_closed_connection());
}

/// A snapshot that ends before the log begins is useless to a follower.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_replaces_a_lost_snapshot_when_it_starts() {
    let mut cluster = Cluster::form(short_log()).await;
    let behind = cluster.follower().await;
    cluster.kill(behind);
    write_until_purged(&cluster, behind, 100).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let stores = open(cluster.dir(leader), leader).await;
    for snapshot in std::fs::read_dir(cluster.dir(leader).join("snapshots")).unwrap() {
        std::fs::remove_dir_all(snapshot.unwrap().path()).unwrap();
    }
    drop(stores);
    cluster.kill(cluster.running()[0]);
    cluster.start(leader).await;
    cluster.start(behind).await;
    cluster.wait_until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_trusted_state_with_the_same_history_is_copied() {
    let cluster = Cluster::form(options()).await;
    let leader = cluster.leader().await;
    let dir = tempfile::tempdir().unwrap();
    let store = StateStore::open(dir.path()).unwrap();
    let address = cluster.members()[&leader].clone();
    let follower = cluster.group(cluster.follower().await);
    let client = CopyClient::new(follower.local(), leader, &address);
    let last = cluster.group(leader).status().applied.unwrap();
    let error_of = |committed: EntryId| {
        let (client, store) = (client.clone(), store.clone());
        async move {
            let copied = client.pull_snapshot(&store, 0, Some(committed)).await;
            copied.unwrap_err().to_string()
        }
    };
    let other = EntryId {
        term: 99,
        index: last,
    };
    assert!(error_of(other).await.contains("has a different entry at"));

    let group = cluster.group(leader);
    let committed = cluster.store(leader).head().applied.unwrap();
    group.set_trust(Trust::InDoubt).await;
    assert!(error_of(committed).await.contains("may be damaged"));
    group.set_trust(Trust::Right).await;
    client
        .pull_snapshot(&store, 0, Some(committed))
        .await
        .unwrap();

    // `Wrong` is final, and the node no longer leads.
    group.set_trust(Trust::Wrong).await;
    group.set_trust(Trust::Right).await;
    assert!(error_of(committed).await.contains("may be damaged"));
    assert_ne!(cluster.leader().await, leader);
}

/// A leader that fails may leave writes in its log that no other node has. The next leader writes other entries at the
/// same indexes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_unfinished_writes_can_replace_its_state() {
    let mut cluster = Cluster::form(options()).await;
    let failed = cluster.leader().await;
    let healthy = others(failed)[0];
    cluster.kill(failed);
    cluster.leader().await;
    for _ in 0..5 {
        cluster.write(healthy, set("v")).await;
    }
    // Wait until the healthy node has applied them too.
    assert_eq!(cluster.version(healthy, "v").await, 6);

    let (log, state) = open(cluster.dir(failed), failed).await;
    let last = log.bounds().unwrap().1.unwrap();
    let unfinished = (1..=50).map(|number| LogEntry {
        id: EntryId {
            index: last.index + number,
            ..last
        },
        payload: codec::encode(&()).unwrap().into(),
    });
    log.append(unfinished.collect(), Box::new(Result::unwrap))
        .unwrap();
    let local = LocalNode::new(Identity::read(cluster.dir(failed)).unwrap().unwrap());
    let client = CopyClient::new(&local, healthy, &cluster.members()[&healthy]);
    let snapshot = client.pull_snapshot(&state, last.index + 1, log.committed().unwrap());
    state.replace(&snapshot.await.unwrap()).unwrap();
    drop((log, state));

    cluster.start(failed).await;
    cluster.wait_until_equal().await;
    cluster.write(failed, set("v")).await;
}
