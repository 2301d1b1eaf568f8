//! The current leader, as far as this node knows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::Membership;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::VoteProgress;
use openraft::vote::RaftLeaderId as _;
use snakepit_machine::NodeRow;
use snakepit_storage::NodeAddress;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::peers::addresses::Addresses;
use crate::read::voted_term;
use crate::runtime::{self, Instant};
use crate::types::TypeConfig;

/// Shortest and longest wait before a request to the leader is repeated.
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(20);

pub(crate) type Metrics =
    openraft::alias::WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// The leader and the members of the group; cheap to clone. It uses only openraft's server metrics, and wakes waiting
/// tasks only when the leader changes.
#[derive(Clone)]
pub(crate) struct Leadership {
    pub(crate) local: u64,
    metrics: Metrics,
    addresses: Arc<Addresses>,
    /// The leader, and when it has changed.
    leader_changes: watch::Receiver<(Option<u64>, Instant)>,
    _watcher: Arc<DropGuard>,
}

impl Leadership {
    pub(crate) fn new(
        local: u64,
        metrics: Metrics,
        mut votes: VoteProgress<TypeConfig>,
        addresses: Arc<Addresses>,
    ) -> Self {
        let leader = metrics.borrow_watched().current_leader;
        let (sender, leader_changes) = watch::channel((leader, Instant::now()));
        let mut changes = metrics.clone();
        let stop = CancellationToken::new();
        let watcher = async move {
            while changes.changed().await.is_ok() {
                let (leader, vote) = {
                    let metrics = changes.borrow_and_update();
                    (metrics.current_leader, metrics.vote)
                };
                let term = vote.leader_id().term();
                let changed = sender.borrow().0 != leader;
                if changed {
                    sender.send_replace((leader, Instant::now()));
                }
                match leader {
                    Some(leader) if changed => tracing::info!(leader, term, "a leader is known"),
                    None if changed => tracing::warn!(term, "no leader is known"),
                    _ => {}
                }
                // A follower's metrics change with every message, but its leader changes only with its vote.
                if leader.is_some() {
                    let _ = votes.wait_until(|stored| *stored != Some(vote)).await;
                }
            }
        };
        runtime::spawn(stop.clone().run_until_cancelled_owned(watcher));
        Self {
            local,
            metrics,
            addresses,
            leader_changes,
            _watcher: Arc::new(stop.drop_guard()),
        }
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.metrics.borrow_watched().current_leader
    }

    pub(crate) fn term(&self) -> u64 {
        self.metrics.borrow_watched().vote.leader_id().term()
    }

    fn membership<T>(&self, read: impl FnOnce(&Membership<u64, NodeAddress>) -> T) -> T {
        read(self.metrics.borrow_watched().membership_config.membership())
    }

    pub(crate) fn address_of(&self, node: u64) -> Option<NodeAddress> {
        self.membership(|members| self.addresses.of(node, members.get_node(&node)))
    }

    /// The members as the first nodes that the cluster shall have.
    pub(crate) fn nodes(&self) -> BTreeMap<u64, NodeRow> {
        self.membership(|members| {
            let voters = members.get_joint_config().last();
            let nodes = members.nodes().filter_map(|(id, address)| {
                let address = self.addresses.of(*id, Some(address))?;
                let is_voter = voters.is_some_and(|voters| voters.contains(id));
                Some((*id, address.to_row(is_voter)))
            });
            nodes.collect()
        })
    }

    /// Ids of all members.
    pub(crate) fn members(&self) -> Vec<u64> {
        self.membership(|members| members.nodes().map(|(id, _)| *id).collect())
    }

    /// Ids of all voters.
    pub(crate) fn voters(&self) -> Vec<u64> {
        self.membership(|members| members.voter_ids().collect())
    }

    /// One set of voters, or two while they change.
    pub(crate) fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        self.membership(|members| members.get_joint_config().clone())
    }

    pub(crate) fn are_quorum(&self, pair: [u64; 2]) -> bool {
        self.membership(|members| voted_term::are_quorum(pair, members))
    }

    /// The term in which this node leads, if a condition holds for this term and its sets of voters.
    pub(crate) fn own_term_if(
        &self,
        holds: impl FnOnce(u64, &[BTreeSet<u64>]) -> bool,
    ) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let term = metrics.vote.leader_id().term();
        let voters = metrics.membership_config.membership().get_joint_config();
        (metrics.current_leader == Some(self.local) && holds(term, voters)).then_some(term)
    }

    /// The wait before a failed request is repeated, unless the leader changes earlier. It is short after a change: a new
    /// leader refuses writes until a quorum has answered it, and no event tells other nodes when that is.
    pub(crate) fn retry_after(&self) -> Duration {
        let since_change = self.leader_changes.borrow().1.elapsed();
        (since_change / 8).clamp(RETRY_MIN, RETRY_MAX)
    }

    /// Wait for a call to a leader; `None` if it is replaced first. A process that has restarted accepts connections long
    /// before it answers.
    pub(crate) async fn while_led_by<F: Future>(&self, leader: u64, call: F) -> Option<F::Output> {
        let replaced = async {
            let mut changes = self.leader_changes.clone();
            while self.leader() == Some(leader) && changes.changed().await.is_ok() {}
        };
        tokio::select! {
            biased;
            output = call => Some(output),
            () = replaced => None,
        }
    }

    /// Wait until another node leads instead of `leader`, and then for a grace period.
    pub(crate) async fn until_replaced(&self, leader: u64, grace: Duration) {
        let mut leadership = self.clone();
        while self.leader().is_none_or(|current| current == leader) {
            leadership.changed().await;
        }
        runtime::sleep(grace).await;
    }

    /// Wait until the leader has changed since the last call.
    pub(crate) async fn changed(&mut self) {
        if self.leader_changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
