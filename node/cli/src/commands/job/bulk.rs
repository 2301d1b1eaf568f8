//! `snakepit job retry --all` and `job cancel --all`: change all jobs that match the filters of `job ls`.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, HashSet};

use clap::builder::NonEmptyStringValueParser;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use snakepit_client::{Client, ClientError, Job, JobId, JobQuery, JobState};
use snakepit_report::format::counted;

use super::{Target, state_parser, tables};
use crate::output::line;
use crate::{Context, Error, Result, failed, note};

/// Maximum number of concurrent requests, where their order does not matter.
const REQUESTS_MAX: usize = 64;

/// One job, or all that match.
#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Job id (NAME@SESSION), or just the job's name
    #[arg(value_name = "JOB", required_unless_present = "all")]
    id: Option<JobId>,
    /// Session of the job, if you give only its name [default: the session that holds your jobs submitted without one].
    /// With --all: only jobs in this session
    #[arg(short, long, env = "SNAKEPIT_SESSION", value_name = "ID")]
    session: Option<String>,
    /// Select all jobs that match the filters, instead of one job
    #[arg(long, conflicts_with = "id")]
    all: bool,
    /// With --all: only jobs in one of these comma-separated states
    #[arg(long, conflicts_with = "id", value_delimiter = ',', value_parser = state_parser(), value_name = "STATE")]
    state: Vec<String>,
    /// With --all: only jobs for this tool
    #[arg(long, conflicts_with = "id", value_parser = NonEmptyStringValueParser::new(), value_name = "TOOL")]
    tool: Option<String>,
    /// With --all: list the selected jobs without changing them
    #[arg(long, conflicts_with = "id")]
    dry_run: bool,
}

impl Selection {
    /// The job, unless the user has given --all.
    pub(super) fn single(&self) -> Option<JobId> {
        let (id, session) = (self.id.clone()?, self.session.clone());
        Some(Target { id, session }.id())
    }

    /// The matching jobs. The command applies to `states`, of which the first one is the default.
    async fn find(&self, client: &Client, states: &[&str], node: u64) -> Result<Vec<Job>> {
        let mut given = self.state.iter();
        if let Some(state) = given.find(|state| !states.contains(&state.as_str())) {
            let error = Error::usage(format!("this command does not apply to {state} jobs"));
            return Err(error.hint(format!("use --state with {}", states.join(", "))));
        }
        // Nodes take an empty id for all sessions, and an unset shell variable must not select them.
        if self.session.as_deref() == Some("") {
            return Err(Error::usage("the session is empty")
                .hint("to select all sessions, omit --session and unset SNAKEPIT_SESSION"));
        }
        let query = JobQuery {
            session: self.session.clone().unwrap_or_default(),
            states: match self.state.is_empty() {
                true => vec![states[0].to_owned()],
                false => self.state.clone(),
            },
            tool: self.tool.clone().unwrap_or_default(),
            node,
        };
        Ok(client.list_jobs(&query, usize::MAX).await?)
    }

    /// A number of jobs. It names their session, which may come from the environment.
    fn describe(&self, count: usize) -> String {
        let jobs = counted(count as u64, "job");
        match &self.session {
            Some(session) => format!("{jobs} in session {session}"),
            None => jobs,
        }
    }

    fn preview(&self, context: &Context, verb: &str, jobs: &[Job]) -> Result {
        tables::list(context, jobs)?;
        note!("dry run: this would {verb} {}", self.describe(jobs.len()));
        Ok(())
    }
}

pub(super) async fn retry(context: &Context, client: &Client, selection: &Selection) -> Result {
    let jobs = selection
        .find(client, &["failed", "cancelled", "blocked"], 0)
        .await?;
    let awaited = dependencies(client, &jobs).await?;
    let jobs = dependencies_first(jobs, &awaited);
    if selection.dry_run {
        return selection.preview(context, "resubmit", &jobs);
    }
    let report = Report::new(context, "resubmitted");
    for job in &jobs {
        let id = job.id();
        let mut dependencies = awaited.get(&id).into_iter().flatten();
        let failed = dependencies.find(|other| report.has_failed(other));
        let obstacle = failed.map(|other| format!("it depends on {other}"));
        let retry = async { client.retry_job_at(&id, job.position).await.map(|()| true) };
        report.change(&id, obstacle, retry).await;
    }
    report.finish(selection)
}

pub(super) async fn cancel(
    context: &Context,
    client: &Client,
    selection: &Selection,
    node: u64,
) -> Result {
    let states = ["open", "waiting", "ready", "running", "blocked"];
    let jobs = selection.find(client, &states, node).await?;
    let split = |jobs: Vec<Job>, state| jobs.into_iter().partition(|job| job.is(state));
    let (waiting, others): (Vec<_>, Vec<_>) = split(jobs, JobState::Waiting);
    let (ready, running) = split(others, JobState::Ready);
    let awaited = dependencies(client, &waiting).await?;
    let mut waiting = dependencies_first(waiting, &awaited);
    // The end of a job releases its dependents and the next serial job, and the end of a running one frees a slot.
    waiting.reverse();
    if selection.dry_run {
        return selection.preview(context, "cancel", &[waiting, ready, running].concat());
    }
    let report = Report::new(context, "cancelled");
    let cancel = async |job: Job| {
        let id = job.id();
        let obstacle = report.failed_in(&id.session);
        let obstacle = obstacle.map(|other| format!("that could start {other}"));
        let cancel = client.cancel_job_at(&id, job.position);
        report.change(&id, obstacle, cancel).await;
    };
    for (jobs, at_once) in [(waiting, 1), (ready, REQUESTS_MAX), (running, REQUESTS_MAX)] {
        let cancellations = stream::iter(jobs).map(&cancel);
        cancellations.buffered(at_once).collect::<()>().await;
    }
    report.finish(selection)
}

