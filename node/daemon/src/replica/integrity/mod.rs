//! Checks whether this node's log is correct: compares it with the logs of other nodes, and checks the stored events. A
//! node with a wrong log refuses requests, transfers leadership, and replaces its state with a copy from another node.

mod events;
mod heal_record;
mod judge;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_raft::{CopyClient, TreeHead, Trust};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::events::{Damage, EventChecks};
pub use self::heal_record::HealRecord;
use self::judge::{Verdict, judge};
use crate::failure::Failure;
use crate::replica::Replica;
use crate::retention::Archive;

/// Whether a node's own data is correct.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// No error is known.
    #[default]
    Right,
    /// Nodes differ, and it is unknown which of them is wrong.
    InDoubt(String),
    /// The data is damaged, and no other node has an intact copy. The node only serves reads.
    ReadOnly(String),
    /// The data is wrong. The node serves no requests.
    Wrong(String),
}

/// The standing of this node, and whether it must heal.
#[derive(Debug, Default)]
pub struct Integrity {
    standing: watch::Sender<Standing>,
    /// Cancelled if the state must be replaced.
    heal: CancellationToken,
}

impl Integrity {
    /// The current standing.
    pub fn standing(&self) -> Standing {
        self.standing.borrow().clone()
    }

    /// Wait until the node must stop, so that its state can be replaced.
    pub async fn wants_healing(&self) {
        self.heal.cancelled().await;
    }

    /// Change the standing after a comparison, which does not show that damaged data is intact again.
    fn update(&self, standing: Standing) {
        self.standing.send_if_modified(|current| {
            let is_damaged = matches!(current, Standing::Wrong(_) | Standing::ReadOnly(_));
            let changed = !is_damaged && *current != standing;
            if changed {
                *current = standing;
            }
            changed
        });
    }
}

impl Replica {
    /// Fails if the data of this node is wrong.
    pub(crate) fn check_in_service(&self) -> Result<(), Failure> {
        match &*self.integrity.standing.borrow() {
            Standing::Wrong(reason) => Err(Failure::Unavailable(format!(
                "node {} is out of service: {reason}; hint: use another node",
                self.id()
            ))),
            Standing::Right | Standing::InDoubt(_) | Standing::ReadOnly(_) => Ok(()),
        }
    }

    /// Fails if this node only serves reads.
    pub(crate) fn check_takes_writes(&self) -> Result<(), Failure> {
        match &*self.integrity.standing.borrow() {
            Standing::ReadOnly(reason) => Err(Failure::Refused(format!(
                "this cluster is not accepting writes because its data is damaged: {reason}; hint: read or export what \
                 you need, and restore the data directory from a copy"
            ))),
            _ => Ok(()),
        }
    }

    /// Only serve reads, because the data is damaged and no other node has an intact copy.
    pub fn set_read_only(&self, reason: &str) {
        tracing::error!(
            reason,
            "the data of this node is damaged, and no other node has an intact copy; the node only serves reads; hint: start all nodes, or restore the data directory from a copy"
        );
        self.integrity
            .standing
            .send_replace(Standing::ReadOnly(reason.to_owned()));
    }
}

/// The background task that checks this node's log.
pub(crate) struct IntegrityChecker {
    pub replica: Arc<Replica>,
    pub archive: Arc<Archive>,
}

impl IntegrityChecker {
    /// Check the log at regular intervals, until `stop`.
    pub(crate) async fn run_integrity_checks(self, stop: CancellationToken) {
        let interval = Duration::from_millis(self.replica.settings.audit.compare_interval_ms);
        let pause = || stop.run_until_cancelled(tokio::time::sleep(interval));
        let mut checks = EventChecks::resume(&self.replica.settings.node.data_dir);
        let mut damage: Option<Damage> = None;
        // So that monitoring can tell a healthy node from a missing metric.
        metrics::gauge!("snakepit_log_differs").set(0.0);
        metrics::gauge!("snakepit_out_of_service").set(0.0);
        while pause().await.is_some() {
            match self.replica.integrity.standing() {
                Standing::Wrong(_) => continue,
                Standing::ReadOnly(_) => {}
                Standing::Right | Standing::InDoubt(_) => {
                    let verdict = self.compare().await;
                    damage = self.check_stored_events(&mut checks).await;
                    if damage.is_none()
                        && let Some(reason) = self.apply_verdict(verdict).await
                    {
                        self.leave_service(&reason).await;
                    }
                }
            }
            if let Some(damage) = &damage {
                self.repair(damage).await;
            }
        }
    }

