//! The rules for changing many jobs, which the CLI and the HTTP API share: which jobs, in which order, and what to skip
//! after a failure. Nothing here sends requests.

use std::collections::{HashMap, HashSet};

use snakepit_proto::session::GetJobRequest;

use super::{Job, JobId, JobState, get_request};

/// What happens to each job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BulkAction {
    /// A plain retry.
    Retry,
    /// A retry from a step.
    Rerun,
    /// A cancellation.
    Cancel,
    /// A request to stop.
    Stop,
}

impl BulkAction {
    /// The states to which it applies. The first one is its default.
    pub fn states(self) -> &'static [&'static str] {
        match self {
            Self::Retry => &["failed", "cancelled", "blocked", "waiting"],
            Self::Rerun => &[
                "failed",
                "cancelled",
                "blocked",
                "waiting",
                "ready",
                "succeeded",
            ],
            Self::Cancel | Self::Stop => &["open", "waiting", "ready", "running", "blocked"],
        }
    }

    /// Whether it is a cancellation or a stop.
    pub fn ends_jobs(self) -> bool {
        matches!(self, Self::Cancel | Self::Stop)
    }

    /// The request for a job's dependencies, which lists don't contain. `None` if they don't matter.
    pub fn dependencies_request(self, job: &Job) -> Option<GetJobRequest> {
        (!self.ends_jobs() || job.is(JobState::Waiting)).then(|| GetJobRequest {
            with_submit: true,
            with_children: true,
            ..get_request(&job.id())
        })
    }
}

/// The jobs that each job waits for.
type Dependencies = HashMap<JobId, Vec<JobId>>;

/// The order of one bulk change.
#[derive(Debug)]
pub struct BulkOrder {
    action: BulkAction,
    awaited: Dependencies,
    /// The jobs that could not be changed, by session.
    failed: HashMap<String, HashSet<JobId>>,
}

impl BulkOrder {
    /// An order without dependencies.
    pub fn new(action: BulkAction) -> Self {
        Self {
            action,
            awaited: HashMap::new(),
            failed: HashMap::new(),
        }
    }

    /// Add the response to a [`BulkAction::dependencies_request`].
    pub fn add_dependencies(&mut self, job: &Job) {
        let names = job.submit.iter().flat_map(|submit| &submit.when_ended);
        let ids = names.map(|name| JobId::new(name, &job.session_id));
        let children = job.children.iter().filter_map(|id| id.parse().ok());
        self.awaited.insert(job.id(), ids.chain(children).collect());
    }

    /// Retries begin with the jobs that others wait for. Cancellations and stops end with them, because the end of a job
    /// releases its dependents and the next serial job, and the end of a running one frees a slot.
    pub fn sort(&self, jobs: Vec<Job>) -> Vec<Job> {
        if !self.action.ends_jobs() {
            return dependencies_first(jobs, &self.awaited);
        }
        let (waiting, mut others): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| job.is(JobState::Waiting));
        others.sort_by_key(|job| job.is(JobState::Running));
        let waiting = dependencies_first(waiting, &self.awaited);
        waiting.into_iter().rev().chain(others).collect()
    }

    /// Split sorted jobs into sequences that can be changed concurrently. Sessions that a dependency connects share one.
    pub fn independent<'a>(&self, jobs: &'a [Job]) -> Vec<Vec<&'a Job>> {
        let mut neighbours = HashMap::<&str, Vec<&str>>::new();
        for (id, awaited) in &self.awaited {
            for other in awaited.iter().filter(|other| other.session != id.session) {
                neighbours
                    .entry(&id.session)
                    .or_default()
                    .push(&other.session);
                neighbours
                    .entry(&other.session)
                    .or_default()
                    .push(&id.session);
            }
        }
        let mut sequences: Vec<Vec<&Job>> = Vec::new();
        let mut numbers = HashMap::<&str, usize>::new();
        for job in jobs {
            if let Some(number) = numbers.get(job.session_id.as_str()) {
                sequences[*number].push(job);
                continue;
            }
            let mut connected = vec![job.session_id.as_str()];
            while let Some(session) = connected.pop() {
                numbers.insert(session, sequences.len());
                connected.extend(neighbours.remove(session).unwrap_or_default());
            }
            sequences.push(vec![job]);
        }
        sequences
    }

    /// Note that a job was not changed.
    pub fn add_failure(&mut self, id: &JobId) {
        self.failed
            .entry(id.session.clone())
            .or_default()
            .insert(id.clone());
    }

    /// Why a job must be skipped after the failures so far. The text ends with the id of a job that was not changed.
    pub fn obstacle(&self, id: &JobId) -> Option<String> {
        if self.action.ends_jobs() {
            let other = self.failed.get(&id.session)?.iter().next()?;
            return Some(format!("that could start {other}"));
        }
        let has_failed = |id: &&JobId| {
            self.failed
                .get(&id.session)
                .is_some_and(|ids| ids.contains(id))
        };
        let other = self.awaited.get(id)?.iter().find(has_failed)?;
        Some(format!("it depends on {other}"))
    }
}

/// Sort jobs by submission, but each after its dependencies. These can be younger, because a retry is a submission.
fn dependencies_first(mut jobs: Vec<Job>, awaited: &Dependencies) -> Vec<Job> {
    jobs.sort_by_key(|job| job.position);
    let mut stack: Vec<_> = jobs.iter().rev().map(|job| (job.id(), false)).collect();
    let mut unsorted: HashMap<_, _> = jobs.into_iter().map(|job| (job.id(), job)).collect();
    let (mut sorted, mut visited) = (Vec::new(), HashSet::new());
    while let Some((id, is_ready)) = stack.pop() {
        if is_ready {
            sorted.extend(unsorted.remove(&id));
        } else if visited.insert(id.clone()) {
            let dependencies = awaited.get(&id).into_iter().flatten();
            let mut dependencies: Vec<_> = dependencies.filter_map(|id| unsorted.get(id)).collect();
            dependencies.sort_by_key(|job| job.position);
            stack.push((id, true));
            stack.extend(dependencies.iter().rev().map(|job| (job.id(), false)));
        }
    }
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unconnected_sessions_are_independent() {
        let jobs = ["left", "alone", "right", "parent", "alone"].map(|session| {
            let mut job = Job::default();
            job.0.session_id = session.into();
            job
        });
        let mut parent = jobs[3].clone();
        parent.0.children = vec!["a@left".into(), "b@right".into()];
        let mut order = BulkOrder::new(BulkAction::Retry);
        order.add_dependencies(&parent);
        let expected = [vec![&jobs[0], &jobs[2], &jobs[3]], vec![&jobs[1], &jobs[4]]];
        assert_eq!(order.independent(&jobs), expected);
    }

    #[test]
    fn jobs_follow_their_dependencies_even_if_those_were_submitted_later() {
        let jobs = [
            ("last", 9),
            ("retried", 7),
            ("sum", 3),
            ("first", 1),
            ("part", 2),
        ];
        let jobs = jobs.map(|(name, position)| {
            let mut job = Job::default();
            (job.0.name, job.0.position) = (name.into(), position);
            job
        });
        let id = |name: &str| JobId::new(name, "");
        let parts = ["retried", "succeeded", "part"].map(id);
        let awaited = Dependencies::from([(id("sum"), parts.into())]);
        let sorted = dependencies_first(jobs.into(), &awaited);
        let names: Vec<_> = sorted.iter().map(|job| job.name.as_str()).collect();
        assert_eq!(names, ["first", "part", "retried", "sum", "last"]);
    }
}
