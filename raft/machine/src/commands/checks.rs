//! Checks that several commands share.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Context, DecideError};
use crate::access::{self, Action, Actor};
use crate::wording::FEWER_SESSIONS;
use crate::{
    EVENT_BYTES, ID_BYTES_MAX, Limits, Origin, Reason, Rejection, RejectionKind, Rows, RowsExt,
    SessionRow, Value, VariableRow,
};

/// A session whose deadline has not passed.
pub(super) fn live_session(
    rows: &dyn Rows,
    context: Context<'_>,
    session_id: &str,
) -> Result<Arc<SessionRow>, DecideError> {
    match rows.session(session_id)? {
        Some(session) if rows.is_alive(&*session, context.time_ms)? => Ok(session),
        _ => Err(Rejection::no_session(session_id).into()),
    }
}

/// A variable by id or name. The session must exist.
pub(super) fn find_variable(
    rows: &dyn Rows,
    session_id: &str,
    identifier: &str,
) -> Result<Arc<VariableRow>, DecideError> {
    Ok(rows
        .variable(session_id, identifier)?
        .ok_or_else(|| Rejection::no_variable(identifier))?)
}

/// Check that the access rules allow the request to change a variable.
pub(super) fn check_access(context: Context<'_>, variable: &VariableRow) -> Result<(), Rejection> {
    check_actor(variable, context.origin)
}

/// See [`check_access`].
pub(crate) fn check_actor(variable: &VariableRow, origin: &Origin) -> Result<(), Rejection> {
    let actor = Actor {
        principal: &origin.principal.name,
        tool: &origin.tool,
    };
    access::check(&variable.access_json, &variable.name, Action::Write, actor)
}

/// Check that the request may set a variable's value: by its access rules and locks.
pub(super) fn check_write(context: Context<'_>, variable: &VariableRow) -> Result<(), Rejection> {
    check_access(context, variable)?;
    check_lock(context, variable)
}

/// Check that no other optimization has locked a variable.
pub(super) fn check_lock(context: Context<'_>, variable: &VariableRow) -> Result<(), Rejection> {
    match variable.lock_at(context.time_ms) {
        Some(lock) if lock.optimization_id != context.origin.optimization_id => {
            Err(Rejection::refused(format!(
                "variable_locked_for_optimization: {} is locked by optimizer {}; hint: wait until it stops, or send its optimization id",
                variable.name, lock.optimizer_id
            )))
        }
        _ => Ok(()),
    }
}

pub(super) fn check_version(variable: &VariableRow, expected: u64) -> Result<(), Rejection> {
    check_version_of("variable", &variable.name, variable.version, expected)
}

pub(super) fn check_version_of(
    kind: &str,
    name: &str,
    version: u64,
    expected: u64,
) -> Result<(), Rejection> {
    if expected == 0 || expected == version {
        return Ok(());
    }
    Err(Rejection::conflict(format!(
        "{kind} {name} is at version {version}, not {expected}; hint: read it again and retry"
    )))
}

/// Check that the value of a command was checked against the current rules.
pub(super) fn check_rules(variable: &VariableRow, rules_position: u64) -> Result<(), Rejection> {
    if variable.rules_position == rules_position {
        return Ok(());
    }
    Err(rules_changed(&variable.name))
}

/// The rejection of a command that was checked by old rules. The node checks it again.
pub(super) fn rules_changed(name: &str) -> Rejection {
    Rejection::new(
        RejectionKind::Outdated,
        format!("the rules of variable {name} have changed; hint: retry"),
    )
}

/// Counts the bytes that a command reads and changes, to limit the time that it takes on each node.
#[derive(Debug)]
pub(crate) struct Work {
    bytes: u64,
    replaced_bytes: u64,
    bytes_max: u64,
}

impl Work {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            bytes: 0,
            replaced_bytes: 0,
            bytes_max: limits.change_bytes_max,
        }
    }

    /// Count an event and the bytes that it writes.
    pub(crate) fn change(&mut self, bytes: u64) -> Result<(), Rejection> {
        self.read(bytes.saturating_add(EVENT_BYTES))
    }

    /// Count a value that is replaced or compared. It is read, which takes about an eighth of the time of writing it.
    pub(super) fn replace(&mut self, bytes: u64) -> Result<(), Rejection> {
        self.replaced_bytes = self.replaced_bytes.saturating_add(bytes);
        let replaced_bytes_max = self.bytes_max.saturating_mul(8);
        if self.replaced_bytes <= replaced_bytes_max {
            return Ok(());
        }
        Err(Rejection::exhausted(format!(
            "the request replaces or depends on values that have more than {replaced_bytes_max} bytes together, eight times change_bytes_max; hint: send several requests, or raise the limit"
        ))
        .because(Reason::TooLarge)
        .with_limit("change_bytes_max"))
    }

    /// Count bytes that are read.
    pub(super) fn read(&mut self, bytes: u64) -> Result<(), Rejection> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes <= self.bytes_max {
            return Ok(());
        }
        Err(Rejection::exhausted(format!(
            "the request changes too much at once: its values, metadata and constraints, plus {EVENT_BYTES} bytes for each variable, program and dependency, exceed change_bytes_max, {} bytes; hint: send several requests, or raise the limit",
            self.bytes_max
        ))
        .because(Reason::TooLarge)
        .with_limit("change_bytes_max"))
    }
}

