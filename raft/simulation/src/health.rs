//! Checks that what the nodes report about their health is true. The daemon isn't simulated, so this reads the signals from
//! which it derives `/readyz`, `cluster status` and the metrics, and applies the conditions of the alerts to them.

use std::time::Duration;

use simulated_raft::simulation::sleep;
use simulated_raft::{CLOCKS_AGREE_MS, Consistency, Instant, Role};

use crate::world::World;

/// How soon the reports must be true.
const BOUND: Duration = Duration::from_secs(15);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Wait until all reports say that exactly these nodes of three serve writes.
pub async fn check(world: &World, serving: &[u64]) -> Result<(), String> {
    let began = Instant::now();
    loop {
        match compare(world, serving).await {
            Err(_) if began.elapsed() < BOUND => sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}

async fn compare(world: &World, serving: &[u64]) -> Result<(), String> {
    let mut spare_voters = -1;
    // A node that can't forward large writes is unready, but still a voter that stores entries.
    let mut storing = 0;
    for id in world.running_ids() {
        let is_current = confirms_read(world, id).await;
        let signals = world.call(id, |group| async move {
            let stores = is_current && !group.is_disk_stalled();
            (
                stores,
                group.write_problem(),
                group.status(),
                group.spare_voters(),
            )
        });
        let (stores, problem, status, spare) = signals.await.ok_or("a node does not respond")?;
        let is_ready = stores && problem.is_none();
        if is_ready != serving.contains(&id) {
            return Err(format!(
                "node {id} reports ready = {is_ready}, with {problem:?}"
            ));
        }
        if status.clock_offset_ms.unsigned_abs() > CLOCKS_AGREE_MS {
            return Err(format!("node {id} blames its clock, which is right"));
        }
        storing += i64::from(stores);
        if status.role == Role::Leader {
            spare_voters = spare_voters.max(spare);
        }
    }
    // `SnakepitUnavailable` fires below 0, and `SnakepitNoSpareVoter` below 1.
    let expected = if serving.is_empty() { -1 } else { storing - 2 };
    match spare_voters == expected {
        true => Ok(()),
        false => Err(format!(
            "{spare_voters} voters are reported as spare instead of {expected}"
        )),
    }
}

/// Whether a node reaches a leader and keeps up with its log.
pub async fn confirms_read(world: &World, id: u64) -> bool {
    let read = world.call(id, |group| async move {
        let deadline = Instant::now() + READ_TIMEOUT;
        group.barrier(Consistency::Linearizable, deadline).await
    });
    matches!(read.await, Some(Ok(_)))
}
