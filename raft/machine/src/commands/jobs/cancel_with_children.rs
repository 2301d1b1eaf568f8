use serde::{Deserialize, Serialize};

use super::{StopJobs, StopOutcome, StoppedJob};
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{JobRows as _, JobState, Rows, RowsError};

/// Maximum number of children in a [`CancelWithChildren`].
pub const CHILDREN_STOPPED_MAX: usize = 4_096;

/// Cancel workflows, and stop the children that they await in the same log entry, so that no crash comes in between.
///
/// The answer and the rejections are those of `cancel`. [`step`](crate::step) then decides a [`StopJobs`] for each child, because
/// a decision has the events of only one session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelWithChildren {
    /// Cancels the workflows.
    pub cancel: StopJobs,
    /// At most [`CHILDREN_STOPPED_MAX`] jobs of any sessions.
    pub children: Vec<AwaitedChild>,
}

/// A job that a cancel reaches, as with [`StopOutcome::Requested`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedChild {
    /// Its session.
    pub session_id: String,
    /// Its name, and the position of its submit.
    pub job: StoppedJob,
    /// The workflow above it, in the command's session. If that has ended in another way meanwhile, the child carries on.
    pub ancestor: StoppedJob,
}

impl CommandBody for CancelWithChildren {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;
    const SINCE: u32 = 18;

    fn size_bytes(&self) -> usize {
        let bytes =
            |it: &AwaitedChild| it.session_id.len() + it.job.name.len() + it.ancestor.name.len();
        self.cancel.size_bytes() + self.children.iter().map(bytes).sum::<usize>()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let count = self.children.len();
        super::append_journal::check_limit("children to stop", count, CHILDREN_STOPPED_MAX)?;
        for child in &self.children {
            super::check_name_length(&child.ancestor.name)?;
        }
        self.cancel.decide(rows, context)
    }
}

impl CancelWithChildren {
    /// The reason of a child that is cancelled in this way.
    pub const CHILD_REASON: &str = "a workflow that awaited it was cancelled";

    /// The commands for the children, given the rows after the cancel.
    pub(crate) fn stops(&self, rows: &dyn Rows) -> Result<Vec<StopJobs>, RowsError> {
        let mut stops = Vec::new();
        for child in &self.children {
            let ancestor = rows.job(&self.cancel.session_id, &child.ancestor.name)?;
            if ancestor.is_some_and(|job| {
                job.submitted == child.ancestor.submitted && job.state() == JobState::Cancelled
            }) {
                stops.push(StopJobs {
                    session_id: child.session_id.clone(),
                    jobs: vec![child.job.clone()],
                    outcome: StopOutcome::Requested,
                    reason: Self::CHILD_REASON.into(),
                    term: 0,
                });
            }
        }
        Ok(stops)
    }
}
