//! Decides from samples whether a pool is starved.

use std::time::{Duration, Instant};

/// So many of the last 32 samples must show waiting work beside a sleeping worker. This takes more than five seconds.
const IDLE_SAMPLES_MIN: u32 = 22;
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// The latest samples of a pool.
#[derive(Default)]
pub(crate) struct Starvation {
    /// One bit for each sample, the newest one last.
    pub(crate) idle: u32,
    /// The workers that have work are sampled in turn.
    pub(crate) turn: usize,
    logged_at: Option<Instant>,
}

impl Starvation {
    pub(crate) fn is_starved(&self) -> bool {
        self.idle.count_ones() >= IDLE_SAMPLES_MIN
    }

    /// Returns whether to log the problem.
    pub(crate) fn record(&mut self, is_idle: bool, now: Instant) -> bool {
        self.idle = (self.idle << 1) | u32::from(is_idle);
        self.turn = self.turn.wrapping_add(1);
        let is_due = self.is_starved() && self.logged_at.is_none_or(|at| now >= at + LOG_INTERVAL);
        if is_due {
            self.logged_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_starvation_is_reported_and_rarely_logged() {
        let (mut starvation, mut now) = (Starvation::default(), Instant::now());
        // Of each `period` samples, the first `idle` ones show the problem.
        let mut run = |samples: u32, idle, period| {
            let logs = (0..samples).filter(|sample| {
                now += Duration::from_millis(250);
                starvation.record(sample % period < idle, now)
            });
            (logs.count(), starvation.is_starved())
        };
        assert_eq!(run(640, 20, 64), (0, false), "bursts of five seconds");
        assert_eq!(
            run(640, 1, 2),
            (0, false),
            "workers that compute half the time"
        );
        assert_eq!(run(2_000, 9, 10), (1, true));
        assert_eq!(run(1_000, 1, 1), (1, true));
        assert_eq!(run(12, 0, 1), (0, false));
    }
}
