//! Steps in which machines fail, and come back.

use std::process::Command;

use crate::life::machines::Machine;
use crate::life::model::Model;
use crate::life::{Life, wait_until};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Killed,
    Frozen,
    CutOff,
}

/// A member that does not take part.
pub struct Trouble {
    fault: Fault,
    /// What it had before.
    pub model: Model,
}

impl Life {
    pub async fn trouble(&mut self, fault: Fault) {
        let machine = self.pick(&self.healthy());
        println!("    machine {machine}");
        let model = self.complete_moment_of(machine).await;
        self.troubles.insert(machine, Trouble { fault, model });
        match fault {
            Fault::Killed => self.machines.kill(machine),
            Fault::Frozen => self.machines.cluster.node(machine).pause(),
            Fault::CutOff => self.update_network(),
        }
        self.await_healthy_leader().await;
    }

    /// Otherwise, the next step could reach the log of a leader that is cut off.
    async fn await_healthy_leader(&self) {
        for machine in self.healthy() {
            wait_until("the majority elects a leader", || async {
                let leader = self.machines.status(machine).await.leader_id;
                let is_healthy = self
                    .healthy()
                    .iter()
                    .any(|other| self.members[other] == leader);
                is_healthy.then_some(()).ok_or(leader)
            })
            .await;
        }
    }

    /// Cut off the members with this fault, and no other machines.
    pub fn update_network(&self) {
        let troubles = self.troubles.iter();
        let cut_off = troubles.filter(|(_, trouble)| trouble.fault == Fault::CutOff);
        self.machines
            .cut_off(&Vec::from_iter(cut_off.map(|(machine, _)| *machine)));
    }

    /// Let all members take part again.
    pub async fn heal(&mut self) {
        let troubles = std::mem::take(&mut self.troubles);
        self.update_network();
        for (machine, trouble) in &troubles {
            println!("    machine {machine} is back");
            match trouble.fault {
                Fault::Killed => self.machines.start(*machine),
                Fault::Frozen => self.machines.cluster.node(*machine).resume(),
                Fault::CutOff => {}
            }
        }
        for machine in troubles.into_keys() {
            self.machines.catch_up(machine).await;
        }
    }

    /// Lose a member with its disk. The others must all take part.
    pub async fn lose(&mut self, machine: Machine) {
        println!("    machine {machine} is lost");
        self.machines.wipe(machine);
        self.members.remove(&machine);
        self.await_healthy_leader().await;
    }

    pub async fn restart_all(&mut self) {
        let members = Vec::from_iter(self.members.keys().copied());
        self.kill_all();
        for machine in &members {
            self.machines.start(*machine);
        }
        for machine in members {
            self.machines.catch_up(machine).await;
        }
    }

    pub fn kill_all(&mut self) {
        for machine in self.members.keys() {
            self.machines.kill(*machine);
        }
        self.troubles.clear();
        self.update_network();
    }

    /// Somebody starts an old copy of a member's disk on another machine.
    pub async fn start_copy(&mut self) {
        self.heal().await;
        let (original, other) = (self.pick(&self.healthy()), self.free_machines(1)[0]);
        println!("    of machine {original}, on machine {other}");
        self.machines.install(other, self.members[&original]);
        self.machines.cluster.node(original).pause();
        let mut copy = Command::new("cp");
        copy.arg("-a")
            .args([original, other].map(|machine| self.machines.data(machine)));
        let copied = copy.status().unwrap();
        self.machines.cluster.node(original).resume();
        // A system call that had begun can still remove a file.
        if copied.success() {
            for _ in 0..3 {
                self.clients.progress().await;
                self.machines.catch_up(original).await;
            }
            self.machines.start(other);
            self.machines
                .await_exit(other, "an old copy of a directory stops")
                .await;
        }
        self.machines.wipe(other);
        self.clients.progress().await;
        self.machines.catch_up(original).await;
    }
}
