//! Creates commands and their parts.

use std::collections::BTreeMap;

use num_bigint::BigInt;
use snakepit_machine::types::Bounds;
use snakepit_machine::{
    AddDependency, BindWorker, Body, CallRead, CallReads, CallRecord, ChangeAction, Command,
    Commit, CreateSession, DeleteProgram, DeleteSession, DeleteVariable, EndCall, ExpireProgram,
    ExpireSession, ImportSession, ImportedProgram, ImportedVariable, ListChange, ListItems, Origin,
    Principal, PutChunks, PutPool, PutProgram, RecordCalls, RegisterTools, RegisterVariable,
    RemoveDependency, RemovePool, RollbackVariable, SessionConfig, SetAccess, SetTtl, SetVariable,
    SetVariables, StartCall, StartOptimization, StopOptimization, TouchSession, UnbindWorker,
    Value, VariableChange,
};

use super::{T0, TTL_MS};

pub fn int(value: i64) -> Value {
    Value::Integer(BigInt::from(value))
}

pub fn text(value: &str) -> Value {
    Value::String(value.into())
}

pub fn map(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
    entries
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

pub fn origin(request_id: &str) -> Origin {
    Origin {
        request_id: request_id.into(),
        is_repeat: false,
        principal: Principal {
            name: "ada".into(),
            verified: true,
        },
        call_id: "call-1".into(),
        tool: "tool".into(),
        worker: "worker-1".into(),
        node: 3,
        optimization_id: String::new(),
    }
}

/// A command of this principal, outside of a tool call.
pub fn command_from(principal: &str, optimization_id: &str, body: Body) -> Command {
    Command {
        origin: Origin {
            principal: Principal {
                name: principal.into(),
                verified: false,
            },
            optimization_id: optimization_id.into(),
            ..Origin::default()
        },
        body,
    }
}

pub fn command(request_id: &str, body: Body) -> Command {
    Command {
        origin: origin(request_id),
        body,
    }
}

pub fn create(session_id: &str, ttl_ms: u64) -> Body {
    Body::CreateSession(CreateSession {
        session_id: session_id.into(),
        metadata: BTreeMap::new(),
        ttl_ms,
        config: SessionConfig::default(),
        subject: String::new(),
    })
}

pub fn delete(session_id: &str) -> Body {
    Body::DeleteSession(DeleteSession {
        session_id: session_id.into(),
        force: false,
    })
}

pub fn force_delete(session_id: &str) -> Body {
    Body::DeleteSession(DeleteSession {
        session_id: session_id.into(),
        force: true,
    })
}

pub fn touch(session_id: &str) -> Body {
    Body::TouchSession(TouchSession {
        session_id: session_id.into(),
    })
}

pub fn set_ttl(session_id: &str, ttl_ms: u64) -> Body {
    Body::SetTtl(SetTtl {
        session_id: session_id.into(),
        ttl_ms,
    })
}

pub fn expire(session_id: &str) -> Body {
    Body::ExpireSession(ExpireSession {
        session_id: session_id.into(),
    })
}

pub fn register(session_id: &str, name: &str, type_name: &str, value: Value) -> Body {
    Body::RegisterVariable(RegisterVariable {
        session_id: session_id.into(),
        name: name.into(),
        type_name: type_name.into(),
        value,
        constraints_json: String::new(),
        metadata: BTreeMap::new(),
        access_json: String::new(),
    })
}

pub fn update(identifier: &str, value: Value) -> SetVariable {
    SetVariable {
        identifier: identifier.into(),
        value: Ok(value),
        rules_position: 0,
        expected_version: 0,
    }
}

pub fn update_at(identifier: &str, value: Value, expected_version: u64) -> SetVariable {
    SetVariable {
        expected_version,
        ..update(identifier, value)
    }
}

pub fn set(session_id: &str, atomic: bool, updates: Vec<SetVariable>) -> Body {
    Body::SetVariables(SetVariables {
        session_id: session_id.into(),
        atomic,
        updates,
        metadata: BTreeMap::new(),
    })
}

/// A commit of these changes in session `s`, which depends on nothing.
pub fn commit(changes: Vec<VariableChange>) -> Commit {
    Commit {
        session_id: "s".into(),
        changes,
        ..Commit::default()
    }
}

/// Set a variable in a commit.
pub fn set_to(name: &str, value: Value) -> VariableChange {
    VariableChange {
        name: name.into(),
        action: ChangeAction::Set {
            value: Ok(value),
            type_name: String::new(),
        },
        rules_position: 0,
        written_at: String::new(),
    }
}

/// Add to a variable in a commit.
pub fn add(name: &str, amount: Value) -> VariableChange {
    VariableChange {
        action: ChangeAction::Add {
            amount: Ok(amount),
            bounds: Bounds::default(),
        },
        ..set_to(name, Value::Null)
    }
}

/// Let a commit depend on the version and the value of a variable.
pub fn expect(name: &str, version: u64, value: Value) -> VariableChange {
    VariableChange {
        action: ChangeAction::Expect { version, value },
        ..set_to(name, Value::Null)
    }
}

/// Change the end of a list in a commit, and return the removed items.
pub fn change_end(name: &str, remove_last: u64, items: &[&str]) -> VariableChange {
    let json = items.iter().map(|item| (*item).to_owned()).collect();
    VariableChange {
        action: ChangeAction::List(ListChange {
            remove_last,
            items: Ok(list_items(json)),
            expected_length: None,
            return_removed: true,
            opened: None,
        }),
        ..set_to(name, Value::Null)
    }
}

pub fn list_items(json: Vec<String>) -> ListItems {
    ListItems {
        json,
        sealed: Vec::new(),
    }
}

/// Delete a variable in a commit.
pub fn unset(name: &str) -> VariableChange {
    VariableChange {
        action: ChangeAction::Delete,
        ..set_to(name, Value::Null)
    }
}

pub fn delete_variable(session_id: &str, identifier: &str) -> Body {
    Body::DeleteVariable(DeleteVariable {
        session_id: session_id.into(),
        identifier: identifier.into(),
    })
}

pub fn rollback(session_id: &str, id: &str, target_version: u64, value: Value) -> Body {
    Body::RollbackVariable(RollbackVariable {
        session_id: session_id.into(),
        id: id.into(),
        target_version,
        value,
        rules_position: 0,
        expected_version: 0,
        metadata: BTreeMap::new(),
    })
}

pub fn set_access(session_id: &str, identifier: &str, access_json: &str) -> Body {
    Body::SetAccess(SetAccess {
        session_id: session_id.into(),
        identifier: identifier.into(),
        access_json: access_json.into(),
    })
}

pub fn add_dependency(session_id: &str, from: &str, to: &str, kind: &str) -> Body {
    Body::AddDependency(AddDependency {
        session_id: session_id.into(),
        from: from.into(),
        to: to.into(),
        kind: kind.into(),
    })
}

pub fn remove_dependency(session_id: &str, from: &str, to: &str) -> Body {
    Body::RemoveDependency(RemoveDependency {
        session_id: session_id.into(),
        from: from.into(),
        to: to.into(),
    })
}

pub fn start_optimization(
    session_id: &str,
    identifier: &str,
    optimizer_id: &str,
    lease_ms: u64,
) -> Body {
    Body::StartOptimization(StartOptimization {
        session_id: session_id.into(),
        identifier: identifier.into(),
        optimizer_id: optimizer_id.into(),
        config: BTreeMap::new(),
        lease_ms,
    })
}

pub fn stop_optimization(
    session_id: &str,
    identifier: &str,
    optimization_id: &str,
    force: bool,
) -> Body {
    Body::StopOptimization(StopOptimization {
        session_id: session_id.into(),
        identifier: identifier.into(),
        optimization_id: optimization_id.into(),
        force,
    })
}

pub fn put_program(session_id: &str, program_id: &str, value: Value, ttl_ms: u64) -> Body {
    Body::PutProgram(PutProgram {
        session_id: session_id.into(),
        program_id: program_id.into(),
        value,
        metadata: BTreeMap::new(),
        expected_version: 0,
        ttl_ms,
    })
}

pub fn delete_program(session_id: &str, program_id: &str) -> Body {
    Body::DeleteProgram(DeleteProgram {
        session_id: session_id.into(),
        program_id: program_id.into(),
    })
}

pub fn expire_program(program_id: &str) -> Body {
    Body::ExpireProgram(ExpireProgram {
        program_id: program_id.into(),
    })
}

pub fn register_tools(session_id: &str, worker_id: &str, tools: &[(&str, &[u8])]) -> Body {
    Body::RegisterTools(RegisterTools {
        session_id: session_id.into(),
        worker_id: worker_id.into(),
        tools: tools
            .iter()
            .map(|(name, spec)| ((*name).to_owned(), spec.to_vec()))
            .collect(),
    })
}

pub fn put_pool(name: &str, definition_json: &str) -> Body {
    Body::PutPool(PutPool {
        name: name.into(),
        definition_json: definition_json.into(),
        expected_version: 0,
        create_only: false,
    })
}

pub fn remove_pool(name: &str) -> Body {
    Body::RemovePool(RemovePool { name: name.into() })
}

/// Bind a session to a worker of node 2. `replaces` names the worker that it replaces, or is empty.
pub fn bind(session_id: &str, pool: &str, worker: &str, replaces: &str) -> Body {
    Body::BindWorker(BindWorker {
        session_id: session_id.into(),
        pool: pool.into(),
        node: 2,
        worker: worker.into(),
        replaces: replaces.into(),
    })
}

pub fn unbind(session_id: &str, pool: &str, worker: &str) -> Body {
    Body::UnbindWorker(UnbindWorker {
        session_id: session_id.into(),
        pool: pool.into(),
        worker: worker.into(),
    })
}

/// The start of a call. The event belongs to this session, or to none if the id is empty.
pub fn call_start(session_id: &str, call_id: &str) -> StartCall {
    StartCall {
        session_id: session_id.into(),
        of_session: "s".into(),
        call_id: call_id.into(),
        pool: "p".into(),
        tool: "train".into(),
        tool_version: "1.2".into(),
        idempotency_key: "key".into(),
        arguments: b"arguments".to_vec(),
        arguments_digest: vec![1; 32],
        deadline_ms: 30_000,
        attempt: 1,
    }
}

/// The successful end of the same call.
pub fn call_end(session_id: &str, call_id: &str) -> EndCall {
    EndCall {
        session_id: session_id.into(),
        of_session: "s".into(),
        call_id: call_id.into(),
        pool: "p".into(),
        tool: "train".into(),
        worker: "w".into(),
        node: 2,
        outcome: "ok".into(),
        error_type: String::new(),
        result: b"result".to_vec(),
        result_digest: vec![2; 32],
        duration_us: 70_000,
        queued_us: 300,
        chunks: 5,
        attempts: 1,
        idempotency_key: "key".into(),
        reads: call_reads(2),
    }
}

/// Reads of `count` variables of one session.
pub fn call_reads(count: u64) -> CallReads {
    let read = |number| CallRead {
        session_id: "s".into(),
        name: format!("x{number}"),
        version: number + 1,
    };
    CallReads {
        noted: (0..count).map(read).collect(),
        left_out: 3,
    }
}

/// Two chunks of the call's stream.
pub fn call_chunks(session_id: &str, call_id: &str) -> PutChunks {
    PutChunks {
        session_id: session_id.into(),
        of_session: "s".into(),
        call_id: call_id.into(),
        batch: 1,
        first: 3,
        chunks: vec![b"three".to_vec(), Vec::new()],
    }
}

pub fn call_record(call_id: &str) -> CallRecord {
    CallRecord {
        call_id: call_id.into(),
        session_id: "s".into(),
        pool: "p".into(),
        tool: "train".into(),
        tool_version: "1.2".into(),
        worker: "w".into(),
        node: 2,
        principal: "ada".into(),
        request_id: "r".into(),
        outcome: "raised".into(),
        error_type: "ValueError".into(),
        arguments_digest: vec![1; 32],
        result_digest: vec![2; 32],
        started_ms: T0,
        duration_us: 70_000,
        queued_us: 300,
        reads: call_reads(1).noted,
        reads_left_out: call_reads(1).left_out,
        code: String::new(),
    }
}

pub fn record(calls: Vec<CallRecord>) -> Body {
    Body::RecordCalls(RecordCalls { calls })
}

pub fn import(
    session_id: &str,
    variables: Vec<(&str, ImportedVariable)>,
    programs: Vec<(&str, Value)>,
) -> ImportSession {
    let program = |value| ImportedProgram {
        value,
        metadata: BTreeMap::new(),
    };
    ImportSession {
        session_id: session_id.into(),
        imported_from: "old".into(),
        metadata: BTreeMap::new(),
        ttl_ms: TTL_MS,
        config: SessionConfig::default(),
        variables: variables
            .into_iter()
            .map(|(name, variable)| (name.to_owned(), variable))
            .collect(),
        programs: programs
            .into_iter()
            .map(|(id, value)| (id.to_owned(), program(value)))
            .collect(),
        subject: String::new(),
    }
}

/// An exported integer variable with its dependencies.
pub fn exported_integer(value: i64, depends_on: &[(&str, &str)]) -> ImportedVariable {
    ImportedVariable {
        type_name: "integer".into(),
        value: int(value),
        constraints_json: String::new(),
        metadata: BTreeMap::new(),
        access_json: String::new(),
        depends_on: map(depends_on),
    }
}
