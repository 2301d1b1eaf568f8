//! Converts rows to the protobuf messages that clients receive.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Instant;

use futures_util::Stream;
use snakepit_machine::types::ANY;
use snakepit_machine::{
    Lifetime as _, ListKey, Lock, OutagesRow, Payload, ProgramRow, Reason, Rejection, Rows,
    RowsError, RowsExt as _, SessionRow, SessionState, Value, VariableRow,
};
use snakepit_proto::{bridge, session, times};
use tonic::Status;

pub(crate) use super::readable::ViewContext;
use super::readable::{EncodedValue, Readable};
use crate::failure::Failure;

/// The messages of a streaming response.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Converts a variable and the given value to a message. If a list's items are stored in separate rows, they are
/// omitted.
pub(crate) fn variable(
    readable: Readable<'_>,
    row: &VariableRow,
    value: &Value,
) -> Result<bridge::Variable, Failure> {
    readable.note_read(row.version);
    let mut variable = without_value(row, readable.view().now_ms);
    match value.list_span() {
        Some(span) => mark_items_omitted(&mut variable, span.length(), row.position()),
        None => set_value(&mut variable, readable.value(value, &row.type_name)?),
    }
    Ok(variable)
}

/// Converts a variable to a message without its value. The type is empty if the variable accepts any type.
pub(crate) fn without_value(row: &VariableRow, now_ms: u64) -> bridge::Variable {
    let free_type = row.type_name == ANY;
    bridge::Variable {
        r#type: match free_type {
            true => String::new(),
            false => row.type_name.clone(),
        },
        free_type,
        source: source(&row.metadata, row.by_tool).into(),
        last_updated_at: Some(times::timestamp(row.updated_ms)),
        version: to_wire_int(row.version),
        created_at: Some(times::timestamp(row.created_ms)),
        optimization_status: row.lock_at(now_ms).map(optimization_status),
        dependencies: dependencies(&row.depends_on),
        dependents: dependencies(&row.dependents),
        access_control_json: row.access_json.clone(),
        id: row.id.clone(),
        name: row.name.clone(),
        constraints_json: row.constraints_json.clone(),
        metadata: row.metadata.clone(),
        ..Default::default()
    }
}

/// Sets a variable message's value and type.
pub(crate) fn set_value(variable: &mut bridge::Variable, encoded: EncodedValue) {
    variable.value = Some(encoded.any);
    variable.binary_value = encoded.payload.into();
    variable.r#type = encoded.type_name;
}

