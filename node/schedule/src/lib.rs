//! Cron expressions, and the schedules that a pool declares in its settings. This crate has no I/O, clock or randomness.
//!
//! | Module | Purpose |
//! |---|---|
//! | `cron` | Computes run times, also for cron jobs |
//! | `declaration` | Reads and validates the setting |
//! | `session` | Defines what the session `schedules:POOL` stores |
//! | `plan` | Decides which commands the leader proposes |
//! | `overdue` | Measures how late each schedule is |

pub mod cron;
mod declaration;
mod overdue;
mod plan;
pub mod session;
#[cfg(test)]
mod tests;

pub use self::declaration::{DEV_LABEL, Declaration, Schedule, Schedules, problems};
pub use self::overdue::{Overdue, overdue};
pub use self::plan::{Planned, Tick, current_tool, is_run, is_scheduled, plan};
