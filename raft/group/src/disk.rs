//! Detects a disk that has stopped completing writes. Heartbeats don't touch the disk, so Raft itself never notices.
//!
//! Waits are counted in samples instead of elapsed time, so a frozen process doesn't blame its disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// A disk is stalled once writes have been pending for this long, and none has completed.
const STALL_TIMEOUT: Duration = Duration::from_secs(4);

/// Counts the writes of one store; cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writes(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    started: AtomicU64,
    completed: AtomicU64,
}

impl Writes {
    /// The write is pending until the result is dropped.
    pub(crate) fn start(&self) -> PendingWrite {
        self.0.started.fetch_add(1, Ordering::Relaxed);
        PendingWrite(self.0.clone())
    }
}

pub(crate) struct PendingWrite(Arc<Counts>);

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.0.completed.fetch_add(1, Ordering::Relaxed);
    }
}

/// The condition of a disk. A greater value is worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DiskHealth {
    pub(crate) is_stalled: bool,
    /// The longer of the current wait and the previous one.
    pub(crate) latency: Duration,
}

/// Derives a disk's health from the counts of a store.
pub(crate) struct Sampler {
    writes: Writes,
    completed: u64,
    wait: Duration,
    previous_wait: Duration,
}

impl Sampler {
    pub(crate) fn new(writes: Writes) -> Self {
        Self {
            writes,
            completed: 0,
            wait: Duration::ZERO,
            previous_wait: Duration::ZERO,
        }
    }

    /// Call this once per [`SAMPLE_INTERVAL`].
    pub(crate) fn sample(&mut self) -> DiskHealth {
        let completed = self.writes.0.completed.load(Ordering::Relaxed);
        if completed != self.completed {
            self.completed = completed;
            // Without the cap, a disk that has recovered from a long stall would look unusable until its next write.
            self.previous_wait = std::mem::take(&mut self.wait).min(STALL_TIMEOUT);
        } else if self.writes.0.started.load(Ordering::Relaxed) > completed {
            self.wait += SAMPLE_INTERVAL;
        }
        DiskHealth {
            is_stalled: self.wait >= STALL_TIMEOUT,
            latency: self.wait.max(self.previous_wait),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pending_writes_without_progress_are_a_stall() {
        let writes = Writes::default();
        let mut sampler = Sampler::new(writes.clone());
        let mut worst_of = |samples| (0..samples).map(|_| sampler.sample()).max().unwrap();
        assert_eq!(worst_of(100), DiskHealth::default(), "an idle disk");

        let mut backlog: Vec<_> = (0..10).map(|_| writes.start()).collect();
        while backlog.len() > 1 {
            assert!(!worst_of(15).is_stalled, "a slow disk");
            backlog.pop();
        }
        assert!(worst_of(100).is_stalled);

        backlog.pop();
        let recovered = worst_of(1);
        assert_eq!(
            (recovered.is_stalled, recovered.latency),
            (false, STALL_TIMEOUT)
        );
        drop(writes.start());
        assert_eq!(worst_of(1), DiskHealth::default());
    }
}
