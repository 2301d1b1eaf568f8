//! Transfers leadership to another voter.

use openraft::async_runtime::WatchReceiver as _;

use crate::error::TransferError;
use crate::group::Group;
use crate::runtime;
use crate::status::Role;

/// Maximum number of entries that a new leader may lack when leadership is transferred to it.
const TRANSFER_LAG_MAX: u64 = 10_000;

impl Group {
    /// Transfer leadership to the voter `target`, or to the voter with the most complete log. Returns the new leader.
    ///
    /// # Errors
    ///
    /// Nothing changes if this node is not the leader, or if `target` cannot become the leader. openraft accepts no
    /// writes until the other node leads, so only a voter that is reachable and nearly up to date is chosen.
    pub async fn transfer_leader(&self, target: Option<u64>) -> Result<u64, TransferError> {
        let lease = self.inner.options.lease();
        let deadline = runtime::Instant::now() + lease;
        let node = loop {
            match self.successor(target) {
                // A new leader has not heard from all nodes yet.
                Err(TransferError::Unsuitable { .. }) if runtime::Instant::now() < deadline => {
                    runtime::sleep(lease / 20).await;
                }
                successor => break successor?,
            }
        };
        let stopped = |_| TransferError::NotLeader { leader: None };
        let trigger = self.inner.raft.trigger();
        trigger.transfer_leader(node).await.map_err(stopped)?;
        let mut metrics = self.inner.raft.metrics();
        let transferred = metrics.wait_until(|metrics| metrics.current_leader == Some(node));
        match runtime::timeout(2 * lease, transferred).await {
            Ok(Ok(_)) => Ok(node),
            _ => Err(TransferError::Timeout { node }),
        }
    }

    /// The voter that can lead now: `target`, or the one with the most complete log.
    fn successor(&self, target: Option<u64>) -> Result<u64, TransferError> {
        let status = self.status();
        if status.role != Role::Leader {
            return Err(TransferError::NotLeader {
                leader: status.leader,
            });
        }
        let min_index = status
            .last_log
            .unwrap_or(0)
            .saturating_sub(TRANSFER_LAG_MAX);
        let candidates = status.members.iter().filter(|member| {
            member.voter
                && member.id != status.node_id
                && member.matched.is_some_and(|matched| matched >= min_index)
                && self.is_healthy(member.id)
        });
        let best = candidates
            .filter(|member| target.is_none_or(|target| target == member.id))
            .max_by_key(|member| member.matched);
        best.map(|member| member.id).ok_or(match target {
            Some(node) => TransferError::Unsuitable { node },
            None => TransferError::NoCandidate,
        })
    }
}
