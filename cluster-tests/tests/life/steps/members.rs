//! Steps that add, remove and replace nodes.

use std::thread;
use std::time::Instant;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use serde_json::Value as Json;

use super::MEMBERS_MAX;
use crate::life::machines::{self, Machine, Outcome, patience};
use crate::life::{Life, PATIENCE};

/// Duration of a sync on a slow disk. A new node then has the log long before the keys and segments.
const SLOW_SYNC_MS: u64 = 20;

/// Parts of the errors about nodes that do not answer in time.
const BUSY: [&str; 2] = ["do not respond", "cannot reach"];

/// How nodes are added.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Join {
    /// With one command.
    Together,
    /// With a command for each, all at the same time.
    AtOnce,
    /// By an administrator without the node key.
    WithToken,
    /// With an id that another node has or had.
    UsedId,
}

impl Life {
    /// Run the command for the members that take part.
    pub fn operate(&self, words: &[&str]) -> Outcome {
        self.machines.run(&self.healthy(), words)
    }

    /// Run `snakepit cluster` with a change of members.
    fn change(&self, words: &[&str], with_token: bool) -> Outcome {
        let string = self.model.lock().users["operator"].strings[0].clone();
        let wait = patience();
        let words = [&["cluster"], words, &["--wait", &wait]].concat();
        let string = with_token.then_some(string.as_str());
        let began = Instant::now();
        loop {
            let outcome = self.machines.run_as(&self.healthy(), &words, string);
            // On a very busy machine, healthy nodes can seem lost. The change is then rightly refused.
            let is_refused =
                outcome.code != 0 && BUSY.iter().any(|text| outcome.notes.contains(text));
            if !is_refused || began.elapsed() > PATIENCE {
                return outcome;
            }
        }
    }

    /// Machines without members. Old nodes lose theirs only if there are no others.
    pub fn free_machines(&mut self, count: usize) -> Vec<Machine> {
        let all = 1..=machines::COUNT;
        let mut free = Vec::from_iter(all.filter(|machine| !self.members.contains_key(machine)));
        free.shuffle(&mut self.random);
        if let Some(old) = &mut self.old {
            free.sort_by_key(|machine| old.left.contains(machine));
            old.left.retain(|machine| !free[..count].contains(machine));
        }
        free[..count].to_vec()
    }

    pub fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Start an empty node. Returns its address.
    fn start_empty(&mut self, machine: Machine, id: u64) -> String {
        println!("    an empty node with id {id} starts on machine {machine}");
        self.machines.install(machine, id);
        let sync_ms = self.pick(&[0, SLOW_SYNC_MS]);
        self.machines
            .cluster
            .node(machine)
            .faults()
            .sync_takes_ms(sync_ms);
        self.machines.start(machine);
        self.machines.address(machine)
    }

    /// Check a change that has reported success. `ids` are the new nodes in its result.
    async fn changed(&mut self, joined: &[Machine], ids: &[Json], left: &[Machine]) {
        self.members.retain(|machine, _| !left.contains(machine));
        let model = self.model.copy();
        // Members that have just come back may still copy, if they are a minority.
        let mut may_lack = match left {
            [] => self.members.len(),
            _ => (joined.len() + self.members.len() - 1) / 2,
        };
        for machine in joined.iter().chain(self.members.keys()) {
            if let Err(lack) = self.is_complete(*machine, &model).await {
                let is_allowed = may_lack > 0 && !joined.contains(machine);
                assert!(
                    is_allowed,
                    "the change of members has reported success, but {lack}"
                );
                may_lack -= 1;
            }
        }
        for machine in left {
            self.machines
                .await_exit(*machine, "a removed node stops")
                .await;
            self.machines.wipe(*machine);
        }
        for machine in joined {
            self.machines
                .cluster
                .node(*machine)
                .faults()
                .sync_takes_ms(0);
            let id = self.machines.status(*machine).await.node_id;
            assert!(
                ids.contains(&id.into()),
                "node {id} has joined, but the result names {ids:?}"
            );
            self.members.insert(*machine, id);
            self.last_id = self.last_id.max(id);
        }
        let machine = joined.first().copied().unwrap_or(self.healthy()[0]);
        self.check(machine, "the changed cluster")
            .everything()
            .await;
    }

