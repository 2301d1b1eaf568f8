//! The jobs that are still to be checked. The tool that has used the least time goes next, and within it the path that has.
//! So neither a long queue nor a hanging replay keeps other jobs from being checked.

use std::collections::BTreeMap;
use std::time::Duration;

use snakepit_client::JobId;
use snakepit_machine::{JobPlace, JobRows as _};
use snakepit_proto::worker::JobVerdict;
use snakepit_storage::StateView;

use super::job::{Job, Tool};
use super::sample::Sample;
use crate::failure::Failure;

/// Beyond this many jobs, some on the most common path are only counted.
const JOBS_MAX: usize = 100_000;
/// Longer journals come from loops, so only the magnitude of their length tells paths apart.
const EXACT_LENGTH_MAX: u32 = 64;

#[derive(Default)]
struct Queue {
    paths: BTreeMap<u64, Sample>,
    spent: Duration,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.paths.values().all(|it| it.len() == 0)
    }
}

#[derive(Default)]
pub(in crate::tools) struct Backlog {
    queues: BTreeMap<Tool, Queue>,
    /// The number of jobs that were pushed, without those that are only counted.
    kept: usize,
}

impl Backlog {
    pub(super) fn collect(
        rows: &StateView<'_>,
        pool: &str,
        has_other_pool: impl Fn(&str) -> bool,
    ) -> Result<Self, Failure> {
        let mut backlog = Self::default();
        let mut shared_tools = BTreeMap::new();
        for row in rows.open_jobs(None, None)? {
            let row = row?;
            let is_shared = match row.pool.as_str() {
                "" => *shared_tools
                    .entry(row.tool.clone())
                    .or_insert_with(|| has_other_pool(&row.tool)),
                named if named == pool => false,
                _ => continue,
            };
            let workflow = rows.workflow(&row.session_id, &row.name)?;
            backlog.push(Job {
                id: JobId::new(&row.name, &row.session_id),
                tool: Tool {
                    name: row.tool.clone(),
                    is_shared,
                },
                path: path_of(workflow.map_or(0, |it| it.length)),
                submitted: row.submitted,
                random_key: rand::random(),
                is_blocked: matches!(row.place, JobPlace::Blocked { .. }),
                count: 1,
                verdict: JobVerdict::default(),
            });
        }
        Ok(backlog)
    }

    pub(in crate::tools) fn is_empty(&self) -> bool {
        self.queues.values().all(Queue::is_empty)
    }

    pub(super) fn push(&mut self, job: Job) {
        let queue = self.queues.entry(job.tool.clone()).or_default();
        queue.paths.entry(job.path).or_default().push(job);
        self.kept += 1;
        if self.kept > JOBS_MAX {
            let samples = self
                .queues
                .values_mut()
                .flat_map(|it| it.paths.values_mut());
            self.kept -= samples.max_by_key(|it| it.len()).map_or(0, Sample::shrink);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Job> {
        let queues = self.queues.values_mut().filter(|it| !it.is_empty());
        let samples = queues.min_by_key(|it| it.spent)?.paths.values_mut();
        samples
            .filter(|it| it.len() > 0)
            .min_by_key(|it| it.priority())?
            .pop()
    }

    pub(super) fn charge(&mut self, job: &Job, time: Duration) {
        if let Some(queue) = self.queues.get_mut(&job.tool) {
            queue.spent += time;
            queue.paths.entry(job.path).or_default().spent += time;
        }
    }

    /// Drops the jobs that belong to other pools.
    pub(super) fn retain_own(&mut self, is_offered: impl Fn(&str) -> bool) {
        self.queues
            .retain(|tool, _| !tool.is_shared || is_offered(&tool.name));
    }

    pub(super) fn into_jobs(self) -> impl Iterator<Item = Job> {
        self.queues
            .into_values()
            .flat_map(|it| it.paths.into_values())
            .flat_map(Sample::into_jobs)
    }
}

/// A journal's length approximates its path, and is known without reading any event.
fn path_of(length: u32) -> u64 {
    match length {
        0..=EXACT_LENGTH_MAX => length.into(),
        _ => u64::from(length).next_power_of_two(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_small_budget_reaches_rare_paths_and_all_ages_beyond_the_limit() {
        let total = JOBS_MAX as u64 + 1_000;
        let rare = total / 3;
        let mut backlog = Backlog::default();
        for submitted in 0..total {
            backlog.push(Job {
                id: JobId::new("job", "shop"),
                tool: Tool::default(),
                path: path_of(if submitted == rare { 7 } else { 5 }),
                submitted,
                random_key: submitted.wrapping_mul(0x9e37_79b9_7f4a_7c15),
                is_blocked: false,
                count: 1,
                verdict: JobVerdict::default(),
            });
        }
        let mut checked = BTreeSet::new();
        for _ in 0..100 {
            let job = backlog.pop().unwrap();
            backlog.charge(&job, Duration::from_millis(1));
            checked.insert(job.submitted);
        }
        assert!(checked.is_superset(&[0, 1, rare, total - 2, total - 1].into()));
        let deciles: BTreeSet<_> = checked.iter().map(|it| it * 10 / total).collect();
        assert_eq!(deciles.len(), 10);
        let left: Vec<_> = backlog.into_jobs().map(|job| job.count).collect();
        assert!(left.len() <= JOBS_MAX);
        assert_eq!(left.iter().sum::<u64>(), total - 100);
    }
}