/// The jobs that each job waits for.
type Dependencies = HashMap<JobId, Vec<JobId>>;

/// Lists do not contain dependencies. Jobs depend only on jobs of their session, so a lone one needs no request.
async fn dependencies(client: &Client, jobs: &[Job]) -> Result<Dependencies> {
    let mut counts: HashMap<&str, usize> = HashMap::new();
    for job in jobs {
        *counts.entry(&job.session_id).or_default() += 1;
    }
    let read = async |job: &Job| {
        let submit = match client.job_with_submit(&job.id()).await {
            Ok(job) => job.0.submit,
            Err(error) if error.is_outage() => return Err(error),
            // For example, it was deleted meanwhile. Its change reports that.
            Err(_) => None,
        };
        let names = submit.unwrap_or_default().when_ended.into_iter();
        let ids = names.map(|name| JobId::new(name, &job.session_id));
        Ok((job.id(), ids.collect::<Vec<_>>()))
    };
    let jobs = jobs
        .iter()
        .filter(|job| counts[job.session_id.as_str()] > 1);
    let reads = stream::iter(jobs).map(read).buffer_unordered(REQUESTS_MAX);
    Ok(reads.try_collect().await?)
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

/// What has become of each job.
struct Report<'a> {
    context: &'a Context,
    /// The change, as a participle.
    verb: &'static str,
    outcomes: RefCell<Outcomes>,
}

#[derive(Default)]
struct Outcomes {
    changed: Vec<String>,
    already_finished: Vec<String>,
    /// With the reason.
    failed: Vec<(String, String)>,
    /// The names of the same jobs, by session.
    failed_names: HashMap<String, BTreeSet<String>>,
    /// After one request has timed out, thousands of others need not do so too.
    has_outage: bool,
}

impl<'a> Report<'a> {
    fn new(context: &'a Context, verb: &'static str) -> Self {
        Self {
            context,
            verb,
            outcomes: RefCell::default(),
        }
    }

    /// A job in this session that was not changed.
    fn failed_in(&self, session: &str) -> Option<JobId> {
        let outcomes = self.outcomes.borrow();
        let name = outcomes.failed_names.get(session)?.first()?;
        Some(JobId::new(name, session))
    }

    fn has_failed(&self, id: &JobId) -> bool {
        let outcomes = self.outcomes.borrow();
        let names = outcomes.failed_names.get(&id.session);
        names.is_some_and(|names| names.contains(&id.name))
    }

    /// Send the request for a job, unless an earlier failure is an obstacle. It returns false if the job had finished.
    async fn change(
        &self,
        id: &JobId,
        obstacle: Option<String>,
        request: impl Future<Output = Result<bool, ClientError>>,
    ) {
        let has_outage = self.outcomes.borrow().has_outage;
        let result = match obstacle {
            _ if has_outage => Err("skipped, because the cluster is unavailable".to_owned()),
            Some(obstacle) => Err(format!(
                "skipped, because {obstacle}, which was not {}",
                self.verb
            )),
            None => request.await.map_err(|error| {
                self.outcomes.borrow_mut().has_outage |= error.is_outage();
                error.message().to_owned()
            }),
        };
        let mut outcomes = self.outcomes.borrow_mut();
        match result {
            Ok(true) => {
                if !self.context.is_json() {
                    // A closed pipe must not stop the changes halfway.
                    let _ = line(&format!("{} {id}", self.verb));
                }
                outcomes.changed.push(id.to_string());
            }
            Ok(false) => outcomes.already_finished.push(id.to_string()),
            Err(reason) => {
                note!("job {id}: {reason}");
                outcomes.failed.push((id.to_string(), reason));
                let names = outcomes.failed_names.entry(id.session.clone());
                names.or_default().insert(id.name.clone());
            }
        }
    }

    fn finish(self, selection: &Selection) -> Result {
        let (outcomes, verb) = (self.outcomes.into_inner(), self.verb);
        if self.context.is_json() {
            let failed = outcomes.failed.iter();
            let failed = failed.map(|(id, error)| json!({ "id": id, "error": error }));
            self.context.json(&json!({
                "changed": outcomes.changed,
                "already_finished": outcomes.already_finished,
                "failed": failed.collect::<Vec<_>>(),
            }))?;
        } else {
            let finished = match outcomes.already_finished.len() {
                0 => String::new(),
                count => format!("; {count} had already finished"),
            };
            note!(
                "{verb} {}{finished}",
                selection.describe(outcomes.changed.len())
            );
        }
        match outcomes.failed.len() as u64 {
            0 => Ok(()),
            count => Err(failed!("{} could not be {verb}", counted(count, "job"))
                .hint("fix the causes listed above, and run the command again")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
