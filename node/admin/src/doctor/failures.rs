//! Reports failing tools and failed jobs. The cluster itself works in both cases, so these are only warnings.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use snakepit_client::{
    CallCursor, CallQuery, Client, ClientError, Job, JobQuery, JobState, ListedCall,
};
use snakepit_local::check::Checks;
use snakepit_machine::wording::without_hint;
use snakepit_report::format::counted;

const TOOLS: &str = "failing tools";
const JOBS: &str = "failed jobs";
const HOUR_MS: u64 = 60 * 60 * 1_000;
/// Maximum number of tools that each check names.
const TOOLS_MAX: usize = 10;
/// Maximum number of requests of each check.
const PAGES_MAX: usize = 10;
const CALLS_MAX: usize = 10_000;
const JOBS_PER_PAGE: u32 = 1_000;
/// A tool is failing if it has this many failures, and they are this share of its calls.
const FAILURES_MIN: u64 = 5;
const FAILURES_PERCENT_MIN: u64 = 10;

pub(super) async fn check(checks: &mut Checks, client: &Client) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_ms = now.unwrap_or_default().as_millis() as u64;
    match recent_calls(client, now_ms.saturating_sub(HOUR_MS)).await {
        Ok(calls) => check_calls(checks, &calls),
        Err(error) => not_checked(checks, TOOLS, &error),
    }
    match failed_jobs(client).await {
        Ok((mut jobs, is_complete)) => {
            jobs.retain(|job| job.ended_ms + 24 * HOUR_MS > now_ms);
            check_jobs(checks, &jobs, is_complete);
        }
        Err(error) => not_checked(checks, JOBS, &error),
    }
}

fn not_checked(checks: &mut Checks, name: &str, error: &ClientError) {
    let found = format!("not checked: {}", error.reason());
    match error {
        // Only auditors can read the log, and earlier releases lack these requests.
        ClientError::Denied(_) | ClientError::Other(_) => checks.ok(name, found),
        _ => checks.warn(name, found, "run the check again"),
    }
}

/// The latest calls and job attempts that have ended, the newest one first.
async fn recent_calls(client: &Client, since_ms: u64) -> Result<Vec<ListedCall>, ClientError> {
    let query = CallQuery {
        since_ms,
        ..CallQuery::default()
    };
    let (mut calls, mut from) = (Vec::new(), CallCursor::default());
    for _ in 0..PAGES_MAX {
        let page = client.find_ended_calls(&query, CALLS_MAX - calls.len(), from);
        let page = page.await?;
        calls.extend(page.calls);
        match page.next {
            Some(next) if calls.len() < CALLS_MAX => from = next,
            _ => break,
        }
    }
    Ok(calls)
}

/// The failed jobs, and whether all ended jobs were searched for them.
async fn failed_jobs(client: &Client) -> Result<(Vec<Job>, bool), ClientError> {
    let query = JobQuery::in_states(&[JobState::Failed]);
    let (mut jobs, mut token) = (Vec::new(), String::new());
    for _ in 0..PAGES_MAX {
        let page = client.find_jobs(&query, JOBS_PER_PAGE, &token).await?;
        jobs.extend(page.jobs);
        token = page.next;
        if token.is_empty() {
            break;
        }
    }
    Ok((jobs, token.is_empty()))
}

/// The items of each tool, in their order. The tool with the most items comes first.
fn by_tool<'a, T>(
    items: impl Iterator<Item = &'a T>,
    tool: impl Fn(&'a T) -> &'a str,
) -> Vec<(&'a str, Vec<&'a T>)> {
    let mut tools: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for item in items {
        tools.entry(tool(item)).or_default().push(item);
    }
    let mut tools: Vec<_> = tools.into_iter().collect();
    tools.sort_by_key(|(_, items)| Reverse(items.len()));
    tools
}

fn check_calls(checks: &mut Checks, calls: &[ListedCall]) {
    let has_failed = |call: &&ListedCall| ["raised", "lost", "deadline"].contains(&&*call.outcome);
    let mut found = Vec::new();
    for (tool, failures) in by_tool(calls.iter().filter(has_failed), |call| &call.tool) {
        let failed = failures.len() as u64;
        if failed < FAILURES_MIN {
            break;
        }
        let all = calls.iter().filter(|call| call.tool == tool).count() as u64;
        if failed * 100 >= all * FAILURES_PERCENT_MIN {
            let cause = match failures[0].error_type.as_str() {
                "" => failures[0].outcome.as_str(),
                error_type => error_type,
            };
            found.push(format!(
                "tool {tool} failed in {failed} of its last {all} calls, most recently with {cause}"
            ));
        }
    }
    if found.is_empty() {
        let calls = counted(calls.len() as u64, "recent call");
        return checks.ok(TOOLS, format!("none in {calls}"));
    }
    let remedy = "`snakepit worker logs` shows the tracebacks, and `snakepit calls --tool TOOL` lists the calls";
    warn(checks, TOOLS, found, remedy);
}

fn check_jobs(checks: &mut Checks, jobs: &[Job], is_complete: bool) {
    let describe = |(tool, jobs): (&str, Vec<&Job>)| {
        let latest = jobs.iter().max_by_key(|job| job.ended_ms)?;
        Some(format!(
            "{}{} of tool {tool} failed in the last 24 hours, such as {}: {}",
            if is_complete { "" } else { "at least " },
            counted(jobs.len() as u64, "job"),
            latest.id(),
            match without_hint(&latest.reason) {
                "" => latest.outcome.as_str(),
                reason => reason,
            }
        ))
    };
    let tools = by_tool(jobs.iter(), |job| &job.tool).into_iter();
    let found: Vec<_> = tools.filter_map(describe).collect();
    let remedy =
        "find the cause with `snakepit job show`, then run `snakepit job retry --all --tool TOOL`";
    match (found.is_empty(), is_complete) {
        (true, true) => checks.ok(JOBS, "none in the last 24 hours"),
        (true, false) => checks.ok(JOBS, "none found, but there are too many jobs to check all"),
        (false, _) => warn(checks, JOBS, found, remedy),
    }
}

fn warn(checks: &mut Checks, name: &str, mut found: Vec<String>, remedy: &str) {
    if found.len() > TOOLS_MAX {
        let more = found.split_off(TOOLS_MAX).len() as u64;
        found.push(format!("and {}", counted(more, "more tool")));
    }
    for found in found {
        checks.warn(name, found, remedy);
    }
}

#[cfg(test)]
mod tests {
    use snakepit_local::check::Verdict;

    use super::*;

    #[test]
    fn a_tool_is_failing_only_if_many_of_its_calls_fail() {
        let mut calls = Vec::new();
        for (tool, outcome, count) in [
            ("busy", "ok", 500),
            ("busy", "raised", 20),
            ("rare", "raised", 4),
            ("impatient", "cancelled", 9),
            ("broken", "deadline", 2),
            ("broken", "lost", 3),
            ("broken", "ok", 1),
        ] {
            let call = ListedCall {
                tool: tool.into(),
                outcome: outcome.into(),
                ..ListedCall::default()
            };
            calls.extend(vec![call; count]);
        }
        let mut checks = Checks::new("cluster");
        check_calls(&mut checks, &calls);
        let [check] = &checks.checks[..] else {
            panic!("{:?}", checks.checks);
        };
        let expected = "tool broken failed in 5 of its last 6 calls, most recently with deadline";
        assert_eq!((check.verdict, &*check.found), (Verdict::Warn, expected));
    }
}
