//! Nodes are killed with SIGKILL under load: no acknowledged write is lost, no write takes effect twice, and reads,
//! writes and transactions stay strictly serializable.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use snakepit_cluster_tests::history::{Action, Operation, Outcome};
use snakepit_cluster_tests::{Cluster, Load, Spec, eventually, seed};

/// Number of acknowledged writes to wait for before and after each fault.
const WRITES: u64 = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_is_killed() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let load = Load::begin(&cluster).await;
    load.progress(WRITES).await;
    let leader = cluster.leader().await;
    cluster.kill(&[leader]);
    load.progress(WRITES).await;
    assert_ne!(cluster.leader().await, leader);
    cluster.restart(&[leader]).await;
    load.progress(WRITES).await;
    let history = load.end_and_check(&cluster).await;
    // Histories without transactions are consistent too.
    let is_transaction = |operation: &Operation| {
        matches!(operation.action, Action::Transaction { .. })
            && matches!(operation.outcome, Outcome::Done(_))
    };
    assert!(history.iter().any(is_transaction), "no transaction is done");
}

/// The optimisations of docs/operations/operating.md can be turned off.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_are_killed_without_optimisations() {
    let spec = Spec::nodes(3)
        .quick_elections()
        .set("raft.apply_lag_max_ms", 0)
        .set("raft.reads_with_votes", false)
        .set("listen.batch_responses", false);
    let mut cluster = Cluster::start(spec).await;
    let load = Load::begin(&cluster).await;
    let all = cluster.ids();
    for _ in 0..2 {
        load.progress(WRITES).await;
        cluster.kill(&all);
        cluster.restart(&all).await;
    }
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_is_killed() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let load = Load::begin(&cluster).await;
    load.progress(WRITES).await;
    let follower = cluster.follower().await;
    cluster.kill(&[follower]);
    load.progress(WRITES).await;
    cluster.restart(&[follower]).await;
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_are_killed() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let load = Load::begin(&cluster).await;
    load.progress(WRITES).await;
    let survivor = cluster.follower().await;
    let killed = cluster.others(survivor);
    cluster.kill(&killed);
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.restart(&killed).await;
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_are_killed() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let load = Load::begin(&cluster).await;
    let all = cluster.ids();
    for round in 0..snakepit_cluster_tests::seed::rounds(2) {
        load.progress(WRITES).await;
        println!("round {round}");
        cluster.kill(&all);
        cluster.restart(&all).await;
    }
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_killed_at_random() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let load = Load::begin(&cluster).await;
    let mut random = seed::random(load.seed(), u64::MAX);
    for round in 0..seed::rounds(2) {
        load.progress(random.random_range(1..WRITES)).await;
        let count = random.random_range(1..=3);
        let killed: Vec<u64> = cluster.ids().sample(&mut random, count).copied().collect();
        println!("round {round}: kill {killed:?}");
        cluster.kill(&killed);
        tokio::time::sleep(Duration::from_millis(random.random_range(0..800))).await;
        cluster.restart(&killed).await;
    }
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_is_paused_and_resumes_with_an_old_term() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let load = Load::begin(&cluster).await;
    load.progress(WRITES).await;
    let leader = cluster.leader().await;
    cluster.node(leader).pause();
    assert_ne!(cluster.leader().await, leader);
    load.progress(WRITES).await;
    cluster.node(leader).resume();
    load.progress(WRITES).await;
    cluster.wait_ready().await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_is_paused_until_its_connections_time_out() {
    let mut cluster = Cluster::start(Spec::nodes(3)).await;
    let load = Load::begin(&cluster).await;
    let (leader, paused) = (cluster.leader().await, cluster.follower().await);
    let peer_address = &cluster.node(paused).addresses.peer.clone();
    let connections = connections_to(peer_address);
    assert!(!connections.is_empty());
    cluster.node(paused).pause();
    // Nodes close a connection after two seconds without a response.
    eventually("its connections have timed out", || async {
        let open = connections_to(peer_address);
        open.is_disjoint(&connections).then_some(()).ok_or(open)
    })
    .await;
    cluster.node(paused).resume();
    // From now on, every write and read needs that follower.
    let mut others = cluster.others(leader);
    others.retain(|id| *id != paused);
    cluster.kill(&others);
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}

/// The source addresses of the established TCP connections to `address`.
fn connections_to(address: &str) -> BTreeSet<String> {
    let mut ss = std::process::Command::new("ss");
    ss.args(["-Htn", "state", "established", "dst", address]);
    let table = String::from_utf8(ss.output().unwrap().stdout).unwrap();
    let sources = table
        .lines()
        .filter_map(|line| line.split_whitespace().nth(2));
    sources.map(str::to_owned).collect()
}
