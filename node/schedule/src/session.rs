//! The session `schedules:POOL`, which stores the runs of a pool's schedules and how far each schedule has come.
//!
//! Clients can write its variables, so they only affect when a schedule runs, never what it runs. These names and formats
//! are stored, and must stay readable.

use std::fmt;

use serde::{Deserialize, Serialize};
use snakepit_machine::{
    Body, CreateSession, Principal, SCHEDULES_PREFIX, SessionConfig, SessionRow, Value,
};

use crate::cron;

/// The prefix of the principals of runs. User names have no colon, so no token can claim one.
pub const PRINCIPAL_PREFIX: &str = "schedule:";
/// The variable with the names that were declared when the leader last looked. A removed schedule keeps its cursor, so
/// that its last run is still known after a rollback.
pub(crate) const DECLARED_VARIABLE: &str = "schedules.declared";
/// The metadata key of the random seed from which the idempotency keys of runs derive.
pub(crate) const SEED_KEY: &str = "snakepit.seed";
/// Identifies the session. Clients can only set the cache TTL in whole seconds.
const CONFIG: SessionConfig = SessionConfig {
    enable_caching: false,
    cache_ttl_ms: 1,
    enable_telemetry: false,
};

/// How far a schedule has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The schedule's [expression](crate::Schedule::expression).
    pub cron: String,
    /// Only later due times can still run.
    pub after_ms: u64,
    /// `owed_ms`, or else the first of those times. Storing it saves parsing the expression and its time zone at every tick.
    pub next_ms: u64,
    /// A time of an earlier expression that was due when the schedule changed. It runs first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owed_ms: Option<u64>,
    /// The name of the last run; empty if there was none.
    pub last_job: String,
    /// [`Self::OPEN`], or the state in which that run has ended. It outlasts the job's retention.
    pub last_state: String,
    /// The version of the variable that the leader wrote. It differs after an edit or a rollback of the session.
    pub version: u64,
    /// The due times that it has dropped most recently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped: Option<Dropped>,
}

/// Successive due times that will never run, although their schedule wasn't paused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dropped {
    /// The expression that they belong to.
    pub cron: String,
    /// The first of them.
    pub first_ms: u64,
    /// The last of them.
    pub last_ms: u64,
    /// When they were dropped.
    pub at_ms: u64,
}

impl Dropped {
    /// The due times of an expression after `after_ms` and up to `until_ms`, if it has any.
    pub fn between(expression: &str, after_ms: u64, until_ms: u64, at_ms: u64) -> Option<Self> {
        Some(Self {
            last_ms: cron::last_run_ms(expression, after_ms, until_ms)?,
            first_ms: cron::next_run_ms(expression, after_ms).ok()?,
            cron: expression.to_owned(),
            at_ms,
        })
    }
}

impl fmt::Display for Dropped {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, last] =
            [self.first_ms, self.last_ms].map(|ms| cron::local_time(&self.cron, ms));
        match self.first_ms == self.last_ms {
            true => write!(out, "the run that was due on {first}"),
            false => write!(out, "the runs that were due from {first} to {last}"),
        }
    }
}

impl Cursor {
    /// The state of a run that hasn't ended.
    pub const OPEN: &str = "open";

    /// The times up to `until_ms` that have no run yet, including the one that an earlier expression has left.
    pub fn waiting(&self, until_ms: u64, at_ms: u64) -> Option<Dropped> {
        let own = Dropped::between(&self.cron, self.after_ms, until_ms, at_ms);
        let Some(owed_ms) = self.owed_ms else {
            return own;
        };
        Some(Dropped {
            cron: self.cron.clone(),
            first_ms: owed_ms,
            last_ms: own.map_or(owed_ms, |own| own.last_ms),
            at_ms,
        })
    }
}

/// The id of a pool's session.
pub fn id(pool: &str) -> String {
    format!("{SCHEDULES_PREFIX}{pool}")
}

/// The variable with a schedule's [`Cursor`].
pub fn cursor_variable(schedule: &str) -> String {
    format!("{schedule}.cursor")
}

/// The variable that pauses a schedule, unless it is missing or `false`. Nodes never write it.
pub fn pause_variable(schedule: &str) -> String {
    format!("{schedule}.paused")
}

/// Whether a text in a pause variable counts as `false`. Once the variable holds a string, `var set` stores only strings.
pub fn means_false(text: &str) -> bool {
    text.eq_ignore_ascii_case("false")
}

/// Whether the value of a pause variable pauses its schedule.
pub(crate) fn pauses(value: &Value) -> bool {
    match value {
        Value::String(text) => !means_false(text),
        value => *value != Value::Boolean(false),
    }
}

/// The principal that submits a pool's runs.
pub fn principal(pool: &str) -> Principal {
    Principal {
        name: format!("{PRINCIPAL_PREFIX}{pool}"),
        verified: true,
    }
}

/// The command that creates a pool's session, unless a session has its id.
pub fn create(pool: &str, seed: &str, ttl_ms: u64) -> Body {
    Body::CreateSession(CreateSession {
        session_id: id(pool),
        metadata: [(SEED_KEY.to_owned(), seed.to_owned())].into(),
        ttl_ms,
        config: CONFIG,
        subject: String::new(),
    })
}

/// Whether a client has created this session, so that schedules must leave it alone.
pub fn is_ordinary(session: &SessionRow) -> bool {
    session.config != CONFIG
}
