use serde::{Deserialize, Serialize};

use super::{check_version, short_reason};
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, JobRows as _, NODES_MAX, Payload, Reason, Rejection, Rows, stored};

/// Let one node or all nodes start no more jobs, or start them again. Running attempts go on, and jobs still become ready.
///
/// The answer is [`Answer::Done`], which says whether anything has changed. The rejections are:
///
/// - `Refused`: one node shall resume while all are paused.
/// - `Exhausted`: [`NODES_MAX`] nodes are paused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseJobs {
    /// The node, which need not be a member; 0: all nodes. To resume all of them also ends the pauses of single nodes.
    pub node: u64,
    /// True to pause, false to resume.
    pub paused: bool,
    /// Why, for people; may be empty.
    pub reason: String,
}

impl CommandBody for PauseJobs {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn size_bytes(&self) -> usize {
        self.reason.len()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_version(context)?;
        let pauses = rows.pauses()?;
        let changes = match (self.node, self.paused) {
            (0, true) => !pauses.all,
            (0, false) => pauses.all || !pauses.nodes.is_empty(),
            (node, false) if pauses.all => {
                return Err(Rejection::refused(format!(
                    "jobs are paused on all nodes, so node {node} cannot resume alone; hint: run `snakepit job resume` without a node"
                ))
                .into());
            }
            (node, paused) => pauses.nodes.contains(&node) != paused,
        };
        if !changes {
            return Ok(Decision::unchanged(Answer::Done { existed: false }));
        }
        if self.paused && self.node != 0 && pauses.nodes.len() >= NODES_MAX {
            return Err(Rejection::exhausted(format!(
                "jobs are paused on {NODES_MAX} nodes, which is the limit; hint: resume nodes that were removed"
            ))
            .because(Reason::Full)
            .into());
        }
        Ok(Decision {
            answer: Answer::Done { existed: true },
            events: vec![Payload::JobsPaused(stored::JobsPaused {
                node: self.node,
                paused: self.paused,
                reason: short_reason(&self.reason),
            })],
        })
    }
}
