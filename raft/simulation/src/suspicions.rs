//! Faults after which the followers suspect that the leader's process has died, rightly or wrongly.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join3;
use simulated_raft::simulation::sleep;
use simulated_raft::{Consistency, Instant};
use snakepit_machine::{Body, Command, DeleteSession, Origin};

use crate::faults::random_machines;
use crate::world::World;

/// Lengths of a refusal: about as long as a quick election, and longer than a lease.
const REFUSALS_MAX: [Duration; 2] = [Duration::from_millis(60), Duration::from_millis(1_200)];
/// Maximum number of refusals in a row, and the maximum time between them.
const ROUNDS_MAX: u64 = 3;
const BETWEEN_MAX: Duration = Duration::from_millis(150);
/// Maximum time between two requests, and for one request.
const REQUEST_PAUSE_MAX: Duration = Duration::from_millis(60);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);
/// Times until a killed leader starts again: before the others notice it, and after an election.
const RESTARTS_MAX: [Duration; 2] = [Duration::from_millis(30), Duration::from_secs(1)];

/// Kill the process of the leader, and start it again.
pub async fn kill_leader(world: &World) -> Result<(), String> {
    let Some(leader) = world.leader() else {
        return Ok(());
    };
    world.cut_power(leader);
    world.pause(RESTARTS_MAX[world.random(2) as usize]).await;
    world.start(leader).await
}

/// Refuse the connections between the leader, which lives, and all or some other machines. Meanwhile, write through the
/// others, and read from the leader's lease. These reads begin before the refusal, or during it.
pub async fn refuse_leader(world: &World) {
    let Some(leader) = world.leader() else {
        return;
    };
    let mut others = random_machines(world, usize::MAX);
    others.retain(|id| *id != leader);
    let (is_over, acknowledged) = (AtomicBool::new(false), AtomicU64::new(0));
    let refuse = async {
        for _ in 0..=world.random(ROUNDS_MAX) {
            world.pause(BETWEEN_MAX).await;
            let spared = usize::from(world.random(4) == 0).min(others.len());
            world.network.refuse(leader, &others[spared..]);
            world.pause(REFUSALS_MAX[world.random(2) as usize]).await;
            world.network.refuse(leader, &[]);
        }
        is_over.store(true, Ordering::Relaxed);
    };
    let write = async {
        while !is_over.load(Ordering::Relaxed) {
            if let Some(node) = others.get(world.random(others.len() as u64) as usize) {
                let index = write(world, *node).await;
                acknowledged.fetch_max(index.unwrap_or(0), Ordering::Relaxed);
            }
            world.pause(REQUEST_PAUSE_MAX).await;
        }
    };
    let read = async {
        sleep(BETWEEN_MAX * world.random(2) as u32).await;
        while !is_over.load(Ordering::Relaxed) {
            read(world, leader, acknowledged.load(Ordering::Relaxed)).await;
            world.pause(REQUEST_PAUSE_MAX).await;
        }
    };
    join3(refuse, write, read).await;
}

/// Write an entry that changes nothing, and return its index.
async fn write(world: &World, node: u64) -> Option<u64> {
    let command = Command {
        origin: Origin::default(),
        body: Body::DeleteSession(DeleteSession {
            session_id: "missing".into(),
            force: true,
        }),
    };
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let proposed = world.call(node, move |group| async move {
        group.propose(command, deadline).await
    });
    Some(proposed.await?.ok()?.index)
}

/// Check that a read from the lease sees an entry that was acknowledged before it.
pub async fn read(world: &World, node: u64, acknowledged: u64) {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let barrier = world.call(node, move |group| async move {
        group.barrier(Consistency::Lease, deadline).await
    });
    let Some(Ok(barrier)) = barrier.await else {
        return;
    };
    world.checks.count_operation();
    if barrier.index < acknowledged {
        world.checks.violate(format!(
            "node {node} answers a lease read at entry {} after entry {acknowledged} was acknowledged",
            barrier.index
        ));
    }
}
