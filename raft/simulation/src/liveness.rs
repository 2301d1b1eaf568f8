//! Faults that last until the cluster has dealt with them. While a majority is healthy and connected, it must serve writes
//! and reads and finish jobs within a bound, and then keep its leader. A fault that no election can cure must cause none.
//! In each case, the nodes must report the truth (see `health`).

use std::time::Duration;

use futures_util::future::join;
use simulated_raft::Instant;
use simulated_raft::simulation::sleep;
use snakepit_machine::{Body, Command, Origin, SetVariables};

use crate::health;
use crate::jobs::probe;
use crate::suspicions;
use crate::world::{World, lock};

/// How soon after a fault the healthy nodes must serve requests again, and how soon after that all jobs must have ended.
const BOUND: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than an election timeout.
const STABLE_FOR: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Too large for a lossy link, but within every machine's limit.
const LARGE_BYTES: usize = 4_000;
/// On a slow link, an entry of [`HUGE_BYTES`] takes 15 s.
const SLOW_BYTE_TIME: Duration = Duration::from_micros(100);
const HUGE_BYTES: usize = 150_000;

/// Cause the seed's fault in a cluster of three, check that it makes progress, and repair it.
pub async fn check(world: &World, seed: u64) -> Result<(), String> {
    if world.has_jobs {
        probe::submit(world).await?;
    }
    let leader = world.leader().ok_or("the new cluster has no leader")?;
    let (one, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let outgoing = [(leader, one), (leader, other)];
    let incoming = [(one, leader), (other, leader)];
    let first_term = term(world, leader).await;
    let (fault, healthy) = match seed % 15 {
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
            world.network.cut(incoming);
            ("the leader receives nothing", vec![one, other])
        }
        5 => {
            world.network.cut(outgoing);
            ("the leader can send nothing", vec![one, other])
        }
        6 => {
            world.network.separate(&[leader], &[one]);
            ("a follower has lost the leader", vec![leader, other])
        }
        7 => {
            *lock(&world.hung_disks) = world.running_ids();
            expect_stall(world, leader, LARGE_BYTES).await?;
            lock(&world.hung_disks).clear();
            ("all disks have stalled", vec![leader, one, other])
        }
        8 => {
            world.network.drop_large(outgoing);
            ("the leader's large messages are lost", vec![one, other])
        }
        9 => {
            world.network.drop_large([outgoing, incoming].concat());
            ("the leader's links drop large messages", vec![one, other])
        }
        10 => {
            let between = [(one, other), (other, one)];
            world
                .network
                .drop_large([outgoing, incoming, between].concat());
            expect_stall(world, leader, LARGE_BYTES).await?;
            world.network.drop_large([]);
            (
                "all links have dropped large messages",
                vec![leader, one, other],
            )
        }
        11 => {
            world.network.drop_large([(leader, one)]);
            ("a follower receives no large messages", vec![leader, other])
        }
        12 => {
            world.network.drop_large([(one, leader), (one, other)]);
            write(world, one, LARGE_BYTES).await;
            ("a follower's large messages are lost", vec![leader, other])
        }
        13 => {
            world.network.drop_large(outgoing);
            world.network.separate(&[one], &[other]);
            expect_stall(world, leader, LARGE_BYTES).await?;
            world.network.drop_large([]);
            (
                "the followers could not replace the leader",
                vec![leader, one, other],
            )
        }
        14 => {
            world.network.throttle(&[leader], SLOW_BYTE_TIME);
            expect_stall(world, leader, HUGE_BYTES).await?;
            (
                "a large entry has crossed a slow link",
                vec![leader, one, other],
            )
        }
        _ => {
            sleep(BOUND).await;
            health::check(world, &[leader, one, other]).await?;
            ("the cluster has been idle", vec![leader, one, other])
        }
    };
    let outcome = async {
        let progress = make_progress(world, &healthy);
        join(progress, check_leases(world, leader, other)).await.0?;
        health::check(world, &healthy).await?;
        if healthy.contains(&leader) && term(world, leader).await != first_term {
            return Err("there was a needless election".to_owned());
        }
        repair(world, leader).await?;
        health::check(world, &[leader, one, other]).await
    };
    let outcome = outcome.await;
    outcome.map_err(|problem| format!("{fault}, and {problem}; {}", world.describe()))
}

async fn repair(world: &World, leader: u64) -> Result<(), String> {
    lock(&world.hung_disks).clear();
    world.network.cut([]);
    world.network.drop_large([]);
    world.network.throttle(&[], Duration::ZERO);
    world.network.set_latency(Duration::ZERO);
    if world.process(leader).is_none() {
        world.start(leader).await?;
    }
    Ok(())
}

/// Write an entry that can't commit, and check that all nodes say so.
async fn expect_stall(world: &World, leader: u64, bytes: usize) -> Result<(), String> {
    if write(world, leader, bytes).await.is_some() {
        return Err("a write has succeeded despite the fault".into());
    }
    health::check(world, &[]).await?;
    // Leave time for a needless election.
    sleep(STABLE_FOR).await;
    Ok(())
}

/// Keep the first leader's lease in use until a write succeeds, which a lease read must then see.
async fn check_leases(world: &World, leader: u64, writer: u64) {
    let reads = async {
        let began = Instant::now();
        while began.elapsed() < BOUND {
            suspicions::read(world, leader, 0).await;
            sleep(RETRY_PAUSE).await;
        }
    };
    let first_write = async {
        loop {
            match write(world, writer, LARGE_BYTES).await {
                Some(index) => return suspicions::read(world, leader, index).await,
                None => sleep(RETRY_PAUSE).await,
            }
        }
    };
    tokio::select! {
        biased;
        () = first_write => {}
        () = reads => {}
    }
}

async fn term(world: &World, id: u64) -> Option<u64> {
    world
        .call(id, |group| async move { group.status().term })
        .await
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
    let first = term(world, healthy[0]).await;
    sleep(STABLE_FOR).await;
    match term(world, healthy[0]).await == first {
        true => Ok(()),
        false => Err("elections continue".into()),
    }
}

/// Whether a node commits a large entry, and confirms a read.
async fn serves(world: &World, id: u64) -> bool {
    write(world, id, LARGE_BYTES).await.is_some() && health::confirms_read(world, id).await
}

/// Write an entry of about this size that changes nothing, and return its index.
async fn write(world: &World, id: u64, bytes: usize) -> Option<u64> {
    let command = Command {
        origin: Origin::default(),
        // Batching counts metadata, but not ids. Two of these writes in one entry would exceed a machine's limit.
        body: Body::SetVariables(SetVariables {
            session_id: "-".into(),
            atomic: true,
            updates: Vec::new(),
            metadata: [("padding".into(), "-".repeat(bytes))].into(),
        }),
    };
    let proposed = world.call(id, |group| async move {
        group
            .propose(command, Instant::now() + REQUEST_TIMEOUT)
            .await
    });
    Some(proposed.await?.ok()?.index)
}
