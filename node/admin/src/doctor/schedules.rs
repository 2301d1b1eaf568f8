//! Checks that declared schedules run.

use std::time::Duration;

use snakepit_client::{Client, ClientError, DeclaredSchedule, JobState, Pauses, ScheduleState};
use snakepit_local::check::Checks;
use snakepit_report::format::counted;
use snakepit_schedule::session;

use super::jobs::not_checked;

/// Time for the leader to act on a schedule that has just changed or become due.
const PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn check(checks: &mut Checks, client: &Client, pauses: &Pauses) {
    let schedules = match settled_schedules(client).await {
        Ok(schedules) => schedules,
        Err(error) => return not_checked(checks, "schedules", &error),
    };
    let count = checks.checks.len();
    for schedule in &schedules {
        let problems = [find_problem(schedule, pauses), find_dropped(schedule)];
        for (problem, remedy) in problems.into_iter().flatten() {
            let (name, pool) = (&schedule.name, &schedule.pool);
            checks.warn(
                "schedules",
                format!("schedule {name} of {pool} {problem}"),
                remedy,
            );
        }
    }
    let active = schedules
        .iter()
        .filter(|it| it.state == ScheduleState::Active)
        .count();
    if active > 0 && checks.checks.len() == count {
        checks.ok("schedules", counted(active as u64, "active schedule"));
    }
}

async fn settled_schedules(client: &Client) -> Result<Vec<DeclaredSchedule>, ClientError> {
    let schedules = client.declared_schedules().await?;
    if schedules
        .iter()
        .all(|it| it.state != ScheduleState::Pending)
    {
        return Ok(schedules);
    }
    tokio::time::sleep(PAUSE).await;
    client.declared_schedules().await
}

/// A schedule's most urgent problem, and its remedy.
fn find_problem(schedule: &DeclaredSchedule, pauses: &Pauses) -> Option<(String, String)> {
    Some(match (schedule.state, &schedule.last_job) {
        _ if schedule.lacks_tool => (
            format!(
                "names the tool {}, which the pool doesn't have",
                schedule.schedule.tool
            ),
            "correct the pool's setting `schedules`".into(),
        ),
        (ScheduleState::Paused, _) => (
            "is paused".into(),
            match &schedule.pause_note {
                Some(note) => note.clone(),
                None => format!("resume it with `{}`", schedule.pause_command()),
            },
        ),
        (ScheduleState::Delayed, Some(job)) => (
            format!("is delayed by its run {job}, which is still open"),
            format!(
                "see `snakepit job show {job}`; cancel the run if it can't finish, and then retry it if its tool was renamed"
            ),
        ),
        (ScheduleState::Pending, _) if pauses.all => (
            "is due, and runs as soon as jobs are resumed".into(),
            format!(
                "to skip that run, pause it with `{}`",
                schedule.pause_command()
            ),
        ),
        (ScheduleState::Pending, _) => (
            "doesn't advance".into(),
            format!(
                "if the session {} is full, delete variables that runs have left; if a client has created it, delete it; otherwise see the leader's log",
                session::id(&schedule.pool)
            ),
        ),
        (_, Some(job)) if schedule.last_state == JobState::Failed.name() => (
            "has failed in its last run".into(),
            format!("see `snakepit job show {job}`"),
        ),
        _ => return None,
    })
}

fn find_dropped(schedule: &DeclaredSchedule) -> Option<(String, String)> {
    let problem = format!("has dropped {}", schedule.dropped.as_ref()?);
    let (precaution, command) = (DeclaredSchedule::BEFORE_RUN, schedule.run_command());
    let remedy = format!(
        "if that work is still owed, {precaution}; then, for each time: `{command} --at TIME`"
    );
    Some((problem, remedy))
}
