//! The state of declared schedules. It takes one read for each pool that has any.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use serde_json::Value as Json;
use snakepit_proto::cluster::Pool;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_schedule::session::{self, Cursor, Dropped};
use snakepit_schedule::{Declaration, Schedule};

use crate::client::Client;
use crate::error::{ClientError, Result};
use crate::job::JobId;

snakepit_machine::text_enum! {
    /// Whether a declared schedule runs.
    pub enum ScheduleState as name {
        /// It waits for its next time.
        Active = "active",
        /// Its times are skipped.
        Paused = "paused",
        /// A time has passed, but its last run is still open.
        Delayed = "delayed",
        /// The leader has yet to start it, or to submit a run that is due.
        Pending = "pending",
        /// It never fires, because `snakepit dev` runs its pool.
        Dev = "dev",
        /// The caller may not read its session, or the cluster has no quorum.
        Unknown = "unknown",
    }
}

/// A schedule in a pool's settings, and how far it has come.
#[derive(Clone, Debug)]
pub struct DeclaredSchedule {
    /// Its pool.
    pub pool: String,
    /// Its name.
    pub name: String,
    /// Its tool and expression.
    pub schedule: Schedule,
    /// Whether it runs.
    pub state: ScheduleState,
    /// Its next due time, which has passed if the run is late. `None` if it won't run.
    pub next_run_ms: Option<u64>,
    /// Its last run.
    pub last_job: Option<JobId>,
    /// `open`, or the state in which that run has ended; empty without a run.
    pub last_state: String,
    /// Whether the pool's workers are known to lack its tool.
    pub lacks_tool: bool,
    /// The times that are due, but have no run yet.
    pub waiting: Option<Dropped>,
    /// The due times that it has dropped recently.
    pub dropped: Option<Dropped>,
    /// Why it is paused, if its variable has another value than `true`.
    pub pause_note: Option<String>,
}

impl DeclaredSchedule {
    /// The command that pauses it, or resumes it if it is paused.
    pub fn pause_command(&self) -> String {
        let (session, variable) = (session::id(&self.pool), session::pause_variable(&self.name));
        let value = self.state != ScheduleState::Paused;
        format!("snakepit var set {variable} {value} --session {session}")
    }

    /// What a user must do before [`Self::run_command`].
    pub const BEFORE_RUN: &str = "first let open runs end and delete any variable that it waits for, or it can consume another run's signal";

    /// The command that runs its tool now.
    pub fn run_command(&self) -> String {
        let (tool, pool) = (&self.schedule.tool, &self.pool);
        format!(
            "snakepit job submit {tool} --pool {pool} --session {}",
            session::id(pool)
        )
    }
}

fn pauses(value: &Json) -> bool {
    *value != false && !value.as_str().is_some_and(session::means_false)
}

/// Explains a variable that pauses a schedule without being `true`, as `0` and `"off"` do.
pub fn explain_pause(session_id: &str, variable: &str, value: &Json) -> Option<String> {
    let is_pause = session_id.starts_with(&session::id(""))
        && variable.ends_with(&session::pause_variable(""));
    let is_true = *value == true
        || value
            .as_str()
            .is_some_and(|it| it.eq_ignore_ascii_case("true"));
    (is_pause && pauses(value) && !is_true).then(|| {
        format!("{variable} is {value}, and any value but false pauses a schedule; to resume it, run `snakepit var rm {variable} --session {session_id}`")
    })
}

impl Client {
    /// The schedules of all pools, by pool and name.
    pub async fn declared_schedules(&self) -> Result<Vec<DeclaredSchedule>> {
        let pools = self.list_pools().await?.value;
        let schedules = try_join_all(pools.iter().map(|pool| self.schedules_of(pool))).await?;
        Ok(schedules.concat())
    }

    /// The schedules of one pool, by name.
    pub async fn schedules_of(&self, pool: &Pool) -> Result<Vec<DeclaredSchedule>> {
        let declaration = Declaration::read(&pool.definition_json);
        if declaration.schedules.is_empty() {
            return Ok(Vec::new());
        }
        let (session_id, is_dev) = (session::id(&pool.name), declaration.is_dev());
        let variables_of = |name: &String| {
            [
                session::cursor_variable(name),
                session::pause_variable(name),
            ]
        };
        let names = Vec::from_iter(declaration.schedules.keys().flat_map(variables_of));
        let names = Vec::from_iter(names.iter().map(String::as_str));
        let variables = match self.get_variables(&session_id, &names).await {
            Ok(variables) => Some(variables.value),
            Err(ClientError::NotFound(_)) => Some(BTreeMap::new()),
            Err(ClientError::Denied(_) | ClientError::Unavailable(_)) => None,
            Err(error) => return Err(error),
        };
        let value = |name: String| Some(variables.as_ref()?.get(&name)?.value.clone());
        let now_ms = self.read_clock().await? / 1_000 * 1_000;
        let describe = |(name, schedule): (String, Schedule)| {
            let cursor = value(session::cursor_variable(&name)).unwrap_or_default();
            let cursor: Cursor = serde_json::from_value(cursor).unwrap_or_default();
            let pause = value(session::pause_variable(&name));
            let is_paused = pause.as_ref().is_some_and(pauses);
            let has_started = cursor.cron == schedule.expression();
            let after_ms = if has_started { cursor.after_ms } else { now_ms };
            let next_run_ms = cursor.owed_ms.or(schedule.next_run_ms(after_ms));
            let is_due = next_run_ms.is_some_and(|due_ms| due_ms <= now_ms);
            let state = match &variables {
                _ if is_dev => ScheduleState::Dev,
                None => ScheduleState::Unknown,
                _ if is_paused => ScheduleState::Paused,
                _ if is_due && cursor.last_state == Cursor::OPEN => ScheduleState::Delayed,
                _ if is_due || !has_started => ScheduleState::Pending,
                _ => ScheduleState::Active,
            };
            DeclaredSchedule {
                pool: pool.name.clone(),
                pause_note: pause.and_then(|it| {
                    explain_pause(&session_id, &session::pause_variable(&name), &it)
                }),
                name,
                state,
                next_run_ms: next_run_ms.filter(|_| !is_dev && !is_paused),
                waiting: cursor
                    .waiting(now_ms, now_ms)
                    .filter(|_| !is_dev && !is_paused),
                last_job: (!cursor.last_job.is_empty())
                    .then(|| JobId::new(&cursor.last_job, &session_id)),
                last_state: cursor.last_state,
                dropped: cursor.dropped,
                lacks_tool: !pool.tools.is_empty()
                    && !pool
                        .tools
                        .iter()
                        .any(|it| *it == schedule.tool || it == ANY_TOOL),
                schedule,
            }
        };
        Ok(declaration.schedules.into_iter().map(describe).collect())
    }
}
