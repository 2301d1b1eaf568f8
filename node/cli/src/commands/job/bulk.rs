//! `snakepit job retry --all`, `job cancel --all` and `job stop --all`: change all jobs that match the filters of `job ls`.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use snakepit_client::{
    BulkAction, BulkOrder, Client, ClientError, Job, JobId, JobState, RISKY_CHILD,
};
use snakepit_proto::session::RetryPlan;
use snakepit_report::format::counted;

use super::selection::Selection;
use super::{EndArgs, RetryArgs, STOP_NOTE, tables};
use crate::output::line;
use crate::{Context, Result, failed, note};

/// Maximum number of concurrent requests, where their order does not matter.
const REQUESTS_MAX: usize = 64;
const AGAIN_HINT: &str = "fix the causes listed above, and run the command again";
const SKIPPED_HINT: &str = "check their risks, and retry each harmless one with --force, children first; to accept that jobs are skipped, pass --skip-risky";
const RERUN_HINT: &str =
    "retry these jobs by id, because the same command could rerun the others a second time";

pub(super) async fn retry(context: &Context, client: &Client, args: &RetryArgs) -> Result {
    let (selection, from) = (&args.jobs, args.from.as_deref());
    let action = from.map_or(BulkAction::Retry, |_| BulkAction::Rerun);
    let (mut jobs, order) = find_in_order(context, client, selection, action).await?;
    if args.dry_run || from.is_some() {
        let mut plans = plan(client, jobs, args).await?;
        if args.dry_run {
            if args.force {
                drop_risks_of_selected_children(&mut plans);
            }
            return print_dry_run(context, &plans, args);
        }
        jobs = plans.into_iter().map(|(job, _)| job).collect();
    }
    let report = Report::new(context, "resubmitted", order);
    // One at a time, because jobs of different sessions also start in the order of their retries.
    for job in &jobs {
        let id = job.id();
        let retry = async {
            let plan = args.retry(client, &id, job.position).await?;
            args.note_plan(&id, &plan);
            let risks = plan.risks;
            if !risks.is_empty() {
                let mut outcomes = report.outcomes.borrow_mut();
                outcomes
                    .risks
                    .insert(id.to_string(), tables::risks_json(&risks));
            }
            Ok(if args.skips(&risks) {
                Change::Skipped
            } else {
                Change::Done
            })
        };
        report.change(&id, retry).await;
    }
    let hint = from.map_or(AGAIN_HINT, |_| RERUN_HINT);
    let skipped = report.outcomes.borrow().skipped.len() as u64;
    report.finish(&jobs, selection, hint)?;
    if skipped > 0 && !args.skip_risky {
        return Err(failed!("skipped {}", counted(skipped, "risky job")).hint(SKIPPED_HINT));
    }
    Ok(())
}

/// A forced bulk retry gets to the selected children first, so they won't stop their parents.
fn drop_risks_of_selected_children(plans: &mut [(Job, RetryPlan)]) {
    let selected: HashSet<_> = plans.iter().map(|(job, _)| job.id().to_string()).collect();
    for (_, plan) in plans {
        plan.risks
            .retain(|risk| risk.kind != RISKY_CHILD || !selected.contains(&risk.job));
    }
}

fn print_dry_run(context: &Context, plans: &[(Job, RetryPlan)], args: &RetryArgs) -> Result {
    tables::plans(context, plans, args)?;
    for (job, plan) in plans {
        args.note_plan(&job.id(), plan);
    }
    let skipped = plans.iter().filter(|(_, plan)| args.skips(&plan.risks));
    let (count, remark) = match skipped.count() {
        0 => (plans.len(), String::new()),
        skipped => (plans.len() - skipped, format!(", and skip {skipped}")),
    };
    note!(
        "dry run: this would resubmit {}{remark}",
        args.jobs.describe(count)
    );
    Ok(())
}

/// What a retry would repeat in each job. This leaves out the jobs that haven't reached the step `from`.
async fn plan(client: &Client, jobs: Vec<Job>, args: &RetryArgs) -> Result<Vec<(Job, RetryPlan)>> {
    let from = args.from.as_deref();
    let read = async |job: Job| {
        let plan = args.plan(client, &job.id(), job.position).await;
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
            Err(error) if args.skip_risky => return Err(error.into()),
            // Auditors may not plan a retry, but can still list the jobs.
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
    let (jobs, order) = find_in_order(context, client, &args.jobs, action).await?;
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
        let request = async {
            let was_open = match is_stop {
                true => client.stop_job_at(&id, job.position).await?,
                false => client.cancel_job_at(&id, job.position).await?,
            };
            Ok(if was_open {
                Change::Done
            } else {
                Change::AlreadyFinished
            })
        };
        report.change(&id, request).await;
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
    context: &Context,
    client: &Client,
    selection: &Selection,
    action: BulkAction,
) -> Result<(Vec<Job>, BulkOrder)> {
    let jobs = selection.find(context, client, action).await?;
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

/// What a request has done to its job.
enum Change {
    Done,
    AlreadyFinished,
    /// Because of its risks. This is no obstacle to its parent, which has moved on or is skipped too.
    Skipped,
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
    skipped: Vec<String>,
    /// By job, whether it was skipped or not.
    risks: serde_json::Map<String, serde_json::Value>,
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

    /// Send the request for a job, unless an earlier failure is an obstacle.
    async fn change(&self, id: &JobId, request: impl Future<Output = Result<Change, ClientError>>) {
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
            Ok(Change::Done) => {
                if !self.context.is_json() {
                    // A closed pipe must not stop the changes halfway.
                    let _ = line(&format!("{} {id}", self.verb));
                }
                outcomes.changed.push(id.to_string());
            }
            Ok(Change::Skipped) => outcomes.skipped.push(id.to_string()),
            Ok(Change::AlreadyFinished) => outcomes.already_finished.push(id.to_string()),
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
            let mut json = json!({
                "changed": outcomes.changed,
                "already_finished": outcomes.already_finished,
                "failed": failed.collect::<Vec<_>>(),
            });
            if !outcomes.risks.is_empty() {
                json["skipped"] = outcomes.skipped.into();
                json["risks"] = outcomes.risks.into();
            }
            self.context.json(&json)?;
        } else {
            let finished = match outcomes.already_finished.len() {
                0 => String::new(),
                count => format!("; {count} had already finished"),
            };
            let skipped = match outcomes.skipped.len() {
                0 => String::new(),
                count => format!("; skipped {count} with risks"),
            };
            note!(
                "{verb} {}{finished}{skipped}",
                selection.describe(outcomes.changed.len())
            );
        }
        match outcomes.failed.len() as u64 {
            0 => Ok(()),
            count => Err(failed!("{} could not be {verb}", counted(count, "job")).hint(hint)),
        }
    }
}
