//! The consecutive exceptions of one tool in one worker, and the evidence that the worker is their cause.

use std::time::{Duration, Instant};

/// A worker is failing after this many consecutive exceptions of a tool. Where bad inputs are common, streaks end by
/// themselves, and it takes twice the longest of those.
const EXCEPTIONS_MIN: u32 = 5;
const EXCEPTIONS_MAX: u32 = 20;
/// This many successes elsewhere confirm that the worker is at fault. It is also the most between two probes, so that an ejected
/// worker gets one call in twenty.
const PROBE_SUCCESSES: u64 = 19;
/// The time between two probes doubles from the first to the second, in case the other workers don't take the work.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(10);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(300);

pub(super) struct Streak {
    pub(super) exceptions: u32,
    /// The worker is failing from this many on.
    threshold: u32,
    /// The tool's successes in other workers since the streak began.
    successes: u64,
    last_success: Option<Instant>,
    /// The successes and the time when the worker last got a call of the tool.
    last_call: (u64, Instant),
}

impl Streak {
    /// `longest` is the tool's longest streak that has ended by itself.
    pub(super) fn new(longest: u32, now: Instant) -> Self {
        Self {
            exceptions: 0,
            threshold: longest
                .saturating_mul(2)
                .clamp(EXCEPTIONS_MIN, EXCEPTIONS_MAX),
            successes: 0,
            last_success: None,
            last_call: (0, now),
        }
    }

    pub(super) fn add_successes(&mut self, count: u64, now: Instant) {
        if count > 0 {
            self.successes += count;
            self.last_success = Some(now);
        }
    }

    pub(super) fn record_call(&mut self, now: Instant) {
        self.last_call = (self.successes, now);
    }

    pub(super) fn is_failing(&self) -> bool {
        self.exceptions >= self.threshold
    }

    /// Whether the tool has succeeded elsewhere often, or within `patience`.
    pub(super) fn is_confirmed(&self, patience: Duration, now: Instant) -> bool {
        self.successes >= PROBE_SUCCESSES || self.last_success.is_some_and(|at| now < at + patience)
    }

    /// Whether the worker has had another call since the tool first succeeded elsewhere. Until then, a run of bad inputs may
    /// just have ended.
    pub(super) fn has_been_probed(&self) -> bool {
        self.last_call.0 > 0
    }

    /// Only for a failing worker.
    pub(super) fn is_probe_due(&self, now: Instant) -> bool {
        let (successes, time) = self.last_call;
        let backoff = 2_u32.saturating_pow(self.exceptions - self.threshold);
        let interval = PROBE_INTERVAL_MAX.min(PROBE_INTERVAL_MIN * backoff);
        self.successes >= successes + successes.clamp(1, PROBE_SUCCESSES) || now >= time + interval
    }
}
