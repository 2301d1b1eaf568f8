//! Orders similar jobs, so that a check that runs out of time has seen the newest, the oldest and a random sample.

use std::time::Duration;

use super::job::Job;

/// Jobs of one tool that have probably taken the same path.
#[derive(Default)]
pub(super) struct Sample {
    /// Once they are sorted, the last one is next.
    jobs: Vec<Job>,
    is_sorted: bool,
    /// Stands for the jobs that are only counted.
    overflow: Option<Job>,
    pub spent: Duration,
}

impl Sample {
    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// The lowest goes next, and chance breaks ties. `None` if no job is left.
    pub(super) fn priority(&self) -> Option<(Duration, u64)> {
        Some((self.spent, self.jobs.last()?.random_key))
    }

    /// After the first [`Self::pop`], this puts a job back at the front.
    pub(super) fn push(&mut self, job: Job) {
        self.jobs.push(job);
    }

    pub(super) fn pop(&mut self) -> Option<Job> {
        if !self.is_sorted {
            self.sort();
            self.is_sorted = true;
        }
        self.jobs.pop()
    }

    /// Keeps only a count of the quarter that would be checked last. Returns its size.
    pub(super) fn shrink(&mut self) -> usize {
        self.sort();
        let count = self.jobs.len().div_ceil(4);
        for job in self.jobs.drain(..count) {
            self.overflow.get_or_insert(Job { count: 0, ..job }).count += 1;
        }
        self.jobs.shrink_to_fit();
        count
    }

    pub(super) fn into_jobs(self) -> impl Iterator<Item = Job> {
        self.jobs.into_iter().chain(self.overflow)
    }

    /// Of every four turns, the newest and the oldest job get one each, and random jobs get two.
    fn sort(&mut self) {
        self.jobs.sort_unstable_by_key(|job| job.submitted);
        let count = self.jobs.len();
        let by_age = self.jobs.drain(..).enumerate().map(|(older, job)| {
            let newer = count - 1 - older;
            ((4 * newer).min(4 * older + 2), job)
        });
        let mut turns: Vec<_> = by_age.collect();
        turns.sort_unstable_by_key(|(_, job)| job.random_key);
        for (rank, (turn, _)) in turns.iter_mut().enumerate() {
            *turn = (*turn).min(2 * rank + 1);
        }
        turns.sort_unstable_by_key(|(turn, _)| *turn);
        self.jobs
            .extend(turns.into_iter().rev().map(|(_, job)| job));
    }
}
