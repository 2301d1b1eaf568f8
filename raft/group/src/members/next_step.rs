//! The next step of a change of the members. It depends only on replicated data and on which nodes respond, so any leader
//! can continue a change.
//!
//! A change of the voters always goes through both sets: {old}, then {old} and {new}, then {new}. So any majority for one
//! of these stages has a node in common with any majority for the next one.

use std::collections::{BTreeMap, BTreeSet};

use snakepit_machine::NodeRow;
use snakepit_storage::MembershipRecord;

use crate::runtime::planted;

/// What the leader knows.
#[derive(Debug)]
pub(crate) struct View<'a> {
    /// The nodes that the cluster shall have.
    pub(crate) goal: &'a BTreeMap<u64, NodeRow>,
    pub(crate) members: &'a MembershipRecord,
    pub(crate) leader: u64,
    /// The nodes that respond, including the leader.
    pub(crate) responds: BTreeSet<u64>,
    /// Those of them that lack only the latest entries.
    pub(crate) caught_up: BTreeSet<u64>,
    /// Those of them that have all keys and archived segments.
    pub(crate) complete: BTreeSet<u64>,
    /// The nodes that have not responded for some time.
    pub(crate) silent: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Write these members to the log.
    Write(MembershipRecord),
    /// Transfer the leadership to this node.
    Transfer(u64),
    /// Nothing can be done now, or a removed node has not stopped yet.
    Wait,
    /// The members are those of the goal.
    Done,
}

/// The nodes that shall have a vote.
pub(crate) fn voters(goal: &BTreeMap<u64, NodeRow>) -> BTreeSet<u64> {
    let voters = goal.iter().filter(|(_, node)| node.voter);
    voters.map(|(id, _)| *id).collect()
}

pub(crate) fn is_majority(voters: &BTreeSet<u64>, responds: &BTreeSet<u64>) -> bool {
    voters.intersection(responds).count() * 2 > voters.len()
}

/// Find the next step. The first rule that applies counts.
pub(crate) fn next_step(view: &View<'_>) -> Step {
    let View { goal, members, .. } = view;
    let Some(last) = members.configs.last() else {
        return Step::Wait;
    };
    let write = |configs, nodes| Step::Write(MembershipRecord { configs, nodes });
    let mut nodes = members.nodes.clone();
    if members.configs.len() > 1 {
        if last.contains(&view.leader) {
            // Nodes without a vote stay members, so that removed ones learn it.
            return write(vec![last.clone()], nodes);
        }
        let successor = last.intersection(&view.caught_up).next();
        return successor.map_or(Step::Wait, |node| Step::Transfer(*node));
    }
    if goal.keys().any(|node| !nodes.contains_key(node)) {
        for (id, node) in *goal {
            nodes.entry(*id).or_insert_with(|| node.into());
        }
        return write(vec![last.clone()], nodes);
    }
    let wanted = voters(goal);
    let next = next_voters(view, last, &wanted);
    if next != *last {
        // The new set counts as soon as it is written, so without its majority all writes would stop.
        let mut is_safe = is_majority(&next, &view.responds);
        planted!(IgnoreMajority => is_safe = true);
        if is_safe {
            return write(vec![last.clone(), next], nodes);
        }
    }
    let has_left =
        |node: &u64| !goal.contains_key(node) && !last.contains(node) && view.silent.contains(node);
    if nodes.keys().any(has_left) {
        nodes.retain(|node, _| !has_left(node));
        return write(vec![last.clone()], nodes);
    }
    match nodes.len() > goal.len() || wanted != *last {
        true => Step::Wait,
        false => Step::Done,
    }
}

/// The voters after the next change. Each new node gets its vote when it is ready, whatever the others do.
fn next_voters(view: &View<'_>, last: &BTreeSet<u64>, wanted: &BTreeSet<u64>) -> BTreeSet<u64> {
    let ready = &view.caught_up & &view.complete;
    let next = wanted & &(last | &ready);
    // Old voters wait for the nodes that replace them, and until those that stay have all that they have.
    let is_enough = next.len() >= wanted.len().min(last.len());
    let mut is_complete = is_majority(&next, &view.complete);
    planted!(IgnoreMajority => is_complete = true);
    match is_enough && is_complete {
        true => next,
        false => &next | last,
    }
}

