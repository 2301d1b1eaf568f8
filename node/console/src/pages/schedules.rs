//! The cron jobs, in the order of their next runs.

use snakepit_client::{Job, JobState};

use super::{ROWS, call, job};
use crate::html::{Block, Page, Result, Table, Text};
use crate::links::{self, link, session_link};
use crate::live::{self, Subject};
use crate::overview::Overview;
use crate::request::Request;

pub(crate) async fn page(request: Request) -> Result {
    let skip = usize::try_from(request.number("skip")?).unwrap_or(usize::MAX);
    let live = live::start(&request, Subject::Cluster).await?;
    let overview = request.overview().await;
    Ok(Page::new("Schedules")
        .above(Text::link("Jobs", "/jobs".into()))
        .live(live)
        .part("schedules", "", blocks(&overview, skip, ROWS as usize)))
}

pub(super) fn blocks(overview: &Overview, skip: usize, rows_max: usize) -> Vec<Block> {
    let schedules = match &overview.schedules {
        Ok(schedules) => schedules,
        Err(error) => return vec![Block::problem(error)],
    };
    let columns = [
        "Schedule", "Session", "Tool", "Cron", "Next run", "Last run",
    ];
    let rows = schedules.jobs.iter().skip(skip).take(rows_max).map(row);
    let mut blocks = Vec::new();
    if schedules.is_complete || skip < schedules.jobs.len() {
        blocks.push(Table::new("Schedules", &columns, rows).or("No schedules found."));
    }
    let next = skip.saturating_add(rows_max);
    blocks.push(Block::steps([
        (skip > 0).then(|| link("First schedules", "/schedules", &[])),
        (next < schedules.jobs.len()).then(|| {
            link(
                "More schedules →",
                "/schedules",
                &[("skip", &next.to_string())],
            )
        }),
    ]));
    if !schedules.is_complete {
        blocks.push(Block::note(
            "The search for schedules stopped early, so some may be missing.",
        ));
    }
    blocks
}

fn row(job: &Job) -> Vec<Text> {
    // During a run, the job's due time and outcome are those of its attempts.
    let is_between_runs = job.attempt == 0;
    let next = match is_between_runs {
        true if job.is(JobState::Waiting) => Text::time(job.due_ms),
        true => Text::plain("due since ") + Text::time(job.due_ms),
        false => Text::dim("after the current run"),
    };
    let last = match job.outcome.as_str() {
        _ if !is_between_runs => job::state(job),
        "" => Text::none(),
        outcome => call::outcome_name(outcome, "") + ", " + Text::time(job.ended_ms),
    };
    vec![
        Text::link(&job.name, links::job(&job.session_id, &job.name)),
        session_link(&job.session_id),
        link(&job.tool, "/jobs", &[("tool", &job.tool)]),
        Text::plain(&job.cron).code(),
        next,
        last,
    ]
}
