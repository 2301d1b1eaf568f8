//! A majority of the machines is lost for ever. A new cluster begins with the disk of one that is left.

use std::io;
use std::sync::Arc;

use snakepit_machine::{Body, ChangeNodes, RestoreCluster, VERSIONS};
use snakepit_storage::codec::payload;
use snakepit_storage::restore::Founding;
use snakepit_storage::{ApplyEntry, LogStorage as _, MemoryLogStore, StateStorage as _};

use crate::faults::random_machines;
use crate::members::change_to;
use crate::world::{Machine, World};

/// Cut the power of all machines, restore the cluster from one disk, and add new machines.
pub async fn lose_majority(world: &World) -> Result<(), String> {
    let all = world.running_ids();
    let majority = random_machines(world, all.len() / 2 + 1);
    for id in &all {
        world.cut_power(*id);
    }
    // The latest log of a majority has all acknowledged writes. So all checks still apply.
    let last_entry = |id: &u64| {
        let machines = world.machines();
        let machine = machines.get(id)?;
        let logged = machine.log.bounds().ok()?.1;
        logged.max(machine.state.head().applied)
    };
    let left = majority.into_iter().max_by_key(last_entry);
    let left = left.ok_or("no machine was running")?;
    let lost: Vec<u64> = all.into_iter().filter(|id| *id != left).collect();
    lost.iter().for_each(|id| world.remove(*id));
    world.checks.forget_leaders();
    let restored = world.machines().get_mut(&left).map(restore);
    restored.transpose().map_err(|error| error.to_string())?;
    world.start(left).await?;
    change_to(world, &lost, ChangeNodes::default()).await
}

/// Do what `snakepit restore` does with the data directory of a machine. Its state already has the events.
fn restore(machine: &mut Machine) -> io::Result<()> {
    let next = machine.state.head().applied.map_or(0, |id| id.index + 1);
    for entry in machine.log.entries(next..=u64::MAX, usize::MAX)? {
        let (id, payload) = (entry.id, payload::decode(&entry.payload)?);
        machine.state.apply(vec![ApplyEntry { id, payload }])?;
    }
    machine.identity.incarnation += "-restored";
    let founding = Founding {
        id: machine.identity.node_id,
        address: machine.node_address(),
        machine_version: *VERSIONS.end(),
        random: 0,
        commands: vec![Body::RestoreCluster(RestoreCluster {
            source: machine.identity.cluster_id.clone(),
            left_out: 0,
        })],
    };
    let log = MemoryLogStore::new();
    founding.write(&*machine.state, &log, |_| Ok(()))?;
    machine.log = Arc::new(log.after_power_cut());
    Ok(())
}
