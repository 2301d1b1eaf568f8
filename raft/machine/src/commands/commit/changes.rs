//! Decides the changes of a commit, each like the command that makes it alone.

use std::collections::{BTreeMap, BTreeSet};

use super::{ChangeAction, VariableChange};
use crate::commands::checks::{Work, check_rules, rules_changed};
use crate::commands::seal::Seal;
use crate::commands::{Context, DecideError, RegisterVariable, delete_variable, set_variables};
use crate::types::{ANY, number};
use crate::{ChangedList, Payload, Rejection, Rows, RowsExt, Value, VariableVersion};

/// What the changes of one commit share, and their results by the names of the variables.
pub(super) struct Changes<'a> {
    pub session_id: &'a str,
    pub seal: Seal,
    pub work: &'a mut Work,
    /// Names of the changed variables, except deleted ones.
    names: BTreeSet<&'a str>,
    pub changed: BTreeMap<String, VariableVersion>,
    pub sums: BTreeMap<String, Value>,
    pub lists: BTreeMap<String, ChangedList>,
}

impl<'a> Changes<'a> {
    pub(super) fn new(session_id: &'a str, seal: Seal, work: &'a mut Work) -> Self {
        Self {
            session_id,
            seal,
            work,
            names: BTreeSet::new(),
            changed: BTreeMap::new(),
            sums: BTreeMap::new(),
            lists: BTreeMap::new(),
        }
    }

    /// Decide one change on rows that have the changes before it. `None` if it changes nothing.
    pub(super) fn decide(
        &mut self,
        rows: &dyn Rows,
        context: Context<'_>,
        change: &'a VariableChange,
    ) -> Result<Option<Payload>, DecideError> {
        let event = self.decide_event(rows, context, change)?;
        let version = event.as_ref().and_then(version_after);
        match version {
            Some(version) => self.changed.insert(change.name.clone(), version),
            None => self.changed.remove(&change.name),
        };
        Ok(event)
    }

    fn decide_event(
        &mut self,
        rows: &dyn Rows,
        context: Context<'_>,
        change: &'a VariableChange,
    ) -> Result<Option<Payload>, DecideError> {
        if !self.names.insert(&change.name) {
            return Err(Rejection::invalid(format!(
                "the commit changes variable {} twice; hint: send only its last value",
                change.name
            ))
            .into());
        }
        let event = match &change.action {
            ChangeAction::Set { value, type_name } => {
                self.set(rows, context, change, value, type_name)?
            }
            ChangeAction::Add { amount, bounds } => {
                let variable = rows.variable_named(self.session_id, &change.name)?;
                let sum = match variable {
                    Some(variable) => {
                        check_rules(&variable, change.rules_position)?;
                        let amount = amount.as_ref().map_err(Clone::clone);
                        amount.and_then(|amount| number::add(&variable, amount, bounds))
                    }
                    None => amount.clone(),
                };
                let event = self.set(rows, context, change, &sum, ANY)?;
                self.sums.insert(change.name.clone(), sum?);
                event
            }
            ChangeAction::SealedAdd { sum, position } => {
                let variable = rows.variable_named(self.session_id, &change.name)?;
                if variable.map_or(0, |variable| variable.position()) != *position {
                    return Err(rules_changed(&change.name).into());
                }
                let event = self.set(rows, context, change, sum, ANY)?;
                self.sums.insert(change.name.clone(), sum.clone()?);
                event
            }
            ChangeAction::List(list) => {
                return self.change_list(rows, context, change, list, u64::MAX);
            }
            ChangeAction::TrimmedList { list, keep_last } => {
                return self.change_list(rows, context, change, list, *keep_last);
            }
            ChangeAction::Expect { .. } => return Ok(None),
            ChangeAction::Delete => {
                self.names.remove(change.name.as_str());
                self.delete(rows, context, change)?
            }
        };
        Ok(Some(event))
    }

    fn set(
        &mut self,
        rows: &dyn Rows,
        context: Context<'_>,
        change: &VariableChange,
        value: &Result<Value, Rejection>,
        type_name: &str,
    ) -> Result<Payload, DecideError> {
        let value_bytes = value.as_ref().map_or(0, Value::size_bytes);
        if let Some(variable) = rows.variable_named(self.session_id, &change.name)? {
            self.work.change(value_bytes + variable.documents_bytes())?;
            self.work.replace(variable.value.size_bytes())?;
            check_rules(&variable, change.rules_position)?;
            let metadata = BTreeMap::new();
            let event =
                set_variables::new_value(context, &self.seal, &variable, value, 0, &metadata)?;
            return Ok(Payload::VariableSet(event));
        }
        self.work.change(value_bytes)?;
        if change.rules_position != 0 {
            return Err(rules_changed(&change.name).into());
        }
        let new = RegisterVariable {
            session_id: self.session_id.to_owned(),
            name: change.name.clone(),
            type_name: type_name.to_owned(),
            value: value.clone()?,
            constraints_json: String::new(),
            metadata: BTreeMap::new(),
            access_json: String::new(),
        };
        Ok(Payload::VariableRegistered(new.event(rows, context)?))
    }

    fn delete(
        &mut self,
        rows: &dyn Rows,
        context: Context<'_>,
        change: &VariableChange,
    ) -> Result<Payload, DecideError> {
        let variable = rows.variable_named(self.session_id, &change.name)?;
        let variable = variable.ok_or_else(|| Rejection::no_variable(&change.name))?;
        self.work.change(variable.documents_bytes())?;
        let event =
            delete_variable::deletion(rows, context, self.session_id, &variable, self.work)?;
        Ok(Payload::VariableDeleted(event))
    }
}

/// The id and the version of the changed variable; `None` if it was deleted.
fn version_after(event: &Payload) -> Option<VariableVersion> {
    let (id, version) = match event {
        Payload::VariableRegistered(event) => (&event.id, event.version),
        Payload::VariableSet(event) => (&event.id, event.version),
        Payload::ListChanged(event) => (&event.id, event.version),
        _ => return None,
    };
    Some(VariableVersion {
        id: id.clone(),
        version,
    })
}
