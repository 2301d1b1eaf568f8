//! Changes the machines of the cluster while clients use it: it grows and shrinks, and machines move and are replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use simulated_raft::simulation::sleep;
use simulated_raft::{Instant, MembershipError, Newcomer, Role};
use snakepit_machine::{ChangeNodes, Origin};
use snakepit_storage::StateStorage as _;

use crate::faults::random_machines;
use crate::world::{Machine, RECOVERY_TIMEOUT, World};

/// Maximum time between two power cuts of the leader while the members change.
const STEP_MAX: Duration = Duration::from_secs(1);
/// Maximum number of these power cuts.
const LEADERS_MAX: u64 = 4;
/// Time after which the leader does not count a lost machine any more.
const SILENCE: Duration = Duration::from_secs(2);
/// Maximum time for the leader to accept a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Grow from three to five machines, shrink again, or replace some or all of them at once. Meanwhile, cut the power of
/// the leaders.
pub async fn change(world: &World) -> Result<(), String> {
    let present = world.running_ids();
    let (added, removed): (Vec<u64>, Vec<u64>) = match (present.len(), world.random(3)) {
        // One of each kind, see `World::new_id`.
        (3, 0) => (vec![0, 1], vec![]),
        (5, 0) => {
            let one = |kind| present.iter().copied().find(|id| id % 2 == kind);
            (vec![], [one(0), one(1)].into_iter().flatten().collect())
        }
        (count, _) => {
            let replaced = random_machines(world, 1 + world.random(count as u64) as usize);
            (replaced.clone(), replaced)
        }
    };
    let removal = ChangeNodes {
        remove: removed.into_iter().collect(),
        ..ChangeNodes::default()
    };
    change_to(world, &added, removal).await
}

/// Add machines of the same kinds as `added` together with a change, and wait until the cluster has made it.
pub async fn change_to(
    world: &World,
    added: &[u64],
    mut change: ChangeNodes,
) -> Result<(), String> {
    let mut expected: BTreeSet<u64> = world.running_ids().into_iter().collect();
    for like in added {
        let id = world.new_id(*like);
        world.add(id);
        world.start(id).await?;
        change.put.insert(id, world.address(id).to_row(true));
        expected.insert(id);
    }
    expected.retain(|id| !change.remove.contains(id));
    propose(world, &change).await?;
    for _ in 0..world.random(LEADERS_MAX) {
        world.pause(STEP_MAX).await;
        if let Some(leader) = world.leader() {
            world.cut_power(leader);
            world.pause(STEP_MAX).await;
            if world.machines().contains_key(&leader) {
                world.start(leader).await?;
            }
        }
    }
    let is_done = || {
        let machines = world.machines();
        let statuses = machines
            .values()
            .filter_map(|machine| Some(machine.running.as_ref()?.1.status()));
        let leader = statuses
            .filter(|status| status.role == Role::Leader)
            .max_by_key(|status| status.term);
        let has_members = leader.is_some_and(|status| {
            let members = status.members.iter();
            status.members.iter().all(|member| member.voter)
                && members.map(|member| &member.id).eq(&expected)
        });
        has_members && machines.keys().eq(&expected)
    };
    world.eventually("the members have changed", is_done).await
}

