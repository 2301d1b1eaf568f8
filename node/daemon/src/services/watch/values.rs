//! The watch updates that carry whole values: initial values, and full lists for clients that don't support list
//! changes.

use std::collections::BTreeSet;

use snakepit_machine::{ListKey, RejectionKind, RowsExt as _, VariableRow};
use snakepit_proto::bridge::{Variable, VariableUpdate};
use snakepit_storage::{StateStore, StateView};

use crate::failure::Failure;
use crate::messages::convert::{self, ViewContext};
use crate::messages::pages::PAGE_BYTES;
use crate::messages::readable::{self, Readable};
use crate::replica::Replica;
use crate::replica::versions::Version;

/// The update that carries a variable's initial value.
pub(super) struct InitialValue {
    update: VariableUpdate,
    /// Set if the value is only loaded when it is sent, from the version at this position. Loading is deferred because
    /// a session's values may not all fit in memory at once.
    deferred_position: Option<u64>,
}

impl InitialValue {
    pub(super) async fn update(
        self,
        replica: &Replica,
        session_id: &str,
        view: &ViewContext,
    ) -> Result<VariableUpdate, Failure> {
        let Self {
            mut update,
            deferred_position,
        } = self;
        let Some(position) = deferred_position else {
            return Ok(update);
        };
        let mut variable = update.variable.take().unwrap_or_default();
        let (session_id, view) = (session_id.to_owned(), view.clone());
        let read = move |state: &StateStore| {
            let (name, rules) = (variable.name.clone(), variable.access_control_json.clone());
            let readable = view.watchable_under(&session_id, &name, &[&rules])?;
            let is_in_rows = state.with_view(|rows| {
                set_value_from_rows(state, rows, readable, position, &mut variable)
            })?;
            if !is_in_rows {
                set_value_from_event(state, readable, position, &mut variable)?;
            }
            Ok(variable)
        };
        update.variable = Some(replica.read_blocking(read).await?);
        Ok(update)
    }
}

/// Returns a new watch's initial values, and the position after which it sends changes. The caller must be allowed to
/// watch every variable in `filter`. Those variables must also exist, unless `allows_missing` is set, for watches
/// whose jobs may still create them.
pub(super) fn start(
    state: &StateView<'_>,
    session_id: &str,
    filter: &BTreeSet<String>,
    with_values: bool,
    allows_missing: bool,
    view: &ViewContext,
) -> Result<(Vec<InitialValue>, u64), Failure> {
    let (position, _) = state.chain_head()?;
    let (mut values, mut bytes) = (Vec::new(), 0);
    let mut add = |readable: Readable<'_>, row: &VariableRow| {
        let deferred_position = (bytes >= PAGE_BYTES).then(|| row.position());
        let variable = match deferred_position {
            None => convert::variable_with_full_value(readable, state, row, u64::MAX)?,
            Some(_) => convert::without_value(row, view.now_ms),
        };
        bytes += prost::Message::encoded_len(&variable) as u64;
        let update = initial_update(variable);
        values.push(InitialValue {
            update,
            deferred_position,
        });
        Ok::<_, Failure>(())
    };
    let mut names = BTreeSet::new();
    for identifier in filter {
        let row = match readable::find(state, session_id, identifier) {
            Err(Failure::Rejected(it)) if allows_missing && it.kind == RejectionKind::NotFound => {
                continue;
            }
            row => row?,
        };
        let readable = view.watchable_under(session_id, &row.name, &[&row.access_json])?;
        if names.insert(row.name.clone()) && with_values {
            add(readable, &row)?;
        }
    }
    if filter.is_empty() && with_values {
        for row in state.find_variables(session_id, "*", "")? {
            let row = row?;
            if let Ok(readable) = view.watchable_under(session_id, &row.name, &[&row.access_json]) {
                add(readable, &row)?;
            }
        }
    }
    Ok((values, position))
}

fn initial_update(variable: Variable) -> VariableUpdate {
    VariableUpdate {
        variable_id: variable.id.clone(),
        update_source: variable.source().as_str_name().to_lowercase(),
        update_metadata: variable.metadata.clone(),
        timestamp: variable.last_updated_at,
        update_type: "initial_value".to_owned(),
        dependents: variable.dependents.clone(),
        variable: Some(variable),
        ..VariableUpdate::default()
    }
}

/// Replaces the new items in a list update with the whole current list, or with the list as of the change if the
/// variable has been deleted since. Returns `None` if the caller may no longer watch it.
pub(super) fn with_full_list(
    state: &StateStore,
    session_id: &str,
    mut update: VariableUpdate,
    rules: &[String; 2],
    view: &ViewContext,
) -> Result<Option<VariableUpdate>, Failure> {
    let mut variable = update.variable.take().unwrap_or_default();
    let name = variable.name.clone();
    let is_allowed = state.with_view(|rows| {
        let row = rows.variable_named(session_id, &name)?;
        let row = row.filter(|row| row.id == update.variable_id);
        let current = row.as_ref().map_or("", |row| &row.access_json);
        let Ok(readable) =
            view.watchable_under(session_id, &name, &[&rules[0], &rules[1], current])
        else {
            return Ok::<_, Failure>(false);
        };
        match &row {
            Some(row) => {
                variable = convert::variable_with_full_value(readable, rows, row, u64::MAX)?
            }
            None => set_value_from_event(state, readable, update.position, &mut variable)?,
        }
        Ok(true)
    })?;
    update.variable = Some(variable);
    update.update_type = "value_change".to_owned();
    update.list_step = None;
    Ok(is_allowed.then_some(update))
}

/// Like [`set_value_from_event`], but avoids reading the value's events, which may be years old. Returns false if the
/// rows no longer hold that version.
fn set_value_from_rows(
    state: &StateStore,
    rows: &StateView<'_>,
    readable: Readable<'_>,
    position: u64,
    variable: &mut Variable,
) -> Result<bool, Failure> {
    let session_id = readable.session_id();
    let Some(row) = rows.variable_named(session_id, &variable.name)? else {
        return Ok(false);
    };
    let (version, encoded) = match (row.value.list_span(), state.earlier_list(&row, position)?) {
        (None, _) if row.position() == position => {
            (row.version, readable.value(&row.value, &row.type_name)?)
        }
        // The current list still starts with all items of the requested version. An earlier value that wasn't stored as
        // item rows is also reported with length 0, so only trust that length for the current version.
        (Some(span), Some(list))
            if list.is_kept() && (list.length > 0 || row.position() == position) =>
        {
            let (name, bytes_max) = (&row.name, readable.view().value_bytes_max);
            let key = ListKey { session_id, name };
            let items = key.items(rows, span, 0, list.length, bytes_max.saturating_add(1))?;
            if items.bytes() > bytes_max {
                convert::mark_items_omitted(variable, list.length, position);
                return Ok(true);
            }
            let value = readable.list(items)?;
            (list.version, readable.value(&value, &row.type_name)?)
        }
        _ => return Ok(false),
    };
    readable.note_read(version);
    convert::set_value(variable, encoded);
    Ok(true)
}

/// Sets a variable's value to the version that the event at `position` created.
fn set_value_from_event(
    state: &StateStore,
    readable: Readable<'_>,
    position: u64,
    variable: &mut Variable,
) -> Result<(), Failure> {
    let version = Version::read(state, position)?;
    match version.encode_full_value(state, readable)? {
        Some(encoded) => convert::set_value(variable, encoded),
        None => {
            let length = version.list_end().map_or(0, |end| end.remaining);
            variable.value = None;
            convert::mark_items_omitted(variable, length, position);
        }
    }
    Ok(())
}
