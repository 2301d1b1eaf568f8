use serde::{Deserialize, Serialize};

use super::checks::{check_id, live_session};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, stored};

/// End the binding of a session to this worker. Any worker of the pool can run its calls again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnbindWorker {
    /// The session.
    pub session_id: String,
    /// The pool: 1 to 256 bytes.
    pub pool: String,
    /// The worker: 1 to 256 bytes.
    pub worker: String,
}

impl CommandBody for UnbindWorker {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let session = live_session(rows, context, &self.session_id)?;
        check_id("pool", &self.pool)?;
        check_id("worker", &self.worker)?;
        match session.bindings.get(&self.pool) {
            Some(binding) if binding.worker == self.worker => Ok(Decision {
                answer: Answer::Done { existed: true },
                events: vec![Payload::WorkerUnbound(stored::WorkerUnbound {
                    pool: self.pool.clone(),
                    worker: binding.worker.clone(),
                    node: binding.node,
                })],
            }),
            _ => Ok(Decision::unchanged(Answer::Done { existed: false })),
        }
    }
}
