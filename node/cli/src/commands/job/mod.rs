//! `snakepit job`: submit, inspect and control jobs.

mod bulk;
mod retry_args;
mod selection;
mod submit;
mod tables;

use std::time::Duration;

use serde_json::json;
use snakepit_client::{BulkAction, Client, ClientError, Job, JobId, Pauses, risky_retry_refusal};

use self::retry_args::RetryArgs;
use self::selection::{Filters, Selection};
use crate::input::{self, duration, or_unlimited};
use crate::output::warn_of_pauses;
use crate::shared::{job_search, missing_session, tool_results};
use crate::{Context, Error, Result, failed, note};

const STOP_NOTE: &str = "a workflow gets the stop only at a wait, and runs its steps until then; `snakepit job cancel` ends it at once";
const CRON_HINT: &str =
    "`snakepit job show` shows its last and next run; to run its tool now, submit another job";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Submit a background job and print its id
    ///
    /// By the time this command returns, the job is on disk on a majority of the nodes. The event log records its
    /// arguments and result regardless of the pool's journal setting.
    ///
    /// Use --deadline to set the job's timeout. As with every command, --timeout applies only to requests to the
    /// cluster.
    Submit(Box<submit::Args>),
    /// List jobs, unfinished ones first
    ///
    /// Unfinished jobs are sorted by submission time and finished jobs by completion time, newest first. A waiting job
    /// shows when it is due.
    Ls(ListArgs),
    /// Show a job's arguments, progress or result, and attempts
    Show(Target),
    /// Wait for a job to finish and print its result as JSON
    ///
    /// Exits with 0 if the job succeeded, and with 1 if it failed or was cancelled. Exits with 3 if the outcome is
    /// still unknown because the wait timed out or no node responded; this does not stop the job.
    Wait {
        #[command(flatten)]
        job: Target,
        /// Maximum time to wait [default: no limit]
        #[arg(long = "for", value_parser = duration, value_name = "TIME")]
        limit: Option<Duration>,
    },
    /// Cancel a job; its earlier writes and the jobs it submitted are not undone
    ///
    /// With --all, this cancels every unfinished job that matches the filters, including cron jobs. Waiting jobs go
    /// first, so that they do not start when the jobs ahead of them end. Exits with 1 if some jobs were not cancelled.
    Cancel(EndArgs),
    /// Ask a running job to finish early and keep what it has written
    ///
    /// The tool's `until_stopped` loop ends, and the job never runs again. A job that is not running is cancelled, and so
    /// is one that does not finish within its pool's `cancel_grace_ms`.
    ///
    /// A workflow gets the stop only at its current or next wait, and can then compensate. Until then, its steps go on,
    /// and a blocked one stays blocked.
    ///
    /// With --all, this stops every unfinished job that matches the filters, in the order of `job cancel --all`.
    Stop(EndArgs),
    /// Answer a workflow's question
    ///
    /// `snakepit job ls --state asking` lists the open questions. Your principal must match the question's `by`, and only
    /// the first answer counts.
    Answer {
        #[command(flatten)]
        job: Target,
        /// Id of the question
        question: u64,
        /// The answer, as JSON or text; only `true` approves
        #[arg(allow_negative_numbers = true)]
        value: String,
    },
    /// Resubmit a failed or cancelled job with the same id and arguments
    ///
    /// With --all, this resubmits every failed job that matches the filters; add `--state failed,cancelled` to include
    /// cancelled ones. Jobs go in submission order, each after the jobs that it waits for. Exits with 1 if some jobs
    /// were not resubmitted.
    ///
    /// A failed workflow resumes at its failure, together with the children that caused it. A blocked one gets another
    /// attempt, and a waiting one skips the backoff of its steps.
    ///
    /// A risky retry is refused without --force. With --all, risky jobs are skipped, and the exit code is 1 unless you
    /// pass --skip-risky.
    ///
    /// With --from, an admin can rerun any workflow that is not running. Later steps run again, with new idempotency keys
    /// if they had succeeded, which needs --force.
    /// With --all, jobs that did not reach the step are left alone.
    Retry(RetryArgs),
    /// Stop starting jobs; running jobs continue, and you can still submit new ones
    Pause(PauseArgs),
    /// Resume starting jobs after `job pause` or a restore
    Resume(ResumeArgs),
    /// Print the items that a job yields, one line of JSON each, until it finishes
    ///
    /// If the job's function runs again or items are no longer buffered, a warning goes to standard error. Scripts
    /// should use -o json, which prints these as the events "restart" and "gap" among the items.
    ///
    /// Exits with 0 if the job succeeded, and with 1 if it failed or was cancelled. Interrupting this command does not
    /// stop the job.
    Stream {
        #[command(flatten)]
        job: Target,
        /// Continue after this offset [default: from the first item]
        #[arg(long, value_name = "OFFSET")]
        offset: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// Job id (NAME@SESSION), or just the job's name
    #[arg(value_name = "JOB")]
    id: JobId,
    /// Session of the job, if you give only its name [default: the session that holds your jobs submitted without one]
    #[arg(short, long, env = "SNAKEPIT_SESSION", value_name = "ID")]
    session: Option<String>,
}