    pub async fn add(&mut self, join: Join) {
        self.heal().await;
        let wanted = match join {
            Join::Together => 2,
            Join::AtOnce => 3,
            _ => self.random.random_range(1..=2),
        };
        let new = self.free_machines(wanted.min(MEMBERS_MAX - self.members.len()));
        let mut addresses = Vec::new();
        let last_id = self.last_id;
        for machine in &new {
            let id = match join {
                Join::UsedId => self.random.random_range(1..=last_id),
                _ => self.new_id(),
            };
            addresses.push(self.start_empty(*machine, id));
        }
        addresses.shuffle(&mut self.random);
        let addresses = Vec::from_iter(addresses.iter().map(String::as_str));
        let groups = addresses.chunks(if join == Join::AtOnce { 1 } else { new.len() });
        let add =
            |group: &[&str]| self.change(&[&["add"], group].concat(), join == Join::WithToken);
        let outcomes = thread::scope(|scope| {
            let commands = Vec::from_iter(groups.map(|group| scope.spawn(|| add(group))));
            Vec::from_iter(commands.into_iter().map(|command| command.join().unwrap()))
        });
        let ids = Vec::from_iter(outcomes.into_iter().flat_map(added));
        self.changed(&new, &ids, &[]).await;
    }

    /// A node that no member reaches cannot join. It must not block the next one, and it can be removed.
    pub async fn fail_to_add(&mut self) {
        self.heal().await;
        let free = self.free_machines(2);
        let (unreachable, healthy) = (free[0], free[1]);
        self.machines.cut_off(&[unreachable]);
        let id = self.new_id();
        let failed = self.start_empty(unreachable, id);
        self.machines.status(unreachable).await;
        let outcome = self.operate(&["cluster", "add", &failed, "--wait", "2s"]);
        assert!(
            outcome.code != 0,
            "a node that no member reaches is reported as added"
        );
        self.machines.wipe(unreachable);
        self.update_network();

        let id = self.new_id();
        let address = self.start_empty(healthy, id);
        let ids = added(self.change(&["add", &address], false));
        self.changed(&[healthy], &ids, &[]).await;
        for member in self.machines.status(healthy).await.members {
            if member.client_address == failed {
                let id = member.node_id;
                assert!(!member.voter, "node {id} has a vote, but no data");
                self.last_id = self.last_id.max(id);
                self.change(&["remove", &id.to_string()], false).succeed();
            }
        }
    }

    /// Choose a member that shall leave. Sometimes it is lost before. Returns its machine and its id.
    async fn leaving(&mut self) -> (Machine, String) {
        let machine = self.pick(&self.healthy());
        let id = self.members[&machine].to_string();
        if self.can_spare_one() && self.chance(0.4) {
            self.lose(machine).await;
        }
        (machine, id)
    }

    pub async fn remove(&mut self) {
        self.heal().await;
        let mut leaving = vec![self.leaving().await];
        if self.chance(0.25) {
            let others = self
                .members
                .iter()
                .filter(|(machine, _)| **machine != leaving[0].0);
            let others = others.map(|(machine, id)| (*machine, id.to_string()));
            leaving.extend(Vec::from_iter(others.skip(1)));
        }
        let (left, ids): (Vec<_>, Vec<_>) = leaving.into_iter().unzip();
        let words = ["remove"].into_iter().chain(ids.iter().map(String::as_str));
        self.change(&Vec::from_iter(words), false).succeed();
        self.changed(&[], &[], &left).await;
    }

    pub async fn replace(&mut self) {
        self.heal().await;
        let new = self.free_machines(1)[0];
        let (old, old_id) = self.leaving().await;
        let id = self.new_id();
        let address = self.start_empty(new, id);
        let replace = self.change(&["replace", &old_id, "--with", &address], false);
        let id = replace.succeed()["node"].clone();
        self.changed(&[new], &[id], &[old]).await;
    }

    pub async fn replace_with_itself(&mut self) {
        self.heal().await;
        let machine = self.pick(&self.healthy());
        let (id, address) = (self.members[&machine], self.machines.address(machine));
        let number = id.to_string();
        let outcome = self.operate(&[
            "cluster", "replace", &number, "--with", &address, "--wait", "5s",
        ]);
        assert!(
            outcome.code != 0,
            "node {id} is reported to have replaced itself"
        );
        self.clients.progress().await;
        let runs = self.machines.cluster.node(machine).is_running();
        assert!(
            runs,
            "`cluster replace` has failed, but has removed node {id}"
        );
    }

    /// A node comes back at its address with its id, but without its data, as a pod that has lost its volume.
    pub async fn lose_disk(&mut self) {
        self.heal().await;
        let machine = self.pick(&self.healthy());
        let id = self.members[&machine];
        self.lose(machine).await;
        let address = self.start_empty(machine, id);
        let with_token = self.chance(0.5);
        let ids = if self.chance(0.5) {
            added(self.change(&["add", &address], with_token))
        } else {
            let words = ["replace", &id.to_string(), "--with", &address];
            vec![self.change(&words, with_token).succeed()["node"].clone()]
        };
        self.changed(&[machine], &ids, &[]).await;
    }
}

/// The ids in the result of `cluster add`.
fn added(outcome: Outcome) -> Vec<Json> {
    outcome.succeed()["nodes"].as_array().unwrap().clone()
}
