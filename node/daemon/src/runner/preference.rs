//! Decides which versions of a tool should run a job. There is no I/O here, so that `raft/simulation` can compile this file too.
//!
//! All nodes decide alike, and some version is always preferred. So one that isn't can decline the job for good.

use snakepit_machine::JobRow;

/// What is known about a version for one job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fit {
    /// Whether its rules, with the job's options, allow the job to run again.
    pub(crate) is_repeatable: bool,
    /// Whether one of its workers has rejected the job.
    pub(crate) was_tried: bool,
    /// Whether its parameters don't fit the arguments.
    pub(crate) mismatches: bool,
}

/// Whether the job's next attempt repeats one that has failed or was lost.
pub(crate) fn is_retry(job: &JobRow) -> bool {
    let was_lost = job
        .ending
        .as_ref()
        .is_some_and(|it| it.call_outcome == "lost");
    job.failures > 0 || job.losses > 0 || (was_lost && job.attempts > 0)
}

impl Fit {
    /// The lower, the better. Running twice what must run once is worse than failing, and a worker's answer counts more than a
    /// prediction from its schema.
    fn rank(self, is_retry: bool) -> (bool, bool, bool) {
        (
            is_retry && !self.is_repeatable,
            self.was_tried,
            self.mismatches,
        )
    }

    /// Whether any of `others` should have the job instead.
    pub(crate) fn yields_to(self, others: impl IntoIterator<Item = Self>, is_retry: bool) -> bool {
        let rank = self.rank(is_retry);
        others.into_iter().any(|other| other.rank(is_retry) < rank)
    }
}
