//! Turns the request of an operator into a change of the nodes: gives new nodes their ids, and decides what becomes of
//! nodes that stand in the way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use snakepit_machine::{ChangeNodes, NodeRow, Origin, Rejection};
use snakepit_storage::{NodeAddress, StateStorage as _};

use crate::Consistency;
use crate::group::Group;
use crate::members::membership::MembershipError;
use crate::members::next_step::voters;
use crate::runtime::{self, Instant, lock};

/// Pause between two checks.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// Time in which the leader must reach a new node that shall replace another one.
const REACH_TIMEOUT: Duration = Duration::from_secs(10);
const REACH_RETRY_AFTER: Duration = Duration::from_millis(200);

/// A node that shall be added or changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newcomer {
    /// The id that it has now.
    pub id: u64,
    /// Its addresses and its data directory.
    pub address: NodeAddress,
    /// Whether it shall have a vote.
    pub voter: bool,
    /// Whether it is empty, and takes another id if the cluster calls it by one.
    pub takes_any_id: bool,
}

impl Group {
    /// Add, change and remove nodes. Returns the ids of `put` in the cluster. Only the leader can do this. The members
    /// then change in the background.
    ///
    /// # Errors
    ///
    /// See [`Self::change_nodes`].
    pub async fn admit(
        &self,
        origin: Origin,
        put: &[Newcomer],
        remove: BTreeSet<u64>,
        deadline: Instant,
    ) -> Result<Vec<u64>, MembershipError> {
        let _turn = self.wait_for_turn(deadline).await?;
        let goal = self.goal();
        let ids = assign_ids(put, &goal, self.highest_id());
        let rows = put.iter().map(|node| node.address.to_row(node.voter));
        let mut change = ChangeNodes {
            put: ids.iter().copied().zip(rows).collect(),
            remove,
            ..ChangeNodes::default()
        };
        if change.put.len() < put.len() {
            return Err(refused(
                "two of the nodes have the same id; hint: name each node once",
            ));
        }
        if put.is_empty() {
            self.pass_over_failed_joins(&goal, &mut change).await?;
        }
        for node in put.iter().filter(|node| node.takes_any_id) {
            for (id, old) in &goal {
                let is_successor = old.peer == node.address.peer
                    && old.incarnation != node.address.incarnation
                    && (node.voter || !old.voter);
                if is_successor && self.is_lost(*id).await {
                    change.remove.insert(*id);
                }
            }
        }
        self.change_nodes(origin, change, deadline).await?;
        Ok(ids)
    }

    /// Replace a node by a new one, and wait until the new one has its vote. Returns its id. Only the leader can do this.
    ///
    /// # Errors
    ///
    /// Nothing changes if the leader cannot reach the new node, because a removed node can never return.
    pub async fn replace_member(
        &self,
        origin: Origin,
        lost: u64,
        by: &Newcomer,
        deadline: Instant,
    ) -> Result<u64, MembershipError> {
        self.replacement(lost, by)?;
        let is_known = |node: &NodeRow| node.incarnation == by.address.incarnation;
        if !self.goal().values().any(is_known) {
            self.check_reachable(by, deadline).await?;
        }
        let turn = self.wait_for_turn(deadline).await?;
        let (id, change) = self.replacement(lost, by)?;
        self.change_nodes(origin, change, deadline).await?;
        let wants_vote = voters(&self.goal()).contains(&id);
        drop(turn);
        loop {
            let configs = self.current_members()?.members.configs;
            if self
                .goal()
                .get(&id)
                .is_none_or(|node| node.voter != wants_vote)
            {
                return Err(refused(format!(
                    "another command has changed node {id} before it could replace node {lost}, which leaves anyway; hint: see `snakepit cluster status`"
                )));
            }
            if let [voters] = &configs[..]
                && voters.contains(&id) == wants_vote
                && !voters.contains(&lost)
            {
                return Ok(id);
            }
            if Instant::now() >= deadline {
                return Err(MembershipError::NotCaughtUp(id));
            }
            runtime::sleep(RETRY_AFTER).await;
        }
    }

    /// The id of a node that replaces another one, and the change, if it is allowed.
    fn replacement(&self, lost: u64, by: &Newcomer) -> Result<(u64, ChangeNodes), MembershipError> {
        self.current_members()?;
        let goal = self.goal();
        let id = assign_ids(std::slice::from_ref(by), &goal, self.highest_id())[0];
        let known = goal
            .get(&id)
            .filter(|new| new.incarnation == by.address.incarnation);
        match (known, goal.get(&lost)) {
            (Some(_), _) if id == lost => {
                return Err(refused(format!(
                    "this is the address of node {lost} itself; hint: name a new node; if a node only changed its \
                     address, no command is needed"
                )));
            }
            (Some(new), Some(_)) if new.voter && self.inner.leadership.voters().contains(&id) => {
                return Err(refused(format!(
                    "node {id} is already a voter; hint: name a new node, or use `snakepit cluster remove {lost}`"
                )));
            }
            _ => {}
        }
        let similar = goal.get(&lost).or_else(|| goal.get(&id));
        let change = ChangeNodes {
            put: [(id, by.address.to_row(similar.is_none_or(|node| node.voter)))].into(),
            remove: [lost].into(),
            ..ChangeNodes::default()
        };
        self.preview(&change)?;
        Ok((id, change))
    }

