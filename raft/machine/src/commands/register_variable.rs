use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::checks::{
    check_constraints_size, check_id, check_metadata, check_value_size, check_write, live_session,
    metadata_bytes, value_bytes,
};
use super::seal::Seal;
use super::{CommandBody, Context, DecideError, Decision, row_size};
use crate::{
    Answer, Limits, Payload, Reason, Rejection, Rows, RowsExt, SessionRow, Value, VariableRow,
    access, stored, types,
};

/// Register a variable. If it exists with the same type, it keeps its id and gets a new version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RegisterVariable {
    /// The variable's session.
    pub session_id: String,
    /// Its name: 1 to 256 bytes.
    pub name: String,
    /// Its type's name.
    pub type_name: String,
    /// Its value.
    pub value: Value,
    /// Its constraints: a JSON object, or empty.
    pub constraints_json: String,
    /// Client metadata.
    pub metadata: BTreeMap<String, String>,
    /// Access rules, see [`crate::access`]; empty keeps the current ones.
    pub access_json: String,
}

impl CommandBody for RegisterVariable {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        value_bytes(&self.value)
            + metadata_bytes(&self.metadata)
            + self.constraints_json.len()
            + self.access_json.len()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let event = self.event(rows, context)?;
        Ok(Decision {
            answer: Answer::VariableRegistered {
                id: event.id.clone(),
                version: event.version,
            },
            events: vec![Payload::VariableRegistered(event)],
        })
    }
}

impl RegisterVariable {
    /// Whether the existing variable has the same type, or the command frees it or fixes its type.
    fn may_replace(&self, context: Context<'_>, variable: &VariableRow) -> bool {
        let (from, to) = (variable.type_name.as_str(), self.type_name.as_str());
        from == to || (context.version.has_any_type() && [from, to].contains(&types::ANY))
    }

    /// The event of the accepted command.
    pub(super) fn event(
        &self,
        rows: &dyn Rows,
        context: Context<'_>,
    ) -> Result<stored::VariableRegistered, DecideError> {
        let limits = context.limits;
        let session = live_session(rows, context, &self.session_id)?;
        check_id("name", &self.name)?;
        check_metadata(&self.metadata, limits)?;
        check_constraints_size(&self.constraints_json, limits)?;
        access::check_document(&self.access_json)?;
        Seal::of_session(rows, &session)?.check(&self.value)?;
        check_value_size(&self.name, self.value.size_bytes(), limits)?;

        let mut links_bytes = 0;
        let (id, version, past, access_json) = match rows
            .variable_named(&self.session_id, &self.name)?
        {
            Some(variable) if !self.may_replace(context, &variable) => {
                return Err(Rejection::already_exists(format!(
                    "variable {} exists with type {}, not {}; hint: register it with type any first, or delete it",
                    self.name, variable.type_name, self.type_name
                ))
                .into());
            }
            Some(variable) => {
                check_write(context, &variable)?;
                links_bytes = row_size::of_links(&variable);
                let past = variable.past_of_next();
                let access_json = if self.access_json.is_empty() {
                    variable.access_json.clone()
                } else {
                    self.access_json.clone()
                };
                if access_json != variable.access_json {
                    super::set_access::check_may_change_rules(context, &variable)?;
                }
                (variable.id.clone(), variable.version + 1, past, access_json)
            }
            None => {
                check_new(&self.name, &session, limits)?;
                let id = new_id(&self.name, context);
                (id, 1, None, self.access_json.clone())
            }
        };
        row_size::check(context, &self.name, || {
            self.value.size_bytes()
                + row_size::of_text(&self.constraints_json)
                + row_size::of_text(&access_json)
                + row_size::of_map(&self.metadata)
                + links_bytes
        })?;
        Ok(stored::VariableRegistered {
            id,
            name: self.name.clone(),
            r#type: self.type_name.clone(),
            value: Some(self.value.clone()),
            constraints_json: self.constraints_json.clone(),
            metadata: self.metadata.clone(),
            version,
            access_json,
            past,
        })
    }
}

/// Check that a session may get a variable with this name.
pub(super) fn check_new(
    name: &str,
    session: &SessionRow,
    limits: &Limits,
) -> Result<(), Rejection> {
    check_id("name", name)?;
    if session.variables < limits.variables_per_session_max {
        return Ok(());
    }
    Err(Rejection::exhausted(format!(
        "session {} has {} variables, the limit variables_per_session_max is {}; hint: delete variables or raise the limit",
        session.id, session.variables, limits.variables_per_session_max
    ))
    .because(Reason::Full)
    .with_limit("variables_per_session_max"))
}

/// The id of a new variable. The position of its first event makes it unique.
pub(super) fn new_id(name: &str, context: Context<'_>) -> String {
    crate::variable_id(name, context.position)
}
