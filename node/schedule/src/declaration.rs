//! The pool setting `schedules`, which alone decides what runs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use snakepit_machine::ID_BYTES_MAX;

use crate::cron;

/// Marks the pool of `snakepit dev`, whose schedules never fire.
pub const DEV_LABEL: &str = "snakepit.dev";
/// Maximum number of schedules in a pool.
const SCHEDULES_MAX: usize = 100;
/// Leaves room for the due time in the name of a run.
const NAME_BYTES_MAX: usize = 64;
/// Expressions have no year, so any recent time shows whether they ever fire.
const REFERENCE_TIME_MS: u64 = 1_800_000_000_000;

/// A tool that runs as a new job at each time of a cron expression.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with `tool` and `cron`")]
pub struct Schedule {
    /// A tool of the pool that needs no arguments.
    pub tool: String,
    /// The expression, as the user wrote it.
    pub cron: String,
}

/// A pool's schedules, by name.
pub type Schedules = BTreeMap<String, Schedule>;

impl Schedule {
    /// The expression in standard syntax, with single spaces.
    pub fn expression(&self) -> String {
        cron::normalize_schedule(Vec::from_iter(self.cron.split_whitespace()).join(" "))
    }

    /// The first due time after `after_ms`.
    pub fn next_run_ms(&self, after_ms: u64) -> Option<u64> {
        cron::next_run_ms(&self.expression(), after_ms).ok()
    }
}

/// The parts of a pool's stored definition that concern schedules.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Declaration {
    /// The setting.
    pub schedules: Schedules,
    labels: BTreeMap<String, String>,
}

impl Declaration {
    /// Reads a definition. One that can't be read declares nothing.
    pub fn read(definition_json: &str) -> Self {
        serde_json::from_str(definition_json).unwrap_or_default()
    }

    /// Whether the schedules are only listed, because `snakepit dev` runs the pool.
    pub fn is_dev(&self) -> bool {
        self.labels.contains_key(DEV_LABEL)
    }
}

/// The problems of the setting that show without loading the tools.
pub fn problems(schedules: &Schedules) -> Vec<String> {
    if schedules.len() > SCHEDULES_MAX {
        return vec![format!(
            "schedules: there are {}, the limit is {SCHEDULES_MAX}; use cron jobs for schedules per customer",
            schedules.len()
        )];
    }
    let problem = |(name, schedule): (&String, &Schedule)| {
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if name.len() > NAME_BYTES_MAX
            || !name.starts_with(|first: char| first.is_ascii_alphanumeric())
            || !name.bytes().all(is_name_byte)
        {
            return Some(format!(
                "schedules: {name:?} is not a valid name; use 1 to {NAME_BYTES_MAX} letters, digits, `-` and `_`, starting with a letter or digit"
            ));
        }
        if !(1..=ID_BYTES_MAX).contains(&schedule.tool.len()) {
            return Some(format!(
                "schedules.{name}: tool must have 1 to {ID_BYTES_MAX} bytes; name a tool of the pool"
            ));
        }
        let problem = cron::first_run_ms(&schedule.expression(), REFERENCE_TIME_MS).err()?;
        Some(format!("schedules.{name}: {problem}"))
    };
    schedules.iter().filter_map(problem).collect()
}
