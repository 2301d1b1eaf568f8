//! Replaces a leader at once if its process has died. The kernel then closes its connections and refuses new ones. A
//! dead machine does neither, and openraft's timeouts replace its leader. They also apply whenever a step here fails.
//!
//! 1. When the last stream of the leader has ended, a voter calls the leader. The leader is *gone* if two calls in a row
//!    fail, or if it answers that it has restarted. So it makes no difference whether the kernel refuses the connection,
//!    or a proxy accepts and closes it. The log of the voter no longer changes, because no stream is open.
//! 2. The voter waits for the end of the lease that it has promised, if there is one.
//! 3. It asks the other voters. Each answers as soon as it has come as far, with the end of its log.
//! 4. If a quorum agrees, all of them choose the same candidate: the one with the longest log, and then the highest id.
//!    It starts an election without a pre-vote, which step 3 has replaced.
//! 5. A voter without a running promise grants its vote without openraft's wait.
//!
//! The suspicion can be wrong, for example if a firewall rejects connections. A new stream of the leader ends it, and a
//! minority changes nothing. A wrong majority costs one election. Writes and linearizable reads are safe in any election.
//! [`crate::read::lease`] shows why reads from the lease are safe too: only steps 2 and 5 matter for that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use openraft::raft::TransferLeaderRequest;
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_proto::peer::{self, CheckLeaderRequest, CheckLeaderResponse, LeaseUse};
use snakepit_proto::transport::is_untrusted;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use crate::options::RaftOptions;
use crate::peers::channels::{Channels, Purpose};
use crate::peers::leadership::Leadership;
use crate::peers::local_node::SharedTrust;
use crate::read::lease::Leases;
use crate::runtime::{self, Instant};
use crate::status::is_quorum;
use crate::store::Raft;
use crate::store::convert::wire;

/// Counter of the elections that this node has started here.
const QUICK_ELECTIONS: &str = "snakepit_raft_quick_elections_total";
/// The first call may fail on a connection that broke earlier. The second one opens a new connection.
const FAILED_CALLS: usize = 2;
/// How often a stopping leader checks whether the other voters are still running.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The latest leader that has sent messages to this node and knows the rules for leases.
#[derive(Clone, Copy, Debug, Default)]
struct Contact {
    /// `None` until there is such a leader.
    vote: Option<peer::RaftVote>,
    /// Number of its open streams.
    streams: usize,
    /// Number of streams of all leaders so far.
    opened: u64,
    /// Whether it is gone, and this node's promise has ended.
    is_gone: bool,
}

impl Contact {
    fn term(&self) -> Option<u64> {
        self.vote.map(|vote| vote.term)
    }
}

/// Follows the streams of leaders; cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contacts(Arc<watch::Sender<Contact>>);

/// An open stream of a leader.
pub(crate) struct LeaderStream {
    contacts: Contacts,
    leases: Arc<Leases>,
    /// The term of its messages, from the first one on.
    term: Option<u64>,
}

impl LeaderStream {
    /// Record a message. Raft must not see it earlier.
    pub(crate) fn receive(&mut self, message: &peer::AppendRequest) {
        let Some(vote) = message.vote else { return };
        if message.lease() == LeaseUse::Wanted {
            self.leases.promise(vote.term);
        }
        if self.term.is_some() {
            return;
        }
        self.term = Some(vote.term);
        self.contacts.0.send_modify(|contact| {
            if self.term > contact.term() {
                (contact.vote, contact.streams) = (Some(vote), 0);
            }
            if self.term == contact.term() {
                contact.streams += 1;
                contact.opened += 1;
                contact.is_gone = false;
            }
        });
    }
}

impl Drop for LeaderStream {
    fn drop(&mut self) {
        self.contacts.0.send_if_modified(|contact| {
            let is_counted = self.term.is_some() && self.term == contact.term();
            contact.streams -= usize::from(is_counted);
            is_counted
        });
    }
}

/// The answers of the voters that have lost the leader, by id.
type Agreeing = BTreeMap<u64, CheckLeaderResponse>;

/// This node's part in the replacement of a dead leader; cheap to clone.
#[derive(Clone)]
pub(crate) struct Failover {
    pub(crate) raft: Raft,
    pub(crate) options: Arc<RaftOptions>,
    pub(crate) leadership: Leadership,
    pub(crate) channels: Arc<Channels>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) trust: SharedTrust,
    pub(crate) contacts: Contacts,
    pub(crate) stop: CancellationToken,
}

impl Failover {
    /// Follow a new stream of another node.
    pub(crate) fn stream(&self) -> LeaderStream {
        LeaderStream {
            contacts: self.contacts.clone(),
            leases: self.leases.clone(),
            term: None,
        }
    }

    /// Whether this node may vote in `term` without openraft's wait. If so, it has released the term before.
    pub(crate) fn release_for(&self, term: u64) -> bool {
        let last = self.contacts.0.borrow().term();
        last.is_some_and(|last| term.checked_sub(1) == Some(last) && self.leases.release(last))
    }

