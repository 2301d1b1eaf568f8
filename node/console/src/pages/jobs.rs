//! Lists of jobs: those of the cluster with filters, and the open ones of a session.

use snakepit_client::{
    Client, ClientError, Job, JobFilter, JobQuery, JobState, Pauses, StatusResponse, ToolJobs,
};
use snakepit_machine::wording::without_hint;
use snakepit_report::format::cut_middle;

use super::{ROWS, job, journal, time_zone};
use crate::html::{Block, Field, Form, Page, Result, Table, Text, count};
use crate::links::{self, link, session_link, url};
use crate::live::{self, Subject};
use crate::overview::Overview;
use crate::request::Request;

/// Maximum number of jobs on the page of their session.
const SESSION_ROWS: u32 = 10;
/// Maximum length of a name in a table. Random names are longer, and differ at their end.
const NAME_CHARS: usize = 24;
const COLUMNS: &[&str] = &[
    "Job",
    "Session",
    "Tool",
    "State",
    "Reason",
    "Attempts",
    "Duration",
    "Submitted",
    "Action",
];

pub(crate) async fn page(request: Request) -> Result {
    let page = search(&request).await;
    page.map_err(|problem| problem.with_form(filters(&request)))
}

async fn search(request: &Request) -> Result {
    let wanted = [
        "state", "tool", "session", "name", "reason", "since", "until", "user",
    ]
    .map(|name| (name, request.filter(name)));
    let [
        (_, state),
        (_, tool),
        (_, session),
        (_, name),
        (_, reason),
        ..,
    ] = wanted;
    let after = request.filter("after");
    let live = live::start(request, Subject::Cluster).await?;
    let query = JobQuery {
        session: session.to_owned(),
        states: state.split_whitespace().map(str::to_owned).collect(),
        tool: tool.to_owned(),
        filter: JobFilter {
            user: request.filter("user").to_owned(),
            name: name.to_owned(),
            reason: reason.to_owned(),
            since_ms: request.time_ms("since")?,
            until_ms: request.time_ms("until")?,
        },
        newest_first: true,
        ..JobQuery::default()
    };
    let client = match state {
        "asking" => request.inbox_client(),
        _ => request.client.clone(),
    };
    let found = client.find_jobs(&query, ROWS, after).await?;
    let overview = request.overview().await;
    let status = request.quick_client().status().await?;
    let step = |label, after| {
        let fields = [&wanted[..], &[("after", after)]].concat();
        link(label, "/jobs", &fields)
    };
    // A node searches a limited number of jobs, so a short page need not be the last one.
    let more = match found.jobs.len() == ROWS as usize {
        true => "More jobs →",
        false => "Search further →",
    };
    let steps = [
        (!after.is_empty()).then(|| step("First jobs", "")),
        (!found.next.is_empty()).then(|| step(more, &found.next)),
    ];
    let list = [
        match state {
            _ if found.jobs.is_empty() && !found.next.is_empty() => {
                Block::note("The search is not finished. This part of the list has no match.")
            }
            _ if found.jobs.is_empty() && !after.is_empty() => Block::dim("No more jobs found."),
            "asking" => journal::questions(&found.jobs)?.or("No workflow has a question for you."),
            _ => table("Jobs", &found.jobs).or("No jobs found."),
        },
        Block::steps(steps),
    ];
    let views = vec![
        link("Inbox", "/jobs", &[("state", "asking")]),
        link("Schedules", "/schedules", &[]),
    ];
    let page = Page::new("Jobs")
        .live(live)
        .part("views", "", [Block::Steps(views)])
        .part("pauses", "", pauses(&status));
    let overview = |page: Page| {
        page.part("numbers", "", numbers(&found.tools, &overview))
            .part("filters", "", [filters(request).into(), time_zone()])
    };
    Ok(match state {
        // On a phone, the questions must be on the first screen.
        "asking" => overview(page.part("jobs", "", list)),
        _ => overview(page).part("jobs", "", list),
    })
}

