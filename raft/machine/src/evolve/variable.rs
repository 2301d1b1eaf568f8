use std::collections::BTreeMap;
use std::sync::Arc;

use super::Fold;
use super::job::{note_deletion, wake_waiters};
use crate::job_signals::forget_consumptions;
use crate::{ListKey, RowKey, RowsError, RowsExt, Value, VariableRow, stored};

pub(super) fn registered(
    fold: &mut Fold<'_>,
    body: &stored::VariableRegistered,
) -> Result<(), RowsError> {
    let value = fold.value(&body.value)?;
    fold.session()?.updates += 1;
    let mut variable = find_or_create(fold, &body.id, &body.name, &body.r#type)?;
    let row = Arc::make_mut(&mut variable);
    clear_items(fold, &body.name, &row.value);
    row.value = value;
    if !body.r#type.is_empty() {
        row.type_name.clone_from(&body.r#type);
    }
    row.constraints_json.clone_from(&body.constraints_json);
    row.metadata.clone_from(&body.metadata);
    row.access_json.clone_from(&body.access_json);
    row.rules_position = fold.event.position;
    set_version(fold, row, body.version)?;
    fold.put_variable(variable);
    fold.record_use()
}

/// The row of a variable. That of a new one has no version yet.
pub(super) fn find_or_create(
    fold: &mut Fold<'_>,
    id: &str,
    name: &str,
    type_name: &str,
) -> Result<Arc<VariableRow>, RowsError> {
    if let Some(variable) = fold.find_variable(name)? {
        return Ok(variable);
    }
    fold.session()?.variables += 1;
    Ok(Arc::new(VariableRow {
        id: id.to_owned(),
        name: name.to_owned(),
        type_name: type_name.to_owned(),
        value: Value::Null,
        constraints_json: String::new(),
        metadata: BTreeMap::new(),
        version: 0,
        created_ms: fold.event.time_ms,
        updated_ms: fold.event.time_ms,
        by_tool: false,
        chain: Vec::new(),
        access_json: String::new(),
        rules_position: fold.event.position,
        depends_on: BTreeMap::new(),
        dependents: BTreeMap::new(),
        lock: None,
    }))
}

pub(super) fn set(
    fold: &mut Fold<'_>,
    name: &str,
    value: &Option<Value>,
    metadata: &BTreeMap<String, String>,
    version: u64,
) -> Result<(), RowsError> {
    let value = fold.value(value)?;
    fold.session()?.updates += 1;
    let mut variable = fold.variable(name)?;
    let row = Arc::make_mut(&mut variable);
    clear_items(fold, name, &row.value);
    row.value = value;
    row.metadata.extend(metadata.clone());
    set_version(fold, row, version)?;
    fold.put_variable(variable);
    fold.record_use()
}

/// Set the row's new version, and wake the jobs that wait for it.
pub(super) fn set_version(
    fold: &mut Fold<'_>,
    row: &mut VariableRow,
    version: u64,
) -> Result<(), RowsError> {
    let event = fold.event;
    row.version = version;
    row.updated_ms = event.time_ms;
    row.by_tool = !event.cause.call_id.is_empty();
    let replaced = (version.trailing_zeros() as usize).min(row.chain.len());
    row.chain.splice(..replaced, [event.position]);
    // While a lock is valid, only its owner can write, and each write renews the lock. An expired lock is removed.
    if let Some(lock) = &mut row.lock {
        if event.time_ms < lock.expires_ms() {
            lock.renewed_ms = event.time_ms;
        } else {
            row.lock = None;
            fold.session()?.locked.remove(&row.name);
        }
    }
    wake_waiters(fold, &row.name)
}

pub(super) fn deleted(fold: &mut Fold<'_>, name: &str) -> Result<(), RowsError> {
    let session = fold.session()?;
    session.variables = session.variables.saturating_sub(1);
    session.locked.remove(name);
    let deleted_row = fold
        .rows
        .variable_named(&fold.event.session_id, name)?
        .ok_or_else(|| fold.invalid_event("its variable does not exist"))?;
    for other in deleted_row.depends_on.keys() {
        let mut row = fold.variable(other)?;
        Arc::make_mut(&mut row).dependents.remove(name);
        fold.put_variable(row);
    }
    for other in deleted_row.dependents.keys() {
        let mut row = fold.variable(other)?;
        Arc::make_mut(&mut row).depends_on.remove(name);
        fold.put_variable(row);
    }
    clear_items(fold, name, &deleted_row.value);
    note_deletion(fold)?;
    forget_consumptions(fold.rows, &fold.event.session_id, name)?;
    let key = RowKey::Variable(fold.event.session_id.clone(), name.to_owned());
    fold.rows.delete(key);
    fold.record_use()
}

pub(super) fn access_set(
    fold: &mut Fold<'_>,
    body: &stored::VariableAccessSet,
) -> Result<(), RowsError> {
    let mut variable = fold.variable(&body.name)?;
    let row = Arc::make_mut(&mut variable);
    row.access_json.clone_from(&body.access_json);
    row.rules_position = fold.event.position;
    fold.put_variable(variable);
    fold.record_use()
}

/// Delete the items of a value that is replaced.
fn clear_items(fold: &mut Fold<'_>, name: &str, value: &Value) {
    if value.list_span().is_some() {
        let session_id = &fold.event.session_id;
        ListKey { session_id, name }.clear(fold.rows);
    }
}
