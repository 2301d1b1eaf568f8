use serde::{Deserialize, Serialize};

use super::checks::{check_access, find_variable, live_session};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, stored};

/// Remove a dependency between two variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveDependency {
    /// The session of both variables.
    pub session_id: String,
    /// Id or name of the dependent variable.
    pub from: String,
    /// Id or name of the variable that it depends on.
    pub to: String,
}

impl CommandBody for RemoveDependency {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        live_session(rows, context, &self.session_id)?;
        let from = find_variable(rows, &self.session_id, &self.from)?;
        let to = find_variable(rows, &self.session_id, &self.to)?;
        check_access(context, &from)?;
        if !from.depends_on.contains_key(&to.name) {
            return Ok(Decision::unchanged(Answer::Done { existed: false }));
        }
        Ok(Decision {
            answer: Answer::Done { existed: true },
            events: vec![Payload::DependencyRemoved(stored::DependencyRemoved {
                from: from.name.clone(),
                to: to.name.clone(),
            })],
        })
    }
}