/// Marks a variable as a list whose items were omitted. The protocol calls them `unsent`, and clients fetch them with
/// `ReadList` at `position`.
pub(crate) fn mark_items_omitted(variable: &mut bridge::Variable, length: u64, position: u64) {
    (variable.unsent_items, variable.unsent_position) = (length, position);
    "list".clone_into(&mut variable.r#type);
}

/// Strips a variable message down for requests without `include_metadata`.
pub(crate) fn without_metadata(variable: bridge::Variable) -> bridge::Variable {
    bridge::Variable {
        id: variable.id,
        name: variable.name,
        r#type: variable.r#type,
        free_type: variable.free_type,
        version: variable.version,
        value: variable.value,
        binary_value: variable.binary_value,
        unsent_items: variable.unsent_items,
        unsent_position: variable.unsent_position,
        ..bridge::Variable::default()
    }
}

/// Returns a value's source as clients expect it: from the metadata if present, and otherwise `Python` if a tool set
/// the value.
pub(crate) fn source(
    metadata: &BTreeMap<String, String>,
    by_tool: bool,
) -> bridge::variable::Source {
    let is_python = match metadata.get("source") {
        Some(source) => source.eq_ignore_ascii_case("python"),
        None => by_tool,
    };
    if is_python {
        bridge::variable::Source::Python
    } else {
        bridge::variable::Source::Elixir
    }
}

fn optimization_status(lock: &Lock) -> bridge::OptimizationStatus {
    bridge::OptimizationStatus {
        optimizing: true,
        optimizer_id: lock.optimizer_id.clone(),
        started_at: Some(times::timestamp(lock.started_ms)),
        expires_at: Some(times::timestamp(lock.expires_ms())),
        optimizer_config: lock.config.clone(),
    }
}

/// Converts a map from variable to dependency kind.
fn dependencies(kinds: &BTreeMap<String, String>) -> Vec<bridge::Dependency> {
    let kinds = kinds.clone().into_iter();
    kinds
        .map(|(variable, kind)| bridge::Dependency { variable, kind })
        .collect()
}

/// Describes the list operation in an event. Returns `None` for other events.
pub(crate) fn list_step(payload: &Payload) -> Option<bridge::ListStep> {
    match payload {
        Payload::ListChanged(body) => Some(bridge::ListStep {
            removed: body.removed,
            length: body.length,
            dropped: body.dropped,
        }),
        _ => None,
    }
}

/// Returns the earliest time at which a session can expire. Open jobs keep it alive past its deadline, and the TTL
/// restarts when the last one finishes.
pub(crate) fn expires_ms(row: &SessionRow, rows: &dyn Rows, now_ms: u64) -> Result<u64, RowsError> {
    let deadline_ms = row.deadline_ms(&rows.outages()?);
    if deadline_ms <= now_ms && rows.has_open_jobs(&row.id)? {
        return Ok(now_ms.saturating_add(row.ttl_ms));
    }
    Ok(deadline_ms)
}

/// Converts a session to a message. Its row may still list expired locks, which aren't counted.
pub(crate) fn session(
    row: SessionRow,
    rows: &dyn Rows,
    now_ms: u64,
) -> Result<bridge::GetSessionResponse, RowsError> {
    let mut locks = 0;
    for name in &row.locked {
        let variable = rows.variable_named(&row.id, name)?;
        locks += u64::from(variable.is_some_and(|row| row.lock_at(now_ms).is_some()));
    }
    let count = |number: u64| i32::try_from(number).unwrap_or(i32::MAX);
    Ok(bridge::GetSessionResponse {
        created_at: Some(times::timestamp(row.created_ms)),
        expires_at: Some(times::timestamp(expires_ms(&row, rows, now_ms)?)),
        ttl_seconds: to_seconds(row.ttl_ms),
        variable_count: count(row.variables),
        tool_count: count(row.tools),
        revision: row.revision,
        config: Some(config(&row)),
        update_count: i64::try_from(row.updates).unwrap_or(i64::MAX),
        program_count: count(row.programs),
        lock_count: count(locks),
        subject: row.subject,
        session_id: row.id,
        metadata: row.metadata,
    })
}

/// Returns a session's change counters. `rows` must be the same snapshot as the variables that are sent with them.
pub(crate) fn session_state(
    rows: &impl Rows,
    session_id: &str,
) -> Result<bridge::SessionState, Failure> {
    let row = rows.session(session_id)?;
    let row = row.ok_or_else(|| Rejection::no_session(session_id))?;
    Ok(session_state_from_row(&row))
}

/// Like [`session_state`], given the session's row.
pub(crate) fn session_state_from_row(row: &SessionRow) -> bridge::SessionState {
    let state = SessionState::from(row);
    bridge::SessionState {
        created_ms: state.created_ms,
        variables: state.variables,
        updates: state.updates,
    }
}

pub(crate) fn config(row: &SessionRow) -> bridge::SessionConfig {
    bridge::SessionConfig {
        enable_caching: row.config.enable_caching,
        cache_ttl_seconds: i32::try_from(row.config.cache_ttl_ms / 1_000).unwrap_or(i32::MAX),
        enable_telemetry: row.config.enable_telemetry,
        ttl_seconds: to_seconds(row.ttl_ms),
    }
}

/// Converts a program to a message. An empty `session_id` means a global program.
pub(crate) fn program(
    session_id: &str,
    row: ProgramRow,
    outages: &OutagesRow,
    view: &ViewContext,
) -> Result<session::Program, Failure> {
    let (value, binary_value) = view.program(session_id, &row.id, &row.value)?;
    Ok(session::Program {
        expires_at: (row.ttl_ms > 0).then(|| times::timestamp(row.deadline_ms(outages))),
        value: Some(value),
        binary_value: binary_value.into(),
        version: to_wire_int(row.version),
        created_at: Some(times::timestamp(row.created_ms)),
        updated_at: Some(times::timestamp(row.updated_ms)),
        program_id: row.id,
        metadata: row.metadata,
    })
}

fn to_seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1_000).unwrap_or(i64::MAX)
}

/// Converts a version or a count to the `int32` that the messages use, saturating on overflow.
pub(crate) fn to_wire_int(version: u64) -> i32 {
    i32::try_from(version).unwrap_or(i32::MAX)
}

pub(crate) fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Converts a variable with its full value. A list larger than `bytes_max` is omitted, and `unsent_items` is set
/// instead.
pub(crate) fn variable_with_full_value(
    readable: Readable<'_>,
    rows: &(impl Rows + ?Sized),
    row: &VariableRow,
    bytes_max: u64,
) -> Result<bridge::Variable, Failure> {
    let bytes_max = bytes_max.min(readable.view().value_bytes_max);
    let span = row.value.list_span();
    if let Some(span) = span.filter(|span| !span.is_larger_than(bytes_max)) {
        let key = ListKey {
            session_id: readable.session_id(),
            name: &row.name,
        };
        let items = key.items(rows, span, 0, u64::MAX, bytes_max.saturating_add(1))?;
        if items.bytes() <= bytes_max {
            return variable(readable, row, &readable.list(items)?);
        }
    }
    variable(readable, row, &row.value)
}

/// Fails if a list's items were omitted. This is for readers that can't fetch them separately.
pub(crate) fn require_inline_value(
    variable: &bridge::Variable,
    view: &ViewContext,
) -> Result<(), Failure> {
    let hint = "read it in parts with ReadList";
    match variable.unsent_items {
        0 => Ok(()),
        length => Err(list_too_long_error(
            &variable.name,
            length,
            view.value_bytes_max,
            hint,
        )),
    }
}

/// The error for a list that is too large to return as one value.
pub(crate) fn list_too_long_error(
    name: &str,
    length: u64,
    value_bytes_max: u64,
    hint: &str,
) -> Failure {
    Failure::Rejected(Rejection::exhausted(format!(
        "list {name} has {length} items, which are more than one value may have, the limit value_bytes_max is {value_bytes_max}; hint: {hint}"
    ))
    .because(Reason::TooLarge)
    .with_limit("value_bytes_max"))
}
