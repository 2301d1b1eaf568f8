use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checks::{
    Work, check_added_metadata, check_lock, check_metadata, check_rules, check_value_size,
    check_version, find_variable, live_session, metadata_bytes, value_bytes,
};
use super::seal::Seal;
use super::{CommandBody, Context, DecideError, Decision, row_size};
use crate::{
    Answer, Payload, Reason, Rejection, RejectionKind, Rows, Value, VariableRow, stored, types,
};

/// Set one or more variables of a session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SetVariables {
    /// The variables' session.
    pub session_id: String,
    /// Apply all updates or none. Otherwise the valid ones are applied.
    pub atomic: bool,
    /// The updates, decided in this order.
    pub updates: Vec<SetVariable>,
    /// Metadata to add to each variable.
    pub metadata: BTreeMap<String, String>,
}

/// One variable of [`SetVariables`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SetVariable {
    /// Id or name of the variable. An id takes precedence.
    pub identifier: String,
    /// Its new value, or the reason for refusing it; see [`crate::prepare`].
    pub value: Result<Value, Rejection>,
    /// [`VariableRow::rules_position`](crate::VariableRow) when the value was checked; 0 if the variable was missing.
    pub rules_position: u64,
    /// Expected version; 0 accepts any.
    pub expected_version: u64,
}

impl CommandBody for SetVariables {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        let updates = self
            .updates
            .iter()
            .map(|update| update.identifier.len() + update.value.as_ref().map_or(0, value_bytes));
        updates.sum::<usize>() + metadata_bytes(&self.metadata)
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let session = live_session(rows, context, &self.session_id)?;
        let seal = Seal::of_session(rows, &session)?;
        check_metadata(&self.metadata, context.limits)?;
        if self.updates.len() as u64 > context.limits.batch_variables_max {
            return Err(Rejection::invalid(format!(
                "the batch sets {} variables, the limit batch_variables_max is {}; hint: send several batches",
                self.updates.len(),
                context.limits.batch_variables_max
            ))
            .because(Reason::TooLarge)
            .with_limit("batch_variables_max")
            .into());
        }

        let mut work = Work::new(context.limits);
        let mut versions = BTreeMap::new();
        let mut refused = BTreeMap::new();
        let mut events = Vec::with_capacity(self.updates.len());
        let mut updated_names = BTreeSet::new();
        for update in &self.updates {
            match decide_one(
                rows,
                context,
                &seal,
                self,
                update,
                &mut updated_names,
                &mut work,
            ) {
                Ok(event) => {
                    versions.insert(update.identifier.clone(), event.version);
                    events.push(Payload::VariableSet(event));
                }
                Err(DecideError::Rejected(rejection)) if rejects_batch(&rejection, self) => {
                    return Err(rejection.into());
                }
                Err(DecideError::Rejected(rejection)) => {
                    refused.insert(update.identifier.clone(), rejection);
                }
                Err(error) => return Err(error),
            }
        }
        if self.atomic && !refused.is_empty() {
            versions.clear();
            events.clear();
        }
        Ok(Decision {
            answer: Answer::VariablesSet { versions, refused },
            events,
        })
    }
}

/// Whether a rejection of one update rejects the whole batch: it must be prepared again, or changes too much.
fn rejects_batch(rejection: &Rejection, body: &SetVariables) -> bool {
    match rejection.kind {
        RejectionKind::Outdated => true,
        RejectionKind::Exhausted => body.updates.len() > 1,
        _ => false,
    }
}

fn decide_one(
    rows: &dyn Rows,
    context: Context<'_>,
    seal: &Seal,
    body: &SetVariables,
    update: &SetVariable,
    updated_names: &mut BTreeSet<String>,
    work: &mut Work,
) -> Result<stored::VariableSet, DecideError> {
    let variable = find_variable(rows, &body.session_id, &update.identifier)?;
    // The request's metadata is added to each variable of the batch.
    let value_bytes = update.value.as_ref().map_or(0, Value::size_bytes);
    work.change(value_bytes + variable.documents_bytes() + metadata_bytes(&body.metadata) as u64)?;
    if context.version.limits_row_sizes() && body.updates.len() > 1 {
        work.replace(variable.value.size_bytes())?;
    }
    check_rules(&variable, update.rules_position)?;
    if updated_names.contains(&variable.name) {
        return Err(Rejection::invalid(format!(
            "the batch sets variable {} twice; hint: name it once, by id or by name",
            variable.name
        ))
        .into());
    }
    updated_names.insert(variable.name.clone());
    let value = match &update.value {
        Ok(value) if variable.type_name == types::ANY && !context.version.stores_any_exactly() => {
            Cow::Owned(Ok(types::like(&variable.value, value.clone())))
        }
        value => Cow::Borrowed(value),
    };
    new_value(
        context,
        seal,
        &variable,
        &value,
        update.expected_version,
        &body.metadata,
    )
}

/// Set a variable to a value that was checked by its current rules, and add metadata.
pub(super) fn new_value(
    context: Context<'_>,
    seal: &Seal,
    variable: &VariableRow,
    value: &Result<Value, Rejection>,
    expected_version: u64,
    metadata: &BTreeMap<String, String>,
) -> Result<stored::VariableSet, DecideError> {
    if let Err(rejection) = value
        && rejection.kind == RejectionKind::Denied
    {
        return Err(rejection.clone().into());
    }
    check_lock(context, variable)?;
    check_version(variable, expected_version)?;
    let value = value.clone()?;
    seal.check(&value)?;
    check_value_size(&variable.name, value.size_bytes(), context.limits)?;
    check_added_metadata(context, &variable.metadata, metadata)?;
    row_size::check(context, &variable.name, || {
        row_size::after_set(variable, value.size_bytes(), metadata)
    })?;
    Ok(stored::VariableSet {
        value: Some(value),
        metadata: metadata.clone(),
        version: variable.version + 1,
        past: variable.past_of_next(),
        r#type: variable.type_name.clone(),
        access_json: variable.access_json.clone(),
        id: variable.id.clone(),
        name: variable.name.clone(),
    })
}
