use serde::{Deserialize, Serialize};

use super::checks::{check_access, find_variable, live_session};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rejection, Rows, stored};

/// Unlock a variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOptimization {
    /// The variable's session.
    pub session_id: String,
    /// Id or name of the variable.
    pub identifier: String,
    /// Id of the optimization; if empty, the request must come from its owner.
    pub optimization_id: String,
    /// Unlock it even if another client owns the lock.
    pub force: bool,
}

impl CommandBody for StopOptimization {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        live_session(rows, context, &self.session_id)?;
        let variable = find_variable(rows, &self.session_id, &self.identifier)?;
        check_access(context, &variable)?;
        // Position of the event that set the current value.
        let position = variable.chain.first().copied().unwrap_or(0);
        let answer = |existed| Answer::OptimizationStopped { existed, position };
        let Some(lock) = variable.lock_at(context.time_ms) else {
            return Ok(Decision::unchanged(answer(false)));
        };
        let is_owner = if self.optimization_id.is_empty() {
            lock.is_owned_by(context.origin)
        } else {
            lock.optimization_id == self.optimization_id
        };
        if !is_owner && !self.force {
            return Err(Rejection::refused(format!(
                "variable_locked_for_optimization: {} is locked by optimizer {}, and the request does not come from its owner; hint: send its optimization id, or use force",
                variable.name, lock.optimizer_id
            ))
            .into());
        }
        Ok(Decision {
            answer: answer(true),
            events: vec![Payload::OptimizationStopped(stored::OptimizationStopped {
                id: variable.id.clone(),
                name: variable.name.clone(),
                optimization_id: lock.optimization_id.clone(),
                forced: !is_owner,
            })],
        })
    }
}
