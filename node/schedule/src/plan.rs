//! Decides what a pool's schedules need next.
//!
//! One commit submits a run and advances its cursor, on condition that the variables it has read are unchanged. So any
//! number of leaders can propose their plans, however late, and no due time runs twice.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::json;
use snakepit_machine::types::ANY;
use snakepit_machine::{
    Body, ChangeAction, Commit, CommitJobs, EARLIER_WORKERS, JobRow, JobRows as _, PoolRow,
    Replace, Rows, RowsError, RowsExt as _, SERIAL_GUESS, SeenVariable, SessionRow, SubmitJob,
    TouchSession, Value, VariableChange,
};

use crate::cron;
use crate::declaration::{Declaration, Schedule, Schedules};
use crate::session::{self, Cursor, DECLARED_VARIABLE, Dropped, SEED_KEY};

/// A cursor keeps its dropped times for `doctor` until the first run after this long.
const DROPPED_KEPT_MS: u64 = 24 * 60 * 60 * 1_000;

/// What a plan depends on besides the rows.
#[derive(Clone, Copy, Debug)]
pub struct Tick<'a> {
    /// The cluster's time. The rows must be at least this recent.
    pub now_ms: u64,
    /// The TTL of a new session.
    pub ttl_ms: u64,
    /// A random seed for a new session.
    pub seed: &'a str,
}

/// A command to propose.
#[derive(Debug, PartialEq)]
pub struct Planned {
    /// The command.
    pub body: Body,
    /// The due times that are dropped if it takes effect, with the names of their schedules.
    pub dropped: Vec<(String, Dropped)>,
}

impl From<Body> for Planned {
    fn from(body: Body) -> Self {
        let dropped = Vec::new();
        Self { body, dropped }
    }
}

/// Returns the commands to propose as [`session::principal`]. They are independent, and a rejected one needs no handling
/// but the next plan. `is_serial` says whether a tool is serial, if any worker has it. `has_earlier_workers` says
/// whether its runs get the mark [`EARLIER_WORKERS`].
pub fn plan(
    rows: &dyn Rows,
    pool: &PoolRow,
    tick: Tick<'_>,
    is_serial: &dyn Fn(&str) -> Option<bool>,
    has_earlier_workers: &dyn Fn(&str) -> bool,
) -> Result<Vec<Planned>, RowsError> {
    let declaration = Declaration::read(&pool.definition_json);
    let needs_session = !declaration.schedules.is_empty();
    let session = match rows.session(&session::id(&pool.name))? {
        Some(session) if rows.is_alive(&*session, tick.now_ms)? => session,
        _ if needs_session => {
            return Ok(vec![
                session::create(&pool.name, tick.seed, tick.ttl_ms).into(),
            ]);
        }
        _ => return Ok(Vec::new()),
    };
    if session::is_ordinary(&session) {
        return Ok(Vec::new());
    }
    let schedules = match declaration.is_dev() {
        true => Schedules::new(),
        false => declaration.schedules,
    };
    let planner = Planner {
        rows,
        pool,
        session: &session,
        now_ms: tick.now_ms,
        is_serial,
        has_earlier_workers,
    };
    let (mut commands, restarting) = planner.reconcile(&schedules)?;
    for (name, schedule) in &schedules {
        if !restarting.contains(name) {
            commands.extend(planner.advance(name, schedule)?);
        }
    }
    if needs_session && session.wants_touch(tick.now_ms) {
        let session_id = session.id.clone();
        commands.push(Body::TouchSession(TouchSession { session_id }).into());
    }
    Ok(commands)
}

/// Whether a schedule has submitted a job, even if it is no longer declared.
pub fn is_run(rows: &dyn Rows, job: &JobRow) -> Result<bool, RowsError> {
    let has_its_key = |session: &SessionRow| job.key == run_key(session, &job.name);
    Ok(job.session_id == session::id(&job.pool)
        && rows
            .session(&job.session_id)?
            .is_some_and(|it| has_its_key(&it)))
}

