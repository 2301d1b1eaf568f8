//! `snakepit job`: submit jobs, look at them, and control them.

mod pause;
mod submit;
mod tables;

use std::time::Duration;

use clap::builder::PossibleValuesParser;
use serde_json::json;
use snakepit_client::{Client, Indexed, Job, JobId, JobQuery, Page, Pauses};

use crate::input::duration;
use crate::output::{answers, warn_of_pauses};
use crate::{Context, Result, bulk};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Submit a job, and print its id
    ///
    /// When this returns, a majority of the nodes has the job on disk. The event log keeps its arguments and its result,
    /// whatever the journal of its pool is.
    Submit(Box<submit::Args>),
    /// List jobs: first the open ones, and then those that have ended
    Ls(ListArgs),
    /// Show a job with its arguments, its progress or result, and its attempts
    Show(Target),
    /// Wait for the end of a job, and print its result as JSON
    ///
    /// The exit code is 0 only if the job has succeeded. If this command ends first, the job continues.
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
    /// Id of the job, NAME@SESSION; the name is enough for your own jobs without a session
    #[arg(value_name = "JOB")]
    id: JobId,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Only jobs in one of these states, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(Job::STATES), value_name = "STATE")]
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
        Verb::Show(job) => tables::show(context, &client.job_details(&job.id).await?),
        Verb::Wait { job, limit } => wait(context, client, &job.id, limit).await,
        Verb::Cancel(Target { id }) => {
            let is_cancelled = client.cancel_job(&id).await?;
            let sentence = match is_cancelled {
                true => format!("cancelled {id}"),
                false => format!("job {id} had ended already"),
            };
            context.done(
                &sentence,
                &json!({ "id": id.to_string(), "cancelled": is_cancelled }),
            )
        }
        Verb::Retry(Target { id }) => {
            client.retry_job(&id).await?;
            context.done(
                &format!("submitted {id} again"),
                &json!({ "id": id.to_string() }),
            )
        }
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
    let jobs = bulk::list(args.limit, async |size, token| {
        let page = client.find_jobs(&query, size, token).await?;
        let (items, next) = (page.jobs, page.next);
        let value = Page { items, next };
        Ok(Indexed { value, index: 0 })
    });
    tables::list(context, &jobs.await?)?;
    if let Ok(status) = client.status().await {
        warn_of_pauses(&Pauses::from(&status));
    }
    Ok(())
}

async fn wait(context: &Context, client: &Client, id: &JobId, limit: Option<Duration>) -> Result {
    let job = client.wait_for_job(id, limit).await?;
    context.json(&answers::value(job.result()?)?)
}
