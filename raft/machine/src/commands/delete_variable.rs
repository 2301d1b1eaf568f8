use serde::{Deserialize, Serialize};

use super::checks::{Work, check_write, find_variable, live_session};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rejection, Rows, RowsExt, VariableRow, stored};

/// Delete a variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteVariable {
    /// The variable's session.
    pub session_id: String,
    /// Id or name of the variable.
    pub identifier: String,
}

impl CommandBody for DeleteVariable {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        live_session(rows, context, &self.session_id)?;
        let variable = find_variable(rows, &self.session_id, &self.identifier)?;
        let mut work = Work::new(context.limits);
        let event = deletion(rows, context, &self.session_id, &variable, &mut work)?;
        Ok(Decision {
            answer: Answer::VariableDeleted,
            events: vec![Payload::VariableDeleted(event)],
        })
    }
}

/// Delete a variable that no other one requires.
pub(super) fn deletion(
    rows: &dyn Rows,
    context: Context<'_>,
    session_id: &str,
    variable: &VariableRow,
    work: &mut Work,
) -> Result<stored::VariableDeleted, DecideError> {
    check_write(context, variable)?;
    let required = variable
        .dependents
        .iter()
        .find(|(_, kind)| *kind == "requires");
    if let Some((dependent, _)) = required {
        return Err(Rejection::refused(format!(
            "variable {dependent} requires variable {}; hint: delete {dependent} or remove the dependency first",
            variable.name
        ))
        .into());
    }
    for name in variable.depends_on.keys().chain(variable.dependents.keys()) {
        if let Some(row) = rows.variable_named(session_id, name)? {
            work.change(row.value.size_bytes() + row.documents_bytes())?;
        }
    }
    Ok(stored::VariableDeleted {
        id: variable.id.clone(),
        name: variable.name.clone(),
        version: variable.version,
        r#type: variable.type_name.clone(),
        access_json: variable.access_json.clone(),
    })
}