/// Send a change to the leader.
async fn propose(world: &World, change: &ChangeNodes) -> Result<(), String> {
    let began = Instant::now();
    while began.elapsed() < RECOVERY_TIMEOUT {
        world.checks.result()?;
        for id in world.running_ids() {
            match send(world, id, change).await {
                Some(Ok(())) => return Ok(()),
                Some(Err(MembershipError::Refused(error))) => {
                    return Err(format!("the members cannot change: {error}"));
                }
                _ => {}
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err(format!(
        "no leader changes the members; {}",
        world.describe()
    ))
}

async fn send(world: &World, id: u64, change: &ChangeNodes) -> Option<Result<(), MembershipError>> {
    let (change, deadline) = (change.clone(), Instant::now() + CHANGE_TIMEOUT);
    let result = world.call(id, move |group| async move {
        group
            .change_nodes(Origin::default(), change, deadline)
            .await
    });
    result.await
}

/// Restart one machine at another address, or all of them.
pub async fn relocate(world: &World) -> Result<(), String> {
    let all = world.running_ids();
    let moved = match world.random(3) {
        0 => all.clone(),
        _ => random_machines(world, 1),
    };
    for id in &moved {
        world.cut_power(*id);
        world.relocate(*id);
    }
    for id in &moved {
        world.start(*id).await?;
    }
    let members: BTreeMap<_, _> = all.iter().map(|id| (*id, world.address(*id))).collect();
    if moved.len() == all.len() {
        // None of them can reach another, so an operator tells them where the others are.
        for id in &all {
            let members = members.clone();
            let found = world.call(*id, move |group| async move {
                while !group.find_members(&members) {
                    sleep(Duration::from_millis(10)).await;
                }
            });
            found
                .await
                .ok_or_else(|| format!("node {id} does not know its cluster"))?;
        }
    }
    let knows_all = |machine: &Machine| {
        let known = machine.state.member_addresses().unwrap_or_default();
        members
            .iter()
            .all(|(id, address)| known.get(id) == Some(address))
    };
    world
        .eventually("all machines know the new addresses", || {
            world.machines().values().all(knows_all)
        })
        .await?;
    // If all machines lost the addresses in a power cut, the operator would have to repeat them.
    for machine in world.machines().values() {
        machine.state.sync();
    }
    Ok(())
}

/// Remove a machine with its disk, and replace it by a new one.
pub async fn lose_disk(world: &World) -> Result<(), String> {
    let Some(lost) = random_machines(world, 1).first().copied() else {
        return Ok(());
    };
    // A cluster that grows from one or two voters needs each of them, until the others know that the change is complete.
    let is_needed = |machine: &Machine| {
        let mut sets = machine
            .running
            .iter()
            .flat_map(|(_, group)| group.status().voter_sets);
        sets.any(|voters| voters.len() < 3 && voters.contains(&lost))
    };
    world
        .eventually("the cluster can lose a machine", || {
            !world.machines().values().any(is_needed)
        })
        .await?;
    match world.random(4) {
        0 => restart_without_writes(world, lost, Loss::Disk).await?,
        1 => restart_without_writes(world, lost, Loss::Wal).await?,
        _ => {}
    }
    world.remove(lost);
    remove_too_many(world).await;
    let new = world.new_id(lost);
    world.add(new);
    world.start(new).await?;
    let replacement = Newcomer {
        id: new,
        address: world.address(new),
        voter: true,
        takes_any_id: false,
    };
    let began = Instant::now();
    while began.elapsed() < RECOVERY_TIMEOUT {
        world.checks.result()?;
        for id in world.running_ids() {
            let deadline = Instant::now() + CHANGE_TIMEOUT;
            let replacement = replacement.clone();
            let result = world.call(id, move |group| async move {
                let origin = Origin::default();
                group
                    .replace_member(origin, lost, &replacement, deadline)
                    .await
            });
            match result.await {
                Some(Ok(_)) => return Ok(()),
                Some(Err(MembershipError::Refused(error))) => {
                    return Err(format!("node {lost} cannot be replaced: {error}"));
                }
                _ => {}
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err(format!(
        "node {lost} was not replaced in time; {}",
        world.describe()
    ))
}

enum Loss {
    Disk,
    Wal,
}

/// Restart a machine with an empty disk, or a shortened log. It has no vote until it is replaced. With its vote, some machines
/// that lack the latest writes could elect a leader.
async fn restart_without_writes(world: &World, lost: u64, loss: Loss) -> Result<(), String> {
    let mut others = world.running_ids();
    others.retain(|id| *id != lost);
    let (behind, rest) = others.split_at(others.len() / 2);
    let (behind, rest) = (behind.to_vec(), rest.to_vec());
    let with_lost = |ids: &[u64]| [ids, &[lost]].concat();
    world.network.separate(&behind, &with_lost(&rest));
    sleep(SILENCE).await;
    world.cut_power(lost);
    world.network.separate(&with_lost(&behind), &rest);
    match loss {
        Loss::Disk => {
            world.add(lost);
            world.start(lost).await?;
        }
        Loss::Wal => {
            if let Some(machine) = world.machines().get_mut(&lost) {
                machine.log = Arc::new(machine.log.without_wal());
            }
            // It refuses to start, unless the WAL was empty.
            let _ = world.start(lost).await;
        }
    }
    sleep(SILENCE).await;
    world.network.cut([]);
    Ok(())
}

/// An operator's mistake: after the loss of a machine, remove all others except one. They would be no majority, so the
/// leader must refuse this.
async fn remove_too_many(world: &World) {
    sleep(SILENCE).await;
    let removal = ChangeNodes {
        remove: world.running_ids().into_iter().skip(1).collect(),
        ..ChangeNodes::default()
    };
    for id in world.running_ids() {
        send(world, id, &removal).await;
    }
}
