//! The options with which a restore removes old history.

use clap::builder::NonEmptyStringValueParser;
use snakepit_backup::restore::OldHistory;
use snakepit_report::times::cut;

use super::Time;

#[derive(Debug, clap::Args)]
#[group(id = "removal", multiple = false)]
pub(crate) struct RemovalArgs {
    /// Remove the events of sessions, calls, global programs, and jobs without a session that ended before this time: a
    /// date such as 2026-11-26, or a period before the end of the source, such as 90d, 12mo or 1y. It must be at least ten
    /// minutes ago. Earlier checkpoints don't match the new log
    #[arg(long, value_parser = cut, value_name = "TIME")]
    remove_before: Option<Time>,
    /// Remove the events and call records of this session, which must have ended at least ten minutes ago; may be repeated
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    remove_session: Vec<String>,
}

impl RemovalArgs {
    /// `None` for an ordinary restore.
    pub fn history(self) -> Option<OldHistory> {
        match self.remove_session.is_empty() {
            true => self.remove_before.map(OldHistory::Before),
            false => Some(OldHistory::Sessions(
                self.remove_session.into_iter().collect(),
            )),
        }
    }
}
