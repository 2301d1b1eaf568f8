//! The declared schedules, and then the cron jobs in the order of their next runs.

use snakepit_client::{DeclaredSchedule, Job, JobState, ScheduleState};
use snakepit_schedule::session;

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
    let mut blocks = blocks(&overview, skip, ROWS as usize);
    let declared = overview
        .declared
        .iter()
        .flatten()
        .skip(skip)
        .take(ROWS as usize);
    let commands = Vec::from_iter(declared.map(commands_row));
    if !commands.is_empty() {
        let columns = ["Schedule", "Pause or resume", "Run now"];
        blocks.push(Block::Table(Table::new("Commands", &columns, commands)));
        let precaution = DeclaredSchedule::BEFORE_RUN;
        blocks.push(Block::note(format!("To run a tool now, {precaution}.")));
    }
    Ok(Page::new("Schedules")
        .above(Text::link("Jobs", "/jobs".into()))
        .live(live)
        .part("schedules", "", blocks))
}

pub(super) fn blocks(overview: &Overview, skip: usize, rows_max: usize) -> Vec<Block> {
    let schedules = match &overview.schedules {
        Ok(schedules) => schedules,
        Err(error) => return vec![Block::problem(error)],
    };
    let columns = [
        "Schedule", "Session", "Tool", "Cron", "Next run", "Last run",
    ];
    let declared = overview.declared.as_deref().unwrap_or_default();
    let count = declared.len() + schedules.jobs.len();
    let rows = declared
        .iter()
        .map(declared_row)
        .chain(schedules.jobs.iter().map(row));
    let rows = rows.skip(skip).take(rows_max);
    let mut blocks = Vec::from_iter(overview.declared.as_ref().err().map(Block::problem));
    if schedules.is_complete || skip < count {
        blocks.push(Table::new("Schedules", &columns, rows).or("No schedules found."));
    }
    let next = skip.saturating_add(rows_max);
    blocks.push(Block::steps([
        (skip > 0).then(|| link("First schedules", "/schedules", &[])),
        (next < count).then(|| {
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

fn declared_row(declared: &DeclaredSchedule) -> Vec<Text> {
    let next = match (declared.state, declared.next_run_ms) {
        (ScheduleState::Dev, _) => Text::dim("only when deployed"),
        (ScheduleState::Delayed, _) => Text::bad("after the current run"),
        (ScheduleState::Pending, Some(due_ms)) => Text::plain("pending, ") + Text::time(due_ms),
        (_, Some(due_ms)) => Text::time(due_ms),
        (state, None) => Text::bad(state.name()),
    };
    let outcome = match JobState::from_name(&declared.last_state) {
        Some(JobState::Succeeded) => Text::good(&declared.last_state),
        Some(JobState::Failed) => Text::bad(&declared.last_state),
        _ => Text::plain(&declared.last_state),
    };
    let last = declared.last_job.as_ref().map_or_else(Text::none, |job| {
        outcome + ", " + Text::link(&job.name, links::job(&job.session, &job.name))
    });
    let tool = &declared.schedule.tool;
    vec![
        Text::plain(&declared.name),
        session_link(&session::id(&declared.pool)),
        link(tool, "/jobs", &[("tool", tool)]),
        Text::plain(&declared.schedule.cron).code(),
        next,
        last,
    ]
}

fn commands_row(declared: &DeclaredSchedule) -> Vec<Text> {
    vec![
        Text::plain(&declared.name),
        Text::plain(declared.pause_command()).code(),
        Text::plain(declared.run_command()).code(),
    ]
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
