//! Verifies this node's event log, by comparing it with the other voters' logs and by scrubbing the stored events. A
//! node with a corrupt log stops serving requests, gives up leadership, and *heals*: it replaces its state with another
//! node's.

mod events;
mod heal_record;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_raft::{CopyClient, TreeHead, Trust};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::events::{Damage, Scrubber, repair, scrub_next_batch};
pub use self::heal_record::HealRecord;
use self::verdict::{Verdict, majority_verdict};
use crate::failure::Failure;
use crate::replica::Replica;

/// Whether a node's own data is correct.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum IntegrityStatus {
    /// No problem has been detected.
    #[default]
    Healthy,
    /// The nodes' logs differ, and no majority shows which one is correct.
    Suspect(String),
    /// The data is damaged, and no other node has an intact copy. The node only serves reads.
    ReadOnly(String),
    /// The data is corrupt, so the node serves no requests.
    Corrupt(String),
}

/// This node's integrity status, and the signal to heal.
#[derive(Debug, Default)]
pub struct Integrity {
    status: watch::Sender<IntegrityStatus>,
    /// Cancelled when the state must be replaced.
    heal: CancellationToken,
}

impl Integrity {
    pub fn status(&self) -> IntegrityStatus {
        self.status.borrow().clone()
    }

    /// Waits until the node must stop, so that its state can be replaced.
    pub async fn heal_requested(&self) {
        self.heal.cancelled().await;
    }

    fn set(&self, status: IntegrityStatus) {
        self.status.send_replace(status);
    }

    /// Applies the result of a log comparison. This never clears known damage, which a comparison can't disprove.
    fn update(&self, status: IntegrityStatus) {
        self.status.send_if_modified(|current| {
            let is_damaged = matches!(
                current,
                IntegrityStatus::Corrupt(_) | IntegrityStatus::ReadOnly(_)
            );
            let changed = !is_damaged && *current != status;
            if changed {
                *current = status;
            }
            changed
        });
    }
}

impl Replica {
    /// Fails if this node's data is corrupt, or conflicts with the leader's.
    pub(crate) fn check_in_service(&self) -> Result<(), Failure> {
        let problem = match &*self.integrity.status.borrow() {
            IntegrityStatus::Corrupt(reason) => Some(reason.clone()),
            IntegrityStatus::Healthy
            | IntegrityStatus::Suspect(_)
            | IntegrityStatus::ReadOnly(_) => self.conflict(),
        };
        problem.map_or(Ok(()), |reason| {
            Err(Failure::Unavailable(format!(
                "node {} is out of service: {reason}; hint: use another node",
                self.id()
            )))
        })
    }

    /// How the leader contradicts this node's commits, if it does.
    pub(crate) fn conflict(&self) -> Option<String> {
        let conflict = self.group.conflict()?;
        Some(format!(
            "it may have the only copy of committed writes ({conflict})"
        ))
    }

    /// Whether this node has applied an entry of the current term, which shows that the leader has all of its commits.
    fn follows_leader(&self) -> bool {
        let applied = self.state.head().applied;
        applied.is_some_and(|id| id.term >= self.group.status().term) && self.conflict().is_none()
    }

    /// Fails if this node is read-only.
    pub(crate) fn check_writable(&self) -> Result<(), Failure> {
        match &*self.integrity.status.borrow() {
            IntegrityStatus::ReadOnly(reason) => Err(Failure::Refused(format!(
                "this cluster is not accepting writes because its data is damaged: {reason}; hint: read or export what \
                 you need, and restore the data directory from a copy"
            ))),
            _ => Ok(()),
        }
    }

    /// Makes the node read-only, because its data is damaged and no other node has an intact copy.
    pub fn set_read_only(&self, reason: &str) {
        tracing::error!(
            reason,
            "the data of this node is damaged, and no other node has an intact copy; the node only serves reads; hint: start all nodes, or restore the data directory from a copy"
        );
        self.integrity
            .set(IntegrityStatus::ReadOnly(reason.to_owned()));
    }
}

/// Compares and scrubs the log periodically, until `stop`.
pub(crate) async fn run(replica: Arc<Replica>, stop: CancellationToken) {
    let replica = &*replica;
    let interval = Duration::from_millis(replica.settings.audit.compare_interval_ms);
    let pause = || stop.run_until_cancelled(tokio::time::sleep(interval));
    let mut scrubber = Scrubber::resume(&replica.settings.node.data_dir);
    let mut damage: Option<Damage> = None;
    // Export zeros, so that monitoring can tell a healthy node from a missing metric.
    metrics::gauge!("snakepit_log_differs").set(0.0);
    metrics::gauge!("snakepit_out_of_service").set(0.0);
    while pause().await.is_some() {
        match replica.integrity.status() {
            IntegrityStatus::Corrupt(_) => continue,
            _ if replica.conflict().is_some() => continue,
            IntegrityStatus::ReadOnly(_) => {}
            IntegrityStatus::Healthy | IntegrityStatus::Suspect(_) => {
                let verdict = compare_with_voters(replica).await;
                damage = scrub_next_batch(replica, &mut scrubber).await;
                if damage.is_none()
                    && let Some(reason) = apply_verdict(replica, verdict).await
                {
                    take_out_of_service(replica, &reason).await;
                }
            }
        }
        if let Some(damage) = &damage {
            repair(replica, damage).await;
        }
    }
}

