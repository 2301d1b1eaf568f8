//! The rate limit of a tool, by the generic cell rate algorithm: each run uses up one interval of time.
//!
//! A full token bucket would allow twice the limit in its first window, and providers enforce a limit per minute in shorter
//! periods too. So runs are evenly spaced, and may be ahead of their time only by a small slack. Any `runs + 1` starts span
//! the window plus that slack, which leaves room for the delay between a claim and the tool's request.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The slack is 5% of the window, but at most this, in microseconds.
const SLACK_US_MAX: u64 = 500_000;
/// A slack of this many runs covers the claims that wait in the pools of a cluster.
const LATE_RUNS: u64 = 500;

/// At most `runs` runs of a tool start within any `window_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// At least 1.
    pub runs: u32,
    /// At least 1.
    pub window_ms: u32,
}

/// How much of its rate limit a tool has used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaceRow {
    /// When its last run started, milliseconds since 1970.
    pub started_ms: u64,
    /// The end of the time that its runs have used up, microseconds since 1970.
    pub until_us: u64,
}

impl Rate {
    /// `None` if a number is 0, which means no limit.
    pub fn new(runs: u32, window_ms: u32) -> Option<Self> {
        (runs > 0 && window_ms > 0).then_some(Self { runs, window_ms })
    }

    /// How many runs may start now.
    pub fn available(self, pace: PaceRow, now_ms: u64) -> u64 {
        let ahead_us = self.until_us(pace).saturating_sub(micros(now_ms));
        let left_us = self.slack_us().checked_sub(ahead_us);
        left_us.map_or(0, |left_us| left_us / self.interval_us() + 1)
    }

    /// From when a run may start, milliseconds since 1970.
    pub fn opens_ms(self, pace: PaceRow) -> u64 {
        let opens_us = self.until_us(pace).saturating_sub(self.slack_us());
        opens_us.div_ceil(1_000)
    }

    /// Whether ready jobs wait for the limit. This includes the moment between an opening and its claim.
    pub fn binds(self, pace: PaceRow, now_ms: u64) -> bool {
        self.until_us(pace) > micros(now_ms).saturating_add(self.slack_us() / 2)
    }

    /// Whether the limit is so high that it also holds if claimed jobs wait in a queue, and then start together.
    pub fn allows_late_starts(self) -> bool {
        self.slack_us() / self.interval_us() >= LATE_RUNS
    }

    /// [`PaceRow::until_us`] after another run.
    pub(crate) fn after_run(self, pace: PaceRow, now_ms: u64) -> u64 {
        let from_us = self.until_us(pace).max(micros(now_ms));
        from_us.saturating_add(self.interval_us())
    }

    /// The row may come from a lower limit, which must not delay this one.
    fn until_us(self, pace: PaceRow) -> u64 {
        let ahead_us = self.slack_us() + self.interval_us();
        let latest_us = micros(pace.started_ms).saturating_add(ahead_us);
        pace.until_us.min(latest_us)
    }

    fn slack_us(self) -> u64 {
        (micros(self.window_ms.into()) / 20).min(SLACK_US_MAX)
    }

    fn interval_us(self) -> u64 {
        let span_us = micros(self.window_ms.into()) + 2 * self.slack_us();
        span_us.div_ceil(self.runs.max(1).into()).max(1)
    }
}

fn micros(ms: u64) -> u64 {
    ms.saturating_mul(1_000)
}

impl fmt::Display for Rate {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.window_ms {
            1_000 => write!(out, "{}/s", self.runs),
            60_000 => write!(out, "{}/m", self.runs),
            3_600_000 => write!(out, "{}/h", self.runs),
            window_ms => write!(out, "{} in {window_ms} ms", self.runs),
        }
    }
}
