//! Measures how long pending entries have gone without a commit, whatever the cause.
//!
//! The leader sees this in its log. A follower may never receive those entries, but the time in the leader's heartbeats
//! stands still while one is overdue (see [`crate::clock`]). Waits are counted in samples, as in [`crate::disk`].

use std::time::Duration;

use crate::disk::SAMPLE_INTERVAL;

/// A value that keeps changing while the cluster makes progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// On a leader with pending entries.
    Log { committed: u64, applied: u64 },
    /// On a follower.
    LeaderTime(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// `None` if there is nothing to wait for.
    position: Option<Position>,
    wait: Duration,
    /// This node's clock offset when the position last changed.
    pub(crate) clock_offset_ms: i64,
}

impl Progress {
    /// Call this once per [`SAMPLE_INTERVAL`].
    pub(crate) fn sample(&mut self, position: Option<Position>, clock_offset_ms: i64) {
        if position.is_some() && position == self.position {
            self.wait += SAMPLE_INTERVAL;
        } else {
            *self = Self {
                position,
                wait: Duration::ZERO,
                clock_offset_ms,
            };
        }
    }

    /// How long the node has been at its current position.
    pub(crate) fn wait_at(&self, position: Option<Position>) -> Duration {
        match position == self.position {
            true => self.wait,
            false => Duration::ZERO,
        }
    }
}