    /// Answer another voter that has lost the leader of `term`. If this node follows the same leader, it waits for its own
    /// result, because it notices the death at about the same time.
    pub(crate) async fn answer(&self, term: u64) -> Option<CheckLeaderResponse> {
        let result = self.wait_for(|contact| contact.term() != Some(term) || contact.is_gone);
        let result = runtime::timeout(self.options.lease(), result);
        self.stop.run_until_cancelled(result).await;
        Some(self.standing(term).await?.0)
    }

    /// Watch each leader whose streams have ended, until the group stops.
    pub(crate) async fn run(self) {
        metrics::counter!(QUICK_ELECTIONS).increment(0);
        let watch = async {
            loop {
                let is_silent = |contact: &Contact| contact.vote.is_some() && contact.streams == 0;
                let lost = self.wait_for(is_silent).await;
                let replace = async {
                    self.replace(lost).await;
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    biased;
                    _ = self.wait_for(|contact| contact.opened != lost.opened) => {}
                    () = replace => {}
                }
            }
        };
        self.stop.run_until_cancelled(watch).await;
    }

    async fn wait_for(&self, holds: impl FnMut(&Contact) -> bool) -> Contact {
        let mut contacts = self.contacts.0.subscribe();
        // `self` has the sender, so this cannot fail.
        let contact = contacts.wait_for(holds).await;
        contact.map(|contact| *contact).unwrap_or_default()
    }

    /// This node's answer about the leader of `term`, and the voters. `None` if Raft has stopped.
    async fn standing(&self, term: u64) -> Option<(CheckLeaderResponse, Vec<BTreeSet<u64>>)> {
        // `with_raft_state` would log an error whenever a new stream of the leader ends this wait.
        let (reply, state) = oneshot::channel();
        let request = self.raft.external_request(|state| {
            let members = state.membership_state.effective().membership();
            let last = state.log_ids.last().map(wire::id);
            let voters = members.get_joint_config().clone();
            let _ = reply.send((wire::vote(state.vote_ref()), last, voters));
        });
        request.await.ok()?;
        let (vote, last, voters) = state.await.ok()?;
        let contact = *self.contacts.0.borrow();
        let answer = CheckLeaderResponse {
            vote: Some(vote),
            is_gone: contact.is_gone && contact.vote == Some(vote) && vote.term == term,
            last,
            may_lead: !self.trust.is_wrong()
                && !self.channels.reports.disk().is_stalled
                && !self.channels.links.is_giving_way(),
        };
        Some((answer, voters))
    }

    /// Take the steps again and again, until this node starts an election or votes in one. Returns `None` in the second
    /// case, and if it has no vote.
    async fn replace(&self, lost: Contact) -> Option<()> {
        let (vote, local) = (lost.vote?, self.leadership.local);
        loop {
            let (own, voters) = self.standing(vote.term).await?;
            if own.vote != lost.vote || !voters.iter().any(|set| set.contains(&local)) {
                return None;
            }
            let is_gone = self.is_gone(vote).await;
            let promised_until = self.leases.promised_until();
            if is_gone && Instant::now() < promised_until {
                runtime::sleep_until(promised_until).await;
                // The leader may be back.
                continue;
            }
            self.contacts.0.send_if_modified(|contact| {
                contact.opened == lost.opened
                    && std::mem::replace(&mut contact.is_gone, is_gone) != is_gone
            });
            if is_gone
                && let Some(agreeing) = self.poll(vote, own, &voters).await
                && candidate(&agreeing, &voters) == Some(local)
                && self.leases.release(vote.term)
            {
                return self.elect(vote).await;
            }
            runtime::sleep(self.options.rpc_timeout()).await;
        }
    }

    async fn ask(&self, node: u64, term: u64) -> Result<CheckLeaderResponse, Status> {
        let address = self.leadership.address_of(node);
        let address = address.ok_or_else(|| Status::not_found("the node is not a member"))?;
        // Requests for votes then find this connection open.
        let mut client = RaftClient::new(self.channels.get(node, &address, Purpose::Control));
        let response = client.check_leader(CheckLeaderRequest { term }).await?;
        Ok(response.into_inner())
    }

    /// Whether the process that had this vote has ended.
    async fn is_gone(&self, leader: peer::RaftVote) -> bool {
        for _ in 0..FAILED_CALLS {
            let answer = self.ask(leader.node_id, leader.term);
            match runtime::timeout(self.options.lease(), answer).await {
                // A leader gives up its term when it restarts. With a later term, an election is under way already.
                Ok(Ok(answer)) => {
                    let has_restarted =
                        |vote: peer::RaftVote| vote.term == leader.term && !vote.committed;
                    return answer.vote.is_some_and(has_restarted);
                }
                Ok(Err(status)) if is_unanswered(&status) => {}
                Ok(Err(_)) | Err(_) => return false,
            }
        }
        true
    }

    /// Wait until too few voters are running to elect a leader.
    pub(crate) async fn until_quorum_has_stopped(&self) {
        let voters = self.leadership.voters();
        let majority = voters.len() / 2 + 1;
        let others = voters.iter().filter(|id| **id != self.leadership.local);
        let stopped: FuturesUnordered<_> = others.map(|id| self.until_stopped(*id)).collect();
        stopped.take(voters.len() + 1 - majority).count().await;
    }

