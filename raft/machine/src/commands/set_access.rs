use serde::{Deserialize, Serialize};

use super::checks::{check_access, find_variable, live_session};
use super::{CommandBody, Context, DecideError, Decision, row_size};
use crate::{Answer, Payload, Rows, access, stored};

/// Change the access rules of a variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAccess {
    /// The variable's session.
    pub session_id: String,
    /// Id or name of the variable.
    pub identifier: String,
    /// The new rules, see [`crate::access`]; empty removes them.
    pub access_json: String,
}

impl CommandBody for SetAccess {
    const HAS_VALUES: bool = false;

    fn size_bytes(&self) -> usize {
        self.access_json.len()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        live_session(rows, context, &self.session_id)?;
        access::check_document(&self.access_json)?;
        let variable = find_variable(rows, &self.session_id, &self.identifier)?;
        if !context.version.frees_orphaned_variables()
            || !access::names_nobody(&variable.access_json)
        {
            check_access(context, &variable)?;
        }
        row_size::check(context, &variable.name, || {
            row_size::of_variable(&variable) + row_size::of_text(&self.access_json)
                - row_size::of_text(&variable.access_json)
        })?;
        let answer = Answer::Done {
            existed: !variable.access_json.is_empty(),
        };
        if variable.access_json == self.access_json {
            return Ok(Decision::unchanged(answer));
        }
        Ok(Decision {
            answer,
            events: vec![Payload::VariableAccessSet(stored::VariableAccessSet {
                id: variable.id.clone(),
                name: variable.name.clone(),
                access_json: self.access_json.clone(),
            })],
        })
    }
}
