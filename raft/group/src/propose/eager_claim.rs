//! Lets the job runner add its claim to the log entry of a submit. `jobs::eager` decides when it does.

use snakepit_machine::Command;
use tokio::sync::oneshot;

use super::queue::{BatchResult, Stage};

/// Returns a claim for the job that a command submits, if this node can start that job right away.
pub(crate) type Claimant = Box<dyn Fn(&Command) -> Option<(Command, ClaimReply)> + Send + Sync>;

/// Sends the log index of an accepted claim, or `None` if it will never take effect. Dropping it leaves the claim in doubt.
pub(crate) struct ClaimReply(pub(crate) oneshot::Sender<Option<u64>>);

impl ClaimReply {
    /// Report the outcome of the claim, which is the last command of its batch, and remove it from the result.
    pub(crate) fn send(self, result: &mut BatchResult, stage: Option<&Stage>) {
        let index = match result {
            Ok((index, outcomes)) => outcomes.pop().and_then(Result::ok).map(|_| *index),
            Err(error) if error.maybe_done() => return,
            Err(_) => None,
        };
        // After a retry, the first copy may still reach the log.
        if index.is_some() || !stage.is_some_and(Stage::is_in_doubt) {
            let _ = self.0.send(index);
        }
    }
}