    async fn until_stopped(&self, node: u64) {
        let mut failures = 0;
        while failures < FAILED_CALLS {
            runtime::sleep(STOP_POLL_INTERVAL).await;
            // Term 0 has no leader, so a running node responds at once.
            failures = match self.ask(node, 0).await {
                Err(status) if is_unanswered(&status) => failures + 1,
                _ => 0,
            };
        }
    }

    /// The voters that have lost this leader, including this node. `None` if one has seen a later term.
    async fn poll(
        &self,
        leader: peer::RaftVote,
        own: CheckLeaderResponse,
        voters: &[BTreeSet<u64>],
    ) -> Option<Agreeing> {
        let local = self.leadership.local;
        let mut others: BTreeSet<u64> = voters.iter().flatten().copied().collect();
        others.retain(|id| ![local, leader.node_id].contains(id));
        let mut answers = FuturesUnordered::new();
        for id in others {
            answers.push(async move { (id, self.ask(id, leader.term).await) });
        }
        let mut agreeing = Agreeing::from([(local, own)]);
        let mut deadline = Instant::now() + self.options.lease();
        while let Ok(Some((id, answer))) = runtime::timeout_at(deadline, answers.next()).await {
            let Ok(answer) = answer else { continue };
            if answer.vote.is_some_and(|vote| vote.term > leader.term) {
                return None;
            }
            if answer.is_gone {
                agreeing.insert(id, answer);
            }
            if is_quorum(voters, |id| agreeing.contains_key(&id)) {
                deadline = deadline.min(Instant::now() + self.options.straggler_timeout());
            }
        }
        Some(agreeing)
    }

    /// Start an election, unless this node has another vote by now. Only a transfer of leadership lets openraft check that
    /// in the same step. `network::vote` removes the mark of a transfer from the requests.
    async fn elect(&self, leader: peer::RaftVote) -> Option<()> {
        let from = wire::from_vote(Some(leader)).ok()?;
        let transfer = TransferLeaderRequest::new(from, self.leadership.local, None);
        tracing::warn!(
            leader = leader.node_id,
            term = leader.term,
            "most voters have lost their connections to the leader; starting an election"
        );
        metrics::counter!(QUICK_ELECTIONS).increment(1);
        self.raft.handle_transfer_leader(transfer).await.ok()?.ok()
    }
}

/// Whether a call has found no running node. A node that refuses the caller, or has another key, is running.
fn is_unanswered(status: &Status) -> bool {
    let is_broken = matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal
    );
    is_broken && !is_untrusted(status)
}

/// The voter that shall start the election, if it can win it with the votes of the agreeing ones.
fn candidate(agreeing: &Agreeing, voters: &[BTreeSet<u64>]) -> Option<u64> {
    let log_end = |answer: &CheckLeaderResponse| answer.last.map(|last| (last.term, last.index));
    let able = agreeing.iter().filter(|(_, answer)| answer.may_lead);
    let (longest, id) = able.map(|(id, answer)| (log_end(answer), *id)).max()?;
    let would_vote = |id| agreeing.get(&id).is_some_and(|own| log_end(own) <= longest);
    is_quorum(voters, would_vote).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The candidate among voters with their id, the term and index of their last entry, and whether they may lead.
    fn choose(answers: &[(u64, (u64, u64), bool)], voters: &[&[u64]]) -> Option<u64> {
        let answers = answers.iter().map(|&(id, (term, index), may_lead)| {
            let answer = CheckLeaderResponse {
                last: Some(peer::LogId { term, index }),
                may_lead,
                ..CheckLeaderResponse::default()
            };
            (id, answer)
        });
        let voters = voters.iter().map(|set| set.iter().copied().collect());
        candidate(&answers.collect(), &voters.collect::<Vec<_>>())
    }

    #[test]
    fn the_longest_log_and_then_the_highest_id_is_the_candidate() {
        let of = |two, three| choose(&[(2, two, true), (3, three, true)], &[&[1, 2, 3]]);
        assert_eq!(of((1, 5), (1, 5)), Some(3));
        assert_eq!(of((1, 6), (1, 5)), Some(2));
        assert_eq!(of((2, 4), (1, 5)), Some(2));
    }

    #[test]
    fn a_candidate_needs_a_quorum_of_each_set_of_voters() {
        let two = [(2, (1, 5), true), (3, (1, 5), true)];
        assert_eq!(choose(&two[..1], &[&[1, 2, 3]]), None);
        assert_eq!(choose(&two, &[&[1, 2, 3, 4, 5]]), None);
        assert_eq!(choose(&two, &[&[1, 2, 3], &[1, 2, 4]]), None);
    }

    #[test]
    fn a_node_with_wrong_data_only_votes() {
        let of = |wrong| choose(&[(2, (1, 5), true), (3, wrong, false)], &[&[1, 2, 3]]);
        assert_eq!(of((1, 5)), Some(2));
        assert_eq!(of((1, 6)), None, "it would refuse a shorter log");
    }
}
