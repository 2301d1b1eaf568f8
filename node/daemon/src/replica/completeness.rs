//! What this node lacks besides the log: keys of subjects, and archived segments. A node counts for a change of the
//! members only when it has all of them that any member can give it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use snakepit_proto::cluster::Missing;
use snakepit_raft::Group;
use snakepit_storage::{StateStorage as _, StateStore};
use tokio_util::sync::CancellationToken;

use crate::locks::Locked as _;

/// Time between two checks, and the same while the members change.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_INTERVAL_IN_CHANGE: Duration = Duration::from_millis(200);
/// Time after which a member that gives no answer counts as one that does not respond.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);

/// What this node lacks.
#[derive(Debug, Default)]
pub(crate) struct Completeness {
    pub keys: Lack,
    pub segments: Lack,
    /// The first positions of segments whose files are here, but damaged.
    pub damaged: BTreeSet<u64>,
}

/// What this node lacks of one kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lack {
    /// Up to this log index, the node has all but the lost ones.
    pub index: u64,
    /// Number of missing ones, including the lost ones.
    pub missing: u64,
    /// Number of those that no responding member has.
    pub lost: u64,
    /// The members that did not respond when they were asked for these.
    pub unasked: BTreeSet<u64>,
    /// Since when some could not be copied.
    pub since: Option<Instant>,
}

impl Lack {
    /// Take the result of an attempt to copy all that was missing at a log index. Returns whether nothing is left to try.
    pub fn settle(&mut self, mut attempt: Self, index: u64) -> bool {
        attempt.since = (attempt.lost > 0).then(|| self.since.unwrap_or_else(Instant::now));
        let is_early = attempt
            .since
            .is_some_and(|since| since.elapsed() < RESPONSE_TIME_MAX);
        if is_early && !attempt.unasked.is_empty() {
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

    /// Record the result of a check, for the leader and the metrics.
    pub(crate) fn update<T>(&self, update: impl FnOnce(&mut Completeness) -> T) -> T {
        let mut completeness = self.current();
        let result = update(&mut completeness);
        let Completeness { keys, segments, .. } = &*completeness;
        let with_losses = [keys, segments].into_iter().filter(|lack| lack.lost > 0);
        let unasked = with_losses.flat_map(|lack| &lack.unasked).copied();
        self.group
            .set_complete(keys.index.min(segments.index), unasked.collect());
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

    /// Whether nodes join or leave.
    pub(crate) fn members_change(&self) -> bool {
        let members = self.group.status().members;
        members.iter().any(|member| !member.change.is_empty())
    }

    /// The other members that the cluster has removed. Before they stop, this node reads all its keys and segments again,
    /// because they may have the only intact copies.
    pub(crate) fn leaving_members(&self) -> Vec<u64> {
        let mut members = self.other_members();
        let nodes = self.state.nodes();
        members.retain(|id| {
            nodes
                .as_ref()
                .is_some_and(|row| row.removed.contains_key(id))
        });
        members
    }

    /// Wait until the next check. Returns the log index that it covers, or `None` at `stop`.
    pub(crate) async fn next_check(&self, stop: &CancellationToken) -> Option<u64> {
        let is_urgent = self.members_change() || self.missing().checked_index == 0;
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
