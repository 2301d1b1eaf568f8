use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, stored};

/// Record that somebody has restarted, drained or killed workers of the node that proposes this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogWorkerControl {
    /// `restart`, `drain` or `kill`.
    pub action: String,
    /// Ids of the workers.
    pub workers: Vec<String>,
}

impl CommandBody for LogWorkerControl {
    const HAS_VALUES: bool = false;

    fn size_bytes(&self) -> usize {
        self.action.len() + self.workers.iter().map(String::len).sum::<usize>()
    }

    fn decide(&self, _: &dyn Rows, _: Context<'_>) -> Result<Decision, DecideError> {
        let Self { action, workers } = self.clone();
        Ok(Decision {
            answer: Answer::Done { existed: true },
            events: vec![Payload::WorkersControlled(stored::WorkersControlled {
                action,
                workers,
            })],
        })
    }
}
