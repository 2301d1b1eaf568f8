//! Converts rows to the protobuf messages that clients receive.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use futures_util::Stream;
use prost_types::Any;
use snakepit_machine::access::{self, Action, Actor};
use snakepit_machine::types::ANY;
use snakepit_machine::{
    Lifetime as _, Lock, Origin, Payload, ProgramRow, Rejection, Rows, RowsError, RowsExt as _,
    SessionRow, SessionState, Value, VariableRow,
};
use snakepit_proto::values::Arrays;
use snakepit_proto::{bridge, session, times, values};
use tonic::Status;

use crate::failure::Failure;
use crate::keys::{Decryptor, program_aad, variable_aad};
use crate::shown::ShownVariables;

/// The messages of a streaming response.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// How rows are shown, and to whom.
#[derive(Clone, Debug)]
pub(crate) struct ViewContext {
    /// The time for checks of locks and sessions, milliseconds since 1970.
    pub now_ms: u64,
    /// The format of embeddings and tensors.
    pub arrays: Arrays,
    /// Who reads the rows, and through which tool call.
    pub origin: Arc<Origin>,
    /// Decrypts sealed values.
    pub decryptor: Decryptor,
    /// Maximum size of a list that is sent as one value, in bytes.
    pub value_bytes_max: u64,
    /// Remembers the variables that are shown, if a tool gets them.
    pub shown: Option<ShownVariables>,
}

impl ViewContext {
    /// Check whether the access rules of a variable allow an action.
    pub fn check(&self, action: Action, row: &VariableRow) -> Result<(), Rejection> {
        access::check(&row.access_json, &row.name, action, actor(&self.origin))
    }

    /// The response shows this version of a variable. The journal of a tool call lists it.
    pub fn note_shown(&self, session_id: &str, name: &str, version: u64) {
        if let Some(shown) = &self.shown {
            shown.note(session_id, name, version);
        }
    }

    /// Read a variable by its id or name. Fails if it does not exist, or if its access rules do not allow the action.
    pub fn variable(
        &self,
        rows: &(impl Rows + ?Sized),
        session_id: &str,
        identifier: &str,
        action: Action,
    ) -> Result<Arc<VariableRow>, Failure> {
        let row = rows.variable(session_id, identifier)?;
        let row = row.ok_or_else(|| Rejection::no_variable(identifier))?;
        self.check(action, &row)?;
        Ok(row)
    }
}

/// The sender of a request, for checks of access rules.
pub(crate) fn actor(origin: &Origin) -> Actor<'_> {
    Actor {
        principal: &origin.principal.name,
        tool: &origin.tool,
    }
}

/// A value as clients receive it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shown {
    /// The value.
    pub any: Any,
    /// Its binary payload, or empty.
    pub payload: Vec<u8>,
    /// The type of its variable. Earlier clients do not know the type `any`, so they get the type of the value instead.
    pub type_name: String,
}

/// The value of a session's variable. If a response contains it, also call [`ViewContext::note_shown`], as the functions
/// for whole variables and versions do.
pub(crate) fn value(
    session_id: &str,
    name: &str,
    value: &Value,
    type_name: &str,
    view: &ViewContext,
) -> Result<Shown, Failure> {
    let value = match value {
        Value::Sealed(_) => view
            .decryptor
            .open(&variable_aad(session_id, name), value)?,
        plain => Cow::Borrowed(plain),
    };
    let type_name = match type_name {
        ANY => value.type_name(),
        fixed => fixed,
    };
    let (any, payload) = values::encode(&value, type_name, view.arrays);
    Ok(Shown {
        any,
        payload,
        type_name: type_name.to_owned(),
    })
}

/// A session's variable.
pub(crate) fn variable(
    session_id: &str,
    row: VariableRow,
    view: &ViewContext,
) -> Result<bridge::Variable, Failure> {
    view.note_shown(session_id, &row.name, row.version);
    let optimization_status = row.lock_at(view.now_ms).map(optimization_status);
    let shown = value(session_id, &row.name, &row.value, &row.type_name, view)?;
    let unsent_items = match &row.value {
        Value::Items(end) => end.length,
        _ => 0,
    };
    Ok(bridge::Variable {
        value: (unsent_items == 0).then_some(shown.any),
        unsent_items,
        binary_value: shown.payload.into(),
        r#type: shown.type_name,
        free_type: row.type_name == ANY,
        source: source(&row.metadata, row.by_tool).into(),
        last_updated_at: Some(times::timestamp(row.updated_ms)),
        version: version(row.version),
        created_at: Some(times::timestamp(row.created_ms)),
        optimization_status,
        dependencies: dependencies(row.depends_on),
        dependents: dependencies(row.dependents),
        access_control_json: row.access_json,
        id: row.id,
        name: row.name,
        constraints_json: row.constraints_json,
        metadata: row.metadata,
        ..Default::default()
    })
}

