//! Creates the events and the rows that tests expect.

use std::collections::{BTreeMap, BTreeSet};

use snakepit_machine::{
    Answer, Cause, Changes, Event, HeadRow, Kept, Past, Payload, ProgramRow, Row, RowKey,
    RowPrefix, SessionConfig, SessionRow, VariableRow,
};

use super::{TERM, TTL_MS, int, origin};

/// An event that a request of [`origin`] caused, in term [`TERM`].
pub fn event(
    (position, revision, raft_index): (u64, u64, u64),
    session_id: &str,
    time_ms: u64,
    request: Option<(&str, Answer)>,
    payload: Payload,
) -> Event {
    let from = origin(request.as_ref().map_or("", |(request_id, _)| request_id));
    Event {
        position,
        session_id: session_id.into(),
        revision,
        raft_index,
        raft_term: TERM,
        time_ms,
        principal: from.principal,
        cause: Cause {
            request_id: from.request_id,
            call_id: from.call_id,
            tool: from.tool,
            worker: from.worker,
            node: from.node,
            ..Cause::default()
        },
        answer: request.map(|(_, answer)| answer),
        payload,
    }
}

pub fn row_changes(rows: Vec<(RowKey, Option<Row>)>) -> Changes {
    Changes {
        cleared: BTreeSet::new(),
        rows: rows.into_iter().collect(),
    }
}

/// The prefixes that are cleared when a session ends.
pub fn cleared_prefixes(session_id: &str) -> BTreeSet<RowPrefix> {
    let id = || session_id.to_owned();
    BTreeSet::from([
        RowPrefix::Variables(id()),
        RowPrefix::Requests(id()),
        RowPrefix::Programs(id()),
        RowPrefix::Tools(id()),
        RowPrefix::Lists(id()),
    ])
}

pub fn head(position: u64, time_ms: u64, sessions: u64) -> (RowKey, Option<Row>) {
    let row = HeadRow {
        position,
        time_ms,
        sessions,
        ..HeadRow::default()
    };
    (RowKey::Head, Some(Row::Head(row)))
}

pub fn session_key(session_id: &str) -> RowKey {
    RowKey::Session(session_id.into())
}

pub fn session_row(row: SessionRow) -> (RowKey, Option<Row>) {
    (session_key(&row.id), Some(Row::Session(row.into())))
}

/// The row of a session that has just been created.
pub fn new_session(session_id: &str, time_ms: u64) -> SessionRow {
    SessionRow {
        id: session_id.into(),
        metadata: BTreeMap::new(),
        created_ms: time_ms,
        ttl_ms: TTL_MS,
        touched_ms: time_ms,
        revision: 1,
        variables: 0,
        answers: Kept::default(),
        config: SessionConfig::default(),
        imported_from: String::new(),
        updates: 0,
        programs: 0,
        tools: 0,
        locked: BTreeSet::new(),
        bindings: BTreeMap::new(),
        subject: String::new(),
    }
}

/// The row of an integer variable that [`origin`] has just registered at this position.
pub fn new_variable(name: &str, position: u64, time_ms: u64, value: i64) -> VariableRow {
    VariableRow {
        id: format!("var_{name}_{position}"),
        name: name.into(),
        type_name: "integer".into(),
        value: int(value),
        constraints_json: String::new(),
        metadata: BTreeMap::new(),
        version: 1,
        created_ms: time_ms,
        updated_ms: time_ms,
        by_tool: true,
        chain: vec![position],
        access_json: String::new(),
        rules_position: position,
        depends_on: BTreeMap::new(),
        dependents: BTreeMap::new(),
        lock: None,
    }
}

pub fn past(previous: u64, skip: u64) -> Option<Past> {
    let past = Past { previous, skip };
    (past != Past::default()).then_some(past)
}

pub fn program_row(session_id: &str, row: ProgramRow) -> (RowKey, Option<Row>) {
    (
        RowKey::Program(session_id.into(), row.id.clone()),
        Some(Row::Program(row.into())),
    )
}

pub fn deadline(time_ms: u64, session_id: &str) -> (RowKey, Option<Row>) {
    (
        RowKey::Deadline(time_ms, session_id.into()),
        Some(Row::Deadline),
    )
}

pub fn no_deadline(time_ms: u64, session_id: &str) -> (RowKey, Option<Row>) {
    (RowKey::Deadline(time_ms, session_id.into()), None)
}

pub fn variable_row(session_id: &str, row: VariableRow) -> (RowKey, Option<Row>) {
    (
        RowKey::Variable(session_id.into(), row.name.clone()),
        Some(Row::Variable(row.into())),
    )
}
