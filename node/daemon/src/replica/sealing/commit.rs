//! Encrypts the changes in a commit to a sealed session.

use std::collections::BTreeSet;

use snakepit_keys::Key;
use snakepit_machine::types::Bounds;
use snakepit_machine::{
    ChangeAction, Commit, CommittedCall, ListItems, OpenedList, Rejection, RowsExt as _,
    SAFE_DEFAULTS_SINCE, Sealed, Value, VariableChange, VariableRow,
};

use super::{is_safe_to_log, seal_completion, seal_value};
use crate::failure::Failure;
use crate::messages::decryptor::{item_aad, variable_aad};
use crate::replica::Replica;
use crate::request::RequestContext;

impl Replica {
    pub(super) async fn seal_commit(
        &self,
        context: &RequestContext,
        key: &Key,
        body: &mut Commit,
    ) -> Result<(), Failure> {
        let session_id = &body.session_id;
        let mut deleted = BTreeSet::new();
        for change in &mut body.changes {
            let name = &change.name;
            if change.action == ChangeAction::Delete {
                deleted.insert(name.clone());
            }
            if let ChangeAction::Add { amount, bounds } = &change.action {
                let row = self.state.rows().variable_named(session_id, name)?;
                let row = row.filter(|_| !deleted.contains(name));
                let place = (session_id.as_str(), name.as_str());
                change.action = self.seal_sum(key, place, row.as_deref(), amount, bounds)?;
                continue;
            }
            let Some(list) = change.action.list_mut() else {
                seal_change(key, session_id, change);
                continue;
            };
            let Ok(items) = &mut list.items else {
                continue;
            };
            *items = seal_items(key, session_id, name, std::mem::take(items));
            if deleted.contains(name) {
                continue;
            }
            let mut opened = self.split_sealed_list(key, session_id, name)?;
            if opened.is_err() {
                // This node may not have the latest value yet.
                self.catch_up_for(context).await?;
                opened = self.split_sealed_list(key, session_id, name)?;
            }
            match opened {
                Ok(opened) => list.opened = opened,
                Err(rejection) => list.items = Err(rejection),
            }
        }
        if let Some(CommittedCall::End(end)) = &mut body.call {
            seal_completion(key, end);
        }
        Ok(())
    }

    /// Adds to a sealed number, which the state machine can't do. Errors go into the Raft log, so they quote no values.
    fn seal_sum(
        &self,
        key: &Key,
        (session_id, name): (&str, &str),
        row: Option<&VariableRow>,
        amount: &Result<Value, Rejection>,
        bounds: &Bounds,
    ) -> Result<ChangeAction, Failure> {
        if self.machine_version() < SAFE_DEFAULTS_SINCE {
            return Err(Failure::Invalid(format!(
                "nothing can be added to the sealed variable {name} until all nodes run release 0.11.0; hint: upgrade them, or read it and set it"
            )));
        }
        let aad = variable_aad(session_id, name);
        let sum = match (amount, row) {
            (Err(rejection), _) if is_safe_to_log(rejection) => Err(rejection.clone()),
            (Err(_), _) => Err(Rejection::unquoted_invalid_value()),
            (Ok(amount), None) => Ok(amount.clone()),
            (Ok(amount), Some(row)) => {
                let current = match &row.value {
                    Value::Sealed(_) => self.decryptor().open(&aad, &row.value)?.into_owned(),
                    list => list.clone(),
                };
                let is_number = matches!(current, Value::Integer(_) | Value::Float(_));
                row.sum(current, amount, bounds).map_err(|rejection| match is_number {
                    true => Rejection::invalid(format!(
                        "variable {name}: the sum violates its constraints; hint: add another amount"
                    )),
                    false => rejection,
                })
            }
        };
        Ok(ChangeAction::SealedAdd {
            sum: sum.map(|sum| seal_value(key, &aad, &sum)),
            position: row.map_or(0, VariableRow::position),
        })
    }

    /// Splits a list that was encrypted as one value into sealed items, which the state machine can't do. Returns a
    /// rejection if the value isn't a list.
    fn split_sealed_list(
        &self,
        key: &Key,
        session_id: &str,
        name: &str,
    ) -> Result<Result<Option<OpenedList>, Rejection>, Failure> {
        let row = self.state.rows().variable_named(session_id, name)?;
        let Some(row) = row.filter(|row| matches!(row.value, Value::Sealed(_))) else {
            return Ok(Ok(None));
        };
        let aad = variable_aad(session_id, name);
        Ok(match &*self.decryptor().open(&aad, &row.value)? {
            Value::List(text) => Ok(Some(OpenedList {
                position: row.position(),
                items: seal_items(key, session_id, name, ListItems::of_text(text)),
            })),
            other => Err(Rejection::invalid(format!(
                "variable {name}: its value has type {}, which is not a list; hint: set it to a list first",
                other.type_name()
            ))),
        })
    }
}

/// Encrypts a change's value. If the value is invalid, its error is redacted, and [`Replica::commit`] recomputes it for
/// the caller.
fn seal_change(key: &Key, session_id: &str, change: &mut VariableChange) {
    match &mut change.action {
        ChangeAction::Set { value, .. } => match value {
            Ok(plain) => *plain = seal_value(key, &variable_aad(session_id, &change.name), plain),
            Err(rejection) if is_safe_to_log(rejection) => {}
            Err(_) => *value = Err(Rejection::unquoted_invalid_value()),
        },
        // Keep the plaintext out of the log. It could never equal a sealed value, so the commit conflicts either way.
        ChangeAction::Expect { value, .. } => *value = Value::Null,
        ChangeAction::Add { .. }
        | ChangeAction::SealedAdd { .. }
        | ChangeAction::List(_)
        | ChangeAction::TrimmedList { .. }
        | ChangeAction::Delete => {}
    }
}

/// Encrypts each list item separately.
fn seal_items(key: &Key, session_id: &str, name: &str, items: ListItems) -> ListItems {
    let aad = item_aad(session_id, name);
    let sealed = items.json.into_iter().map(|text| Sealed {
        key_id: key.id().to_string(),
        data: key.seal(&aad, text.as_bytes()),
    });
    ListItems {
        sealed: sealed.collect(),
        json: Vec::new(),
    }
}
