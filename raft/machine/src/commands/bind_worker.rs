use serde::{Deserialize, Serialize};

use super::checks::{check_id, live_session};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, BINDINGS_PER_SESSION_MAX, Payload, Reason, Rejection, Rows, stored};

/// Send a session's calls in a pool to one worker, unless the session is already bound to another worker there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindWorker {
    /// The session.
    pub session_id: String,
    /// The pool: 1 to 256 bytes.
    pub pool: String,
    /// The worker's node.
    pub node: u64,
    /// The worker: 1 to 256 bytes.
    pub worker: String,
    /// The failed worker that this one replaces; empty if none.
    pub replaces: String,
}

impl CommandBody for BindWorker {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let session = live_session(rows, context, &self.session_id)?;
        check_id("pool", &self.pool)?;
        check_id("worker", &self.worker)?;
        let binding = session.bindings.get(&self.pool);
        if let Some(binding) = binding {
            let is_same = binding.node == self.node && binding.worker == self.worker;
            if is_same || binding.worker != self.replaces {
                return Ok(Decision::unchanged(Answer::WorkerBound {
                    node: binding.node,
                    worker: binding.worker.clone(),
                    bound: is_same,
                }));
            }
        }
        if binding.is_none() && session.bindings.len() >= BINDINGS_PER_SESSION_MAX {
            return Err(Rejection::exhausted(format!(
                "session {} is bound to workers of {} pools, the limit is {BINDINGS_PER_SESSION_MAX}; hint: use fewer pools in a session",
                session.id,
                session.bindings.len()
            ))
            .because(Reason::Full)
            .into());
        }
        Ok(Decision {
            answer: Answer::WorkerBound {
                node: self.node,
                worker: self.worker.clone(),
                bound: true,
            },
            events: vec![Payload::WorkerBound(stored::WorkerBound {
                pool: self.pool.clone(),
                node: self.node,
                worker: self.worker.clone(),
            })],
        })
    }
}
