//! Atomic jobs wait in the line of a busy session, like calls. They are never links of a chain.

use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::Commit;
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::ExecuteToolResponse;
use tokio::time::Instant;

use super::pace::Report;
use super::queue::{Place, SLOW};
use super::{SessionQueues, add_names};

/// The turn of one run of a job, from its start to its commit.
pub(crate) struct JobTurn {
    place: Place,
    report: Report,
}

impl SessionQueues {
    /// Waits in the line of a job's session. `None` if the line has ended.
    pub(crate) async fn turn_of_job(self: &Arc<Self>, call: &ToolCall) -> Option<JobTurn> {
        let place = self.join_line(call, Instant::now())?.place(call).await?;
        let report = Report::default();
        Some(JobTurn { place, report })
    }
}

impl JobTurn {
    /// Whether a tool is quick enough for a line.
    pub(crate) fn is_quick_enough(response: &ExecuteToolResponse) -> bool {
        Duration::from_micros(response.execution_time_us) <= SLOW
    }

    /// Rows at this log index have the commits of earlier turns. 0 if it is unknown.
    pub(crate) fn index(&self) -> u64 {
        self.place.index
    }

    pub(crate) fn record_commit(&mut self, commit: &Commit) {
        add_names(&mut self.report, commit);
    }

    pub(crate) fn record_index(&mut self, index: u64) {
        self.report.index = index;
    }

    pub(crate) fn leave(mut self, has_conflict: bool) {
        self.report.has_failed = has_conflict;
        self.place.leave(self.report);
    }
}
