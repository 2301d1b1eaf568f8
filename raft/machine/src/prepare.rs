//! Checks a command before it is proposed. Only the node that received the command does this, because matching
//! patterns, comparing numbers and parsing JSON can take long or depend on the release. When the entry is applied, the
//! state machine only checks that the rules have not changed.

mod commit;

use std::collections::BTreeMap;

use crate::commands::{
    DecideError, Imported, Work, check_actor, check_constraints_size, check_value_size,
};
use crate::{
    Body, Command, ImportedProgram, ImportedVariable, Limits, Origin, RegisterVariable, Rejection,
    RollbackVariable, Rows, RowsExt, SetVariable, SetVariables, Value, VariableRow, types,
};

/// Result of [`prepare`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prepared {
    /// The command can be proposed.
    Fully,
    /// The command can be proposed, but a variable is missing from the rows. Newer rows may have it.
    WithoutAVariable,
    /// Preparing takes longer than [`Time::Short`] allows. Use [`Time::Any`].
    Not,
}

/// How long preparing a command may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// Tens of microseconds, because other requests wait.
    Short,
    /// Any time.
    Any,
}

/// Check and convert the values of a command by the rules in these rows, which may be older than the leader's. A
/// command can be prepared more than once.
///
/// # Errors
///
/// Rejects a command whose type, constraints and value do not fit together. For [`SetVariables`], errors are stored in
/// the command, because its other values may still be applied. For [`crate::Commit`] too, because a conflict is more
/// important.
pub fn prepare(
    rows: &dyn Rows,
    limits: &Limits,
    command: &mut Command,
    time: Time,
) -> Result<Prepared, DecideError> {
    let origin = &command.origin;
    match &mut command.body {
        Body::RegisterVariable(body) => {
            if time == Time::Short && is_long(&body.type_name, &body.constraints_json, &body.value)
            {
                return Ok(Prepared::Not);
            }
            register(limits, body)?;
            Ok(Prepared::Fully)
        }
        Body::ImportSession(_) | Body::ImportPart(_) if time == Time::Short => Ok(Prepared::Not),
        Body::ImportSession(body) => {
            import(limits, &mut body.variables, &body.programs)?;
            Ok(Prepared::Fully)
        }
        Body::ImportPart(body) => {
            import(limits, &mut body.variables, &body.programs)?;
            Ok(Prepared::Fully)
        }
        Body::SetVariables(body) => set(rows, limits, origin, body, time),
        Body::RollbackVariable(body) => roll_back(rows, limits, body, time),
        Body::Commit(body) => commit::prepare(rows, limits, origin, body, time),
        Body::CommitJobs(body) => commit::prepare(rows, limits, origin, &mut body.commit, time),
        Body::AppendJournal(body) => {
            commit::prepare(rows, limits, origin, &mut body.changes.commit, time)
        }
        // These set no variables.
        Body::CreateSession(_)
        | Body::DeleteSession(_)
        | Body::TouchSession(_)
        | Body::ExpireSession(_)
        | Body::DeleteVariable(_)
        | Body::SetAccess(_)
        | Body::AddDependency(_)
        | Body::RemoveDependency(_)
        | Body::StartOptimization(_)
        | Body::StopOptimization(_)
        | Body::PutProgram(_)
        | Body::DeleteProgram(_)
        | Body::RegisterTools(_)
        | Body::BindWorker(_)
        | Body::UnbindWorker(_)
        | Body::StartCall(_)
        | Body::EndCall(_)
        | Body::PutChunks(_)
        | Body::HoldCallKey(_)
        | Body::ExpireProgram(_)
        | Body::PutPool(_)
        | Body::RemovePool(_)
        | Body::StageRelease(_)
        | Body::PutReleasePart(_)
        | Body::EndRollout(_)
        | Body::RecordCalls(_)
        | Body::ArchiveEvents(_)
        | Body::PutSubject(_)
        | Body::EraseSubject(_)
        | Body::EndOutage(_)
        | Body::PutUser(_)
        | Body::RemoveUser(_)
        | Body::ChangeNodes(_)
        | Body::RestoreCluster(_)
        | Body::LogBackup(_)
        | Body::LogWorkerControl(_)
        | Body::StartJob(_)
        | Body::StopJobs(_)
        | Body::StartPacedJob(_)
        | Body::StartNewJob(_)
        | Body::StartSafeRun(_)
        | Body::CancelWithChildren(_)
        | Body::PutStep(_)
        | Body::PutSignalStep(_)
        | Body::WaitJob(_)
        | Body::SuspendWorkflow(_)
        | Body::AnswerJob(_)
        | Body::UnblockJob(_)
        | Body::CutJournal(_)
        | Body::WakeJob(_)
        | Body::ReleaseJob(_)
        | Body::PauseJobs(_)
        | Body::SetTtl(_) => Ok(Prepared::Fully),
    }
}

/// Documents up to this size are parsed in a few microseconds.
const SHORT_BYTES_MAX: usize = 1 << 10;
/// Number of values that are prepared in tens of microseconds.
const SHORT_UPDATES_MAX: usize = 32;

