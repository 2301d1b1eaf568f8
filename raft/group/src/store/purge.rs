//! Purges log entries once a snapshot covers them and no node that is catching up needs them. Takes a snapshot when many
//! bytes were written since the last one, or when it is this node's turn; openraft itself only counts entries.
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
    let mut checked = 0;
    while runtime::next_interval(CHECK_INTERVAL, &stop).await {
        let snapshot = metrics
            .borrow_watched()
            .snapshot
            .as_ref()
            .map(|id| id.index());
        let covered = snapshot.unwrap_or(0);
        let bytes = size.after(covered);
        let has_turn = {
            let metrics = metrics.borrow_watched();
            let members = metrics.membership_config.membership().nodes();
            let members: Vec<u64> = members.map(|(id, _)| *id).collect();
            let entries = metrics.last_log_index.unwrap_or(0).saturating_sub(covered);
            let previous = covered.max(checked);
            checked = metrics.last_applied.as_ref().map_or(0, |id| id.index());
            Turns::new(&options, &members, metrics.id, entries, bytes)
                .is_some_and(|turns| turns.up_to(checked) > turns.up_to(previous))
        };
        // While a snapshot is being taken, openraft ignores this.
        if (has_turn || bytes >= options.log_bytes_max / 2)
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

/// The log indexes at which a node takes snapshots, so that a quorum is not busy with them at once. All nodes share the
/// indexes, so they move apart again after a restart, or after a received or requested snapshot.
///
/// Each member has an offset in a cycle of `snapshot_entries`. Large entries need 2, 4, 8 or more turns per cycle. The
/// offsets divide the cycle by an odd number, so the members' turns differ even if their numbers of turns do.
struct Turns {
    cycle: u128,
    offset: u128,
    per_cycle: u128,
}

impl Turns {
    /// `entries` and `bytes` are the growth of the log since the last snapshot. `None` if the node has no peers.
    fn new(
        options: &RaftOptions,
        members: &[u64],
        node: u64,
        entries: u64,
        bytes: u64,
    ) -> Option<Self> {
        let rank = members.iter().position(|id| *id == node)?;
        let cycle = u128::from(options.snapshot_entries.max(1));
        let bytes_max = (options.log_bytes_max / 2).max(1);
        // A small sample says little about the size of entries.
        let cycle_bytes = match bytes >= bytes_max / 8 {
            true => cycle * u128::from(bytes) / u128::from(entries.max(1)),
            false => 0,
        };
        (members.len() > 1).then_some(Self {
            cycle,
            offset: cycle * rank as u128 / (members.len() | 1) as u128,
            per_cycle: cycle_bytes
                .div_ceil(u128::from(bytes_max))
                .next_power_of_two(),
        })
    }

    /// Counts the turns up to an index. Like openraft, this includes entry 0.
    fn up_to(&self, index: u64) -> u128 {
        (u128::from(index) + 1 + self.offset) * self.per_cycle / self.cycle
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
    fn nodes_move_apart_and_stay_within_both_limits() {
        let options = RaftOptions {
            snapshot_entries: 1_200,
            log_bytes_max: 24_000,
            ..RaftOptions::default()
        };
        for members in [&[3, 6, 9][..], &[1, 2, 50, 51], &[1, 2, 3, 4, 1 << 60]] {
            for (entry_bytes, period) in [(1, 1_200), (15, 600), (70, 150)] {
                let mut all = Vec::new();
                for &node in members {
                    // All nodes begin with the same snapshot.
                    let mut snapshot: u64 = 777;
                    for index in 778..20_000 {
                        let entries = index - snapshot;
                        let bytes = entries * entry_bytes;
                        let turns = Turns::new(&options, members, node, entries, bytes).unwrap();
                        assert!(entries <= 1_200 && bytes < 12_000 + entry_bytes);
                        if turns.up_to(index) > turns.up_to(index - 1) {
                            snapshot = index;
                            all.push(index);
                        }
                    }
                }
                all.sort_unstable();
                assert!(all.windows(2).all(|pair| pair[1] - pair[0] >= period / 5));
            }
        }
        assert!(Turns::new(&options, &[1], 1, 0, 0).is_none());
    }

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
