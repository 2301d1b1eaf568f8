//! Tracks the data outside the Raft log that this node is missing: subject keys and archived segments. A node only
//! counts towards a membership change once it has everything that any member can supply.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use snakepit_proto::cluster::Missing;
use snakepit_raft::Group;
use snakepit_storage::{StateStorage as _, StateStore};
use tokio_util::sync::CancellationToken;

use crate::locks::Locked as _;

/// The time between checks, normally and during a membership change.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MEMBERSHIP_CHANGE_INTERVAL: Duration = Duration::from_millis(200);
/// How long to keep retrying an unresponsive member before counting its data as lost.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The keys and segments that this node is missing.
#[derive(Debug, Default)]
pub(crate) struct Completeness {
    pub keys: SyncProgress,
    pub segments: SyncProgress,
    /// The first position of each segment whose local file is damaged.
    pub damaged: BTreeSet<u64>,
}

/// This node's progress in fetching either keys or segments.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncProgress {
    /// Up to this log index, the node has everything that isn't lost.
    pub index: u64,
    /// The number of missing items, including lost ones.
    pub missing: u64,
    /// The number of items that no reachable member has.
    pub lost: u64,
    /// The members that didn't respond to the requests.
    pub unresponsive: BTreeSet<u64>,
    /// When copying first failed.
    pub since: Option<Instant>,
}

impl SyncProgress {
    /// Updates the missing count while an attempt is in progress.
    pub fn set_missing(&mut self, missing: u64) {
        (self.missing, self.lost) = (missing, self.lost.min(missing));
    }

    /// Records an attempt to fetch everything that was missing at log index `index`. Returns whether there is nothing
    /// left to try.
    pub fn record_attempt(&mut self, mut attempt: Self, index: u64) -> bool {
        attempt.since = (attempt.lost > 0).then(|| self.since.unwrap_or_else(Instant::now));
        let is_within_timeout = attempt
            .since
            .is_some_and(|since| since.elapsed() < UNRESPONSIVE_TIMEOUT);
        if is_within_timeout && !attempt.unresponsive.is_empty() {
            attempt.lost = 0;
        }
        let is_done = attempt.missing == attempt.lost;
        attempt.index = if is_done { index } else { self.index };
        *self = attempt;
        is_done
    }
}

/// Tracks what this node is missing, and reports it to the leader.
pub(crate) struct CompletenessTracker {
    node_id: u64,
    group: Group,
    state: Arc<StateStore>,
    completeness: Mutex<Completeness>,
}

impl CompletenessTracker {
    pub(crate) fn new(node_id: u64, group: Group, state: Arc<StateStore>) -> Self {
        let tracker = Self {
            node_id,
            group,
            state,
            completeness: Mutex::default(),
        };
        // Report that nothing has been checked yet, so that the leader doesn't assume this node is complete.
        tracker.update(|_| {});
        tracker
    }

    pub(crate) fn current(&self) -> MutexGuard<'_, Completeness> {
        self.completeness.locked()
    }

    /// Applies `update`, and publishes the new state to the leader and the metrics.
    pub(crate) fn update<T>(&self, update: impl FnOnce(&mut Completeness) -> T) -> T {
        let mut completeness = self.current();
        let result = update(&mut completeness);
        let Completeness { keys, segments, .. } = &*completeness;
        let with_losses = [keys, segments]
            .into_iter()
            .filter(|progress| progress.lost > 0);
        let unresponsive = with_losses
            .flat_map(|progress| &progress.unresponsive)
            .copied();
        self.group
            .set_complete(keys.index.min(segments.index), unresponsive.collect());
        metrics::gauge!("snakepit_missing_keys").set(keys.missing as f64);
        metrics::gauge!("snakepit_missing_segments").set(segments.missing as f64);
        metrics::gauge!("snakepit_lost_keys").set(keys.lost as f64);
        metrics::gauge!("snakepit_lost_segments").set(segments.lost as f64);
        result
    }

    /// Returns the counts of missing and lost items.
    pub(crate) fn missing(&self) -> Missing {
        let Completeness { keys, segments, .. } = &*self.current();
        Missing {
            keys: keys.missing,
            segments: segments.missing,
            lost_keys: keys.lost,
            lost_segments: segments.lost,
            checked_index: keys.index.min(segments.index),
        }
    }

    /// Whether any node is joining or leaving.
    pub(crate) fn is_membership_changing(&self) -> bool {
        let members = self.group.status().members;
        members.iter().any(|member| !member.change.is_empty())
    }

    /// Returns the other members that the cluster has removed. Before they stop, this node rereads all of its keys and
    /// segments, because they may hold the only intact copies.
    pub(crate) fn leaving_members(&self) -> Vec<u64> {
        let mut members = self.other_members();
        let nodes = self.state.nodes();
        let removed = nodes.as_ref().map(|row| &row.removed);
        members.retain(|id| removed.is_some_and(|removed| removed.contains_key(id)));
        members
    }

    /// Waits until the next check is due. Returns the log index that it covers, or `None` once `stop` is cancelled.
    pub(crate) async fn next_check(&self, stop: &CancellationToken) -> Option<u64> {
        let is_urgent = self.is_membership_changing() || self.missing().checked_index == 0;
        let pause = tokio::time::sleep(match is_urgent {
            true => MEMBERSHIP_CHANGE_INTERVAL,
            false => CHECK_INTERVAL,
        });
        stop.run_until_cancelled(pause).await?;
        Some(self.state.head().applied.map_or(0, |id| id.index))
    }

    /// The ids of the other members.
    pub(crate) fn other_members(&self) -> Vec<u64> {
        let members = self.group.status().members.into_iter();
        let ids = members.map(|member| member.id);
        ids.filter(|id| *id != self.node_id).collect()
    }
}
