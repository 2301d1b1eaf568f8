//! The schedules in `snakepit pool show`.

use snakepit_client::{DeclaredSchedule, ScheduleState};

use crate::output::{Cell, Column, line};
use crate::{Context, Result, note};

pub(super) const COLUMNS: &[Column<DeclaredSchedule>] = &[
    ("schedule", "name", |it| Cell::text(&it.name)),
    ("tool", "tool", |it| Cell::text(&it.schedule.tool)),
    ("cron", "cron", |it| Cell::text(&it.schedule.cron)),
    ("state", "state", |it| {
        Cell::state(it.state.name(), &["active"], &["delayed"])
    }),
    ("next run", "next_run_ms", |it| {
        it.next_run_ms.map_or_else(Cell::none, Cell::time_ms)
    }),
    ("last run", "last_job", |it| {
        let job = it.last_job.as_ref();
        job.map_or_else(Cell::none, |job| Cell::text(job.to_string()))
    }),
    ("outcome", "last_state", |it| {
        Cell::state(&it.last_state, &["succeeded"], &["failed"])
    }),
];

pub(super) fn print(context: &Context, schedules: &[DeclaredSchedule]) -> Result {
    let paused = schedules
        .iter()
        .find(|it| it.state == ScheduleState::Paused);
    let Some(example) = paused.or(schedules.first()) else {
        return Ok(());
    };
    line("")?;
    context.table(COLUMNS, schedules)?;
    for explanation in schedules.iter().filter_map(|it| it.pause_note.as_ref()) {
        note!("{explanation}");
    }
    let verb = if paused.is_some() { "resume" } else { "pause" };
    note!("to {verb} {}: {}", example.name, example.pause_command());
    let (precaution, command) = (DeclaredSchedule::BEFORE_RUN, example.run_command());
    note!("to run it now, {precaution}; then: {command}");
    Ok(())
}
