//! Adapts a session queue to its workload, much like a congestion window. Pipelines grow while their calls succeed, and
//! shrink when they fail. A queue closes once its calls would no longer conflict without it.

use std::collections::BTreeSet;

use snakepit_machine::{Commit, VariableChange};

/// The largest and the initial window: the number of calls in one pipeline.
const WINDOW_MAX: usize = 32;
const INITIAL_WINDOW: usize = 8;
/// Conflicts with outside writers never shrink the window below this.
const WINDOW_FLOOR: usize = 4;
/// After the shortest pipeline fails, this many calls run one at a time.
const UNPIPELINED_CALLS: u32 = 8;
/// A queue closes when it runs out of credit. Each call that wouldn't have conflicted without the queue costs one.
const INITIAL_CREDIT: u32 = 16;
const CREDIT_MAX: u32 = 64;
/// The credit earned by each call that would have conflicted.
const CREDIT_FOR_CONFLICT: u32 = 3;

/// What a call tells its queue after a run.
#[derive(Debug, Default)]
pub(crate) struct RunReport {
    /// Whether the call has to run again.
    pub(super) has_failed: bool,
    /// Whether it ran on the uncommitted changes of earlier calls.
    pub(super) is_speculative: bool,
    /// The variables that its commit depends on.
    read: Vec<String>,
    has_read_all: bool,
    written: Vec<String>,
    /// The log index of its commit, or 0 if it has none.
    pub(crate) index: u64,
}

impl RunReport {
    /// Records which variables a commit reads and writes.
    pub(crate) fn record_variables(&mut self, body: &Commit) {
        let is_condition = |change: &&VariableChange| change.action.is_condition();
        let (conditions, changes): (Vec<_>, Vec<_>) = body.changes.iter().partition(is_condition);
        let seen = body.seen.iter().map(|seen| &seen.name);
        let read = seen.chain(conditions.iter().map(|condition| &condition.name));
        (self.read, self.has_read_all) = (read.cloned().collect(), body.whole);
        self.written = changes.iter().map(|change| change.name.clone()).collect();
    }
}

#[derive(Debug)]
pub(super) struct FlowControl {
    window: usize,
    unpipelined_calls_left: u32,
    credit: u32,
    /// The variables that the previous batch wrote.
    written: BTreeSet<String>,
}

impl Default for FlowControl {
    fn default() -> Self {
        Self {
            window: INITIAL_WINDOW,
            unpipelined_calls_left: 0,
            credit: INITIAL_CREDIT,
            written: BTreeSet::new(),
        }
    }
}

impl FlowControl {
    /// The maximum number of calls in the next batch.
    pub(super) fn window(&self) -> usize {
        self.window
    }

    /// Whether the calls would still conflict without the queue.
    pub(super) fn is_useful(&self) -> bool {
        self.credit > 0
    }

    /// Adjusts the window and the credit after a batch. `was_contended` means that other calls of the session were
    /// waiting meanwhile, on any node.
    pub(super) fn record_batch(&mut self, reports: Vec<RunReport>, was_contended: bool) {
        let has_failed = |report: &&RunReport| report.has_failed;
        let failed_count = reports.iter().filter(has_failed).count();
        let succeeded_count = reports.len() - failed_count;
        let hit_outside_writer = |report: &RunReport| report.has_failed && !report.is_speculative;
        if reports.iter().any(hit_outside_writer) {
            // Pipelining wasn't the cause, but a shorter pipeline wastes less if it happens again.
            self.window = (self.window / 2).max(WINDOW_FLOOR.min(self.window));
        } else if failed_count > 0 {
            self.window = succeeded_count.max(self.window / 2).max(1);
            self.unpipelined_calls_left = if self.window == 1 {
                UNPIPELINED_CALLS
            } else {
                0
            };
        } else if self.unpipelined_calls_left > 0 {
            self.unpipelined_calls_left -= 1;
        } else if succeeded_count == self.window {
            self.window = WINDOW_MAX.min(2 * self.window);
        }
        let mut written = BTreeSet::new();
        for report in reports {
            let was_written = |name| self.written.contains(name) || written.contains(name);
            let reads_recent_write = report.has_read_all || report.read.iter().any(was_written);
            self.credit = match report.has_failed || (was_contended && reads_recent_write) {
                true => CREDIT_MAX.min(self.credit + CREDIT_FOR_CONFLICT),
                false => self.credit.saturating_sub(1),
            };
            written.extend(report.written);
        }
        self.written = written;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(name: &str) -> RunReport {
        RunReport {
            read: vec![name.to_owned()],
            written: vec![name.to_owned()],
            ..RunReport::default()
        }
    }

    /// Runs a full batch in which only the first `passing` calls succeed. Returns the new window.
    fn batch(flow: &mut FlowControl, passing: usize) -> usize {
        let report = |number| RunReport {
            has_failed: number >= passing,
            is_speculative: number > 0,
            ..update("x")
        };
        flow.record_batch((0..flow.window()).map(report).collect(), true);
        flow.window()
    }

    #[test]
    fn pipelines_grow_while_they_succeed() {
        let mut flow = FlowControl::default();
        let lengths = [99, 99, 99, 20, 0].map(|passing| batch(&mut flow, passing));
        assert_eq!(lengths, [16, 32, 32, 20, 10]);
        assert!(flow.is_useful());
    }

    #[test]
    fn outside_writers_do_not_stop_pipelining() {
        let mut flow = FlowControl::default();
        let lengths = [0, 0, 0, 99].map(|passing| batch(&mut flow, passing));
        assert_eq!(lengths, [4, 4, 4, 8]);
    }

    #[test]
    fn calls_that_cannot_be_pipelined_rarely_try() {
        let mut flow = FlowControl::default();
        let wasted: usize = (0..1_000).map(|_| batch(&mut flow, 1) - 1).sum();
        assert!((50..120).contains(&wasted), "{wasted}");
    }

    #[test]
    fn a_queue_closes_if_its_calls_are_independent_or_uncontended() {
        let (mut independent, mut alone) = (FlowControl::default(), FlowControl::default());
        for number in 0..INITIAL_CREDIT {
            assert!(independent.is_useful() && alone.is_useful());
            independent.record_batch(vec![update(&number.to_string())], true);
            alone.record_batch(vec![update("x")], false);
        }
        assert!(!independent.is_useful() && !alone.is_useful());
    }
}
