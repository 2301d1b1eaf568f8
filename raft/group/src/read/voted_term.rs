//! Read indexes without an extra round trip. With its request for a read index, a follower sends the latest term in
//! which it may have voted. In a cluster of three, the follower and the leader are a quorum, so the leader needs no
//! heartbeat to know that there was no later leader when the read began.
//!
//! A later leader needs the votes of a quorum. Assume that two nodes are a quorum, and that neither had voted in a
//! later term: the follower after the read began, and the leader after that. Then there was no later leader when the
//! read began. Every write that was acknowledged before is committed in the leader's term or an earlier one, so the
//! leader's read index covers it (section 6.4 of Ongaro's dissertation, with the follower's request in place of a
//! heartbeat response).
//!
//! The leader takes the members from its metrics. These may be one membership change behind its log, but never two: a
//! change starts only after the previous one is committed. Quorums of two successive sets of members have a node in
//! common.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::Membership;
use snakepit_storage::NodeAddress;

use crate::status::is_quorum;

/// The latest term in which this node may have voted. It is raised before another node can learn of the vote.
#[derive(Clone, Debug, Default)]
pub(crate) struct VotedTerm(Arc<AtomicU64>);

impl VotedTerm {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// This node may now have voted in `term`.
    pub(crate) fn raise(&self, term: u64) {
        self.0.fetch_max(term, Ordering::SeqCst);
    }
}

/// Whether two nodes are a quorum. During a membership change, they must be a quorum of both sets of voters.
pub(crate) fn are_quorum(pair: [u64; 2], members: &Membership<u64, NodeAddress>) -> bool {
    is_quorum(members.get_joint_config(), |id| pair.contains(&id))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn members(configs: &[&[u64]]) -> Membership<u64, NodeAddress> {
        let configs: Vec<BTreeSet<u64>> = configs
            .iter()
            .map(|voters| voters.iter().copied().collect())
            .collect();
        let address = NodeAddress::default();
        // Node 9 is a learner and has no vote.
        let ids = configs.iter().flatten().copied().chain([9]);
        let nodes: BTreeMap<_, _> = ids.map(|id| (id, address.clone())).collect();
        Membership::new(configs, nodes).unwrap()
    }

    #[test]
    fn two_of_three_are_a_quorum_and_two_of_four_are_none() {
        assert!(are_quorum([1, 2], &members(&[&[1, 2]])));
        assert!(are_quorum([1, 2], &members(&[&[1, 2, 3]])));
        assert!(!are_quorum([1, 2], &members(&[&[1, 2, 3, 4]])));
        assert!(!are_quorum([1, 2], &members(&[&[1, 2, 3, 4, 5]])));
        assert!(!are_quorum([1, 2], &Membership::default()));
    }

    #[test]
    fn one_node_counts_once_and_a_learner_does_not_count() {
        assert!(!are_quorum([1, 1], &members(&[&[1, 2, 3]])));
        assert!(!are_quorum([1, 9], &members(&[&[1, 2, 3]])));
        assert!(are_quorum([1, 9], &members(&[&[1]])));
    }

    #[test]
    fn both_sets_of_voters_need_a_quorum_during_a_change() {
        assert!(are_quorum([1, 2], &members(&[&[1, 2, 3], &[1, 2, 4]])));
        assert!(!are_quorum([1, 3], &members(&[&[1, 2, 3], &[1, 2, 4]])));
    }

    #[test]
    fn the_voted_term_never_decreases() {
        let voted_term = VotedTerm::default();
        voted_term.raise(7);
        voted_term.raise(3);
        assert_eq!(voted_term.get(), 7);
    }
}
