//! Purges log entries once a snapshot covers them and no node that is catching up needs them. Takes a snapshot when many
//! bytes were written since the last one; openraft itself only counts entries.
//!
//! openraft would purge entries with each new snapshot. If sending a snapshot took longer than taking the next one, the
//! entries after the sent snapshot would be missing, and the receiver would have to start again.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use tokio_util::sync::CancellationToken;

use crate::options::RaftOptions;
use crate::peers::channels::Channels;
use crate::runtime;
use crate::status::hears_from;
use crate::store::Raft;
use crate::store::log_size::LogSize;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Entries are kept for a node that is catching up until they are this number of snapshots old.
const SNAPSHOTS_KEPT_MAX: u64 = 10;

pub(crate) async fn purge(
    raft: Raft,
    options: Arc<RaftOptions>,
    size: LogSize,
    channels: Arc<Channels>,
    stop: CancellationToken,
) {
    let metrics = raft.metrics();
    while runtime::next_interval(CHECK_INTERVAL, &stop).await {
        let snapshot = metrics
            .borrow_watched()
            .snapshot
            .as_ref()
            .map(|id| id.index());
        // While a snapshot is being taken, openraft ignores this.
        if size.after(snapshot.unwrap_or(0)) >= options.log_bytes_max / 2
            && raft.trigger().snapshot().await.is_err()
        {
            return;
        }
        let Some(snapshot) = snapshot else { continue };
        let last = {
            let metrics = metrics.borrow_watched();
            let followers = metrics.replication.iter().flatten();
            let reached = followers
                .filter(|(node, _)| {
                    **node != metrics.id && hears_from(&metrics, **node, 2 * options.lease())
                })
                .map(|(node, matched)| {
                    let matched = matched.as_ref().map_or(0, |id| id.index());
                    matched.max(channels.snapshot_sent_to(*node))
                });
            let purged = metrics.purged.as_ref().map(|id| id.index());
            last_to_purge(&options, &size, snapshot, reached.min())
                .filter(|last| purged.is_none_or(|purged| *last > purged))
        };
        if let Some(last) = last
            && raft.trigger().purge_log(last).await.is_err()
        {
            return;
        }
    }
}

/// The last entry that may be purged. `snapshot` is the last entry of the latest snapshot. `reached` is the last entry
/// that the slowest reachable follower has, or will have after the snapshot that is being sent to it.
fn last_to_purge(
    options: &RaftOptions,
    size: &LogSize,
    snapshot: u64,
    reached: Option<u64>,
) -> Option<u64> {
    let before_newest = |entries: u64, bytes: u64| {
        let by_number = snapshot.saturating_sub(entries);
        by_number.max(size.before_newest(bytes, snapshot))
    };
    let covered = before_newest(options.log_entries_kept, options.log_bytes_max / 2);
    let needed = reached.map_or(covered, |reached| {
        let entries_max = SNAPSHOTS_KEPT_MAX.saturating_mul(options.snapshot_entries);
        reached.max(before_newest(entries_max, options.log_bytes_max))
    });
    Some(covered.min(needed)).filter(|last| *last > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_kept_for_nodes_that_catch_up_up_to_a_limit() {
        let options = RaftOptions {
            snapshot_entries: 100,
            log_entries_kept: 10,
            ..RaftOptions::default()
        };
        let size = LogSize::new(1);
        let last = |snapshot, reached| last_to_purge(&options, &size, snapshot, reached);
        assert_eq!(last(5, None), None);
        assert_eq!(last(5_000, None), Some(4_990));
        assert_eq!(last(5_000, Some(6_000)), Some(4_990));
        assert_eq!(last(5_000, Some(4_500)), Some(4_500));
        assert_eq!(last(5_000, Some(0)), Some(4_000));
    }

    #[test]
    fn large_entries_are_kept_up_to_a_size() {
        let options = RaftOptions {
            log_bytes_max: 200 << 20,
            ..RaftOptions::default()
        };
        let size = LogSize::new(1 << 20);
        size.add((1..=1_000).map(|index| (index, 1 << 20)));
        let last = |reached| last_to_purge(&options, &size, 1_000, reached);
        assert_eq!(last(None), Some(900));
        assert_eq!(last(Some(850)), Some(850));
        assert_eq!(last(Some(0)), Some(800));
    }
}
