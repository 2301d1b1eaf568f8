//! `snakepit job submit`: submit a job.

use std::time::Duration;

use serde_json::json;
use snakepit_client::{Client, ClientError, JobId, JobRequest};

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
    /// Name of the tool
    tool: String,
    #[command(flatten)]
    parameters: Parameters,
    /// Session of the job, which the tool uses [default: none]
    #[arg(short, long, env = "SNAKEPIT_SESSION", value_name = "ID")]
    session: Option<String>,
    /// Name of the job. If the session has an equal job with this name, also an ended one, nothing happens [default: a
    /// random name]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new(), value_name = "NAME")]
    name: Option<String>,
    /// Cancel the job with this name, and submit this one in its place. An equal cron job that is open is left alone
    #[arg(long, requires = "name")]
    replace: bool,
    /// Start after this time, such as 10m
    #[arg(long, group = "start", value_parser = duration, value_name = "TIME")]
    delay: Option<Duration>,
    /// Start at this time, such as 2026-11-26T12:00:00+01:00; without an offset, it is UTC
    #[arg(long, group = "start", value_parser = start_time_ms, value_name = "TIME")]
    at: Option<u64>,
    /// Run at these times until the job is cancelled: five fields, and a time zone if it is not UTC, such as
    /// `30 2 * * * Europe/Berlin`
    #[arg(long, group = "start", requires = "name", conflicts_with_all = ["when_ended", "wait"], value_parser = clap::builder::NonEmptyStringValueParser::new(), value_name = "PATTERN")]
    cron: Option<String>,
    /// Start when the job with this name in the same session has ended, in any way; may be repeated
    #[arg(long, value_name = "NAME")]
    when_ended: Vec<String>,
    /// Pool that runs the job [default: any pool that has the tool]
    #[arg(long, value_name = "POOL")]
    pool: Option<String>,
    /// Start the job again if its worker or node is lost; the tool may run twice [default: as the tool says]
    #[arg(long)]
    idempotent: bool,
    /// Further attempts after an exception or a time limit [default: as the tool says, or 0]
    #[arg(long, value_name = "N")]
    retries: Option<u32>,
    /// Pause before the first retry; it doubles each time [default: as the tool says, or 1s]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    retry_delay: Option<Duration>,
    /// Maximum duration of one attempt [default: as the tool says, or 24h]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    deadline: Option<Duration>,
    /// Metadata for the tool; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    meta: Vec<(String, String)>,
    /// Wait for the end of the job and print its result, as `job wait` does. The id goes to standard error
    #[arg(long)]
    wait: bool,
}

pub(super) async fn run(context: &Context, client: &Client, args: Args) -> Result {
    if context.globals.is_timeout_given && args.deadline.is_none() {
        note!(
            "--timeout limits only the requests of this command; the time limit of a job is --deadline"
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
            "job {id} exists already in the state {}, and does not run again\nhint: use --replace to run it again",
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
    let text = error.to_string();
    let is_named = |option: &str| text.ends_with(&format!("the option {option}?"));
    match FLAGS.iter().find(|(option, _)| is_named(option)) {
        Some((option, flag)) => Error::from(ClientError::Invalid(
            text.replace(&format!("the option {option}?"), &format!("--{flag}?"))
                .into(),
        )),
        None => error.into(),
    }
}
