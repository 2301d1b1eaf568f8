//! Causes faults one after another, sometimes on several machines at once. Each fault is repaired after some time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use simulated_raft::Instant;
use simulated_raft::simulation::sleep;

use crate::clients::{self, Clients};
use crate::world::World;
use crate::{jobs, members, restore, suspicions};

const FAULTS_MIN: u64 = 10;
/// Maximum number of faults. If the clients have not finished by then, they are stuck.
const FAULTS_MAX: u64 = 500;
/// Maximum duration of a fault. A wrong clock may last twice as long.
const FAULT_DURATION_MAX: Duration = Duration::from_secs(2);
/// Maximum time between two faults.
const FAULT_PAUSE_MAX: Duration = Duration::from_millis(800);
const HOUR_MS: i64 = 3_600_000;
/// Duration of an outage of most machines. It is longer than the life of a session.
const OUTAGE: Duration = Duration::from_secs(60 * 24 * 3_600);
const LOST_DISKS_MAX: u64 = 2;
/// In a run with jobs, one of this number of faults aims at them.
const JOB_FAULT_RATE: u64 = 3;

/// Cause faults until the clients have finished. Returns the number of faults.
pub async fn run(world: &World, clients: Clients) -> Result<u64, String> {
    let (mut faults, mut lost) = (0, 0);
    while faults < FAULTS_MIN || !clients.are_done() {
        world.checks.result()?;
        if faults > FAULTS_MAX {
            return Err(format!("the clients do not finish; {}", world.describe()));
        }
        world.pause(FAULT_PAUSE_MAX).await;
        match world.random(12) {
            _ if world.has_jobs && world.random(JOB_FAULT_RATE) == 0 => {
                jobs::faults::cause(world).await?;
            }
            0 => cut_power(world, 1).await?,
            1 => {
                let count = 1 + world.random(3) as usize;
                cut_power(world, count).await?;
            }
            2 | 3 => cut_links(world).await,
            4 => wrong_clock(world).await,
            5 => fill_disks(world).await?,
            6 => replace_state_of_leader(world).await?,
            7 => members::change(world).await?,
            8 => members::relocate(world).await?,
            9 => suspicions::refuse_leader(world).await,
            10 => suspicions::kill_leader(world).await?,
            _ if lost < LOST_DISKS_MAX && world.random(3) == 0 => {
                lost += 1;
                members::lose_disk(world).await?;
            }
            _ if world.random(4) == 0 => restore::lose_majority(world).await?,
            _ => transfer_leadership(world).await,
        }
        faults += 1;
    }
    Ok(faults)
}

/// Choose `count` running machines at random.
pub fn random_machines(world: &World, count: usize) -> Vec<u64> {
    let mut ids = world.running_ids();
    for position in (1..ids.len()).rev() {
        ids.swap(position, world.random(position as u64 + 1) as usize);
    }
    ids.truncate(count);
    ids
}

async fn cut_power(world: &World, count: usize) -> Result<(), String> {
    let ids = random_machines(world, count);
    for id in &ids {
        world.cut_power(*id);
        // Otherwise the others see what they see after the death of a process: connections end and are refused.
        if world.random(2) == 0 {
            world.network.silence(*id);
        }
    }
    world.pause(FAULT_DURATION_MAX).await;
    // No message is on its way for the whole outage.
    sleep(Duration::from_millis(5)).await;
    world.extend_outage(OUTAGE);
    for id in ids {
        world.start(id).await?;
        world.pause(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// The disks of all machines are nearly full for some time.
async fn fill_disks(world: &World) -> Result<(), String> {
    let set = |is_full: bool| {
        for machine in world.machines().values() {
            if let Some((_, group)) = &machine.running {
                group.set_short_of_space(is_full);
            }
        }
    };
    set(true);
    world.pause(FAULT_DURATION_MAX).await;
    let deleted = clients::delete_while_full(world).await;
    set(false);
    deleted
}

/// Isolate the leader, so that its last writes stay unfinished. Then replace its state by that of the next leader.
async fn replace_state_of_leader(world: &World) -> Result<(), String> {
    let Some(old) = world.leader() else {
        return Ok(());
    };
    let mut others = world.running_ids();
    others.retain(|id| *id != old);
    world.network.separate(&[old], &others);
    let began = Instant::now();
    while world.leader() == Some(old) && began.elapsed() < 2 * FAULT_DURATION_MAX {
        sleep(Duration::from_millis(1)).await;
    }
    world.cut_power(old);
    world.network.cut([]);
    if let Some(new) = world.leader() {
        let replaced = world.replace_state(old, new);
        replaced.map_err(|error| error.to_string())?;
    }
    world.start(old).await
}

/// Disconnect one machine, in one direction or both, or disconnect random links.
pub async fn cut_links(world: &World) {
    let ids = world.running_ids();
    let shape = world.random(3);
    let isolated = random_machines(world, 1);
    let mut links = Vec::new();
    for from in &ids {
        for to in &ids {
            let is_cut = match shape {
                0 => isolated.contains(from) != isolated.contains(to),
                1 => isolated.contains(from) && !isolated.contains(to),
                _ => world.random(3) == 0,
            };
            if from != to && is_cut {
                links.push((*from, *to));
            }
        }
    }
    world.network.cut(links);
    world.pause(FAULT_DURATION_MAX).await;
    world.network.cut([]);
}

pub async fn wrong_clock(world: &World) {
    let ahead_ms = [2 * HOUR_MS, -2 * HOUR_MS, 3_000][world.random(3) as usize];
    let clocks = random_machines(world, 1)
        .first()
        .and_then(|id| Some(world.machines().get(id)?.clocks.clone()));
    if let Some(clocks) = clocks {
        clocks.ahead_ms.store(ahead_ms, Ordering::Relaxed);
        world.pause(2 * FAULT_DURATION_MAX).await;
        clocks.ahead_ms.store(0, Ordering::Relaxed);
    }
}

pub async fn transfer_leadership(world: &World) {
    for id in world.running_ids() {
        let transfer = world.call(id, |group| async move { group.transfer_leader(None).await });
        transfer.await;
    }
}
