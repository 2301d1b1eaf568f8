//! Keeps this node's commits from a leader that has lost them. Raft rules that out, unless a quorum has lost part of its logs.
//! openraft assumes that committed entries match, so this node would acknowledge entries that it doesn't have, and a snapshot
//! or a heal would later destroy the only copy of its own.
//!
//! So each message of a leader is compared with the last commit before openraft gets it. After a conflict, the node refuses that
//! leader and serves nothing, while it asks the other voters. One sender may be wrong or deposed, so the conflict is only
//! final once a quorum of them follows that leader.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_proto::peer;
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_storage::{EntryId, LogStorage as _, VoteRecord};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::peers::channels::{Channels, PeerChannel, Purpose};
use crate::peers::leadership::Leadership;
use crate::runtime::{self, LogBackend, lock};
use crate::status::is_quorum;
use crate::store::convert::wire;

/// Maximum time for another voter to respond, and the time until it is asked again.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Conflict {
    leader: VoteRecord,
    reason: String,
    is_final: bool,
}

pub(crate) struct Divergence {
    log: Arc<LogBackend>,
    /// The last applied entry at startup. The state may be ahead of the log then.
    applied: Option<EntryId>,
    leadership: Leadership,
    channels: Arc<Channels>,
    stop: CancellationToken,
    conflict: watch::Sender<Option<Conflict>>,
    /// The other nodes that have reported a final conflict.
    reported: Mutex<BTreeSet<u64>>,
}