#[cfg(test)]
mod tests {
    use snakepit_storage::NodeAddress;

    use super::*;

    const NODES_MAX: u64 = 5;

    fn ids(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    fn members(configs: &[&[u64]], nodes: &[u64]) -> MembershipRecord {
        let nodes = nodes.iter().map(|id| (*id, NodeAddress::default()));
        MembershipRecord {
            configs: configs.iter().map(|voters| ids(voters)).collect(),
            nodes: nodes.collect(),
        }
    }

    fn goal(voters: &[u64], others: &[u64]) -> BTreeMap<u64, NodeRow> {
        let nodes = voters.iter().chain(others).map(|id| {
            let voter = voters.contains(id);
            let node = NodeRow {
                voter,
                ..NodeRow::default()
            };
            (*id, node)
        });
        nodes.collect()
    }

    /// The next step if these nodes are up, and all of them have caught up.
    fn step(
        goal: &BTreeMap<u64, NodeRow>,
        members: &MembershipRecord,
        leader: u64,
        up: &BTreeSet<u64>,
    ) -> Step {
        let is_member = |node: &&u64| members.nodes.contains_key(node);
        let responds: BTreeSet<u64> = up.iter().filter(is_member).copied().collect();
        next_step(&View {
            goal,
            members,
            leader,
            caught_up: responds.clone(),
            complete: responds.clone(),
            silent: members
                .nodes
                .keys()
                .copied()
                .filter(|node| !up.contains(node))
                .collect(),
            responds,
        })
    }

    #[test]
    fn a_node_is_replaced_in_steps_that_share_a_majority() {
        let goal = goal(&[1, 3, 4], &[]);
        let up = ids(&[1, 3, 4]);
        let stages = [
            members(&[&[1, 2, 3]], &[1, 2, 3]),
            members(&[&[1, 2, 3]], &[1, 2, 3, 4]),
            members(&[&[1, 2, 3], &[1, 3, 4]], &[1, 2, 3, 4]),
            members(&[&[1, 3, 4]], &[1, 2, 3, 4]),
            members(&[&[1, 3, 4]], &[1, 3, 4]),
        ];
        for pair in stages.windows(2) {
            assert_eq!(step(&goal, &pair[0], 1, &up), Step::Write(pair[1].clone()));
        }
        assert_eq!(step(&goal, &stages[4], 1, &up), Step::Done);
        // The removed node is still up, so that it can learn that it was removed.
        assert_eq!(step(&goal, &stages[3], 1, &ids(&[1, 2, 3, 4])), Step::Wait);
    }

    #[test]
    fn new_nodes_copy_the_data_before_they_vote() {
        let goal = goal(&[1, 2, 3], &[]);
        let members = members(&[&[1]], &[1, 2, 3]);
        let mut view = View {
            goal: &goal,
            members: &members,
            leader: 1,
            responds: ids(&[1, 2, 3]),
            caught_up: ids(&[1, 2]),
            complete: ids(&[1, 3]),
            silent: BTreeSet::new(),
        };
        assert_eq!(next_step(&view), Step::Wait);
        view.caught_up.insert(3);
        let alone = self::members(&[&[1], &[1, 3]], &[1, 2, 3]);
        assert_eq!(next_step(&view), Step::Write(alone));
    }

    #[test]
    fn a_voter_stays_until_the_others_have_all_that_it_has() {
        let goal = goal(&[2, 3], &[]);
        let members = members(&[&[1, 2, 3]], &[1, 2, 3]);
        let mut view = View {
            goal: &goal,
            members: &members,
            leader: 1,
            responds: ids(&[1, 2, 3]),
            caught_up: ids(&[1, 2, 3]),
            complete: ids(&[1, 2]),
            silent: BTreeSet::new(),
        };
        assert_eq!(next_step(&view), Step::Wait);
        view.complete.insert(3);
        assert!(matches!(next_step(&view), Step::Write(next) if next.configs.len() == 2));
    }

    #[test]
    fn a_failed_join_holds_up_only_the_node_that_it_replaces() {
        let begin = members(&[&[1, 2, 3]], &[1, 2, 3, 4, 5]);
        let up = ids(&[1, 2, 3, 5]);
        assert_eq!(step(&goal(&[1, 2, 4], &[5]), &begin, 1, &up), Step::Wait);
        let replaced = members(&[&[1, 2, 3], &[1, 2, 5]], &[1, 2, 3, 4, 5]);
        let second_try = goal(&[1, 2, 4, 5], &[]);
        assert_eq!(step(&second_try, &begin, 1, &up), Step::Write(replaced));
    }

    #[test]
    fn a_removed_leader_first_transfers_the_leadership() {
        let goal = goal(&[2, 3], &[]);
        let both = members(&[&[1, 2, 3], &[2, 3]], &[1, 2, 3]);
        assert_eq!(step(&goal, &both, 1, &ids(&[1, 3])), Step::Transfer(3));
        let last = members(&[&[2, 3]], &[1, 2, 3]);
        assert_eq!(step(&goal, &both, 3, &ids(&[1, 3])), Step::Write(last));
    }

    /// All goals of up to five nodes: each of them is absent, has a vote, or has none.
    fn all_goals() -> Vec<BTreeMap<u64, NodeRow>> {
        let goals = (0..3_u32.pow(NODES_MAX as u32)).map(|number| {
            let role = |id: &u64| number / 3_u32.pow(*id as u32 - 1) % 3;
            let with_role = |wanted| (1..=NODES_MAX).filter(|id| role(id) == wanted).collect();
            let (voters, others): (Vec<u64>, Vec<u64>) = (with_role(1), with_role(2));
            goal(&voters, &others)
        });
        goals.filter(|goal| !voters(goal).is_empty()).collect()
    }

    /// Check that a written membership is allowed and can be committed.
    fn check_write(before: &MembershipRecord, next: &MembershipRecord, up: &BTreeSet<u64>) {
        assert!(
            before
                .configs
                .iter()
                .any(|voters| next.configs.contains(voters))
        );
        for voters in &next.configs {
            assert!(is_majority(voters, up), "{before:?} {next:?} {up:?}");
            assert!(voters.iter().all(|voter| next.nodes.contains_key(voter)));
        }
    }

    /// Change the members until nothing is left to do. The leader changes after each step if `alternates`.
    fn run(
        goal: &BTreeMap<u64, NodeRow>,
        begin: &MembershipRecord,
        mut up: BTreeSet<u64>,
        alternates: bool,
    ) {
        let mut members = begin.clone();
        for number in 0..12 {
            let has_vote = |node: &u64| members.configs.iter().any(|set| set.contains(node));
            // A removed node stops as soon as it has no vote.
            up.retain(|node| goal.contains_key(node) || has_vote(node));
            let candidates: Vec<u64> = up.iter().copied().filter(has_vote).collect();
            let position = if alternates {
                number % candidates.len()
            } else {
                0
            };
            let mut leader = candidates[position];
            if let Step::Transfer(successor) = step(goal, &members, leader, &up) {
                leader = successor;
            }
            match step(goal, &members, leader, &up) {
                Step::Write(next) => {
                    check_write(&members, &next, &up);
                    members = next;
                }
                Step::Transfer(_) => panic!("the leadership was just transferred"),
                Step::Wait => {
                    let wanted = voters(goal);
                    let mut added = wanted.difference(&members.configs[0]);
                    let is_blocked = !is_majority(&wanted, &up);
                    assert!(is_blocked || added.any(|node| !up.contains(node)));
                    return;
                }
                Step::Done => {
                    assert_eq!(members.configs, [voters(goal)]);
                    assert!(members.nodes.keys().eq(goal.keys()));
                    return;
                }
            }
        }
        panic!("{begin:?} does not become {goal:?}, but {members:?}");
    }

    #[test]
    fn every_goal_is_reached_unless_too_few_nodes_respond() {
        let goals = all_goals();
        let all: Vec<u64> = (1..=NODES_MAX).collect();
        for voters in 1..=all.len() {
            for nodes in voters..=all.len() {
                let begin = members(&[&all[..voters]], &all[..nodes]);
                for failures in 0..1_u32 << NODES_MAX {
                    let is_up = |id: &u64| failures & (1 << (id - 1)) == 0;
                    let up: BTreeSet<u64> = all.iter().copied().filter(is_up).collect();
                    if !is_majority(&begin.configs[0], &up) {
                        continue;
                    }
                    for goal in &goals {
                        run(goal, &begin, up.clone(), false);
                        run(goal, &begin, up.clone(), true);
                    }
                }
            }
        }
    }
}