fn is_long(type_name: &str, constraints_json: &str, value: &Value) -> bool {
    // A pattern can take long for any text. Any constraints may contain one, because JSON can escape its key.
    let has_pattern = type_name == "string" && !constraints_json.is_empty();
    has_pattern
        || constraints_json.len() > SHORT_BYTES_MAX
        || value.size_bytes() > 16 * SHORT_BYTES_MAX as u64
}

fn is_long_for(row: &VariableRow, value: Option<&Value>) -> bool {
    row.access_json.len() > SHORT_BYTES_MAX
        || is_long(
            &row.type_name,
            &row.constraints_json,
            value.unwrap_or(&Value::Null),
        )
}

fn register(limits: &Limits, body: &mut RegisterVariable) -> Result<(), Rejection> {
    check_constraints_size(&body.constraints_json, limits)?;
    let value = std::mem::replace(&mut body.value, Value::Null);
    body.value = convert(
        &body.name,
        &body.type_name,
        &body.constraints_json,
        value,
        limits,
    )?;
    Ok(())
}

fn import(
    limits: &Limits,
    variables: &mut BTreeMap<String, ImportedVariable>,
    programs: &BTreeMap<String, ImportedProgram>,
) -> Result<(), Rejection> {
    let imported = Imported {
        variables,
        programs,
    };
    imported.check_work(limits)?;
    for (name, variable) in variables {
        let with_name = |rejection: Rejection| rejection.at_line(&format!("variable {name}"));
        check_constraints_size(&variable.constraints_json, limits).map_err(with_name)?;
        let value = std::mem::replace(&mut variable.value, Value::Null);
        variable.value = convert(
            name,
            &variable.type_name,
            &variable.constraints_json,
            value,
            limits,
        )?;
    }
    Ok(())
}

fn set(
    rows: &dyn Rows,
    limits: &Limits,
    origin: &Origin,
    body: &mut SetVariables,
    time: Time,
) -> Result<Prepared, DecideError> {
    if time == Time::Short && body.updates.len() > SHORT_UPDATES_MAX {
        return Ok(Prepared::Not);
    }
    let mut prepared = Prepared::Fully;
    for update in &mut body.updates {
        match rows.variable(&body.session_id, &update.identifier)? {
            Some(row) if time == Time::Short && is_long_for(&row, update.value.as_ref().ok()) => {
                return Ok(Prepared::Not);
            }
            Some(row) => set_one(&row, limits, origin, update),
            None => prepared = Prepared::WithoutAVariable,
        }
    }
    if body.updates.len() > 1 {
        let mut work = Work::new(limits);
        for value in body.updates.iter().flat_map(|update| &update.value) {
            work.change(value.size_bytes())?;
        }
    }
    Ok(prepared)
}

fn set_one(row: &VariableRow, limits: &Limits, origin: &Origin, update: &mut SetVariable) {
    update.rules_position = row.rules_position;
    let value = std::mem::replace(&mut update.value, Ok(Value::Null));
    update.value = check_actor(row, origin)
        .and(value)
        .and_then(|value| convert_for(row, value, limits));
}

fn roll_back(
    rows: &dyn Rows,
    limits: &Limits,
    body: &mut RollbackVariable,
    time: Time,
) -> Result<Prepared, DecideError> {
    let Some(row) = rows.variable(&body.session_id, &body.id)? else {
        return Ok(Prepared::WithoutAVariable);
    };
    if time == Time::Short && is_long_for(&row, Some(&body.value)) {
        return Ok(Prepared::Not);
    }
    body.rules_position = row.rules_position;
    let value = std::mem::replace(&mut body.value, Value::Null);
    body.value = convert_for(&row, value, limits)?;
    Ok(Prepared::Fully)
}

fn convert_for(row: &VariableRow, value: Value, limits: &Limits) -> Result<Value, Rejection> {
    convert(
        &row.name,
        &row.type_name,
        &row.constraints_json,
        value,
        limits,
    )
}

/// Convert a value to a variable's type and check its size and constraints. Sealed values were checked before.
fn convert(
    name: &str,
    type_name: &str,
    constraints_json: &str,
    value: Value,
    limits: &Limits,
) -> Result<Value, Rejection> {
    check_value_size(name, value.size_bytes(), limits)?;
    if matches!(value, Value::Sealed(_)) {
        return Ok(value);
    }
    let invalid = |reason: String| Rejection::invalid(format!("variable {name}: {reason}"));
    let with_name = |rejection: Rejection| invalid(rejection.message);
    let kind = types::by_name(type_name).map_err(with_name)?;
    let constraints = types::Constraints::parse(constraints_json).map_err(with_name)?;
    let value = kind.coerce(value).map_err(|reason| {
        Rejection::invalid(format!(
            "variable {name} has type {type_name}: {reason}; hint: register it with type any"
        ))
    })?;
    kind.check(&value, &constraints).map_err(invalid)?;
    check_value_size(name, value.size_bytes(), limits)?;
    Ok(value)
}
