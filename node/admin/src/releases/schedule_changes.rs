//! What a release does to its pool's schedules.

use std::fmt;
use std::time::UNIX_EPOCH;

use serde::Serialize;
use snakepit_client::{Client, Pool, ScheduleState};
use snakepit_report::Result;
use snakepit_report::format::{time, without_fraction};
use snakepit_schedule::{Declaration, Schedule, Schedules};

/// A schedule that a release adds, changes or removes.
#[derive(Debug, Serialize)]
pub struct ScheduleChange {
    name: String,
    change: &'static str,
    #[serde(flatten)]
    schedule: Schedule,
    paused: bool,
    next_run_ms: Option<u64>,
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
    let both: Schedules = before.clone().into_iter().chain(after.clone()).collect();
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
    let is_paused = |name: &str| {
        states
            .iter()
            .any(|it| it.name == name && it.state == ScheduleState::Paused)
    };
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * 1_000;
    let mut changes = Vec::new();
    for (name, schedule) in after {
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
        });
    }
    changes.extend(before.into_iter().map(|(name, schedule)| ScheduleChange {
        paused: is_paused(&name),
        name,
        change: "removed",
        schedule,
        next_run_ms: None,
    }));
    changes
}

impl fmt::Display for ScheduleChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Schedule { tool, cron } = &self.schedule;
        write!(
            out,
            "schedule {} {}: {tool} at {cron:?}",
            self.name, self.change
        )?;
        match self.next_run_ms {
            Some(due_ms) => write!(out, ", next run {}", without_fraction(&time(due_ms))),
            None if self.paused && self.change == "removed" => write!(
                out,
                ", which was paused; hint: if you renamed it, pause the new name too"
            ),
            None if self.paused => write!(out, ", still paused"),
            None => Ok(()),
        }
    }
}
