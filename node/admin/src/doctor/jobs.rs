//! Checks that jobs start.

use std::collections::BTreeMap;
use std::time::Duration;

use snakepit_client::{
    Attention, Client, ClientError, Job, JobQuery, JobState, Pauses, WAITS_FOR_NEWER_WORKER,
    WAITS_FOR_REPEATABLE_CODE,
};
use snakepit_local::check::Checks;
use snakepit_machine::wording::{is_rate_limited, split_hint};
use snakepit_report::format::{counted, human_ms};
use tokio::time::sleep;

use super::failures::{describe_totals, warn_if_unfinished};

/// Maximum number of stuck tools, and of failed cron jobs, that are named.
const TOOLS_MAX: usize = 10;
/// How many pages of ready jobs are searched for stranded ones, and their size.
const PAGES_MAX: usize = 20;
const PAGE_JOBS: u32 = 1_000;
/// Time between two looks at the jobs. One look could come between two quick jobs, or just after a submit.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn check(checks: &mut Checks, client: &Client, pauses: &Pauses) {
    if pauses.any() {
        let remedy = "see `snakepit job ls --state ready`, and then run `snakepit job resume`";
        checks.warn("jobs", pauses.to_string(), remedy);
    }
    let count = checks.checks.len();
    failing_cron_jobs(checks, client).await;
    blocked_workflows(checks, client).await;
    stranded_jobs(checks, client, WAITS_FOR_REPEATABLE_CODE, "be retried").await;
    stranded_jobs(checks, client, WAITS_FOR_NEWER_WORKER, "continue").await;
    if pauses.all {
        return;
    }
    let is_well = !pauses.any() && checks.checks.len() == count;
    match stuck(client).await {
        Ok(stuck) if stuck.is_empty() && is_well => {
            checks.ok("jobs", "no jobs are paused or stuck")
        }
        Ok(stuck) => stuck
            .iter()
            .for_each(|(ready, job)| warn(checks, *ready, job)),
        Err(error) => checks.warn("jobs", error.reason(), error.hint().unwrap_or_default()),
    }
}

pub(super) fn not_checked(checks: &mut Checks, what: &str, error: &ClientError) {
    // The search for stuck jobs reports a missing permission.
    if !matches!(error, ClientError::Denied(_)) {
        let found = format!("not all {what} were checked: {}", error.reason());
        checks.warn("jobs", found, "run the check again");
    }
}

async fn blocked_workflows(checks: &mut Checks, client: &Client) {
    let totals = match client.job_totals(Attention::Blocked).await {
        Ok(totals) => totals,
        Err(error) => return not_checked(checks, "blocked workflows", &error),
    };
    warn_if_unfinished(checks, "jobs", Attention::Blocked, &totals);
    for (found, hint) in describe_totals(&totals, "blocked") {
        checks.warn(
            "jobs",
            found,
            hint.unwrap_or("see `snakepit job ls --state blocked`"),
        );
    }
}

/// Jobs that no connected worker may run, for this `reason`. The other jobs of their tools start as usual, so those don't look stuck.
async fn stranded_jobs(checks: &mut Checks, client: &Client, reason: &str, action: &str) {
    let mut query = JobQuery::in_states(&[JobState::Ready]);
    query.filter.reason = reason.into();
    let (mut by_tool, mut token) = (BTreeMap::<String, (u64, Job)>::new(), String::new());
    for _ in 0..PAGES_MAX {
        let page = match client.find_jobs(&query, PAGE_JOBS, &token).await {
            Ok(page) => page,
            Err(error) => return not_checked(checks, "ready jobs", &error),
        };
        for job in page.jobs {
            by_tool.entry(job.tool.clone()).or_insert((0, job)).0 += 1;
        }
        token = page.next;
        if token.is_empty() {
            break;
        }
    }
    for (tool, (count, job)) in by_tool.iter().take(TOOLS_MAX) {
        let (reason, hint) = split_hint(&job.reason);
        let jobs = counted(*count, "job");
        let found = format!(
            "tool {tool} has {jobs} that cannot {action}; {} {reason}",
            job.id()
        );
        checks.warn("jobs", found, hint.unwrap_or_default());
    }
}

/// A cron job never ends as `failed`, so nothing else shows that its runs do.
async fn failing_cron_jobs(checks: &mut Checks, client: &Client) {
    let query = JobQuery {
        only_cron: true,
        ..JobQuery::in_states(&[JobState::Waiting])
    };
    let has_failed = |job: &Job| !["", "ok"].contains(&job.outcome.as_str());
    let failed = match client.filter_jobs(&query, has_failed, || {}).await {
        Ok(failed) => failed,
        Err(error) => return not_checked(checks, "cron jobs", &error),
    };
    for job in failed.iter().take(TOOLS_MAX) {
        let found = format!(
            "the last run of cron job {} has failed ({})",
            job.id(),
            job.outcome
        );
        checks.warn("jobs", found, "`snakepit job show` shows a job's errors");
    }
}

/// For each tool that has ready jobs and starts none: their number, and one of them.
async fn stuck(client: &Client) -> Result<Vec<(u64, Job)>, ClientError> {
    let mut waiting = Vec::new();
    for (tool, ready) in idle_tools(client).await?.into_iter().take(TOOLS_MAX) {
        let query = JobQuery {
            tool,
            ..JobQuery::in_states(&[JobState::Ready])
        };
        let job = client.list_jobs(&query, 1).await?.pop();
        waiting.extend(job.map(|job| (ready, job)));
    }
    if waiting.is_empty() {
        return Ok(waiting);
    }
    sleep(PAUSE).await;
    let (idle, mut stuck) = (idle_tools(client).await?, Vec::new());
    for (before, job) in waiting {
        let is_idle = |(tool, ready): &&(String, u64)| *tool == job.tool && *ready >= before;
        let Some((_, ready)) = idle.iter().find(is_idle) else {
            continue;
        };
        let now = client.job_status(&job.id()).await.ok();
        let now = now.filter(|now| now.is(JobState::Ready) && now.attempt == job.attempt);
        let now = now.filter(|now| {
            !is_rate_limited(&now.reason) && !now.reason.contains(WAITS_FOR_REPEATABLE_CODE)
        });
        stuck.extend(now.map(|job| (*ready, job)));
    }
    Ok(stuck)
}

/// The tools that have ready jobs but no running one, with the number of the ready ones.
async fn idle_tools(client: &Client) -> Result<Vec<(String, u64)>, ClientError> {
    let tools = client.find_jobs(&JobQuery::default(), 1, "").await?.tools;
    let idle = tools
        .into_iter()
        .filter(|jobs| jobs.ready > 0 && jobs.running == 0);
    Ok(idle.map(|jobs| (jobs.tool, jobs.ready)).collect())
}

fn warn(checks: &mut Checks, ready: u64, job: &Job) {
    let (reason, hint) = split_hint(&job.reason);
    let colon = if reason.is_empty() { "" } else { ": " };
    let found = format!(
        "tool {} has {} but none running; {} has been waiting for {}{colon}{reason}",
        job.tool,
        counted(ready, "ready job"),
        job.id(),
        human_ms(job.overdue_ms())
    );
    checks.warn(
        "jobs",
        found,
        hint.unwrap_or("see docs/operations/operating.md#jobs-do-not-start"),
    );
}