impl Target {
    fn id(self) -> JobId {
        match self.session {
            Some(session) if self.id.session.is_empty() => JobId::new(self.id.name, session),
            _ => self.id,
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    filters: Filters,
    /// Only jobs in this session
    #[arg(short, long, value_name = "ID")]
    session: Option<String>,
    /// Maximum number of jobs to list; 0 for all
    #[arg(long, default_value_t = 100, value_name = "N")]
    limit: usize,
}

#[derive(Debug, clap::Args)]
pub(crate) struct EndArgs {
    #[command(flatten)]
    jobs: Selection,
    /// With --all: list the selected jobs without changing them
    #[arg(long, conflicts_with = "id")]
    dry_run: bool,
}

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    let client = &context.client()?;
    match verb {
        Verb::Submit(args) => submit::run(context, client, *args).await,
        Verb::Ls(args) => list(context, client, args).await,
        Verb::Show(job) => show(context, client, &job.id()).await,
        Verb::Wait { job, limit } => wait(context, client, &job.id(), limit).await,
        Verb::Cancel(args) => match args.jobs.single() {
            Some(id) => cancel(context, client, &id).await,
            None => bulk::end(context, client, &args, BulkAction::Cancel).await,
        },
        Verb::Stop(args) => match args.jobs.single() {
            Some(id) => stop(context, client, &id).await,
            None => bulk::end(context, client, &args, BulkAction::Stop).await,
        },
        Verb::Answer {
            job,
            question,
            value,
        } => answer(context, client, &job.id(), question, &value).await,
        Verb::Retry(args) => match args.jobs.single() {
            None => bulk::retry(context, client, &args).await,
            Some(id) if args.dry_run => plan_retry(context, client, &id, &args).await,
            Some(id) => retry(context, client, &id, &args).await,
        },
        Verb::Pause(args) => pause(context, client, &args).await,
        Verb::Resume(args) => resume(context, client, &args).await,
        Verb::Stream { job, offset } => {
            tool_results::follow_job(context, &job.id(), &offset.unwrap_or_default()).await
        }
    }
}

async fn list(context: &Context, client: &Client, args: ListArgs) -> Result {
    client.read_clock().await?;
    let query = args.filters.query(args.session.as_deref());
    let limit = or_unlimited(args.limit);
    let jobs = client
        .newest_jobs(&query, limit.saturating_add(1), job_search::progress())
        .await;
    let session = args.session.as_deref().unwrap_or_default();
    let mut jobs = missing_session::explain(client, jobs, session).await?;
    if jobs.len() > limit {
        note!("showing only the first {limit}; filter with --state, or list all with --limit 0");
    }
    jobs.truncate(limit);
    args.filters.note_others(context, &jobs);
    if args.filters.selects_history() {
        note!(
            "finished jobs are listed only while they are retained; `snakepit log replay --event JobEnded` has all"
        );
    }
    if query.states == ["asking"] {
        tables::inbox(context, &jobs)?;
    } else {
        tables::list(context, &jobs)?;
    }
    if let Ok(status) = client.status().await {
        warn_of_pauses(&Pauses::from(&status));
    }
    Ok(())
}

async fn show(context: &Context, client: &Client, id: &JobId) -> Result {
    let job = client.job_details(id).await.map_err(failure(id))?;
    // Only auditors can read earlier attempts.
    let retried = client.retried_position(&job).await.ok().flatten();
    tables::show(context, &job, retried)
}

/// Whether it is an active cron job.
fn repeats(job: &Job) -> bool {
    job.is_open() && !job.cron.is_empty()
}

async fn wait(context: &Context, client: &Client, id: &JobId, limit: Option<Duration>) -> Result {
    let mut job = client.job_status(id).await.map_err(failure(id))?;
    if repeats(&job) {
        return Err(
            failed!("job {id} is a cron job, which repeats until it is cancelled").hint(CRON_HINT),
        );
    }
    if job.is_open() {
        job = client.wait_for_job(&job.id(), limit).await?;
    }
    let answer = job.result().map_err(|error| match job.outcome.as_str() {
        _ if job.is_open() && !job.blocked => Error::unavailable(error),
        "deadline" => {
            Error::from(error).append_hint("set this timeout with `snakepit job submit --deadline`")
        }
        _ => error.into(),
    })?;
    context.json(&tool_results::value(answer)?)
}

async fn cancel(context: &Context, client: &Client, id: &JobId) -> Result {
    let is_cancelled = client.cancel_job(id).await.map_err(failure(id))?;
    let sentence = is_cancelled.then(|| format!("cancelled {id}"));
    print_change(context, id, "cancelled", sentence)
}

async fn stop(context: &Context, client: &Client, id: &JobId) -> Result {
    let is_stopped = client.stop_job(id).await.map_err(failure(id))?;
    let sentence = is_stopped.then(|| format!("asked {id} to stop"));
    print_change(context, id, "stopped", sentence)?;
    // Asking whether it is a workflow would record a denial for another user's job.
    if is_stopped && !context.is_json() {
        note!("{STOP_NOTE}");
    }
    Ok(())
}

async fn answer(
    context: &Context,
    client: &Client,
    id: &JobId,
    question: u64,
    text: &str,
) -> Result {
    let value = input::value(text.as_bytes(), None);
    // An answer is final, so a likely approval must not turn into a denial.
    if value.is_string() && ["true", "yes"].contains(&&*text.trim().to_lowercase()) {
        let error = Error::usage(format!(
            "{text} would be sent as text, which does not approve"
        ));
        return Err(error.hint(format!("use true, or '\"{text}\"' for the text")));
    }
    client
        .answer_job(id, question, &value)
        .await
        .map_err(failure(id))?;
    let sentence = format!("answered question {question} of {id} with {value}");
    context.done(
        &sentence,
        &json!({ "id": id.to_string(), "question": question }),
    )
}

/// Print what was done to a job, which the JSON `field` confirms. Without a sentence, the job had already finished.
fn print_change(context: &Context, id: &JobId, field: &str, sentence: Option<String>) -> Result {
    let json = json!({ "id": id.to_string(), field: sentence.is_some() });
    let finished = || format!("job {id} had already finished");
    context.done(&sentence.unwrap_or_else(finished), &json)
}

async fn retry(context: &Context, client: &Client, id: &JobId, args: &RetryArgs) -> Result {
    let plan = match args.retry(client, id, 0).await {
        Ok(plan) => plan,
        Err(ClientError::Refused(_))
            if args.from.is_none() && client.job_status(id).await.as_ref().is_ok_and(repeats) =>
        {
            return Err(
                failed!("job {id} is a cron job, which runs again on its schedule")
                    .hint(CRON_HINT)
                    .append_hint("to retry failed runs, schedule a tool that submits each one, or declare the schedule in [tool.snakepit.schedules]"),
            );
        }
        Err(error) => return Err(failure(id)(error)),
    };
    let risks = &plan.risks;
    if args.skips(risks) {
        return Err(
            ClientError::Refused(risky_retry_refusal(&id.to_string(), risks).into()).into(),
        );
    }
    args.note_plan(id, &plan);
    let sentence = match &args.from {
        Some(from) => format!("{id} runs again from {from}"),
        None => format!("resubmitted {id}"),
    };
    let mut json = json!({ "id": id.to_string() });
    if !risks.is_empty() {
        json["risks"] = tables::risks_json(risks);
    }
    if !plan.children.is_empty() {
        json["children"] = json!(plan.children);
    }
    context.done(&sentence, &json)
}

async fn plan_retry(context: &Context, client: &Client, id: &JobId, args: &RetryArgs) -> Result {
    let job = client.job_details(id).await.map_err(failure(id))?;
    let mut plan = args.plan(client, id, job.position).await?;
    for effect in &mut plan.repeats {
        if let Some(step) = job.steps.iter().find(|step| step.number == effect.number) {
            effect.arguments.clone_from(&step.arguments);
        }
    }
    tables::plan(context, &job, &plan, args)?;
    args.note_plan(id, &plan);
    match plan.from_entry {
        _ if args.skips(&plan.risks) => note!("dry run: this would not retry {id}"),
        0 => note!("dry run: this would retry {id}"),
        number => note!("dry run: this would rerun {id} from entry {number}"),
    }
    Ok(())
}

/// Convert the error of a request about a job, with a hint if its session may be missing.
fn failure(id: &JobId) -> impl FnOnce(ClientError) -> Error {
    let lacks_session = id.session.is_empty();
    move |error| match error {
        ClientError::NotFound(_) if lacks_session => {
            Error::from(error).append_hint("for a job in a session, use NAME@SESSION or --session")
        }
        error => error.into(),
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct PauseArgs {
    /// Pause only this node, for example before maintenance [default: all nodes]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "ID")]
    node: Option<u64>,
    /// Wait for the running jobs on the paused nodes to finish, optionally with a timeout
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Option<Duration>>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ResumeArgs {
    /// Lift only this node's pause [default: lift all pauses]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "ID")]
    node: Option<u64>,
}

async fn pause(context: &Context, client: &Client, args: &PauseArgs) -> Result {
    let node = args.node.unwrap_or(0);
    let pauses = client.pause_jobs(node).await?;
    print_pauses(context, &pauses)?;
    if let Some(limit) = args.wait
        && let Some(job) = client.wait_until_no_job_runs(node, limit).await?
    {
        let error = failed!("job {} is still running on node {}", job.id(), job.node);
        return Err(error.hint("jobs remain paused; wait again, or use `snakepit job cancel`"));
    }
    Ok(())
}

async fn resume(context: &Context, client: &Client, args: &ResumeArgs) -> Result {
    if let Some(node) = args.node {
        let status = client.status().await?;
        // A node that was removed can still have a pause.
        let members = status.members.iter().map(|member| member.node_id);
        if members
            .chain(status.jobs_paused_nodes.iter().copied())
            .all(|known| known != node)
        {
            return Err(failed!("node {node} is not a member of the cluster")
                .hint("`snakepit cluster status` lists the members"));
        }
    }
    let pauses = client.resume_jobs(args.node.unwrap_or(0)).await?;
    print_pauses(context, &pauses)
}

fn print_pauses(context: &Context, pauses: &Pauses) -> Result {
    let json = json!({ "all_paused": pauses.all, "paused_nodes": pauses.nodes });
    context.done(&pauses.to_string(), &json)
}
