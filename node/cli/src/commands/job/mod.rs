//! `snakepit job`: submit jobs, look at them, and control them.

mod pause;
mod submit;
mod tables;

use std::cmp::Reverse;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use serde_json::json;
use snakepit_client::{Client, ClientError, Job, JobId, JobQuery, Pauses};

use crate::input::duration;
use crate::output::{answers, warn_of_pauses};
use crate::{Context, Error, Result, failed, note};

/// Nodes list jobs by name. To sort them by time, `ls` reads this many, unless its limit is higher.
const SORTED_MAX: usize = 10_000;
const CRON_HINT: &str = "`snakepit job show` has its last run and its next time; to run its tool now, submit another job";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Submit a job, and print its id
    ///
    /// When this returns, a majority of the nodes has the job on disk. The event log keeps its arguments and its result,
    /// whatever the journal of its pool is.
    ///
    /// The time limit of the job is --deadline. As in all commands, --timeout limits only the requests to the cluster.
    Submit(Box<submit::Args>),
    /// List jobs: first the open ones, and then those that have ended
    ///
    /// In both groups, the newest job comes first. Its time is that of its end, or of its submit if it is open. A waiting
    /// job shows when it is due.
    Ls(ListArgs),
    /// Show a job with its arguments, its progress or result, and its attempts
    Show(Target),
    /// Wait for the end of a job, and print its result as JSON
    ///
    /// The exit code is 0 if the job has succeeded, and 1 if it has failed or is cancelled. It is 3 if the end is not known
    /// yet, because the time is over or no node answers. Then the job continues.
    Wait {
        #[command(flatten)]
        job: Target,
        /// Maximum time to wait [default: no limit]
        #[arg(long = "for", value_parser = duration, value_name = "TIME")]
        limit: Option<Duration>,
    },
    /// End a job; what it has written or submitted stays
    Cancel(Target),
    /// Submit a failed or cancelled job again, with the same id and arguments
    Retry(Target),
    /// Start no more jobs; those that run continue, and submits still work
    Pause(pause::PauseArgs),
    /// Start jobs again, after `job pause` or a restore
    Resume(pause::ResumeArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// Id of the job, NAME@SESSION, or only its name
    #[arg(value_name = "JOB")]
    id: JobId,
    /// Session of the job if only its name is given [default: that of your jobs without a session]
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
    /// Only jobs in one of these states, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(Job::STATES.into_iter().chain(["open"])), value_name = "STATE")]
    state: Vec<String>,
    /// Only jobs of this tool
    #[arg(long, value_name = "TOOL")]
    tool: Option<String>,
    /// Only jobs of this session
    #[arg(short, long, value_name = "ID")]
    session: Option<String>,
    /// Only jobs that run on this node now
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "ID")]
    node: Option<u64>,
    /// Maximum number of jobs; 0 for all
    #[arg(long, default_value_t = 100, value_name = "N")]
    limit: usize,
}

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    let client = &context.client()?;
    match verb {
        Verb::Submit(args) => submit::run(context, client, *args).await,
        Verb::Ls(args) => list(context, client, args).await,
        Verb::Show(job) => show(context, client, &job.id()).await,
        Verb::Wait { job, limit } => wait(context, client, &job.id(), limit).await,
        Verb::Cancel(job) => cancel(context, client, &job.id()).await,
        Verb::Retry(job) => retry(context, client, &job.id()).await,
        Verb::Pause(args) => pause::pause(context, client, &args).await,
        Verb::Resume(args) => pause::resume(context, client, &args).await,
    }
}

async fn list(context: &Context, client: &Client, args: ListArgs) -> Result {
    let query = JobQuery {
        session: args.session.unwrap_or_default(),
        states: args.state,
        tool: args.tool.unwrap_or_default(),
        node: args.node.unwrap_or_default(),
    };
    let limit = if args.limit == 0 {
        usize::MAX
    } else {
        args.limit
    };
    let read_max = limit.max(SORTED_MAX);
    let mut jobs = client.list_jobs(&query, read_max.saturating_add(1)).await?;
    if jobs.len() > read_max {
        note!(
            "warning: more than {read_max} jobs match, so this list may lack the newest ones\nhint: use --state, --tool or --session, or read all with --limit 0"
        );
    } else if jobs.len() > limit {
        note!(
            "these are {limit} of {} jobs, there are more; use --state, or --limit 0 for all",
            jobs.len()
        );
    }
    jobs.sort_by_key(|job| Reverse((job.is_open(), tables::time_ms(job), job.position)));
    jobs.truncate(limit);
    tables::list(context, &jobs)?;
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

async fn wait(context: &Context, client: &Client, id: &JobId, limit: Option<Duration>) -> Result {
    let mut job = client.job_status(id).await.map_err(failure(id))?;
    if job.is_open() && !job.cron.is_empty() {
        return Err(
            failed!("job {id} is a cron job, which ends only if it is cancelled").hint(CRON_HINT),
        );
    }
    if job.is_open() {
        job = client.wait_for_job(&job.id(), limit).await?;
    }
    let answer = job.result().map_err(|error| match job.outcome.as_str() {
        _ if job.is_open() => Error::unavailable(error),
        "deadline" => {
            Error::from(error).further_hint("`snakepit job submit` sets this limit with --deadline")
        }
        _ => error.into(),
    })?;
    context.json(&answers::value(answer)?)
}

async fn cancel(context: &Context, client: &Client, id: &JobId) -> Result {
    let is_cancelled = client.cancel_job(id).await.map_err(failure(id))?;
    let sentence = match is_cancelled {
        true => format!("cancelled {id}"),
        false => format!("job {id} had ended already"),
    };
    context.done(
        &sentence,
        &json!({ "id": id.to_string(), "cancelled": is_cancelled }),
    )
}

async fn retry(context: &Context, client: &Client, id: &JobId) -> Result {
    if let Err(error) = client.retry_job(id).await {
        if let ClientError::Refused(_) = error
            && client
                .job_status(id)
                .await
                .is_ok_and(|job| job.is_open() && !job.cron.is_empty())
        {
            return Err(
                failed!("job {id} is a cron job, which runs again by itself").hint(CRON_HINT),
            );
        }
        return Err(failure(id)(error));
    }
    context.done(
        &format!("submitted {id} again"),
        &json!({ "id": id.to_string() }),
    )
}

/// The error of a request about a job.
fn failure(id: &JobId) -> impl FnOnce(ClientError) -> Error {
    let lacks_session = id.session.is_empty();
    move |error| match error {
        ClientError::NotFound(_) if lacks_session => Error::from(error)
            .further_hint("for the job of a session, write NAME@SESSION or use --session"),
        error => error.into(),
    }
}
