use std::collections::BTreeSet;

use super::{Prepared, SHORT_UPDATES_MAX, Time, convert, convert_for, is_long_for};
use crate::access::{self, Action, Actor};
use crate::commands::{DecideError, check_actor};
use crate::types::{ANY, Bounds, number};
use crate::{
    ChangeAction, Commit, Limits, Origin, Rejection, Rows, RowsExt as _, Value, VariableRow,
};

/// Check and convert the values of a commit. Errors are stored in the command: if the caller has read old values, it
/// must get a conflict instead.
pub(super) fn prepare(
    rows: &dyn Rows,
    limits: &Limits,
    origin: &Origin,
    body: &mut Commit,
    time: Time,
) -> Result<Prepared, DecideError> {
    if time == Time::Short && body.changes.len() > SHORT_UPDATES_MAX {
        return Ok(Prepared::Not);
    }
    let mut deleted = BTreeSet::new();
    for change in &mut body.changes {
        if change.action.is_condition() {
            continue;
        }
        if change.action == ChangeAction::Delete {
            deleted.insert(change.name.clone());
            continue;
        }
        let row = match deleted.contains(&change.name) {
            true => None,
            false => rows.variable_named(&body.session_id, &change.name)?,
        };
        // If newer rows have a variable that is missing here, the state machine finds the wrong position.
        change.rules_position = row.as_ref().map_or(0, |row| row.rules_position);
        if time == Time::Short
            && let Some(row) = &row
            && is_long_for(row, new_value(&change.action))
        {
            return Ok(Prepared::Not);
        }
        check(
            &change.name,
            row.as_deref(),
            &mut change.action,
            limits,
            origin,
        );
    }
    Ok(Prepared::Fully)
}

fn new_value(action: &ChangeAction) -> Option<&Value> {
    match action {
        ChangeAction::Set { value, .. } => value.as_ref().ok(),
        _ => None,
    }
}

/// Check and convert a change by the rules of its variable. A new variable accepts every value.
fn check(
    name: &str,
    row: Option<&VariableRow>,
    action: &mut ChangeAction,
    limits: &Limits,
    origin: &Origin,
) {
    let allowed = row.map_or(Ok(()), |row| check_actor(row, origin));
    match action {
        ChangeAction::Set { value, type_name } => {
            ANY.clone_into(type_name);
            let sent = std::mem::replace(value, Ok(Value::Null));
            *value = allowed.and(sent).and_then(|value| match row {
                Some(row) => convert_for(row, value, limits),
                None => convert(name, ANY, "", value, limits),
            });
        }
        ChangeAction::Add { amount, bounds } => {
            let sent = std::mem::replace(amount, Ok(Value::Null));
            let prepared = allowed.and(sent).and_then(|amount| match row {
                Some(row) => number::prepare_add(row, amount),
                None => Ok((amount, Bounds::default())),
            });
            (*amount, *bounds) = match prepared {
                Ok((amount, bounds)) => (Ok(amount), bounds),
                Err(rejection) => (Err(rejection), Bounds::default()),
            };
        }
        ChangeAction::List(list) | ChangeAction::TrimmedList { list, .. } => {
            let checked = allowed.and_then(|()| match row {
                Some(row) => check_list(row, list.return_removed, origin),
                None => Ok(()),
            });
            if let Err(rejection) = checked {
                list.items = Err(rejection);
            }
        }
        ChangeAction::Delete | ChangeAction::Expect { .. } | ChangeAction::SealedAdd { .. } => {}
    }
}

/// Check that the end of a variable's list may change, and that its items may be returned.
fn check_list(row: &VariableRow, is_read: bool, origin: &Origin) -> Result<(), Rejection> {
    if is_read {
        let actor = Actor {
            principal: &origin.principal.name,
            tool: &origin.tool,
        };
        access::check(&row.access_json, &row.name, Action::Read, actor)?;
    }
    match row.type_name.as_str() {
        "list" | ANY => Ok(()),
        other => Err(Rejection::invalid(format!(
            "variable {} has type {other}, which is not a list; hint: set it instead",
            row.name
        ))),
    }
}