/// Check the size of the metadata after a request has added to it.
pub(super) fn check_added_metadata(
    context: Context<'_>,
    current: &BTreeMap<String, String>,
    added: &BTreeMap<String, String>,
) -> Result<(), Rejection> {
    if added.is_empty() {
        return Ok(());
    }
    let replaced = added
        .keys()
        .filter_map(|key| current.get(key).map(|value| key.len() + value.len()));
    let bytes = metadata_bytes(current) - replaced.sum::<usize>() + metadata_bytes(added);
    check_metadata_bytes(bytes, context.limits)
}

pub(super) fn check_ttl(ttl_ms: u64, limits: &Limits) -> Result<(), Rejection> {
    if (limits.ttl_min_ms..=limits.ttl_max_ms).contains(&ttl_ms) {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "the ttl is {ttl_ms} ms, it must be {} to {} ms; hint: change ttl_seconds, or use 0 for the default",
        limits.ttl_min_ms, limits.ttl_max_ms
    )))
}

pub(crate) fn check_constraints_size(document: &str, limits: &Limits) -> Result<(), Rejection> {
    if document.len() as u64 > limits.constraints_bytes_max {
        return Err(Rejection::invalid(format!(
            "constraints_json has {} bytes, the limit constraints_bytes_max is {}; hint: shorten it",
            document.len(),
            limits.constraints_bytes_max
        ))
        .because(Reason::TooLarge)
        .with_limit("constraints_bytes_max"));
    }
    Ok(())
}

/// Check that the cluster may have one more session.
pub(super) fn check_sessions(sessions: u64, limits: &Limits) -> Result<(), DecideError> {
    if sessions >= limits.sessions_max {
        return Err(Rejection::exhausted(format!(
            "there are {sessions} sessions, the limit sessions_max is {}; hint: {FEWER_SESSIONS}, or raise the limit",
            limits.sessions_max
        ))
        .because(Reason::Overloaded)
        .with_limit("sessions_max")
        .into());
    }
    Ok(())
}

/// Reject control characters in new ids: printing them could change the user's terminal.
pub(super) fn check_printable(field: &str, id: &str) -> Result<(), Rejection> {
    if !id.chars().any(char::is_control) {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "{field} contains control characters; hint: use letters, digits and punctuation"
    )))
}

pub(super) fn check_id(field: &str, id: &str) -> Result<(), Rejection> {
    if id.is_empty() {
        return Err(Rejection::invalid(format!(
            "{field} is empty; hint: give 1 to {ID_BYTES_MAX} bytes"
        )));
    }
    check_length(field, id, ID_BYTES_MAX)
}

pub(crate) fn check_length(field: &str, text: &str, bytes_max: usize) -> Result<(), Rejection> {
    if text.len() > bytes_max {
        return Err(Rejection::invalid(format!(
            "{field} has {} bytes, the limit is {bytes_max}; hint: shorten it",
            text.len()
        ))
        .because(Reason::TooLarge));
    }
    Ok(())
}

pub(super) fn check_metadata(
    metadata: &BTreeMap<String, String>,
    limits: &Limits,
) -> Result<(), Rejection> {
    check_metadata_bytes(metadata_bytes(metadata), limits)
}

pub(super) fn metadata_bytes(metadata: &BTreeMap<String, String>) -> usize {
    let bytes = metadata.iter().map(|(key, value)| key.len() + value.len());
    bytes.sum()
}

pub(super) fn check_metadata_bytes(bytes: usize, limits: &Limits) -> Result<(), Rejection> {
    if bytes as u64 > limits.metadata_bytes_max {
        return Err(Rejection::invalid(format!(
            "metadata has {bytes} bytes, the limit metadata_bytes_max is {}; hint: store large data in variables",
            limits.metadata_bytes_max
        ))
        .because(Reason::TooLarge)
        .with_limit("metadata_bytes_max"));
    }
    Ok(())
}

pub(crate) fn check_value_size(name: &str, bytes: u64, limits: &Limits) -> Result<(), Rejection> {
    if bytes > limits.value_bytes_max {
        return Err(Rejection::invalid(format!(
            "the value of {name} has {bytes} bytes, the limit value_bytes_max is {}; hint: split it or raise the limit",
            limits.value_bytes_max
        ))
        .because(Reason::TooLarge)
        .with_limit("value_bytes_max"));
    }
    Ok(())
}

/// Size of a value in memory, in bytes.
pub(super) fn value_bytes(value: &Value) -> usize {
    usize::try_from(value.size_bytes()).unwrap_or(usize::MAX)
}