/// A variable for requests without `include_metadata`.
pub(crate) fn bare_variable(
    session_id: &str,
    row: VariableRow,
    view: &ViewContext,
) -> Result<bridge::Variable, Failure> {
    view.note_shown(session_id, &row.name, row.version);
    let shown = value(session_id, &row.name, &row.value, &row.type_name, view)?;
    Ok(bridge::Variable {
        value: Some(shown.any),
        binary_value: shown.payload.into(),
        r#type: shown.type_name,
        free_type: row.type_name == ANY,
        version: version(row.version),
        id: row.id,
        name: row.name,
        ..bridge::Variable::default()
    })
}

/// The source of a value as clients expect it: from the metadata if it names one, otherwise `Python` if a tool set the
/// value.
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

/// Dependencies, from a map of variables to the kinds of their dependencies.
pub(crate) fn dependencies(kinds: BTreeMap<String, String>) -> Vec<bridge::Dependency> {
    kinds
        .into_iter()
        .map(|(variable, kind)| bridge::Dependency { variable, kind })
        .collect()
}

/// What an event changes at the end of a list; `None` for other events.
pub(crate) fn list_step(payload: &Payload) -> Option<bridge::ListStep> {
    match payload {
        Payload::ListChanged(body) => Some(bridge::ListStep {
            removed: body.removed,
            length: body.length,
            ..Default::default()
        }),
        _ => None,
    }
}

/// A session. Its row also lists locks that have expired, which do not count.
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
        expires_at: Some(times::timestamp(row.deadline_ms(rows.outage_end_ms()?))),
        ttl_seconds: seconds(row.ttl_ms),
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

/// The state of a session's values. `rows` must be of the same moment as the variables that are sent with it.
pub(crate) fn session_state(
    rows: &impl Rows,
    session_id: &str,
) -> Result<bridge::SessionState, Failure> {
    let row = rows.session(session_id)?;
    let row = row.ok_or_else(|| Rejection::no_session(session_id))?;
    let state = SessionState::from(&*row);
    Ok(bridge::SessionState {
        created_ms: state.created_ms,
        variables: state.variables,
        updates: state.updates,
    })
}

/// The configuration of a session.
pub(crate) fn config(row: &SessionRow) -> bridge::SessionConfig {
    bridge::SessionConfig {
        enable_caching: row.config.enable_caching,
        cache_ttl_seconds: i32::try_from(row.config.cache_ttl_ms / 1_000).unwrap_or(i32::MAX),
        enable_telemetry: row.config.enable_telemetry,
        ttl_seconds: seconds(row.ttl_ms),
    }
}

/// A program of a session, or a global program if the session id is empty. `outage_end_ms` is the end of the last outage
/// of all nodes.
pub(crate) fn program(
    session_id: &str,
    row: ProgramRow,
    outage_end_ms: u64,
    view: &ViewContext,
) -> Result<session::Program, Failure> {
    let aad = program_aad(session_id, &row.id);
    let value = view.decryptor.open(&aad, &row.value)?;
    let (value, binary_value) = values::encode(&value, value.type_name(), view.arrays);
    Ok(session::Program {
        expires_at: (row.ttl_ms > 0).then(|| times::timestamp(row.deadline_ms(outage_end_ms))),
        value: Some(value),
        binary_value: binary_value.into(),
        version: version(row.version),
        created_at: Some(times::timestamp(row.created_ms)),
        updated_at: Some(times::timestamp(row.updated_ms)),
        program_id: row.id,
        metadata: row.metadata,
    })
}

fn seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1_000).unwrap_or(i64::MAX)
}

/// A version number, which the messages limit to 31 bits.
pub(crate) fn version(version: u64) -> i32 {
    i32::try_from(version).unwrap_or(i32::MAX)
}

/// Milliseconds since a moment.
pub(crate) fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}
