//! Decides which versions of a tool should run a job. There is no I/O here, so that `raft/simulation` can compile this file too.
//!
//! All nodes decide alike, so a version can decline a job until the connected versions change. Some version is always preferred,
//! except for a retry that none of them may repeat. That job waits for other code.

/// What is known about a version for one job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fit {
    /// Whether its rules, with the job's options, allow the job to run again.
    pub(crate) is_repeatable: bool,
    /// Whether one of its workers has rejected the job.
    pub(crate) was_tried: bool,
    /// Whether its parameters don't fit the arguments.
    pub(crate) mismatches: bool,
    /// How many fields of the arguments its classes would ignore.
    pub(crate) dropped_fields: usize,
}

impl Fit {
    /// The lower, the better. A worker's answer counts more than a prediction from its schema.
    fn rank(self) -> (bool, bool, usize) {
        (self.was_tried, self.mismatches, self.dropped_fields)
    }

    /// Whether it must leave the job to one of `others`, or to code that isn't connected yet.
    pub(crate) fn declines(self, others: impl IntoIterator<Item = Self>, is_retry: bool) -> bool {
        let may_run = |fit: &Self| fit.is_repeatable || !is_retry;
        let mut candidates = others.into_iter().filter(may_run);
        !may_run(&self) || candidates.any(|other| other.rank() < self.rank())
    }
}
