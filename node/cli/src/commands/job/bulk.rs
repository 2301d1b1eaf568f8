//! `snakepit job retry --all`, `job cancel --all` and `job stop --all`: change all jobs that match the filters of `job ls`.

use std::cell::RefCell;
use std::collections::HashMap;

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use snakepit_client::{BulkAction, BulkOrder, Client, ClientError, Job, JobId, JobState};
use snakepit_proto::session::RetryPlan;
use snakepit_report::format::counted;

use super::selection::Selection;
use super::{EndArgs, RetryArgs, STOP_NOTE, tables};
use crate::output::line;
use crate::{Context, Result, failed, note};

/// Maximum number of concurrent requests, where their order does not matter.
const REQUESTS_MAX: usize = 64;
const AGAIN_HINT: &str = "fix the causes listed above, and run the command again";
const RERUN_HINT: &str =
    "retry these jobs by id, because the same command could rerun the others a second time";

pub(super) async fn retry(context: &Context, client: &Client, args: &RetryArgs) -> Result {
    let (selection, from) = (&args.jobs, args.from.as_deref());
    let action = from.map_or(BulkAction::Retry, |_| BulkAction::Rerun);
    let (mut jobs, order) = find_in_order(client, selection, action).await?;
    if args.dry_run || from.is_some() {
        let plans = plan(client, jobs, from).await?;
        if args.dry_run {
            tables::plans(context, &plans)?;
            note!(
                "dry run: this would resubmit {}",
                selection.describe(plans.len())
            );
            return Ok(());
        }
        jobs = plans.into_iter().map(|(job, _)| job).collect();
    }
    let report = Report::new(context, "resubmitted", order);
    // One at a time, because jobs of different sessions also start in the order of their retries.
    for job in &jobs {
        let id = job.id();
        let retry = async {
            match from {
                Some(step) => client.rerun_job(&id, job.position, step).await?,
                None => client.retry_job_at(&id, job.position).await?,
            }
            Ok(true)
        };
        report.change(&id, retry).await;
    }
    let hint = from.map_or(AGAIN_HINT, |_| RERUN_HINT);
    report.finish(&jobs, selection, hint)
}

/// What a retry would repeat in each job. This leaves out the jobs that haven't reached the step `from`.
async fn plan(
    client: &Client,
    jobs: Vec<Job>,
    from: Option<&str>,
) -> Result<Vec<(Job, RetryPlan)>> {
    let read = async |job: Job| {
        let plan = client
            .plan_retry(&job.id(), job.position, from.unwrap_or_default())
            .await;
        (job, plan)
    };
    let count = jobs.len();
    let mut reads = stream::iter(jobs).map(&read).buffered(REQUESTS_MAX);
    let mut plans = Vec::new();
    while let Some((job, plan)) = reads.next().await {
        match plan {
            Ok(plan) => plans.push((job, plan)),
            Err(ClientError::NotFound(_)) if from.is_some() => {}
            Err(error) if from.is_some() || error.is_outage() => return Err(error.into()),
            Err(error @ ClientError::Refused(_)) => note!("warning: {}", error.message()),
            // Auditors and nodes of earlier releases can still list the jobs.
            Err(error) => {
                note!(
                    "warning: cannot tell what job {} would repeat: {}",
                    job.id(),
                    error.message()
                );
                plans.push((job, RetryPlan::default()));
            }
        }
    }
    if let Some(step) = from.filter(|_| plans.len() < count) {
        if plans.is_empty() {
            return Err(failed!("none of the matching jobs has reached {step}")
                .hint("`snakepit job show` lists a job's steps"));
        }
        note!(
            "leaving out {} that did not reach {step}",
            counted((count - plans.len()) as u64, "job")
        );
    }
    Ok(plans)
}

