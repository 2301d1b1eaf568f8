//! Keeps the attempts of this node alive, and ends those that it does not run.
//!
//! # Why a node stops an attempt before a leader gives it up
//!
//! Each attempt has a lease of four fifths of the node's timeout. It counts from the moment at which the node *sent* the
//! claim, or a `KeepAlive` that a leader has confirmed. That leader counts the whole timeout from their arrival, and a
//! later leader from its election. What an earlier leader has decided is before the read index, which the node applies
//! first. A lease that has ended is never extended, because the decision to give up may be on its way to the log.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use snakepit_machine::{Body, StopJobs, StopOutcome, StoppedJob, attempt_id};

use super::commands;
use super::consensus::Consensus;
use super::sweeper::SWEEP_MAX;
use super::tuning::RETRY_PAUSE;
use crate::runtime::{self, Instant, lock, planted};
use crate::store::job_index::OpenAttempt;

/// Time between two `KeepAlive`, unless the timeout is short.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Maximum number of doubtful claims in memory. If an older one takes effect after all, it counts as lost.
const DOUBTFUL_MAX: usize = 4_096;

pub(super) const NOT_BEGUN: &str = "the tool has not begun";

/// The times and the duties that follow from the node's timeout.
pub(super) struct Liveness {
    group: Consensus,
    pub(super) node_timeout: Duration,
    /// Of the call ids of this node.
    prefix: String,
    /// The ids of claims that were abandoned, but may still reach the log. Their tools never begin.
    doubtful: Mutex<VecDeque<String>>,
}

impl Liveness {
    pub(super) fn new(group: Consensus, node_timeout: Duration) -> Self {
        Self {
            prefix: attempt_id(group.node, ""),
            group,
            node_timeout,
            doubtful: Mutex::default(),
        }
    }

    pub(super) fn lease(&self) -> Duration {
        self.node_timeout * 4 / 5
    }

    fn interval(&self) -> Duration {
        INTERVAL_MAX.min(self.node_timeout / 10)
    }

    /// Record that the tool of this claim will never begin.
    pub(super) fn abandon(&self, call_id: &str) {
        let mut doubtful = lock(&self.doubtful);
        if doubtful.len() == DOUBTFUL_MAX {
            doubtful.pop_front();
        }
        doubtful.push_back(call_id.to_owned());
    }

    /// Run until the future is dropped.
    pub(super) async fn run(&self) {
        futures_util::future::join(self.keep_alive(), self.end_orphans()).await;
    }

    async fn keep_alive(&self) {
        let (index, leader) = (&self.group.index, &self.group.leader);
        loop {
            index.until_attempt(&self.prefix).await;
            let mut sent = Instant::now();
            let confirmed = runtime::timeout(self.lease() / 2, async {
                let read_index = leader.keep_alive().await?;
                let mut applied = self.group.applied_index();
                applied.expect_commit(read_index);
                applied.reach(read_index).await.ok()
            });
            if let Ok(Some(())) = confirmed.await {
                planted!(CountFromAnswer => sent = Instant::now());
                index.extend_leases(sent + self.lease());
                runtime::sleep_until(sent + self.interval()).await;
            } else {
                runtime::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// The leader would never give up these attempts, because it hears from their node.
    async fn end_orphans(&self) {
        planted!(ForgetAttemptsAfterRestart => return);
        let (group, index) = (&self.group, &self.group.index);
        let cause = format!("node {} has restarted", group.node);
        loop {
            index.until_attempt(&self.prefix).await;
            let orphans = index.orphans(&self.prefix).into_iter().take(SWEEP_MAX);
            let (unbegun, lost): (Vec<_>, Vec<_>) =
                orphans.partition(|attempt| lock(&self.doubtful).contains(&attempt.call_id));
            group
                .propose_all(unbegun.into_iter().map(give_back).collect())
                .await;
            let lost = lost.into_iter().map(|attempt| (attempt, cause.clone()));
            commands::lose(group, lost.collect(), 0).await;
            runtime::sleep(self.interval()).await;
        }
    }
}

fn give_back(OpenAttempt { call_id, row }: OpenAttempt) -> Body {
    Body::StopJobs(StopJobs {
        session_id: row.session_id.clone(),
        jobs: vec![StoppedJob {
            name: row.name.clone(),
            submitted: 0,
            call_id,
        }],
        outcome: StopOutcome::Returned { pause_ms: 0 },
        reason: NOT_BEGUN.to_owned(),
        term: 0,
    })
}
