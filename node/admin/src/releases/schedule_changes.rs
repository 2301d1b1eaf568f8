//! What a release does to its pool's schedules.

use std::fmt;

use serde::Serialize;
use snakepit_client::{Client, DeclaredSchedule, Pool, ScheduleState};
use snakepit_report::Result;
use snakepit_schedule::session::Cursor;
use snakepit_schedule::{Declaration, Schedule, Schedules, cron};

/// A schedule that a release adds, changes or removes.
#[derive(Debug, Serialize)]
pub struct ScheduleChange {
    name: String,
    change: &'static str,
    #[serde(flatten)]
    schedule: Schedule,
    paused: bool,
    next_run_ms: Option<u64>,
    #[serde(skip)]
    notes: Vec<String>,
}

impl ScheduleChange {
    /// What may surprise its author. These aren't warnings, so they don't fail a strict deploy.
    pub fn notes(&self) -> Vec<String> {
        let with_name = |note: &String| format!("schedule {}: {note}", self.name);
        self.notes.iter().map(with_name).collect()
    }
}

/// The schedules that a pool has now.
pub async fn current_schedules(client: Option<&Client>, pool: &str) -> Result<Schedules> {
    let Some(client) = client else {
        return Ok(Schedules::new());
    };
    let mut pools = client.list_pools().await?.value.into_iter();
    let pool = pools.find(|it| it.name == pool).unwrap_or_default();
    Ok(Declaration::read(&pool.definition_json).schedules)
}

/// Compares a pool's new settings with the schedules that it had `before`.
pub async fn schedule_changes(
    client: Option<&Client>,
    pool: &str,
    mut before: Schedules,
    definition_json: &str,
) -> Vec<ScheduleChange> {
    let after = Declaration::read(definition_json).schedules;
    // The earlier expressions take precedence, so that the states show what those still had to run.
    let both: Schedules = after.clone().into_iter().chain(before.clone()).collect();
    let pool = Pool {
        name: pool.to_owned(),
        definition_json: serde_json::json!({ "schedules": both }).to_string(),
        ..Pool::default()
    };
    // The release may already be serving, so a failed read must not fail the command.
    let states = match client {
        Some(client) => client.schedules_of(&pool).await.unwrap_or_default(),
        None => Vec::new(),
    };
    let state = |name: &str| states.iter().find(|it| it.name == name);
    let is_paused = |name: &str| state(name).is_some_and(|it| it.state == ScheduleState::Paused);
    let now_ms = snakepit_client::clock::now_ms() / 1_000 * 1_000;
    let mut changes = Vec::new();
    for (name, schedule) in after {
        let notes = cron::caveats(&schedule.cron);
        let change = match before.remove(&name) {
            Some(earlier) if earlier == schedule => continue,
            Some(_) => "changed",
            None => "added",
        };
        let paused = is_paused(&name);
        changes.push(ScheduleChange {
            next_run_ms: schedule.next_run_ms(now_ms).filter(|_| !paused),
            name,
            change,
            schedule,
            paused,
            notes,
        });
    }
    changes.extend(before.into_iter().map(|(name, schedule)| ScheduleChange {
        paused: is_paused(&name),
        notes: state(&name).map(describe_removal).unwrap_or_default(),
        name,
        change: "removed",
        schedule,
        next_run_ms: None,
    }));
    changes
}

/// Names the due times that a removed schedule leaves without a run. The leader may have recorded them already.
fn describe_dropped(earlier: &DeclaredSchedule) -> Option<String> {
    let expression = earlier.schedule.expression();
    let waiting = earlier.waiting.clone();
    let times = waiting.or(earlier.dropped.clone().filter(|it| it.cron == expression))?;
    Some(format!(
        "nothing makes up for {times}; if that work is still owed, see docs/guides/schedules.md#run-it-now"
    ))
}

fn describe_removal(removed: &DeclaredSchedule) -> Vec<String> {
    let open_run = removed
        .last_job
        .as_ref()
        .filter(|_| removed.last_state == Cursor::OPEN);
    let overlap = open_run.map(|job| {
        format!("its run {job} is still open; if you renamed the schedule, the next run doesn't wait for that one unless the tool is serial")
    });
    describe_dropped(removed)
        .into_iter()
        .chain(overlap)
        .collect()
}

impl fmt::Display for ScheduleChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Schedule { tool, cron: text } = &self.schedule;
        write!(
            out,
            "schedule {} {}: {tool} at {text:?}",
            self.name, self.change
        )?;
        match self.next_run_ms {
            Some(due_ms) => write!(
                out,
                ", next run {}",
                cron::local_time(&self.schedule.expression(), due_ms)
            ),
            None if self.paused && self.change == "removed" => write!(
                out,
                ", which was paused; hint: if you renamed it, pause the new name too"
            ),
            None if self.paused => write!(out, ", still paused"),
            None => Ok(()),
        }
    }
}
