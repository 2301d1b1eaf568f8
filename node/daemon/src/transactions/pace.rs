//! How many calls of a line form one chain, and whether the line still helps.

use std::collections::BTreeSet;

/// Maximum number of calls in a chain.
const LINKS_MAX: usize = 32;
const LINKS_FIRST: usize = 8;
/// Writers outside of the line do not make chains shorter than this.
const LINKS_DISTURBED: usize = 4;
/// After the shortest chain has failed, so many calls run one by one.
const SINGLE_CALLS: u32 = 8;
/// A line ends when it has no credit. Each call that would have had no conflict outside of it costs one.
const CREDIT_FIRST: u32 = 16;
const CREDIT_MAX: u32 = 64;
/// The credit for each other call.
const CREDIT_FOR_CONFLICT: u32 = 3;

/// What became of a call that had its place in a round.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Whether it has to run again.
    pub(super) has_failed: bool,
    /// Whether it was a link after the first one.
    pub(super) follows: bool,
    /// The variables on which its commit depends.
    pub(super) read: Vec<String>,
    pub(super) has_read_all: bool,
    pub(super) written: Vec<String>,
    /// The log index of its commit; 0 if it has none.
    pub(super) index: u64,
}

#[derive(Debug)]
pub(super) struct Pace {
    links: usize,
    single_calls: u32,
    credit: u32,
    /// The variables that the last round has changed.
    written: BTreeSet<String>,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            links: LINKS_FIRST,
            single_calls: 0,
            credit: CREDIT_FIRST,
            written: BTreeSet::new(),
        }
    }
}

impl Pace {
    /// Maximum number of calls in the next round.
    pub(super) fn links(&self) -> usize {
        self.links
    }

    /// Whether the calls would still have conflicts outside of the line.
    pub(super) fn is_useful(&self) -> bool {
        self.credit > 0
    }

    /// A round has ended. `had_rivals`: other calls of the session waited meanwhile, here or on other nodes.
    pub(super) fn learn(&mut self, reports: Vec<Report>, had_rivals: bool) {
        let has_failed = |report: &&Report| report.has_failed;
        let failed = reports.iter().filter(has_failed).count();
        let passed = reports.len() - failed;
        if reports
            .iter()
            .any(|report| report.has_failed && !report.follows)
        {
            // Chaining was not the cause. But a shorter chain wastes less if it happens again.
            self.links = (self.links / 2).max(LINKS_DISTURBED.min(self.links));
        } else if failed > 0 {
            self.links = passed.max(self.links / 2).max(1);
            self.single_calls = if self.links == 1 { SINGLE_CALLS } else { 0 };
        } else if self.single_calls > 0 {
            self.single_calls -= 1;
        } else if passed == self.links {
            self.links = LINKS_MAX.min(2 * self.links);
        }
        let mut written = BTreeSet::new();
        for report in reports {
            let was_written = |name| self.written.contains(name) || written.contains(name);
            let depends = report.has_read_all || report.read.iter().any(was_written);
            self.credit = match report.has_failed || (had_rivals && depends) {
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

    fn update(name: &str) -> Report {
        Report {
            read: vec![name.to_owned()],
            written: vec![name.to_owned()],
            ..Report::default()
        }
    }

    /// A full round in which only so many calls succeed.
    fn round(pace: &mut Pace, passing: usize) -> usize {
        let report = |number| Report {
            has_failed: number >= passing,
            follows: number > 0,
            ..update("x")
        };
        pace.learn((0..pace.links()).map(report).collect(), true);
        pace.links()
    }

    #[test]
    fn chains_grow_while_they_succeed() {
        let mut pace = Pace::default();
        let lengths = [99, 99, 99, 20, 0].map(|passing| round(&mut pace, passing));
        assert_eq!(lengths, [16, 32, 32, 20, 10]);
        assert!(pace.is_useful());
    }

    #[test]
    fn other_writers_do_not_end_the_chaining() {
        let mut pace = Pace::default();
        let lengths = [0, 0, 0, 99].map(|passing| round(&mut pace, passing));
        assert_eq!(lengths, [4, 4, 4, 8]);
    }

    #[test]
    fn calls_that_cannot_be_chained_seldom_try() {
        let mut pace = Pace::default();
        let in_vain: usize = (0..1_000).map(|_| round(&mut pace, 1) - 1).sum();
        assert!((50..120).contains(&in_vain), "{in_vain}");
    }

    #[test]
    fn a_line_ends_if_its_calls_are_independent_or_alone() {
        let (mut independent, mut alone) = (Pace::default(), Pace::default());
        for number in 0..CREDIT_FIRST {
            assert!(independent.is_useful() && alone.is_useful());
            independent.learn(vec![update(&number.to_string())], true);
            alone.learn(vec![update("x")], false);
        }
        assert!(!independent.is_useful() && !alone.is_useful());
    }
}
