//! Reports failing tools, and the jobs that need a person. The cluster itself works, so these are at most warnings.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use snakepit_client::{
    Attention, CallCursor, CallQuery, Client, ClientError, EndedAs, JobTotals, ListedCall,
    ToolTotal, clock,
};
use snakepit_local::check::Checks;
use snakepit_machine::wording::{split_hint, without_hint};
use snakepit_report::format::counted;

const TOOLS: &str = "failing tools";
const JOBS: &str = "failed jobs";
const ASKING: &str = "asking jobs";
const HOUR_MS: u64 = 60 * 60 * 1_000;
/// Maximum number of tools that each check names.
const TOOLS_MAX: usize = 10;
/// Maximum number of requests for calls.
const PAGES_MAX: usize = 10;
const CALLS_MAX: usize = 10_000;
/// A tool is failing if it has this many failures, and they are this share of its calls.
const FAILURES_MIN: u64 = 5;
const FAILURES_PERCENT_MIN: u64 = 10;

pub(super) async fn check(checks: &mut Checks, client: &Client) {
    match recent_calls(client, clock::now_ms().saturating_sub(HOUR_MS)).await {
        Ok(Some(calls)) => check_calls(checks, &calls),
        Ok(None) => checks.warn(
            TOOLS,
            "the search of the last hour stopped before it found a call",
            "`snakepit calls` searches further",
        ),
        Err(error) => not_checked(checks, TOOLS, &error),
    }
    match client.job_totals(Attention::Failed).await {
        Ok(totals) => check_failed(checks, &totals),
        Err(error) => not_checked(checks, JOBS, &error),
    }
    match client.job_totals(Attention::Asking).await {
        Ok(totals) => report_asking(checks, &totals),
        Err(error) => not_checked(checks, ASKING, &error),
    }
}

fn not_checked(checks: &mut Checks, name: &str, error: &ClientError) {
    let found = format!("not checked: {}", error.reason());
    match error {
        // Only auditors can read the log.
        ClientError::Denied(_) => checks.ok(name, found),
        _ => checks.warn(name, found, "run the check again"),
    }
}

/// The latest calls and job attempts that have ended, the newest one first. Waits don't count. `None` if the search
/// reached its limit without finding any.
async fn recent_calls(
    client: &Client,
    since_ms: u64,
) -> Result<Option<Vec<ListedCall>>, ClientError> {
    let query = CallQuery {
        since_ms,
        ..CallQuery::default()
    };
    let (mut calls, mut from) = (Vec::new(), CallCursor::default());
    for _ in 0..PAGES_MAX {
        let page = client.find_ended_calls(&query, CALLS_MAX - calls.len(), from);
        let page = page.await?;
        let ended = page.calls.into_iter();
        calls.extend(ended.filter(|call| !EndedAs::is_wait(call.ended_as)));
        match page.next {
            Some(next) if calls.len() < CALLS_MAX => from = next,
            _ => return Ok(Some(calls)),
        }
    }
    Ok(Some(calls).filter(|calls| !calls.is_empty()))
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

fn check_failed(checks: &mut Checks, totals: &JobTotals) {
    let period = format!("in the last {} hours", Attention::FAILED_HOURS);
    if totals.tools.is_empty() && totals.is_complete {
        checks.ok(JOBS, format!("none {period}"));
    }
    warn_if_unfinished(checks, JOBS, Attention::Failed, totals);
    let remedy =
        "find the cause with `snakepit job show`, then run `snakepit job retry --all --tool TOOL`";
    for (found, _) in describe_totals(totals, &format!("failed {period}")) {
        checks.warn(JOBS, found, remedy);
    }
}

/// Questions are part of normal operation, so they cause no warning.
fn report_asking(checks: &mut Checks, totals: &JobTotals) {
    if totals.tools.is_empty() && totals.is_complete {
        checks.ok(ASKING, "none found");
    }
    warn_if_unfinished(checks, ASKING, Attention::Asking, totals);
    for (found, _) in describe_totals(totals, "asking") {
        checks.ok(ASKING, found);
    }
}

/// Warn of a search that stopped before its first match. After one, [`describe_totals`] gives lower bounds.
pub(super) fn warn_if_unfinished(
    checks: &mut Checks,
    name: &str,
    attention: Attention,
    totals: &JobTotals,
) {
    if totals.tools.is_empty() && !totals.is_complete {
        let state = attention.state();
        let found = format!("the search for {state} jobs stopped early, so there may be some");
        checks.warn(
            name,
            found,
            format!("`snakepit job ls --state {state}` searches all jobs"),
        );
    }
}

/// A line for each tool, with the hint of its example, and then the total of several tools.
pub(super) fn describe_totals<'a>(
    totals: &'a JobTotals,
    state: &str,
) -> Vec<(String, Option<&'a str>)> {
    let bound = if totals.is_complete { "" } else { "at least " };
    let mut lines = Vec::new();
    for ToolTotal { count, example } in totals.tools.iter().take(TOOLS_MAX) {
        let reason = match without_hint(&example.reason) {
            "" if example.outcome.is_empty() => example.state.as_str(),
            "" => example.outcome.as_str(),
            reason => reason.trim_start_matches("blocked: "),
        };
        let jobs = counted(*count, "job");
        let found = format!(
            "{bound}{jobs} of tool {} {state}, such as {}: {reason}",
            example.tool,
            example.id()
        );
        lines.push((found, split_hint(&example.reason).1));
    }
    if totals.tools.len() > 1 {
        let found = format!(
            "in total, {bound}{} jobs of {} tools {state}",
            totals.total(),
            totals.tools.len()
        );
        lines.push((found, None));
    }
    lines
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
    fn only_a_finished_search_without_matches_is_ok() {
        for (is_complete, verdict) in [(true, Verdict::Ok), (false, Verdict::Warn)] {
            let totals = JobTotals {
                tools: Vec::new(),
                is_complete,
            };
            let mut checks = Checks::new("cluster");
            check_failed(&mut checks, &totals);
            report_asking(&mut checks, &totals);
            let verdicts: Vec<_> = checks.checks.iter().map(|check| check.verdict).collect();
            assert_eq!(verdicts, [verdict; 2]);
        }
    }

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
