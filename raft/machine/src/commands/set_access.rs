use serde::{Deserialize, Serialize};

use super::checks::{check_access, find_variable, live_session};
use super::{CommandBody, Context, DecideError, Decision, row_size};
use crate::access::{self, Action, Actor};
use crate::{Answer, Payload, Rejection, Rows, VariableRow, stored};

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

/// Check that the caller may read a variable whose rules it changes. New rules would otherwise reveal its values.
pub(super) fn check_may_change_rules(
    context: Context<'_>,
    variable: &VariableRow,
) -> Result<(), Rejection> {
    if !context.version.guards_access_rules() {
        return Ok(());
    }
    let actor = Actor {
        principal: &context.origin.principal.name,
        tool: &context.origin.tool,
    };
    access::check(&variable.access_json, &variable.name, Action::Read, actor).map_err(|denial| {
        let message = format!(
            "changing the access rules of variable {} needs the right to read it; hint: ask a reader to change them, or delete the variable and register it again",
            variable.name
        );
        Rejection::new(denial.kind, message)
    })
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
        check_may_change_rules(context, &variable)?;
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
