use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::checks::{
    check_added_metadata, check_metadata, check_rules, check_value_size, check_version,
    check_write, find_variable, live_session, metadata_bytes, value_bytes,
};
use super::seal::Seal;
use super::{CommandBody, Context, DecideError, Decision, row_size};
use crate::{Answer, Payload, Rejection, Rows, Value, stored};

/// Restore the value of an earlier version, as a new version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RollbackVariable {
    /// The variable's session.
    pub session_id: String,
    /// Id of the variable, not its name: versions belong to an id.
    pub id: String,
    /// The version whose value is restored.
    pub target_version: u64,
    /// The value of that version, read from the log by the node that received the request.
    pub value: Value,
    /// See [`SetVariable::rules_position`].
    pub rules_position: u64,
    /// Expected version; 0 accepts any.
    pub expected_version: u64,
    /// Metadata to add to the variable.
    pub metadata: BTreeMap<String, String>,
}

impl CommandBody for RollbackVariable {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        value_bytes(&self.value) + metadata_bytes(&self.metadata)
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let session = live_session(rows, context, &self.session_id)?;
        Seal::of_session(rows, &session)?.check(&self.value)?;
        check_metadata(&self.metadata, context.limits)?;
        let variable = find_variable(rows, &self.session_id, &self.id)?;
        // The value belongs to this id. The lookup may have found a different variable whose name equals the id.
        if variable.id != self.id {
            return Err(Rejection::no_variable(&self.id).into());
        }
        check_write(context, &variable)?;
        check_version(&variable, self.expected_version)?;
        if self.target_version == 0 || self.target_version > variable.version {
            return Err(Rejection::invalid(format!(
                "variable {} has versions 1 to {}, not {}; hint: look at its history",
                variable.name, variable.version, self.target_version
            ))
            .into());
        }
        check_rules(&variable, self.rules_position)?;
        check_value_size(&variable.name, self.value.size_bytes(), context.limits)?;
        check_added_metadata(context, &variable.metadata, &self.metadata)?;
        row_size::check(context, &variable.name, || {
            row_size::after_set(&variable, self.value.size_bytes(), &self.metadata)
        })?;
        let version = variable.version + 1;
        Ok(Decision {
            answer: Answer::VariableRolledBack {
                version,
                position: context.position,
            },
            events: vec![Payload::VariableRolledBack(stored::VariableRolledBack {
                value: Some(self.value.clone()),
                metadata: self.metadata.clone(),
                version,
                target_version: self.target_version,
                past: variable.past_of_next(),
                r#type: variable.type_name.clone(),
                access_json: variable.access_json.clone(),
                id: variable.id.clone(),
                name: variable.name.clone(),
            })],
        })
    }
}