impl Divergence {
    pub(crate) fn new(
        log: Arc<LogBackend>,
        applied: Option<EntryId>,
        leadership: Leadership,
        channels: Arc<Channels>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            log,
            applied,
            leadership,
            channels,
            stop,
            conflict: watch::Sender::new(None),
            reported: Mutex::default(),
        })
    }

    /// Whether openraft may get a message from this sender that names these entries.
    pub(crate) fn admit(
        self: &Arc<Self>,
        sender: VoteRecord,
        mut ids: impl Iterator<Item = EntryId>,
    ) -> Result<(), Status> {
        if let Some(conflict) = &*self.conflict.borrow()
            && (conflict.is_final || conflict.leader == sender)
        {
            return Err(Status::failed_precondition(&conflict.reason));
        }
        let read = || -> io::Result<_> {
            let (purged, last) = self.log.bounds()?;
            let commit = self.log.committed()?.max(purged).max(self.applied);
            // Read last, so that its term is at least the one in which this node learned of the commit.
            Ok((commit, last, self.log.vote()?.unwrap_or_default()))
        };
        let (commit, last, vote) = read().map_err(|error| Status::internal(error.to_string()))?;
        if sender.term < vote.term {
            // A deposed leader may rightly contradict later commits. openraft tells it about the new term.
            return Ok(());
        }
        let is_second_leader =
            vote.committed && sender.term == vote.term && sender.node_id != vote.node_id;
        if is_second_leader && last.is_some_and(|last| last.term == vote.term) {
            let evidence = format!("has entries of node {} from the same term", vote.node_id);
            return Err(self.refuse(sender, &evidence));
        }
        let Some(commit) = commit else { return Ok(()) };
        match ids.find(|id| id.conflicts_with(commit)) {
            None => Ok(()),
            // After a heal, the state can be from a later term than the vote.
            Some(_) if sender.term < commit.term => {
                Err(Status::unavailable("this node knows a later term"))
            }
            Some(id) => Err(self.refuse(sender, &format!("has committed {commit}, not {id}"))),
        }
    }

    /// Record a conflict, and return the error for the leader. `evidence` says what this node has.
    pub(crate) fn refuse(self: &Arc<Self>, leader: VoteRecord, evidence: &str) -> Status {
        let reason = format!(
            "node {} leads in term {}, but node {} {evidence}",
            leader.node_id, leader.term, self.leadership.local
        );
        let conflict = Conflict {
            leader,
            reason: reason.clone(),
            is_final: false,
        };
        let is_new = self.conflict.send_if_modified(|current| {
            let is_first = current.is_none();
            current.get_or_insert(conflict);
            is_first
        });
        if is_new {
            tracing::error!(
                reason,
                "a leader contradicts this node's commits; the node keeps its data and serves nothing while it asks the other voters; hint: if this lasts, run `snakepit doctor`"
            );
            let settled = self.clone().settle(leader);
            runtime::spawn(self.stop.clone().run_until_cancelled_owned(settled));
        }
        Status::failed_precondition(reason)
    }

    /// Ask the other voters until the conflict is final, or turns out to be none.
    async fn settle(self: Arc<Self>, leader: VoteRecord) {
        loop {
            let (local, voters) = (self.leadership.local, self.leadership.voter_sets());
            let votes = self.ask_voters().await;
            let own = self.log.vote().ok().flatten().unwrap_or_default();
            match verdict(leader, (local, own), &votes, &voters) {
                Some(true) => break,
                Some(false) => {
                    tracing::warn!(
                        node = leader.node_id,
                        "the node that contradicted this one doesn't lead the cluster; serving again"
                    );
                    self.conflict.send_replace(None);
                    return;
                }
                None => runtime::sleep(RETRY_AFTER).await,
            }
        }
        // Once this node has stopped, the others couldn't tell it from a dead one.
        let node_id = self.leadership.local;
        let reports = self.other_voters().map(async |(_, mut client)| {
            let report = client.report_divergence(peer::DivergenceReport { node_id });
            let _ = runtime::timeout(TIMEOUT, report).await;
        });
        join_all(reports).await;
        self.conflict
            .send_modify(|conflict| conflict.iter_mut().for_each(|it| it.is_final = true));
    }

    fn other_voters(&self) -> impl Iterator<Item = (u64, RaftClient<PeerChannel>)> {
        let voters = self.leadership.voters().into_iter();
        let others = voters.filter(|id| *id != self.leadership.local);
        others.filter_map(|id| {
            let address = self.leadership.address_of(id)?;
            let channel = self.channels.get(id, &address, Purpose::Control);
            Some((id, RaftClient::new(channel)))
        })
    }

    /// The votes of the other voters that respond.
    async fn ask_voters(&self) -> BTreeMap<u64, VoteRecord> {
        let answers = self.other_voters().map(async |(id, mut client)| {
            // Term 0 has no leader, so a running node responds at once.
            let answer = client.check_leader(peer::CheckLeaderRequest { term: 0 });
            let answer = runtime::timeout(TIMEOUT, answer).await.ok()?.ok()?;
            Some((id, wire::to_vote_record(answer.into_inner().vote?)))
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// The current conflict, whether it is final or not.
    pub(crate) fn conflict(&self) -> Option<String> {
        let conflict = self.conflict.borrow();
        conflict.as_ref().map(|conflict| conflict.reason.clone())
    }

    /// Wait until a conflict is final, and return it.
    pub(crate) async fn until_final(&self) -> String {
        let is_final =
            |conflict: &Option<Conflict>| conflict.as_ref().is_some_and(|it| it.is_final);
        // `self` has the sender, so this cannot fail.
        let _ = self.conflict.subscribe().wait_for(is_final).await;
        self.conflict().unwrap_or_default()
    }

    pub(crate) fn record_report(&self, node: u64) {
        if self.leadership.members().contains(&node) && lock(&self.reported).insert(node) {
            tracing::error!(
                node,
                "a node has stopped because it has committed writes that this cluster has lost; hint: keep its data directory, and run `snakepit doctor`"
            );
        }
    }

    /// The members that have reported a final conflict, and this node if it has any. Its own may stay unconfirmed for good,
    /// if the voters that it knows have been replaced.
    pub(crate) fn diverged_members(&self) -> Vec<u64> {
        let own = self.conflict().map(|_| self.leadership.local);
        let mut members = self.leadership.members();
        members.retain(|id| own == Some(*id) || lock(&self.reported).contains(id));
        members
    }
}

/// Whether the sender of a conflicting message leads the cluster; `None` if the votes don't show that yet.
fn verdict(
    leader: VoteRecord,
    (local, own): (u64, VoteRecord),
    others: &BTreeMap<u64, VoteRecord>,
    voters: &[BTreeSet<u64>],
) -> Option<bool> {
    if is_quorum(voters, |id| others.get(&id) == Some(&leader)) {
        return Some(true);
    }
    let is_deposed = others
        .values()
        .chain([&own])
        .any(|vote| vote.term > leader.term);
    let has_other_leader = own.committed
        && own != leader
        && is_quorum(voters, |id| id == local || others.get(&id) == Some(&own));
    (is_deposed || has_other_leader).then_some(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follows(term: u64, node_id: u64) -> VoteRecord {
        VoteRecord {
            term,
            node_id,
            committed: true,
        }
    }

    #[test]
    fn only_a_quorum_of_other_voters_makes_a_conflict_final() {
        let (old, sender) = (follows(1, 1), follows(2, 2));
        let of = |others: &[(u64, VoteRecord)], voters: &[&[u64]]| {
            let voters = voters.iter().map(|set| set.iter().copied().collect());
            let others = others.iter().copied().collect();
            verdict(sender, (1, old), &others, &Vec::from_iter(voters))
        };
        let three: &[&[u64]] = &[&[1, 2, 3]];
        assert_eq!(of(&[(2, sender), (3, sender)], three), Some(true));
        assert_eq!(of(&[(2, sender)], three), None);
        assert_eq!(of(&[], three), None);
        let only_voted = VoteRecord {
            committed: false,
            ..sender
        };
        assert_eq!(of(&[(2, sender), (3, only_voted)], three), None);
        assert_eq!(of(&[(2, sender), (3, follows(3, 3))], three), Some(false));
        assert_eq!(of(&[(2, sender), (3, old)], three), Some(false));
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 4]];
        assert_eq!(of(&[(2, sender), (3, sender)], joint), None);
    }
}
