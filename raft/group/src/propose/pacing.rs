//! Decides whether a proposal may start while another one is in flight.
//!
//! That hides the latency of the network and the disks. Where those are fast, commands wait for the processors instead,
//! and each further entry only costs more of their time. There, a proposal must be as large as the one before it.

use std::time::Duration;

/// A proposal that takes less shows that the network and the disks are fast.
const FAST: Duration = Duration::from_millis(5);
/// For how many further proposals that holds. On busy nodes, most are slow.
const FAST_LIFETIME: u32 = 32;

#[derive(Default)]
pub(super) struct Pacing {
    latest_commands: usize,
    /// Counts down from `FAST_LIFETIME`.
    fast_proposals_left: u32,
}

impl Pacing {
    pub(super) fn record_start(&mut self, commands: usize) {
        self.latest_commands = commands;
    }

    pub(super) fn record_commit(&mut self, duration: Duration) {
        self.fast_proposals_left = match duration < FAST {
            true => FAST_LIFETIME,
            false => self.fast_proposals_left.saturating_sub(1),
        };
    }

    /// The number of commands from which a proposal need not wait for those in flight.
    pub(super) fn commands_min(&self) -> usize {
        match self.fast_proposals_left {
            0 => 1,
            _ => self.latest_commands,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_proposals_wait_only_where_commits_have_recently_been_fast() {
        let (mut pacing, slow) = (Pacing::default(), Duration::from_millis(80));
        pacing.record_start(64);
        pacing.record_commit(slow);
        assert_eq!(pacing.commands_min(), 1);

        pacing.record_commit(Duration::from_millis(1));
        for _ in 0..FAST_LIFETIME {
            assert_eq!(pacing.commands_min(), 64);
            pacing.record_commit(slow);
        }
        assert_eq!(pacing.commands_min(), 1);
    }
}