/// Updates the status after a comparison. If this node's log is the corrupt one, returns the reason instead.
async fn apply_verdict(replica: &Replica, mut verdict: Verdict) -> Option<String> {
    if let Verdict::LocalDiffers(_) = verdict {
        // Confirm the verdict before taking the node out of service.
        verdict = compare_with_voters(replica).await;
    }
    let differing_count = match &verdict {
        Verdict::AllAgree => 0,
        Verdict::OthersDiffer(nodes)
        | Verdict::NoMajority(nodes)
        | Verdict::LocalDiffers(nodes) => nodes.len(),
    };
    metrics::gauge!("snakepit_log_differs").set(differing_count as f64);
    if let Verdict::OthersDiffer(nodes) = &verdict {
        tracing::error!(
            ?nodes,
            "the logs of these nodes differ from the majority; these nodes should detect it and heal"
        );
    }
    match verdict {
        Verdict::AllAgree | Verdict::OthersDiffer(_) => {
            replica.integrity.update(IntegrityStatus::Healthy);
            // Tell the Raft group that this node's data is correct.
            replica.group.set_trust(Trust::Right).await;
            None
        }
        Verdict::NoMajority(nodes) => {
            let reason =
                format!("its log differs from that of nodes {nodes:?}, and no log has a majority");
            tracing::error!(
                reason,
                "this node's log may be damaged; hint: start all nodes, or verify them with `snakepit log verify`"
            );
            replica.integrity.update(IntegrityStatus::Suspect(reason));
            // Tell the Raft group that this node's data is in doubt. Otherwise, a third node could copy the wrong log,
            // which would put the correct log in the minority.
            replica.group.set_trust(Trust::InDoubt).await;
            None
        }
        Verdict::LocalDiffers(nodes) => {
            let reason =
                format!("its log differs from that of nodes {nodes:?}, which are the majority");
            if replica.follows_leader() {
                return Some(reason);
            }
            // The majority may have lost commits, and healing would destroy their only copy.
            replica.integrity.update(IntegrityStatus::Suspect(reason));
            replica.group.set_trust(Trust::InDoubt).await;
            None
        }
    }
}

/// Compares this node's Merkle tree with those of the other voters, at a size that all of them have reached.
async fn compare_with_voters(replica: &Replica) -> Verdict {
    let mut voters = replica.group.status().members;
    voters.retain(|member| member.voter);
    let others = voters.iter().filter(|member| member.id != replica.id());
    let others: Vec<_> = others
        .map(|member| CopyClient::new(replica.group.local(), member.id, &member.address))
        .collect();
    let heads = tree_heads(&others, replica.state.head().position).await;
    let Some(size) = heads.iter().map(|head| head.size).min() else {
        return Verdict::AllAgree;
    };
    let mut heads = tree_heads(&others, size).await;
    heads.retain(|head| head.size == size);
    let read_local_tree =
        replica.read_blocking(move |state| Ok((state.head(), state.tree_root(size)?)));
    let Ok((head, root)) = read_local_tree.await else {
        // Damaged data is reported by `scrub_next_batch`.
        return Verdict::AllAgree;
    };
    let local_head = TreeHead {
        node_id: replica.id(),
        size,
        root,
        applied: head.applied.map_or(0, |id| id.index),
        position: head.position,
        out_of_service: false,
    };
    majority_verdict(&local_head, &heads, voters.len())
}

/// Takes the node out of service, so that it rejects all requests, and requests a heal.
async fn take_out_of_service(replica: &Replica, reason: &str) {
    tracing::error!(reason, "this node is taking itself out of service");
    metrics::gauge!("snakepit_out_of_service").set(1.0);
    replica
        .integrity
        .set(IntegrityStatus::Corrupt(reason.to_owned()));
    // Tell the Raft group that this node's data is corrupt.
    replica.group.set_trust(Trust::Wrong).await;
    match HealRecord::request(&replica.settings.node.data_dir, reason) {
        Ok(true) => replica.integrity.heal.cancel(),
        Ok(false) => tracing::error!(
            "the state was replaced recently and is wrong again; the node stays out of service; hint: replace its disk, or run a different release"
        ),
        Err(error) => {
            tracing::error!(%error, "healing cannot be requested; the node stays out of service")
        }
    }
}

/// Fetches the other nodes' tree heads, skipping nodes that are out of service or don't respond.
async fn tree_heads(clients: &[CopyClient], size_max: u64) -> Vec<TreeHead> {
    let heads = join_all(clients.iter().map(|client| client.tree_head(size_max))).await;
    let heads = heads.into_iter().flatten();
    heads.filter(|head| !head.out_of_service).collect()
}