fn filters(request: &Request) -> Form {
    let states = JobState::ALL.map(JobState::name).into_iter();
    let states = states.chain(["asking", "blocked"]);
    let line = |name, label| Field::line(name, label, request.filter(name));
    let fields = [
        Field::filter("state", "State", request.filter("state"), states),
        line("tool", "Tool"),
        line("session", "Session"),
        line("user", "User"),
        line("name", "Name").hint("order-*"),
        line("reason", "Reason"),
        line("since", "Since").hint("7d or 2026-11-26"),
        line("until", "Until"),
    ];
    Form::search("/jobs", "Filter", fields)
}

/// A note if some node starts no jobs.
pub(super) fn pauses(status: &StatusResponse) -> Option<Block> {
    let pauses = Pauses::from(status);
    pauses.any().then(|| {
        let text = Text::plain(format!("Currently, {pauses}. To resume them, run "));
        Block::Note(text + Text::plain("snakepit job resume").code() + ".")
    })
}

/// The open jobs of a session; nothing if it has none.
pub(super) async fn of_session(client: &Client, session: &str) -> Vec<Block> {
    let query = JobQuery::open_in(session);
    match client.find_jobs(&query, SESSION_ROWS, "").await {
        Ok(found) if found.jobs.is_empty() => Vec::new(),
        Ok(found) => {
            let all = link("More jobs →", "/jobs", &[("session", session)]);
            let more = (!found.next.is_empty()).then(|| Block::Steps(vec![all]));
            let table = table("Open jobs", &found.jobs).into();
            [table].into_iter().chain(more).collect()
        }
        // The session has ended.
        Err(ClientError::NotFound(_)) => Vec::new(),
        Err(error) => vec![Block::problem(&error)],
    }
}

/// The numbers of open jobs by tool. The tools with the most jobs that wait for a worker come first.
fn numbers(tools: &[ToolJobs], overview: &Overview) -> Vec<Block> {
    let mut tools: Vec<_> = tools.iter().collect();
    tools.sort_by_key(|jobs| std::cmp::Reverse(jobs.ready));
    let rows = tools.iter().take(ROWS as usize).map(|jobs| {
        let address = |state: &str| url("/jobs", &[("state", state), ("tool", &jobs.tool)]);
        let number = |state: &str, number: u64| match number {
            0 => Text::dim("0"),
            _ => Text::link(count(number), address(state)).number(),
        };
        let blocked = overview.blocked(&jobs.tool).min(jobs.waiting);
        vec![
            Text::link(&jobs.tool, address("")),
            number("blocked", blocked),
            number("waiting", jobs.waiting - blocked),
            number("ready", jobs.ready),
            number("running", jobs.running),
        ]
    });
    let columns = [
        "Tool with open jobs",
        "Blocked",
        "Waiting",
        "Ready",
        "Running",
    ];
    let table = Table::new("Open jobs by tool", &columns, rows);
    let hidden = tools.len().saturating_sub(ROWS as usize) as u64;
    let hidden = (hidden > 0).then(|| Text::dim(format!("{} are not shown.", count(hidden))));
    let table = (!tools.is_empty()).then(|| table.into());
    table.into_iter().chain(hidden.map(Block::Text)).collect()
}

fn table(label: &'static str, jobs: &[Job]) -> Table {
    Table::new(label, COLUMNS, jobs.iter().map(row))
}

fn row(job: &Job) -> Vec<Text> {
    let (session, name) = (&job.session_id, &job.name);
    let mut reason = Text::or_none(without_hint(&job.reason));
    if job.is(JobState::Waiting) && job.has_due_time() && job.due_ms > job.submitted_ms {
        reason = reason + ", due " + Text::time(job.due_ms);
    }
    vec![
        Text::link(cut_middle(name, NAME_CHARS), links::job(session, name)).unbroken(),
        session_link(session),
        link(&job.tool, "/jobs", &[("tool", &job.tool)]),
        job::state(job),
        reason,
        Text::count(job.attempt.into()),
        Text::duration(job.elapsed_ms()),
        Text::time(job.submitted_ms),
        job::action(job).unwrap_or_else(Text::none),
    ]
}
