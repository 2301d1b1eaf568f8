//! Finds followers that respond to the leader but accept none of its entries, whatever they report about themselves. They
//! don't count as spare voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use tokio_util::sync::CancellationToken;

use crate::options::RaftOptions;
use crate::peers::channels::Channels;
use crate::runtime::{self, Instant};
use crate::status::hears_from;
use crate::store::Raft;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time without progress after which a follower is stalled. A large entry on a slow link needs some seconds.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type StalledFollowers = Arc<Mutex<BTreeSet<u64>>>;

pub(crate) async fn watch(
    found: StalledFollowers,
    raft: Raft,
    options: Arc<RaftOptions>,
    channels: Arc<Channels>,
    stop: CancellationToken,
) {
    let metrics = raft.metrics();
    let mut stalled = Stalled::default();
    while runtime::next_interval(CHECK_INTERVAL, &stop).await {
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let followers = metrics.replication.iter().flatten();
        let waiting = followers.filter_map(|(node, matched)| {
            let matched = matched.as_ref().map_or(0, |id| id.index());
            let is_waiting = *node != metrics.id
                && matched < last
                && hears_from(&metrics, *node, options.lease())
                // A large snapshot takes long.
                && channels.snapshot_sent_to(*node) <= matched;
            is_waiting.then_some((*node, matched))
        });
        let mut current = stalled.update(waiting.collect(), Instant::now());
        let nodes = current.iter().map(|(node, _)| *node).collect();
        let previous = std::mem::replace(&mut *runtime::lock(&found), nodes);
        current.retain(|(node, _)| !previous.contains(node));
        for (node, matched) in current {
            tracing::error!(
                node,
                entry = matched + 1,
                "a node responds, but has not accepted this log entry for some time, so writes may wait; hint: run \
                 `snakepit doctor`; its disk may be stalled"
            );
        }
    }
}

/// By follower: its last entry, and since when that has not changed.
#[derive(Debug, Default)]
struct Stalled(BTreeMap<u64, (u64, Instant)>);

impl Stalled {
    /// Returns the stalled followers. `waiting` has the last entry of each follower that responds and lacks entries.
    fn update(&mut self, waiting: BTreeMap<u64, u64>, now: Instant) -> Vec<(u64, u64)> {
        self.0
            .retain(|node, (matched, _)| waiting.get(node) == Some(matched));
        let mut reports = Vec::new();
        for (node, matched) in waiting {
            let (_, since) = self.0.entry(node).or_insert((matched, now));
            if now - *since >= STALL_TIMEOUT {
                reports.push((node, matched));
            }
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_follower_without_progress_is_reported() {
        let mut stalled = Stalled::default();
        let begin = Instant::now();
        let mut reports = Vec::new();
        for second in 0..=11 {
            // Node 2 accepts nothing, node 3 one entry after another, and node 4 everything after a while.
            let mut waiting = BTreeMap::from([(2, 7), (3, second)]);
            if second < 9 {
                waiting.insert(4, 7);
            }
            let now = begin + Duration::from_secs(second);
            let due = stalled.update(waiting, now).into_iter();
            reports.extend(due.map(|(node, matched)| (second, node, matched)));
        }
        assert_eq!(reports, [(10, 2, 7), (11, 2, 7)]);
    }
}
