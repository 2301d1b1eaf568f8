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
const CHECK_INTERVAL_IN_CHANGE: Duration = Duration::from_millis(200);
/// How long to keep trying a member before giving up on it.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);

/// What this node lacks.
#[derive(Debug, Default)]
pub(crate) struct Completeness {
    pub keys: SyncProgress,
    pub segments: SyncProgress,
    /// The first positions of segments whose files are here, but damaged.
    pub damaged: BTreeSet<u64>,
}

/// How far this node is with copying either keys or segments.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncProgress {
    /// Up to this log index, the node has everything that isn't lost.
    pub index: u64,
    /// How many are missing, including lost ones.
    pub missing: u64,
    /// How many are missing on every reachable member.
    pub lost: u64,
    /// The members that didn't respond when asked for them.
    pub unresponsive: BTreeSet<u64>,
    /// When copying first failed.
    pub since: Option<Instant>,
}

impl SyncProgress {
    /// Updates the count during an attempt.
    pub fn set_missing(&mut self, missing: u64) {
        (self.missing, self.lost) = (missing, self.lost.min(missing));
    }

    /// Records an attempt to copy everything that was missing at a log index. Returns whether there is nothing left to
    /// try.
    pub fn record_attempt(&mut self, mut attempt: Self, index: u64) -> bool {
        attempt.since = (attempt.lost > 0).then(|| self.since.unwrap_or_else(Instant::now));
        let is_early = attempt
            .since
            .is_some_and(|since| since.elapsed() < RESPONSE_TIME_MAX);
        if is_early && !attempt.unresponsive.is_empty() {
            attempt.lost = 0;
        }
        let is_done = attempt.missing == attempt.lost;
        attempt.index = if is_done { index } else { self.index };
        *self = attempt;
        is_done
    }
}

/// Keeps track of what this node lacks, and reports it to the leader.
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
        // Nothing is checked yet, and the leader must not assume otherwise.
        tracker.update(|_| {});
        tracker
    }

    pub(crate) fn current(&self) -> MutexGuard<'_, Completeness> {
        self.completeness.locked()
    }

    /// Records the result of a check, for the leader and the metrics.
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

    /// What this node lacks.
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

    /// The other members that the cluster has removed. Before they stop, this node reads all its keys and segments again,
    /// because they may have the only intact copies.
    pub(crate) fn leaving_members(&self) -> Vec<u64> {
        let mut members = self.other_members();
        let nodes = self.state.nodes();
        let removed = nodes.as_ref().map(|row| &row.removed);
        members.retain(|id| removed.is_some_and(|removed| removed.contains_key(id)));
        members
    }

    /// Waits until the next check. Returns the log index that it covers, or `None` at `stop`.
    pub(crate) async fn next_check(&self, stop: &CancellationToken) -> Option<u64> {
        let is_urgent = self.is_membership_changing() || self.missing().checked_index == 0;
        let pause = tokio::time::sleep(match is_urgent {
            true => CHECK_INTERVAL_IN_CHANGE,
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
