//! Network partitions. The side with a majority continues. The other side acknowledges no writes and returns no stale
//! values.

use std::time::Duration;

use rand::RngExt as _;
use snakepit_cluster_tests::network::Direction;
use snakepit_cluster_tests::{Cluster, Load, Spec, seed};

/// Number of acknowledged writes to wait for before and after each fault.
const WRITES: u64 = 100;

/// The directions from a node to all others, and from all others to the node.
fn directions_of(cluster: &Cluster, node: u64) -> (Vec<Direction>, Vec<Direction>) {
    let others = cluster.others(node);
    let outgoing = others.iter().map(|other| (node, *other)).collect();
    let incoming = others.iter().map(|other| (*other, node)).collect();
    (outgoing, incoming)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_is_isolated() {
    let mut cluster = Cluster::start(Spec::nodes(3).faulty()).await;
    let load = Load::begin(&cluster).await;
    for is_one_way in [false, true] {
        load.progress(WRITES).await;
        let leader = cluster.leader().await;
        let (mut blocked, incoming) = directions_of(&cluster, leader);
        if !is_one_way {
            blocked.extend(incoming);
        }
        cluster.network().block(blocked);
        // Without a majority, the leader acknowledges no writes. So the other nodes elect a new one first.
        load.progress(2 * WRITES).await;
        cluster.network().block([]);
        cluster.wait_ready().await;
    }
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_receives_nothing_is_replaced() {
    let mut cluster = Cluster::start(Spec::nodes(3).faulty()).await;
    let load = Load::begin(&cluster).await;
    load.progress(WRITES).await;
    let leader = cluster.leader().await;
    let (_, incoming) = directions_of(&cluster, leader);
    cluster.network().block(incoming);
    load.progress(WRITES).await;
    cluster.network().block([]);
    cluster.wait_ready().await;
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directions_are_blocked_at_random() {
    let mut cluster = Cluster::start(Spec::nodes(3).faulty()).await;
    let load = Load::begin(&cluster).await;
    let mut random = seed::random(load.seed(), u64::MAX);
    let mut directions = Vec::new();
    for node in cluster.ids() {
        directions.extend(directions_of(&cluster, node).0);
    }
    for round in 0..seed::rounds(3) {
        load.progress(random.random_range(1..WRITES)).await;
        let blocked: Vec<Direction> = directions
            .iter()
            .copied()
            .filter(|_| random.random_bool(0.4))
            .collect();
        println!("round {round}: cut {blocked:?}");
        cluster.network().block(blocked);
        tokio::time::sleep(Duration::from_millis(random.random_range(200..3_000))).await;
        cluster.network().block([]);
    }
    cluster.wait_ready().await;
    load.progress(WRITES).await;
    load.end_and_check(&cluster).await;
}