/// Whether a job is a run, or stands in for one: it has a scheduled tool, and was submitted to the session of the runs.
pub fn is_scheduled(rows: &dyn Rows, job: &JobRow) -> Result<bool, RowsError> {
    let Some(pool) = job.session_id.strip_prefix(&session::id("")) else {
        return Ok(false);
    };
    let has_its_tool = |pool: &PoolRow| {
        let schedules = Declaration::read(&pool.definition_json).schedules;
        schedules.values().any(|it| it.tool == job.tool)
    };
    Ok(is_run(rows, job)? || rows.pool(pool)?.is_some_and(|it| has_its_tool(&it)))
}

/// If a job is the run of a schedule that is still declared, returns the tool that the schedule names now.
pub fn current_tool(rows: &dyn Rows, job: &JobRow) -> Result<Option<String>, RowsError> {
    if is_run(rows, job)?
        && let Some(pool) = rows.pool(&job.pool)?
        && let Some((name, _)) = job.name.rsplit_once('-')
    {
        let mut schedules = Declaration::read(&pool.definition_json).schedules;
        return Ok(schedules.remove(name).map(|schedule| schedule.tool));
    }
    Ok(None)
}

/// The idempotency key of a run. A restored cluster derives the same one, so this must never change between releases.
fn run_key(session: &SessionRow, job_name: &str) -> String {
    let seed = session.metadata.get(SEED_KEY).map_or("", String::as_str);
    blake3::hash(format!("{seed}/{job_name}").as_bytes()).to_hex()[..32].to_owned()
}

struct Planner<'a> {
    rows: &'a dyn Rows,
    pool: &'a PoolRow,
    session: &'a SessionRow,
    now_ms: u64,
    is_serial: &'a dyn Fn(&str) -> Option<bool>,
    has_earlier_workers: &'a dyn Fn(&str) -> bool,
}

