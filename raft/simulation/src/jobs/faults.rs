//! Faults that hit a long job, and last long enough for a leader to give it up.

use std::time::Duration;

use simulated_raft::Instant;
use simulated_raft::simulation::sleep;

use super::tools::Tool;
use super::{NODE_TIMEOUT, submit};
use crate::world::World;

/// Maximum time until a long job runs.
const START_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time for which a link works between two cuts.
const REPAIR_MAX: Duration = Duration::from_millis(150);
/// Maximum time for which a node that stops waits for its tools.
const GRACE_MAX: Duration = Duration::from_millis(500);

/// Cause one fault, on the node of a long job or on the leader.
pub async fn cause(world: &World) -> Result<(), String> {
    let (Some(busy), Some(leader)) = (node_of_long_job(world).await, world.leader()) else {
        return Ok(());
    };
    match world.random(6) {
        0 => cut_off(world, busy).await,
        1 => cut_off(world, leader).await,
        2 => {
            delay_answers(world, leader, busy).await;
            cut_off(world, busy).await;
        }
        3 => freeze(world, busy).await,
        4 => freeze(world, leader).await,
        _ => restart_in_order(world, busy).await?,
    }
    Ok(())
}

async fn node_of_long_job(world: &World) -> Option<u64> {
    submit(world, vec![Tool::Long.job(world.jobs.new_name())]).await;
    let began = Instant::now();
    loop {
        sleep(START_TIMEOUT / 5).await;
        let node = world.jobs.node_of(Tool::Long);
        if node.is_some() || began.elapsed() >= START_TIMEOUT {
            return node;
        }
    }
}

async fn outlast_timeout(world: &World) {
    sleep(NODE_TIMEOUT).await;
    world.pause(NODE_TIMEOUT / 2).await;
}

async fn cut_off(world: &World, node: u64) {
    let mut others = world.running_ids();
    others.retain(|id| *id != node);
    world.network.separate(&[node], &others);
    outlast_timeout(world).await;
    world.network.cut([]);
}

/// Let the leader's answers arrive late, but mostly before the node has stopped waiting for them.
async fn delay_answers(world: &World, leader: u64, node: u64) {
    world.network.cut([(leader, node)]);
    sleep(NODE_TIMEOUT * 3 / 10).await;
    world.pause(NODE_TIMEOUT / 10).await;
    world.network.cut([]);
    world.pause(REPAIR_MAX).await;
}

async fn freeze(world: &World, node: u64) {
    let Some(process) = world.process(node) else {
        return;
    };
    world.jobs.record_freeze(node);
    process.freeze();
    outlast_timeout(world).await;
    process.thaw();
}

async fn restart_in_order(world: &World, node: u64) -> Result<(), String> {
    let runner = world
        .machines()
        .get(&node)
        .map(|machine| machine.runner.clone());
    let Some(runner) = runner.flatten() else {
        return Ok(());
    };
    let grace = GRACE_MAX * world.random(2) as u32;
    let stopped = world.call(node, |_| async move { runner.stop(grace).await });
    stopped
        .await
        .ok_or_else(|| format!("the runner of node {node} does not stop"))?;
    world.cut_power(node);
    world.start(node).await
}
