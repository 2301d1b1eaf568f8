//! Faults that last until the cluster has dealt with them. While a majority is healthy and connected, it must serve writes
//! and reads and finish jobs within a bound, and then keep its leader.

use std::time::Duration;

use simulated_raft::simulation::sleep;
use simulated_raft::{Consistency, Instant};
use snakepit_machine::{Body, Command, DeleteSession, Origin};

use crate::jobs::probe;
use crate::world::{World, lock};

/// How soon after a fault the healthy nodes must serve requests again, and how soon after that all jobs must have ended.
const BOUND: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than an election timeout.
const STABLE_FOR: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Cause the seed's fault in a cluster of three, check that it makes progress, and repair it.
pub async fn check(world: &World, seed: u64) -> Result<(), String> {
    if world.has_jobs {
        probe::submit(world).await?;
    }
    let leader = world.leader().ok_or("the new cluster has no leader")?;
    let (one, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let (fault, healthy) = match seed % 7 {
        1 => {
            *lock(&world.hung_disks) = vec![leader];
            ("the leader's disk hangs", vec![one, other])
        }
        2 => {
            world.network.set_latency(Duration::from_millis(100));
            world.cut_power(leader);
            ("the round trip takes 200 ms", vec![one, other])
        }
        3 => {
            *lock(&world.hung_disks) = vec![one];
            ("a follower's disk hangs", vec![leader, other])
        }
        4 => {
            world.network.cut([(one, leader), (other, leader)]);
            ("the leader receives nothing", vec![one, other])
        }
        5 => {
            world.network.cut([(leader, one), (leader, other)]);
            ("the leader can send nothing", vec![one, other])
        }
        6 => {
            world.network.separate(&[leader], &[one]);
            ("a follower has lost the leader", vec![leader, other])
        }
        _ => {
            stall_all_disks(world, leader).await?;
            ("all disks have stalled", vec![leader])
        }
    };
    let progress = make_progress(world, &healthy).await;
    progress.map_err(|problem| format!("{fault}, and {problem}; {}", world.describe()))?;
    lock(&world.hung_disks).clear();
    world.network.cut([]);
    world.network.set_latency(Duration::ZERO);
    if world.process(leader).is_none() {
        world.start(leader).await?;
    }
    Ok(())
}

/// No node is better off than the leader, so it must stay.
async fn stall_all_disks(world: &World, leader: u64) -> Result<(), String> {
    *lock(&world.hung_disks) = world.running_ids();
    for _ in 0..3 {
        if serves(world, leader).await {
            return Err("a write has succeeded without any disk".into());
        }
    }
    lock(&world.hung_disks).clear();
    Ok(())
}

async fn make_progress(world: &World, healthy: &[u64]) -> Result<(), String> {
    let began = Instant::now();
    let has_healthy_leader = || world.leader().is_some_and(|id| healthy.contains(&id));
    for id in healthy {
        while !(serves(world, *id).await && has_healthy_leader()) {
            if began.elapsed() > BOUND {
                return Err(format!(
                    "node {id} does not serve requests under a healthy leader"
                ));
            }
            sleep(RETRY_PAUSE).await;
        }
    }
    let serving_since = Instant::now();
    while world.has_jobs && !probe::have_ended(world, healthy[0]) {
        if serving_since.elapsed() > BOUND {
            return Err("jobs do not finish".into());
        }
        sleep(RETRY_PAUSE).await;
    }
    let term = || world.call(healthy[0], |group| async move { group.status().term });
    let first = term().await;
    sleep(STABLE_FOR).await;
    match term().await == first {
        true => Ok(()),
        false => Err("elections continue".into()),
    }
}

/// Whether a node commits an entry, and confirms a read.
async fn serves(world: &World, id: u64) -> bool {
    let command = Command {
        origin: Origin::default(),
        body: Body::DeleteSession(DeleteSession {
            session_id: "missing".into(),
            force: true,
        }),
    };
    let served = world.call(id, |group| async move {
        let deadline = || Instant::now() + REQUEST_TIMEOUT;
        group.propose(command, deadline()).await.is_ok()
            && group
                .barrier(Consistency::Linearizable, deadline())
                .await
                .is_ok()
    });
    served.await == Some(true)
}
