//! The members of the group, as the leader reads and writes them.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::Precondition;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::vote::RaftLeaderId as _;
use snakepit_machine::Rejection;
use snakepit_storage::{MembershipRecord, NodeAddress};

use crate::group::Group;
use crate::runtime;
use crate::store::convert;
use crate::types::{Payload, TypeConfig};

/// Maximum time to wait until new members are committed. Afterwards, they may be committed or not.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a membership change failed or is not complete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This node already belongs to a cluster.
    #[error("this node already belongs to a cluster; hint: see `snakepit cluster status`")]
    Begun,
    /// The list of members does not contain this node with its data directory.
    #[error("the list of members does not contain this node; hint: list all nodes")]
    LocalNodeMissing,
    /// Only the leader changes members.
    #[error("this node is not the leader; hint: send the request to the leader")]
    NotLeader {
        /// Leader, if it is known.
        leader: Option<u64>,
    },
    /// The change contradicts the present nodes.
    #[error(transparent)]
    Refused(#[from] Rejection),
    /// Too few of the future voters respond.
    #[error(
        "nodes {0:?} do not respond, so the other voters would not form a quorum; hint: start or replace them first"
    )]
    NoMajority(Vec<u64>),
    /// The leader cannot reach a node that shall replace another one.
    #[error("the leader cannot reach the new node at {address}, so nothing was changed: {reason}")]
    Unreachable {
        /// Its address for other nodes.
        address: String,
        /// The last error.
        reason: String,
    },
    /// The new node does not respond, or is too slow.
    #[error(
        "node {0} did not catch up in time; hint: it continues to catch up, see `snakepit cluster status`"
    )]
    NotCaughtUp(u64),
    /// The result of the last step is unknown.
    #[error("the change was interrupted: {0}; hint: run the command again to resume the change")]
    Interrupted(String),
}

/// The members as this leader knows them, and the conditions under which it may change them.
pub(crate) struct CurrentMembers {
    pub(crate) members: MembershipRecord,
    /// Index of their log entry.
    pub(crate) index: u64,
    conditions: [Precondition<TypeConfig>; 2],
}

impl Group {
    /// Start a new group with these members, which must include this node. The other nodes join when this node connects
    /// to them.
    pub async fn initialize(
        &self,
        members: BTreeMap<u64, NodeAddress>,
    ) -> Result<(), MembershipError> {
        let local = self.local();
        let own = members.get(&local.id());
        if own.is_none_or(|own| own.incarnation != local.incarnation()) {
            return Err(MembershipError::LocalNodeMissing);
        }
        match self.inner.raft.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Err(MembershipError::Begun),
            Err(error) => Err(MembershipError::Interrupted(error.to_string())),
        }
    }

    /// The current members, if this node is the leader.
    pub(crate) fn current_members(&self) -> Result<CurrentMembers, MembershipError> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.current_leader != Some(metrics.id) {
            return Err(MembershipError::NotLeader {
                leader: metrics.current_leader,
            });
        }
        let stored = &metrics.membership_config;
        Ok(CurrentMembers {
            members: convert::membership_record(stored.membership()),
            index: stored.log_id().as_ref().map_or(0, |id| id.index()),
            conditions: [
                Precondition::LastMembershipLogId {
                    last_membership_log_id: *stored.log_id(),
                },
                Precondition::CommittedLeaderId {
                    committed_leader_id: metrics.vote.leader_id().to_committed(),
                },
            ],
        })
    }

    /// Write new members to the log. Whatever the result is, the caller must read the members again before the next step.
    pub(crate) async fn write_members(
        &self,
        current: CurrentMembers,
        next: MembershipRecord,
    ) -> Result<(), String> {
        let next = convert::membership(next).map_err(|error| error.to_string())?;
        let raft = &self.inner.raft;
        let result = raft.append_membership(next, Payload::Blank, current.conditions);
        match runtime::timeout(WRITE_TIMEOUT, result).await {
            Ok(
                Ok(_)
                | Err(RaftError::APIError(
                    // The members have changed meanwhile.
                    ClientWriteError::PreconditionFailed(_)
                    // The previous step, or the first entry of this leader, is not committed yet.
                    | ClientWriteError::ChangeMembershipError(
                        ChangeMembershipError::InProgress(_)
                        | ChangeMembershipError::UncommittedLeaderLog(_),
                    ),
                )),
            ) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("no quorum has accepted the new membership yet".into()),
        }
    }
}