    /// Update the standing after a comparison. If this node is wrong, returns the reason instead.
    async fn apply_verdict(&self, mut verdict: Verdict) -> Option<String> {
        if let Verdict::Wrong(_) = verdict {
            // Compare again before the node leaves service.
            verdict = self.compare().await;
        }
        let differing = match &verdict {
            Verdict::Same => 0,
            Verdict::OthersDiffer(nodes) | Verdict::Split(nodes) | Verdict::Wrong(nodes) => {
                nodes.len()
            }
        };
        metrics::gauge!("snakepit_log_differs").set(differing as f64);
        if let Verdict::OthersDiffer(nodes) = &verdict {
            tracing::error!(
                ?nodes,
                "the logs of these nodes differ from the majority; these nodes should detect it and heal"
            );
        }
        match verdict {
            Verdict::Same | Verdict::OthersDiffer(_) => {
                self.replica.integrity.update(Standing::Right);
                self.replica.group.set_trust(Trust::Right).await;
                None
            }
            Verdict::Split(nodes) => {
                let reason = format!(
                    "its log differs from that of nodes {nodes:?}, and no log has a majority"
                );
                tracing::error!(
                    reason,
                    "this node's log may be damaged; hint: start all nodes, or verify them with `snakepit log verify`"
                );
                self.replica.integrity.update(Standing::InDoubt(reason));
                // Otherwise a third node could copy the wrong log, and the correct log would be in the minority.
                self.replica.group.set_trust(Trust::InDoubt).await;
                None
            }
            Verdict::Wrong(nodes) => Some(format!(
                "its log differs from that of nodes {nodes:?}, which are the majority"
            )),
        }
    }

    /// Compare the log with those of the other voters, at a size that all of them have.
    async fn compare(&self) -> Verdict {
        let mut voters = self.replica.group.status().members;
        voters.retain(|member| member.voter);
        let others = voters
            .iter()
            .filter(|member| member.id != self.replica.id());
        let others: Vec<_> = others
            .map(|member| CopyClient::new(self.replica.group.local(), member.id, &member.address))
            .collect();
        let heads = tree_heads(&others, self.replica.state.head().position).await;
        let Some(size) = heads.iter().map(|head| head.size).min() else {
            return Verdict::Same;
        };
        let mut heads = tree_heads(&others, size).await;
        heads.retain(|head| head.size == size);
        let own = self.replica.read_blocking(move |state| {
            let head = state.head();
            Ok((head, state.tree_root(size)?))
        });
        let Ok((head, root)) = own.await else {
            // Damaged data is reported by `check_stored_events`.
            return Verdict::Same;
        };
        let own = TreeHead {
            node_id: self.replica.id(),
            size,
            root,
            applied: head.applied.map_or(0, |id| id.index),
            position: head.position,
            out_of_service: false,
        };
        judge(&own, &heads, voters.len())
    }

    /// Refuse all requests, and heal from another node.
    async fn leave_service(&self, reason: &str) {
        tracing::error!(reason, "this node is taking itself out of service");
        metrics::gauge!("snakepit_out_of_service").set(1.0);
        self.replica
            .integrity
            .standing
            .send_replace(Standing::Wrong(reason.to_owned()));
        self.replica.group.set_trust(Trust::Wrong).await;
        match HealRecord::request(&self.replica.settings.node.data_dir, reason) {
            Ok(true) => self.replica.integrity.heal.cancel(),
            Ok(false) => tracing::error!(
                "the state was replaced recently and is wrong again; the node stays out of service; hint: replace its disk, or run a different release"
            ),
            Err(error) => {
                tracing::error!(%error, "healing cannot be requested; the node stays out of service")
            }
        }
    }
}

/// The heads of other nodes' trees, except those of nodes that are out of service or do not respond.
async fn tree_heads(clients: &[CopyClient], size_max: u64) -> Vec<TreeHead> {
    let heads = join_all(clients.iter().map(|client| client.tree_head(size_max))).await;
    let heads = heads.into_iter().flatten();
    heads.filter(|head| !head.out_of_service).collect()
}
