//! `snakepit job submit`: submit a job.

use std::time::Duration;

use serde_json::json;
use snakepit_client::{Client, ClientError, JobId, JobRequest};
use snakepit_machine::wording::suggest_flag;

use crate::input::{Parameters, duration, pair, start_time_ms};
use crate::{Context, Error, Result, note};

/// The flags for the options that the hints of nodes name.
const FLAGS: &[(&str, &str)] = &[
    ("job_name", "name"),
    ("replace_job", "replace"),
    ("delay_s", "delay"),
    ("start_at", "at"),
    ("when_ended", "when-ended"),
    ("cron", "cron"),
    ("idempotent", "idempotent"),
    ("retries", "retries"),
    ("retry_delay_s", "retry-delay"),
    ("timeout_s", "deadline"),
    ("pool", "pool"),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Tool name
    tool: String,
    #[command(flatten)]
    parameters: Parameters,
    /// Session to run the job in [default: none]
    #[arg(short, long, env = "SNAKEPIT_SESSION", value_name = "ID")]
    session: Option<String>,
    /// Job name. If the session already has an identical job with this name, even a finished one, nothing is submitted
    /// [default: a random name]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new(), value_name = "NAME")]
    name: Option<String>,
    /// Cancel any job with this name and submit this one instead. An identical cron job that is still active is left
    /// alone
    #[arg(long, requires = "name")]
    replace: bool,
    /// Start after this delay, such as 10m
    #[arg(long, group = "start", value_parser = duration, value_name = "TIME")]
    delay: Option<Duration>,
    /// Start at this time, such as 2026-11-26T12:00:00+01:00; UTC if it has no offset
    #[arg(long, group = "start", value_parser = start_time_ms, value_name = "TIME")]
    at: Option<u64>,
    /// Run on this cron schedule until cancelled: five fields and an optional time zone (UTC by default), such as
    /// `30 2 * * * Europe/Berlin`
    #[arg(long, group = "start", requires = "name", conflicts_with_all = ["when_ended", "wait"], value_parser = clap::builder::NonEmptyStringValueParser::new(), value_name = "PATTERN")]
    cron: Option<String>,
    /// Start after the named job in the same session finishes, whatever its outcome; may be repeated
    #[arg(long, value_name = "NAME")]
    when_ended: Vec<String>,
    /// Pool to run the job in [default: any pool that has the tool]
    #[arg(long, value_name = "POOL")]
    pool: Option<String>,
    /// Restart the job if its worker or node fails; the tool may run twice [default: the tool's setting]
    #[arg(long)]
    idempotent: bool,
    /// Number of retries after an exception or a timeout [default: the tool's setting, or 0]
    #[arg(long, value_name = "N")]
    retries: Option<u32>,
    /// Delay before the first retry; doubles with each retry (exponential backoff) [default: the tool's setting, or 1s]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    retry_delay: Option<Duration>,
    /// Timeout for each attempt [default: the tool's setting, or 24h]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    deadline: Option<Duration>,
    /// Metadata for the tool; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    meta: Vec<(String, String)>,
    /// Wait for the job to finish and print its result, like `job wait`. The id is printed to standard error
    #[arg(long)]
    wait: bool,
}

pub(super) async fn run(context: &Context, client: &Client, args: Args) -> Result {
    if context.globals.is_timeout_given && args.deadline.is_none() {
        note!(
            "--timeout applies only to this command's requests; use --deadline to set the job's timeout"
        );
    }
    let tool = client.find_tool(&args.tool).await?;
    let job = JobRequest {
        parameters: args.parameters.read(tool.as_ref())?,
        tool: args.tool,
        session: args.session.unwrap_or_default(),
        name: args.name.unwrap_or_default(),
        metadata: args.meta.into_iter().collect(),
        pool: args.pool.unwrap_or_default(),
        replace: args.replace,
        delay: args.delay.unwrap_or_default(),
        start_at_ms: args.at.unwrap_or_default(),
        cron: args.cron.unwrap_or_default(),
        when_ended: args.when_ended,
        idempotent: args.idempotent.then_some(true),
        retries: args.retries,
        retry_delay: args.retry_delay,
        timeout: args.deadline,
    };
    let earlier = JobId::new(&job.name, &job.session);
    let earlier = match job.name.is_empty() || job.replace {
        true => None,
        false => client.job_status(&earlier).await.ok(),
    };
    let id = client.submit_job(job).await.map_err(with_flag)?;
    if let Some(job) = earlier.filter(|job| !job.is_open()) {
        note!(
            "job {id} already exists in the state {}, and will not run again\nhint: use --replace to run it again",
            job.state
        );
    }
    if args.wait {
        note!("waiting for job {id}");
        return super::wait(context, client, &id, None).await;
    }
    let text = id.to_string();
    context.done(
        &text,
        &json!({ "id": text, "name": id.name, "session": id.session }),
    )
}

fn with_flag(error: ClientError) -> Error {
    let suggest = |(option, flag): &(&str, &str)| suggest_flag(error.message(), option, flag);
    let rewritten = FLAGS.iter().find_map(suggest);
    Error::from(rewritten.map_or(error, |text| ClientError::Invalid(text.into())))
}
