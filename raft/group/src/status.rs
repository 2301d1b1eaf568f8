//! The status of the group, as one node knows it.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::{Instant, RaftMetrics, ServerState};
use snakepit_storage::NodeAddress;

use crate::types::TypeConfig;

snakepit_machine::text_enum! {
    /// The role of a node in the group. The text is the name in messages and tables.
    pub enum Role as name {
        /// The node waits to join a cluster.
        Waiting = "waiting",
        /// The node is the leader.
        Leader = "leader",
        /// The node follows the leader.
        Follower = "follower",
        /// The node requests votes to become the leader.
        Candidate = "candidate",
        /// The node follows the leader but has no vote.
        Learner = "learner",
        /// Raft has stopped on the node.
        Stopped = "stopped",
    }
}

/// The status of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Node id.
    pub id: u64,
    /// Addresses and data directory of the node.
    pub address: NodeAddress,
    /// Whether the node has a vote.
    pub voter: bool,
    /// Last log index that is replicated to the node. Only the leader knows it.
    pub matched: Option<u64>,
    /// Time since its last response; the longest one if there was none. Only the leader knows it.
    pub silence: Option<Duration>,
    /// What is about to change, for example that the node joins; empty if nothing.
    pub change: &'static str,
}

/// The status of the group, as one node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// Id of this node.
    pub node_id: u64,
    /// Role of this node.
    pub role: Role,
    /// Current term.
    pub term: u64,
    /// Leader, if it is known.
    pub leader: Option<u64>,
    /// Last entry in the log.
    pub last_log: Option<u64>,
    /// Last entry known to be committed.
    pub committed: Option<u64>,
    /// Last entry applied.
    pub applied: Option<u64>,
    /// Last entry that a snapshot covers.
    pub snapshot: Option<u64>,
    /// Last entry that was purged.
    pub purged: Option<u64>,
    /// The members, sorted by id. Empty before the node has joined a cluster.
    pub members: Vec<MemberStatus>,
    /// The voters: one set, or two while they change.
    pub voter_sets: Vec<BTreeSet<u64>>,
    /// Wall clock of this machine minus the cluster's time, in milliseconds. 0 before the node has joined a cluster,
    /// because it does not know the time of one.
    pub clock_offset_ms: i64,
}

/// Whether a follower has responded to this leader within the given time.
pub(crate) fn hears_from(metrics: &RaftMetrics<TypeConfig>, node: u64, within: Duration) -> bool {
    let last_response = metrics
        .heartbeat
        .as_ref()
        .and_then(|responses| responses.get(&node).copied().flatten());
    last_response.is_some_and(|time| Instant::elapsed(&*time) <= within)
}

/// The number of voters that respond, minus the number that a majority needs. During a membership change, there are two
/// sets of voters, and the smaller result counts.
pub(crate) fn spare_voters(sets: &[BTreeSet<u64>], responds: impl Fn(u64) -> bool) -> i64 {
    let spare = sets.iter().map(|voters| {
        let responding = voters.iter().filter(|id| responds(**id)).count();
        responding as i64 - (voters.len() / 2 + 1) as i64
    });
    spare.min().unwrap_or(0)
}

/// Whether the nodes with a property are a majority of each set of voters.
pub(crate) fn is_quorum(sets: &[BTreeSet<u64>], holds: impl Fn(u64) -> bool) -> bool {
    !sets.is_empty() && spare_voters(sets, holds) >= 0
}

impl GroupStatus {
    pub(crate) fn of(metrics: &RaftMetrics<TypeConfig>) -> Self {
        let membership = metrics.membership_config.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let matched = |id: &u64| match &metrics.replication {
            _ if *id == metrics.id => metrics.replication.as_ref().and(metrics.last_log_index),
            Some(replication) => replication
                .get(id)
                .and_then(|log_id| log_id.as_ref().map(|id| id.index())),
            None => None,
        };
        let silence = |id: u64| {
            let last_response = metrics.heartbeat.as_ref()?.get(&id).copied().flatten();
            Some(match id == metrics.id {
                true => Duration::ZERO,
                false => last_response.map_or(Duration::MAX, |time| Instant::elapsed(&*time)),
            })
        };
        Self {
            node_id: metrics.id,
            role: match metrics.state {
                _ if metrics.running_state.is_err() => Role::Stopped,
                _ if membership.nodes().next().is_none() => Role::Waiting,
                ServerState::Leader => Role::Leader,
                ServerState::Follower => Role::Follower,
                ServerState::Candidate => Role::Candidate,
                ServerState::Learner => Role::Learner,
                ServerState::Shutdown => Role::Stopped,
            },
            term: metrics.current_term,
            leader: metrics.current_leader,
            last_log: metrics.last_log_index,
            committed: metrics.local_committed.as_ref().map(|id| id.index()),
            applied: metrics.last_applied.as_ref().map(|id| id.index()),
            snapshot: metrics.snapshot.as_ref().map(|id| id.index()),
            purged: metrics.purged.as_ref().map(|id| id.index()),
            members: membership
                .nodes()
                .map(|(id, address)| MemberStatus {
                    id: *id,
                    address: address.clone(),
                    voter: voters.contains(id),
                    matched: matched(id),
                    silence: silence(*id),
                    change: "",
                })
                .collect(),
            voter_sets: membership.get_joint_config().clone(),
            clock_offset_ms: 0,
        }
    }

    /// The addresses of a member.
    pub fn address_of(&self, node: u64) -> Option<&NodeAddress> {
        self.members
            .iter()
            .find(|member| member.id == node)
            .map(|member| &member.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_voters_are_counted_for_each_set() {
        let set = |voters: &[u64]| voters.iter().copied().collect::<BTreeSet<_>>();
        let spare = |sets: &[BTreeSet<u64>], lost: &[u64]| {
            spare_voters(sets, |voter| !lost.contains(&voter))
        };
        assert_eq!(spare(&[set(&[1])], &[]), 0);
        assert_eq!(spare(&[set(&[1, 2])], &[]), 0);
        assert_eq!(spare(&[set(&[1, 2, 3])], &[]), 1);
        assert_eq!(spare(&[set(&[1, 2, 3])], &[2]), 0);
        assert_eq!(spare(&[set(&[1, 2, 3])], &[2, 3]), -1);
        let both = [set(&[1, 2, 3]), set(&[1, 2, 3, 4, 5])];
        assert_eq!(spare(&both, &[]), 1);
        assert_eq!(spare(&both, &[4, 5]), 0);
    }
}