    /// Wait until no other request changes the nodes, and all earlier changes are applied.
    async fn wait_for_turn(
        &self,
        deadline: Instant,
    ) -> Result<tokio::sync::MutexGuard<'_, ()>, MembershipError> {
        self.current_members()?;
        let turn = self.inner.admission.lock().await;
        // Without a majority, the change is refused next, with a better reason.
        let deadline = deadline.min(Instant::now() + self.inner.options.lease());
        let _ = self.barrier(Consistency::Linearizable, deadline).await;
        Ok(turn)
    }

    /// Voters leave only after the nodes that shall get a vote. If such a node does not respond, it must not hold up a
    /// removal that has nothing to do with it. So it stays without a vote.
    async fn pass_over_failed_joins(
        &self,
        goal: &BTreeMap<u64, NodeRow>,
        change: &mut ChangeNodes,
    ) -> Result<(), MembershipError> {
        let present = self.inner.leadership.voters();
        if !change.remove.iter().any(|id| present.contains(id)) {
            return Ok(());
        }
        let waits = |id: &&u64| !goal.contains_key(id) && !change.remove.contains(id);
        let waiting = present.iter().find(waits).copied();
        for (id, node) in goal {
            let joins = node.voter && !present.contains(id) && !change.remove.contains(id);
            if joins && !self.responds_soon(*id).await {
                if let Some(old) = waiting {
                    return Err(refused(format!(
                        "node {id} is due to replace node {old}, but does not respond; hint: start or replace node {id} first"
                    )));
                }
                let voter = false;
                change.put.insert(
                    *id,
                    NodeRow {
                        voter,
                        ..node.clone()
                    },
                );
            }
        }
        Ok(())
    }

    async fn check_reachable(
        &self,
        node: &Newcomer,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let deadline = deadline.min(Instant::now() + REACH_TIMEOUT);
        loop {
            match super::inquiry::ask_anew(self.local(), node.id, &node.address).await {
                Ok(_) => return Ok(()),
                Err(status) if Instant::now() + REACH_RETRY_AFTER >= deadline => {
                    let (address, reason) =
                        (node.address.peer.clone(), status.message().to_owned());
                    return Err(MembershipError::Unreachable { address, reason });
                }
                Err(_) => runtime::sleep(REACH_RETRY_AFTER).await,
            }
        }
    }

    /// The highest id that a node of the cluster has had.
    pub fn highest_id(&self) -> u64 {
        let row = self.inner.store.nodes();
        let members = self.inner.leadership.members().into_iter().max();
        row.map(|row| row.highest).max(members).unwrap_or(0)
    }

    /// A number for a new node, which this node has not returned before.
    pub fn new_id(&self) -> u64 {
        let mut last = lock(&self.inner.last_new_id);
        *last = self.highest_id().max(*last) + 1;
        *last
    }
}

fn refused(reason: impl Into<String>) -> MembershipError {
    Rejection::refused(reason).into()
}

/// The ids of nodes in the cluster. A node keeps its id if it can, and a repeated request gets the same ids.
fn assign_ids(put: &[Newcomer], goal: &BTreeMap<u64, NodeRow>, highest: u64) -> Vec<u64> {
    let fixed = put.iter().filter(|node| !node.takes_any_id);
    let mut taken: BTreeSet<u64> = fixed.map(|node| node.id).collect();
    let wished = put.iter().map(|node| node.id).max().unwrap_or(0);
    let mut last = highest.max(wished);
    let mut assigned: BTreeMap<&str, u64> = BTreeMap::new();
    assigned.extend(goal.iter().map(|(id, node)| (&*node.incarnation, *id)));
    let ids = put.iter().map(|node| match node.takes_any_id {
        false => node.id,
        true => *assigned
            .entry(&node.address.incarnation)
            .or_insert_with(|| {
                if node.id > highest && taken.insert(node.id) {
                    return node.id;
                }
                last += 1;
                last
            }),
    });
    ids.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64, incarnation: &str, takes_any_id: bool) -> Newcomer {
        let incarnation = incarnation.to_owned();
        Newcomer {
            id,
            address: NodeAddress {
                incarnation,
                ..NodeAddress::default()
            },
            voter: true,
            takes_any_id,
        }
    }

    #[test]
    fn empty_nodes_get_ids_that_nobody_has_had() {
        let goal = [(3, node(3, "known", false).address.to_row(true))].into();
        let put = [
            node(1, "used", true),
            node(6, "free", true),
            node(6, "twin", true),
            node(1, "known", true),
            node(2, "fixed", false),
        ];
        assert_eq!(assign_ids(&put, &goal, 4), [7, 6, 8, 3, 2]);
    }
}
