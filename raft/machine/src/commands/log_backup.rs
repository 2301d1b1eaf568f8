use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rejection, Rows, stored};

/// Record that somebody has copied the events up to a position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogBackup {
    /// Position of the last copied event.
    pub position: u64,
}

impl CommandBody for LogBackup {
    const HAS_VALUES: bool = false;
    // This is when a backup matters most.
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, _: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let (position, last) = (self.position, context.position - 1);
        if !(1..=last).contains(&position) {
            return Err(Rejection::invalid(format!(
                "a backup cannot end with event {position}, the log has {last} events; hint: use a position that exists"
            ))
            .into());
        }
        Ok(Decision {
            answer: Answer::Done { existed: true },
            events: vec![Payload::BackupMade(stored::BackupMade { position })],
        })
    }
}
