//! No due time runs twice, and none is lost unless it collapses into a later run, or its schedule is paused or changed.
//! The check reads only the event log. It knows neither cursors nor the cron parser.

use std::collections::BTreeMap;

use snakepit_machine::{Event, Payload, Value, stored};
use snakepit_schedule::{Declaration, Schedules};
use snakepit_storage::MemoryStateStore;

pub(super) const MINUTE_MS: u64 = 60_000;
/// A change has its timestamp before it commits, so a plan that is this much later may still miss it.
const COMMIT_MS_MAX: u64 = 2_000;

/// A time during which a schedule had one expression.
struct Period {
    interval_ms: u64,
    from_ms: u64,
    until_ms: Option<u64>,
}

#[derive(Default)]
struct Timeline {
    periods: Vec<Period>,
    is_paused: bool,
    resumed_ms: u64,
    /// The due times that have run.
    runs: Vec<u64>,
    open_run: Option<String>,
}

/// What the log says about each schedule.
#[derive(Default)]
pub(super) struct History(BTreeMap<String, Timeline>);

impl History {
    /// Read the log, and fail at the first run that must not have been submitted.
    pub(super) fn check(state: &MemoryStateStore) -> Result<Self, String> {
        let mut history = Self::default();
        for event in state.events(1, usize::MAX) {
            let event = snakepit_proto::events::decode(&event.bytes);
            history.add(&event.map_err(|error| error.to_string())?)?;
        }
        Ok(history)
    }

    /// Fail unless the latest due time of each schedule has run, or has a reason not to.
    pub(super) fn check_none_lost(&self, now_ms: u64) -> Result<(), String> {
        for (name, timeline) in &self.0 {
            let Some(period) = timeline.periods.last().filter(|it| it.until_ms.is_none()) else {
                continue;
            };
            let due_ms = now_ms - now_ms % period.interval_ms;
            let is_excused = timeline.is_paused
                || timeline.open_run.is_some()
                || due_ms <= period.from_ms.max(timeline.resumed_ms);
            if !is_excused && !timeline.runs.contains(&due_ms) {
                return Err(format!("the run of {name} at {due_ms} is lost"));
            }
        }
        Ok(())
    }

    pub(super) fn open_runs(&self) -> Vec<String> {
        self.0
            .values()
            .filter_map(|it| it.open_run.clone())
            .collect()
    }

    pub(super) fn run_count(&self) -> u64 {
        self.0.values().map(|it| it.runs.len() as u64).sum()
    }

    fn add(&mut self, event: &Event) -> Result<(), String> {
        let time_ms = event.time_ms;
        match &event.payload {
            Payload::PoolPut(pool) => {
                self.declare(&Declaration::read(&pool.definition_json).schedules, time_ms)
            }
            Payload::PoolRemoved(_) => self.declare(&Schedules::new(), time_ms),
            Payload::VariableRegistered(stored::VariableRegistered { name, value, .. })
            | Payload::VariableSet(stored::VariableSet { name, value, .. })
                if name.ends_with(".paused") =>
            {
                let timeline = self.timeline(name);
                if timeline.is_paused {
                    timeline.resumed_ms = time_ms;
                }
                timeline.is_paused = *value == Some(Value::Boolean(true));
            }
            Payload::JobSubmitted(job) => self.timeline(&job.name).submit(job, time_ms)?,
            Payload::JobEnded(job) => self.timeline(&job.name).open_run = None,
            _ => {}
        }
        Ok(())
    }

    /// That of the schedule to which a job or variable belongs.
    fn timeline(&mut self, name: &str) -> &mut Timeline {
        let schedule = name.split(['-', '.']).next().unwrap_or_default();
        self.0.entry(schedule.to_owned()).or_default()
    }

    fn declare(&mut self, schedules: &Schedules, time_ms: u64) {
        for name in super::NAMES {
            let interval_ms = schedules.get(name).and_then(|schedule| {
                let minutes: u64 = schedule.cron.trim_matches(['*', '/', ' ']).parse().ok()?;
                Some(minutes * MINUTE_MS)
            });
            let periods = &mut self.timeline(name).periods;
            match periods.last_mut().filter(|it| it.until_ms.is_none()) {
                Some(period) if Some(period.interval_ms) == interval_ms => continue,
                Some(period) => period.until_ms = Some(time_ms),
                None => {}
            }
            periods.extend(interval_ms.map(|interval_ms| Period {
                interval_ms,
                from_ms: time_ms,
                until_ms: None,
            }));
        }
    }
}

impl Timeline {
    fn submit(&mut self, job: &stored::JobSubmitted, time_ms: u64) -> Result<(), String> {
        let due_ms = job.due_ms;
        let has_time = |period: &Period| {
            due_ms.is_multiple_of(period.interval_ms)
                && due_ms > period.from_ms
                && due_ms <= period.until_ms.unwrap_or(time_ms) + COMMIT_MS_MAX
        };
        let violation = if self.runs.last() >= Some(&due_ms) {
            "this time or a later one has already run"
        } else if !self.periods.iter().any(has_time) {
            "it was never due"
        } else if self.is_paused {
            "its schedule is paused"
        } else if self.open_run.is_some() {
            "the previous run is open"
        } else {
            self.runs.push(due_ms);
            self.open_run = Some(job.name.clone());
            return Ok(());
        };
        Err(format!("{} was submitted, but {violation}", job.name))
    }
}
