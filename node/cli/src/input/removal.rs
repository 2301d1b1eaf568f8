//! The options with which a restore removes old history.

use clap::builder::NonEmptyStringValueParser;
use snakepit_report::times::cut;
use snakepit_storage::removal::Scope;

use super::{Time, time_ms};

#[derive(Debug, clap::Args)]
#[group(id = "removal", multiple = false)]
pub(crate) struct RemovalArgs {
    /// Remove the events of sessions, calls, global programs, and jobs without a session that ended before this time: a
    /// date such as 2026-11-26, or a time ago such as 90d, 12mo or 1y. It must be at least ten minutes ago. Earlier
    /// checkpoints don't match the new log
    #[arg(long, value_parser = cut, value_name = "TIME")]
    remove_before: Option<Time>,
    /// Remove the events and call records of this session, which must have ended at least ten minutes ago; may be repeated
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    remove_session: Vec<String>,
}

impl RemovalArgs {
    /// `None` for an ordinary restore.
    pub fn scope(self) -> Option<Scope> {
        if !self.remove_session.is_empty() {
            return Some(Scope::of_sessions(
                self.remove_session.into_iter().collect(),
            ));
        }
        self.remove_before.map(|before| Scope {
            before_ms: time_ms(before),
            ..Scope::default()
        })
    }
}