/// Cancel or stop the selected jobs.
pub(super) async fn end(
    context: &Context,
    client: &Client,
    args: &EndArgs,
    action: BulkAction,
) -> Result {
    let is_stop = action == BulkAction::Stop;
    let (verb, participle) = if is_stop {
        ("stop", "asked to stop")
    } else {
        ("cancel", "cancelled")
    };
    let (jobs, order) = find_in_order(client, &args.jobs, action).await?;
    if args.dry_run {
        tables::list(context, &jobs)?;
        note!(
            "dry run: this would {verb} {}",
            args.jobs.describe(jobs.len())
        );
        return Ok(());
    }
    let report = Report::new(context, participle, order);
    let end = async |job: &Job| {
        let id = job.id();
        match is_stop {
            true => {
                report
                    .change(&id, client.stop_job_at(&id, job.position))
                    .await
            }
            false => {
                report
                    .change(&id, client.cancel_job_at(&id, job.position))
                    .await
            }
        }
    };
    for jobs in jobs.chunk_by(|a, b| a.state == b.state) {
        if jobs[0].is(JobState::Waiting) {
            report.in_order(jobs, &end).await;
        } else {
            stream::iter(jobs)
                .map(&end)
                .buffered(REQUESTS_MAX)
                .collect::<()>()
                .await;
        }
    }
    if is_stop && !jobs.is_empty() && !context.is_json() {
        note!("{STOP_NOTE}");
    }
    report.finish(&jobs, &args.jobs, AGAIN_HINT)
}

async fn find_in_order(
    client: &Client,
    selection: &Selection,
    action: BulkAction,
) -> Result<(Vec<Job>, BulkOrder)> {
    let jobs = selection.find(client, action).await?;
    let requests = Vec::from_iter(
        jobs.iter()
            .filter_map(|job| action.dependencies_request(job)),
    );
    let reads = stream::iter(requests).map(|request| client.get_job(request));
    let mut reads = reads.buffer_unordered(REQUESTS_MAX);
    let mut order = BulkOrder::new(action);
    while let Some(read) = reads.next().await {
        match read {
            Ok(job) => order.add_dependencies(&job),
            Err(error) if error.is_outage() => return Err(error.into()),
            // For example, it was deleted meanwhile. Its change reports that.
            Err(_) => {}
        }
    }
    Ok((order.sort(jobs), order))
}

/// What has become of each job.
struct Report<'a> {
    context: &'a Context,
    /// The change, as a participle.
    verb: &'static str,
    order: RefCell<BulkOrder>,
    outcomes: RefCell<Outcomes>,
}

#[derive(Default)]
struct Outcomes {
    changed: Vec<String>,
    already_finished: Vec<String>,
    /// With the reason.
    failed: Vec<(String, String)>,
    /// After one request has timed out, thousands of others need not do so too.
    has_outage: bool,
}

impl<'a> Report<'a> {
    fn new(context: &'a Context, verb: &'static str, order: BulkOrder) -> Self {
        Self {
            context,
            verb,
            order: RefCell::new(order),
            outcomes: RefCell::default(),
        }
    }

    /// Change related jobs one at a time, and independent sessions concurrently.
    async fn in_order(&self, jobs: &[Job], change: &impl AsyncFn(&Job)) {
        let sequences = self.order.borrow().independent(jobs);
        let changes =
            stream::iter(sequences).for_each_concurrent(REQUESTS_MAX, |jobs| async move {
                for job in jobs {
                    change(job).await;
                }
            });
        changes.await;
    }

    /// Send the request for a job, unless an earlier failure is an obstacle. It returns false if the job had finished.
    async fn change(&self, id: &JobId, request: impl Future<Output = Result<bool, ClientError>>) {
        let has_outage = self.outcomes.borrow().has_outage;
        let obstacle = self.order.borrow().obstacle(id);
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
                self.order.borrow_mut().add_failure(id);
            }
        }
    }

    fn finish(self, jobs: &[Job], selection: &Selection, hint: &str) -> Result {
        let (mut outcomes, verb) = (self.outcomes.into_inner(), self.verb);
        if self.context.is_json() {
            // Programs get the order of the dry run, whichever request has finished first.
            let ranks: HashMap<_, usize> = jobs
                .iter()
                .map(|job| job.id().to_string())
                .zip(0..)
                .collect();
            outcomes.changed.sort_by_key(|id| ranks.get(id));
            outcomes.already_finished.sort_by_key(|id| ranks.get(id));
            outcomes.failed.sort_by_key(|(id, _)| ranks.get(id));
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
            count => Err(failed!("{} could not be {verb}", counted(count, "job")).hint(hint)),
        }
    }
}
