//! Monitors free space on the data disk. A full disk would crash a node mid-write, and would hit all nodes at about the
//! same time. So as space runs low, first the node warns, then the cluster rejects writes, and finally the node stops.
//! Meanwhile, the node reclaims the space of deleted data.
//!
//! All thresholds derive from the *reserve*, `limits.disk_reserve_bytes`.

use std::path::Path;
use std::time::{Duration, Instant};

use snakepit_storage::state_store::free_bytes;

use crate::replica::Replica;

/// How often to check the free space, and the Raft log's WAL.
pub(crate) const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The node warns when free space falls below this multiple of the reserve.
const WARN_FACTOR: u64 = 4;
/// The node stops when free space falls below the reserve divided by this.
const STOP_DIVISOR: u64 = 4;
/// Archiving and compaction keep at least the reserve divided by this free, so that they can't trigger a stop.
const MIN_FREE_DIVISOR: u64 = 2;
/// The minimum headroom above the stop threshold, for small reserves. RocksDB preallocates space for its files.
const MARGIN_BYTES_MIN: u64 = 64 << 20;

/// Minimum time between attempts to reclaim space while the disk is nearly full.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after an attempt is also at least this multiple of its duration.
const RECLAIM_PAUSE_FACTOR: u32 = 4;

/// How full the disk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    /// There is enough space.
    Ample,
    /// Free space is approaching the reserve.
    Low,
    /// Free space is below the reserve, so the node reports itself as full.
    BelowReserve,
    /// The node must stop.
    Critical,
}

impl DiskSpace {
    fn classify(free_bytes: u64, reserve_bytes: u64) -> Self {
        match free_bytes {
            _ if reserve_bytes == 0 => Self::Ample,
            free if free < reserve_bytes / STOP_DIVISOR => Self::Critical,
            free if free < reserve_bytes => Self::BelowReserve,
            free if free < reserve_bytes.saturating_mul(WARN_FACTOR) => Self::Low,
            _ => Self::Ample,
        }
    }

    /// Returns how full a directory's disk is, and its free bytes. If the free space is unknown, it counts as ample.
    pub fn measure(dir: &Path, reserve_bytes: u64) -> (Self, u64) {
        let free_bytes = free_bytes(dir);
        (Self::classify(free_bytes, reserve_bytes), free_bytes)
    }

    /// Returns how many bytes archiving and compaction must leave free.
    pub fn min_free_bytes(reserve_bytes: u64) -> u64 {
        (reserve_bytes / MIN_FREE_DIVISOR).max(reserve_bytes / STOP_DIVISOR + MARGIN_BYTES_MIN)
    }
}

/// Builds the error with which a node stops when its disk is full.
pub fn disk_full_error(dir: &Path, free_bytes: u64) -> anyhow::Error {
    anyhow::anyhow!(
        "the disk of {} has only {} MiB left, too little to continue; hint: free up space or lower limits.disk_reserve_bytes, then start the node again",
        dir.display(),
        free_bytes >> 20
    )
}

/// The last attempt to reclaim space: the earliest time for the next one, and the applied log index at the time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastReclaim {
    next_attempt_at: Instant,
    applied: u64,
}

/// Whether another attempt is worthwhile. Without new log entries, nothing more can have been deleted.
fn should_reclaim(last: Option<LastReclaim>, applied: u64, now: Instant) -> bool {
    last.is_none_or(|last| applied > last.applied && now >= last.next_attempt_at)
}

/// Reclaims the space of deleted rows if the disk is nearly full.
pub(crate) async fn reclaim_space_if_full(replica: &Replica, last: &mut Option<LastReclaim>) {
    let (applied, now) = (replica.group.status().applied.unwrap_or(0), Instant::now());
    if replica.disk_space().0 < DiskSpace::BelowReserve || !should_reclaim(*last, applied, now) {
        return;
    }
    if let Err(failure) = replica
        .read_blocking(|state| Ok(state.rewrite_rows()?))
        .await
    {
        tracing::warn!(?failure, "the files with deleted rows cannot be rewritten");
    }
    reclaim_space(replica).await;
    let next_attempt_at =
        Instant::now() + RECLAIM_INTERVAL.max(now.elapsed() * RECLAIM_PAUSE_FACTOR);
    *last = Some(LastReclaim {
        next_attempt_at,
        applied,
    });
}

/// Lets Raft purge its log, and deletes the files that only old snapshots still reference.
pub(crate) async fn reclaim_space(replica: &Replica) {
    // Raft only purges log entries that a snapshot covers.
    if let Err(error) = replica.group.take_snapshot().await {
        tracing::warn!(%error, "the log cannot be truncated");
    }
    match replica.read_blocking(|state| Ok(state.free_space()?)).await {
        Ok(_) => tracing::info!(
            free_mib = replica.disk_space().1 >> 20,
            "the disk space of deleted data was freed"
        ),
        Err(failure) => {
            tracing::warn!(?failure, "the disk space of deleted data cannot be freed");
        }
    }
}

impl Replica {
    /// How full the disk is, and its free bytes.
    pub(crate) fn disk_space(&self) -> (DiskSpace, u64) {
        let settings = &self.settings;
        DiskSpace::measure(&settings.node.data_dir, settings.limits.disk_reserve_bytes)
    }

    /// Checks the disk periodically. Returns an error when the node must stop.
    pub async fn until_disk_is_full(&self) -> anyhow::Error {
        let mut previous = DiskSpace::Ample;
        loop {
            let (space, free_bytes) = self.disk_space();
            metrics::gauge!("snakepit_disk_free_bytes").set(free_bytes as f64);
            if space == DiskSpace::Critical {
                return disk_full_error(&self.settings.node.data_dir, free_bytes);
            }
            self.group
                .set_short_of_space(space == DiskSpace::BelowReserve);
            if space != previous {
                let free_mib = free_bytes >> 20;
                match space {
                    DiskSpace::Ample => tracing::info!(free_mib, "the disk has enough space again"),
                    DiskSpace::Low => tracing::warn!(
                        free_mib,
                        "the disk is filling up; hint: add space, or archive events to another disk with audit.archive_dir and `snakepit log archive`"
                    ),
                    _ => tracing::error!(
                        free_mib,
                        "the disk is nearly full; if half of the voters report this, the cluster only accepts commands that free space"
                    ),
                }
                previous = space;
            }
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_freed_again_after_new_entries() {
        let at = Instant::now();
        let (next_attempt_at, applied) = (at + RECLAIM_INTERVAL, 10);
        let last = Some(LastReclaim {
            next_attempt_at,
            applied,
        });
        assert!(should_reclaim(None, 0, at));
        assert!(!should_reclaim(last, 11, at + RECLAIM_INTERVAL / 2));
        assert!(!should_reclaim(last, 10, at + RECLAIM_INTERVAL));
        assert!(should_reclaim(last, 11, at + RECLAIM_INTERVAL));
    }

    #[test]
    fn free_space_is_classified() {
        let spaces = [4_000, 3_999, 999, 249].map(|free| DiskSpace::classify(free, 1_000));
        let expected = [
            DiskSpace::Ample,
            DiskSpace::Low,
            DiskSpace::BelowReserve,
            DiskSpace::Critical,
        ];
        assert_eq!(spaces, expected);
        assert_eq!(DiskSpace::classify(0, 0), DiskSpace::Ample);
    }
}