impl Planner<'_> {
    /// Records which schedules are declared, and starts the cursors of new and changed ones. Also returns the names of
    /// those, because they can't advance yet.
    fn reconcile(&self, schedules: &Schedules) -> Result<(Vec<Planned>, Vec<String>), RowsError> {
        let all = Vec::from_iter(schedules.keys().cloned());
        let (together, restarting) = self.reconcile_only(schedules, &all)?;
        let Some(together) = together else {
            return Ok((Vec::new(), restarting));
        };
        // A cursor that can't be written, as in a full session, fails the whole commit. So its parts follow separately,
        // beginning with the removals. They are rejected as conflicts if it succeeds.
        let mut commands = vec![together];
        for names in std::iter::once(&all[..0]).chain(restarting.chunks(1)) {
            let (part, _) = self.reconcile_only(schedules, names)?;
            // If this is all that the first commit does, it would only repeat that.
            commands.extend(part.filter(|_| names.len() < restarting.len()));
        }
        Ok((commands, restarting))
    }

    /// One commit that records the removals, and starts those of `names` that need it. Also returns their names.
    fn reconcile_only(
        &self,
        schedules: &Schedules,
        names: &[String],
    ) -> Result<(Option<Planned>, Vec<String>), RowsError> {
        let mut commit = self.begin();
        let (declared, _) = self.read(&mut commit, DECLARED_VARIABLE)?;
        let declared: Option<BTreeSet<String>> = parse(declared);
        let is_wiped = declared.is_none() && self.session.updates > 0;
        let declared = declared.unwrap_or_default();
        let (mut restarting, mut dropped) = (Vec::new(), Vec::new());
        for name in names {
            let (value, version) = self.read(&mut commit, &session::cursor_variable(name))?;
            let stored: Option<Cursor> = parse(value);
            let is_intact = stored.as_ref().is_some_and(|it| it.version == version);
            let (mut cursor, cron) = (stored.unwrap_or_default(), schedules[name].expression());
            let is_known = declared.contains(name);
            if is_intact && is_known && cursor.cron == cron {
                continue;
            }
            if !(is_intact && is_known) {
                cursor.owed_ms = None;
            } else if let Some(mut times) = self.due_at_change(name)? {
                // As always, the times that were missed collapse into the latest one.
                cursor.owed_ms = Some(times.last_ms);
                if times.first_ms < times.last_ms {
                    let earlier = cron::last_run_ms(&times.cron, times.first_ms, times.last_ms - 1);
                    times.last_ms = earlier.unwrap_or(times.first_ms);
                    cursor.dropped = Some(times.clone());
                    dropped.push((name.clone(), times));
                }
            }
            cursor.after_ms = if is_intact {
                cursor.after_ms.max(self.pool.updated_ms)
            } else if is_known || is_wiped || version > 0 {
                // A client has changed or deleted the cursor, so any earlier time may have run.
                self.now_ms
            } else {
                self.pool.updated_ms.max(self.session.created_ms)
            };
            (cursor.cron, cursor.version) = (cron, version);
            commit.changes.push(set_cursor(name, cursor));
            restarting.push(name.clone());
        }
        for name in declared.iter().filter(|it| !schedules.contains_key(*it)) {
            dropped.extend(self.due_at_change(name)?.map(|it| (name.clone(), it)));
        }
        // After a wipe, a schedule that is left for a later commit must not pass for a new one, or it could repeat a run.
        let is_declared =
            |name: &&String| is_wiped || declared.contains(*name) || restarting.contains(*name);
        let listed = Vec::from_iter(schedules.keys().filter(is_declared));
        if !declared.iter().eq(listed.iter().copied()) {
            let list = Value::List(json!(listed).to_string());
            commit.changes.push(set(DECLARED_VARIABLE.into(), list));
        }
        let has_changes = !commit.changes.is_empty();
        let body = Body::Commit(commit);
        Ok((has_changes.then_some(Planned { body, dropped }), restarting))
    }

    /// The times that were still waiting to run when a schedule was changed or removed.
    fn due_at_change(&self, name: &str) -> Result<Option<Dropped>, RowsError> {
        let value = |variable: String| -> Result<Option<Value>, RowsError> {
            let row = self.rows.variable_named(&self.session.id, &variable)?;
            Ok(row.map(|row| row.value.clone()))
        };
        if value(session::pause_variable(name))?
            .as_ref()
            .is_some_and(session::pauses)
        {
            return Ok(None);
        }
        let cursor: Option<Cursor> = parse(value(session::cursor_variable(name))?);
        Ok(cursor.and_then(|mut cursor| {
            cursor.after_ms = cursor.after_ms.max(self.pool.created_ms);
            cursor
                .owed_ms
                .take_if(|due_ms| *due_ms <= self.pool.created_ms);
            cursor.waiting(self.pool.updated_ms, self.now_ms)
        }))
    }

    /// Records how a schedule's last run has ended, and submits or skips the run that is due.
    fn advance(&self, name: &str, schedule: &Schedule) -> Result<Option<Planned>, RowsError> {
        let mut commit = self.begin();
        self.read(&mut commit, DECLARED_VARIABLE)?;
        let (pause, _) = self.read(&mut commit, &session::pause_variable(name))?;
        let is_paused = pause.as_ref().is_some_and(session::pauses);
        let (value, _) = self.read(&mut commit, &session::cursor_variable(name))?;
        let Some(stored) = parse::<Cursor>(value) else {
            return Ok(None);
        };
        let mut cursor = stored.clone();
        // Nothing plans for a removed pool, so its cursors are unchanged when it returns.
        cursor.after_ms = cursor.after_ms.max(self.pool.created_ms);
        cursor
            .owed_ms
            .take_if(|due_ms| is_paused || *due_ms <= self.pool.created_ms);
        let last_run = match snakepit_machine::check_job_name(&cursor.last_job) {
            Ok(()) => self.rows.job(&self.session.id, &cursor.last_job)?,
            Err(_) => None,
        };
        match last_run.map(|job| job.state()) {
            Some(state) if state.is_open() => cursor.last_state = Cursor::OPEN.into(),
            Some(state) => cursor.last_state = state.name().into(),
            // It ended and was pruned while the schedule wasn't declared.
            None if cursor.last_state == Cursor::OPEN => cursor.last_state = "unknown".into(),
            None => {}
        }
        let must_wait = cursor.last_state == Cursor::OPEN || self.rows.pauses()?.all;
        let (mut submit, mut dropped) = (Vec::new(), None);
        if let Some(due_ms) = cursor.owed_ms.take_if(|_| !must_wait) {
            let run = self.run(name, schedule, due_ms)?;
            (cursor.last_job, cursor.last_state) = (run.name.clone(), Cursor::OPEN.into());
            submit.push(run);
        } else if (is_paused || !must_wait)
            && cursor.next_ms <= self.now_ms
            && let Some(due_ms) = cron::last_run_ms(&cursor.cron, cursor.after_ms, self.now_ms)
        {
            if !is_paused {
                dropped = Dropped::between(&cursor.cron, cursor.after_ms, due_ms - 1, self.now_ms);
                let is_recent =
                    |it: &Dropped| self.now_ms.saturating_sub(it.at_ms) < DROPPED_KEPT_MS;
                cursor.dropped = dropped.clone().or(cursor.dropped.take().filter(is_recent));
                let run = self.run(name, schedule, due_ms)?;
                (cursor.last_job, cursor.last_state) = (run.name.clone(), Cursor::OPEN.into());
                submit.push(run);
            }
            cursor.after_ms = due_ms;
        }
        if cursor == stored {
            return Ok(None);
        }
        commit.changes.push(set_cursor(name, cursor));
        let end = None;
        Ok(Some(Planned {
            body: Body::CommitJobs(CommitJobs {
                commit,
                submit,
                end,
            }),
            dropped: Vec::from_iter(dropped.map(|it| (name.to_owned(), it))),
        }))
    }

    fn run(&self, name: &str, schedule: &Schedule, due_ms: u64) -> Result<SubmitJob, RowsError> {
        let due = Timestamp::from_millisecond(due_ms.cast_signed()).unwrap_or_default();
        let name = format!("{name}-{}", due.strftime("%Y%m%dT%H%M"));
        let key = run_key(self.session, &name);
        let is_serial = (self.is_serial)(&schedule.tool);
        let marks = [
            is_serial.is_none().then_some(SERIAL_GUESS),
            (self.has_earlier_workers)(&schedule.tool).then_some(EARLIER_WORKERS),
        ];
        let marks = marks.into_iter().flatten();
        Ok(SubmitJob {
            // A client's job with this name must not stand in for the run.
            replace: match self.rows.job(&self.session.id, &name)? {
                Some(job) if job.key != key => Replace::Always,
                _ => Replace::Never,
            },
            name,
            tool: schedule.tool.clone(),
            pool: self.pool.name.clone(),
            digest: blake3::hash(key.as_bytes()).as_bytes().to_vec(),
            key,
            serial: is_serial != Some(false),
            metadata: marks.map(|key| (key.to_owned(), String::new())).collect(),
            start_ms: due_ms,
            ..SubmitJob::default()
        })
    }

    /// An empty commit that fails if the session has been recreated.
    fn begin(&self) -> Commit {
        Commit {
            session_id: self.session.id.clone(),
            state: Some(self.session.into()),
            ..Commit::default()
        }
    }

    /// Returns a variable's value and version, and makes the commit depend on it. A missing one has version 0.
    fn read(&self, commit: &mut Commit, name: &str) -> Result<(Option<Value>, u64), RowsError> {
        let row = self.rows.variable_named(&self.session.id, name)?;
        let version = row.as_ref().map_or(0, |row| row.version);
        commit.seen.push(SeenVariable {
            name: name.to_owned(),
            id: row.as_ref().map(|row| row.id.clone()).unwrap_or_default(),
            version,
        });
        Ok((row.map(|row| row.value.clone()), version))
    }
}

pub(crate) fn parse<T: DeserializeOwned>(value: Option<Value>) -> Option<T> {
    match value? {
        Value::Map(text) | Value::List(text) => serde_json::from_str(&text).ok(),
        _ => None,
    }
}

fn set_cursor(schedule: &str, mut cursor: Cursor) -> VariableChange {
    cursor.version += 1;
    let next_ms = cron::next_run_ms(&cursor.cron, cursor.after_ms).unwrap_or(u64::MAX);
    cursor.next_ms = cursor.owed_ms.unwrap_or(next_ms);
    set(
        session::cursor_variable(schedule),
        Value::Map(json!(cursor).to_string()),
    )
}

fn set(name: String, value: Value) -> VariableChange {
    VariableChange {
        name,
        action: ChangeAction::Set {
            value: Ok(value),
            type_name: ANY.into(),
        },
        rules_position: 0,
        written_at: String::new(),
    }
}
