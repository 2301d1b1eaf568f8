//! Checks that hold after each command, for its effects, the rows and the events.

use std::collections::{BTreeMap, BTreeSet};

use snakepit_machine::{
    Answer, BINDINGS_PER_SESSION_MAX, Body, Command, Event, Kept, Lifetime, MemoryRows, Payload,
    Row, RowKey, RowsExt, SessionRow, Value, VariableRow, stored,
};

use super::job_checks::check_job_rows;
use crate::support::*;

/// Answers that repeated requests must get again.
#[derive(Default)]
pub(super) struct Answers {
    in_session: BTreeMap<(String, String), Answer>,
    outliving: BTreeMap<(String, String), Answer>,
}

impl Answers {
    pub(super) fn expected(
        &self,
        machine: &Machine,
        time_ms: u64,
        command: &Command,
    ) -> Option<&Answer> {
        let session_id = command.body.session_id();
        let key = (session_id.to_owned(), command.origin.request_id.clone());
        let outlives_session = matches!(
            command.body,
            Body::CreateSession(_)
                | Body::ImportSession(_)
                | Body::DeleteSession(_)
                | Body::ExpireSession(_)
        );
        if outlives_session || session_id.is_empty() {
            return self.outliving.get(&key);
        }
        let time_ms = time_ms.max(machine.head().time_ms);
        let session = machine.rows.session(session_id).unwrap();
        session
            .filter(|session| machine.rows.is_alive(&**session, time_ms).unwrap())
            .and_then(|_| self.in_session.get(&key))
    }

    pub(super) fn learn(&mut self, event: &Event) {
        let key = (event.session_id.clone(), event.cause.request_id.clone());
        let ends = matches!(
            event.payload,
            Payload::SessionDeleted(stored::SessionDeleted {}) | Payload::SessionExpired(_)
        );
        if ends {
            self.in_session
                .retain(|(session_id, _), _| *session_id != event.session_id);
        }
        let Some(answer) = &event.answer else { return };
        let begins = matches!(
            answer,
            Answer::SessionCreated { .. } | Answer::SessionImported { .. }
        );
        let stored = if ends || begins || event.session_id.is_empty() {
            &mut self.outliving
        } else {
            &mut self.in_session
        };
        assert_eq!(
            stored.insert(key, answer.clone()),
            None,
            "a stored answer was replaced"
        );
    }
}

/// Check the effects of one command.
pub(super) fn check_step(command: &Command, effects: &Effects) {
    assert_eq!(
        effects.events.is_empty(),
        effects.changes.rows.is_empty() && effects.changes.cleared.is_empty()
    );
    if effects.outcome.is_err() {
        assert_eq!(effects.events, []);
    }
    let Body::SetVariables(body) = &command.body else {
        return;
    };
    let Ok(Answer::VariablesSet { versions, refused }) = &effects.outcome else {
        return;
    };
    if body.atomic && !refused.is_empty() {
        assert_eq!(effects.events, []);
        // With a request id, this may be the stored answer to a different command with the same id.
        assert!(versions.is_empty() || !command.origin.request_id.is_empty());
    }
    if effects.events.is_empty() {
        return;
    }
    assert_eq!(effects.events.len(), versions.len());
    if body.atomic {
        assert_eq!(
            effects.events.len(),
            body.updates.len(),
            "an atomic batch is all or nothing"
        );
        assert!(refused.is_empty());
    } else {
        let distinct: BTreeSet<_> = body
            .updates
            .iter()
            .map(|update| &update.identifier)
            .collect();
        let answered: BTreeSet<_> = versions.keys().chain(refused.keys()).collect();
        assert_eq!(answered, distinct, "each is answered");
    }
}

/// The rows of one session.
#[derive(Default)]
pub(super) struct SessionRows<'a> {
    variables: BTreeMap<&'a str, &'a VariableRow>,
    /// The length of each list with rows.
    lists: BTreeMap<&'a str, u64>,
    programs: u64,
    tools: u64,
    answers: BTreeMap<u64, BTreeSet<&'a str>>,
}

fn listed_ms(rows: &MemoryRows, row: &impl Lifetime) -> u64 {
    let extension_ms = rows.extension_ms(row, u64::MAX).unwrap();
    extension_ms.unwrap_or(row.own_deadline_ms())
}

/// Check that all rows are consistent.
pub(super) fn check_rows(rows: &MemoryRows) {
    let mut sessions: BTreeMap<&str, &SessionRow> = BTreeMap::new();
    let (mut deadlines, mut program_deadlines) = (Vec::new(), Vec::new());
    let mut global = Vec::new();
    let (mut extended_sessions, mut extended_programs) = (0, 0);
    let mut archived = 0;
    let mut subjects = 0;
    let mut pools = 0;
    let mut session_rows: BTreeMap<&str, SessionRows<'_>> = BTreeMap::new();
    for (key, row) in rows.iter() {
        match (key, row) {
            (RowKey::Head, Row::Head(_))
            | (RowKey::OutageEnd, Row::OutageEnd(_) | Row::Outages(_) | Row::Downtimes(..)) => {}
            (RowKey::SessionExtension(id), Row::Extension(_)) => {
                assert!(rows.session(id).unwrap().is_some() && !rows.has_open_jobs(id).unwrap());
                extended_sessions += 1;
            }
            (RowKey::ProgramExtension(id), Row::Extension(_)) => {
                assert!(rows.program("", id).unwrap().is_some());
                extended_programs += 1;
            }
            (RowKey::Session(id), Row::Session(session)) => {
                assert_eq!(*id, session.id);
                sessions.insert(id.as_str(), session);
            }
            (RowKey::Variable(session, name), Row::Variable(variable)) => {
                assert_eq!(*name, variable.name);
                assert!(variable.id.starts_with(&format!("var_{name}_")));
                let session_rows = session_rows.entry(session).or_default();
                session_rows.variables.insert(name, variable);
            }
            (RowKey::Request(session, epoch, id), Row::Request(_)) => {
                let session_rows = session_rows.entry(session).or_default();
                assert!(
                    session_rows.answers.entry(*epoch).or_default().insert(id),
                    "one request twice"
                );
            }
            (RowKey::Deadline(time_ms, session), Row::Deadline) => {
                deadlines.push((*time_ms, session.as_str()))
            }
            (RowKey::ProgramDeadline(time_ms, id), Row::Deadline) => {
                program_deadlines.push((*time_ms, id.as_str()))
            }
            (RowKey::Program(session, id), Row::Program(program)) => {
                assert_eq!(*id, program.id);
                assert_eq!(session.is_empty(), program.ttl_ms != 0);
                session_rows.entry(session).or_default().programs += 1;
                if session.is_empty() {
                    global.push((listed_ms(rows, &**program), id.as_str()));
                }
            }
            (RowKey::Tool(session, name), Row::Tool(tool)) => {
                assert_eq!(*name, tool.name);
                session_rows.entry(session).or_default().tools += 1;
            }
            (RowKey::Pool(name), Row::Pool(pool)) => {
                assert_eq!(*name, pool.name);
                assert!(pool.version > 0 && pool.created_ms <= pool.updated_ms);
                pools += 1;
            }
            (RowKey::Chunk(session, name, first), Row::Chunk(chunk)) => {
                let lists = &mut session_rows.entry(session).or_default().lists;
                let next = lists.entry(name).or_default();
                assert_eq!(*next, *first, "chunks of {name} without a gap");
                *next += chunk.items.len() as u64;
            }
            (RowKey::Subject(name), Row::Subject(subject)) => {
                assert_eq!(*name, subject.name);
                subjects += 1;
            }
            (RowKey::Users, Row::Users(users)) => {
                let tokens = users.values().flat_map(|user| &user.tokens);
                let hashes: BTreeSet<_> = tokens.clone().map(|token| &token.hash).collect();
                assert_eq!(hashes.len(), tokens.count(), "a token has one user");
                for user in users.values() {
                    assert!((1..=2).contains(&user.tokens.len()) && !user.roles.is_empty());
                }
            }
            (RowKey::TokenLifetimes, Row::TokenLifetimes(lifetimes)) => {
                assert!(lifetimes.values().all(|ms| *ms > 0));
            }
            (RowKey::Nodes, Row::Nodes(row)) => {
                assert!(
                    row.nodes.values().any(|node| node.voter),
                    "a cluster has voters"
                );
                assert!(row.nodes.keys().next_back() <= Some(&row.highest));
            }
            (RowKey::Backup, Row::Backup(backup)) => {
                assert!(backup.position > 0);
            }
            (RowKey::Segment(first), Row::Segment(segment)) => {
                assert_eq!((*first, segment.first), (archived + 1, archived + 1));
                assert!(segment.last >= segment.first);
                archived = segment.last;
            }
            (RowKey::Job(..) | RowKey::EndedJob(..), Row::Job(_))
            | (RowKey::SessionJobs(_), Row::SessionJobs(_))
            | (RowKey::Ready(_), Row::Ready(_))
            | (
                RowKey::JobTimer(..) | RowKey::SerialGuess(_) | RowKey::SafeRuns(_),
                Row::Deadline,
            )
            | (RowKey::Attempt(_), Row::Attempt(_))
            | (RowKey::ToolJobs(_), Row::ToolJobs(_))
            | (RowKey::ToolPace(_), Row::ToolPace(_))
            | (RowKey::JobSteps(..), Row::JobSteps(_))
            | (RowKey::JobWaiters(..), Row::JobWaiters(_))
            | (RowKey::Pauses, Row::Pauses(_)) => {}
            (key, row) => panic!("{key:?} holds {row:?}"),
        }
    }
    check_job_rows(rows);
    let head = rows.head().unwrap();
    assert_eq!(head.archived, archived);
    assert_eq!(head.subjects, subjects);
    assert!(archived == 0 || archived < head.position);
    assert_eq!(head.sessions, sessions.len() as u64);
    assert_eq!(head.pools, pools);
    let outages = rows.outages().unwrap();
    assert_eq!(outages.extended_sessions, extended_sessions);
    assert_eq!(outages.extended_programs, extended_programs);
    assert!(head.pools_position <= head.position);
    let mut expected: Vec<_> = sessions
        .values()
        .filter(|row| !rows.has_open_jobs(&row.id).unwrap())
        .map(|row| (listed_ms(rows, *row), row.id.as_str()))
        .collect();
    expected.sort_unstable();
    assert_eq!(
        deadlines, expected,
        "one deadline for each session without open jobs, and no other"
    );
    global.sort_unstable();
    assert_eq!(
        program_deadlines, global,
        "one deadline for each global program, and no other"
    );
    let cluster_rows = session_rows.remove("").unwrap_or_default();
    assert_eq!(head.programs, cluster_rows.programs);
    assert!(cluster_rows.variables.is_empty() && cluster_rows.tools == 0);
    check_answers(head.answers, &cluster_rows);
    for (id, session) in sessions {
        let session_rows = session_rows.remove(id).unwrap_or_default();
        assert_eq!(session.variables, session_rows.variables.len() as u64);
        assert_eq!(session.programs, session_rows.programs);
        assert_eq!(session.tools, session_rows.tools);
        assert!(session.bindings.len() <= BINDINGS_PER_SESSION_MAX);
        check_answers(session.answers, &session_rows);
        check_lists(&session_rows);
        check_variables(session, &session_rows.variables);
    }
    assert!(session_rows.is_empty(), "rows of no session");
}

fn check_lists(session_rows: &SessionRows<'_>) {
    let variables = session_rows.variables.iter();
    let lists = variables.filter_map(|(name, row)| match row.value {
        Value::Items(end) if end.length > 0 => Some((*name, end.length)),
        _ => None,
    });
    assert_eq!(session_rows.lists, lists.collect());
}

pub(super) fn check_answers(current: Kept, session_rows: &SessionRows<'_>) {
    let answers = session_rows.answers.get(&current.epoch);
    assert_eq!(
        answers.map_or(0, |answers| answers.len() as u64),
        current.count
    );
    assert!(
        session_rows
            .answers
            .keys()
            .all(|epoch| *epoch == current.epoch)
    );
}

/// Check the locks, dependencies and version chains of one session.
pub(super) fn check_variables(session: &SessionRow, variables: &BTreeMap<&str, &VariableRow>) {
    let locked = variables.values().filter(|row| row.lock.is_some());
    let locked: BTreeSet<String> = locked.map(|row| row.name.clone()).collect();
    assert_eq!(session.locked, locked);
    for (name, row) in variables {
        assert_eq!(row.chain.len(), row.version.count_ones() as usize);
        assert!(row.chain.is_sorted_by(|later, earlier| later > earlier));
        for (to, kind) in &row.depends_on {
            assert_eq!(variables[to.as_str()].dependents.get(*name), Some(kind));
        }
        for (from, kind) in &row.dependents {
            assert_eq!(variables[from.as_str()].depends_on.get(*name), Some(kind));
        }
    }
    // Remove variables without remaining dependencies, one at a time. If none can be removed, there is a cycle.
    let mut remaining: BTreeSet<&str> = variables.keys().copied().collect();
    while !remaining.is_empty() {
        let independent = remaining.iter().copied().find(|name| {
            let depends_on = &variables[name].depends_on;
            depends_on.keys().all(|to| !remaining.contains(to.as_str()))
        });
        assert!(
            independent.is_some_and(|independent| remaining.remove(independent)),
            "a cycle"
        );
    }
}

/// Check the complete sequence of events.
pub(super) fn check_events(events: &[Event]) {
    let mut revisions: BTreeMap<&str, u64> = BTreeMap::new();
    // Positions of each variable's versions; `None` after it was deleted.
    let mut versions: BTreeMap<&str, Option<Vec<u64>>> = BTreeMap::new();
    let mut optimizations = BTreeSet::new();
    let mut pools: BTreeMap<&str, u64> = BTreeMap::new();
    let mut bound: BTreeMap<(&str, &str), &str> = BTreeMap::new();
    let mut time_ms = 0;
    for (number, event) in events.iter().enumerate() {
        assert_eq!(event.position, number as u64 + 1);
        assert!(event.time_ms >= time_ms, "time goes back");
        time_ms = event.time_ms;
        let revision = revisions.entry(&event.session_id).or_default();
        *revision += 1;
        assert_eq!(event.revision, *revision);
        match &event.payload {
            Payload::SessionDeleted(stored::SessionDeleted {}) | Payload::SessionExpired(_) => {
                revisions.remove(event.session_id.as_str());
                bound.retain(|(session, _), _| *session != event.session_id);
            }
            Payload::PoolPut(stored::PoolPut { name, version, .. }) => {
                let before = pools.insert(name, *version).unwrap_or_default();
                assert_eq!(*version, before + 1);
            }
            Payload::PoolRemoved(stored::PoolRemoved { name, version }) => {
                assert_eq!(pools.remove(name.as_str()), Some(*version));
            }
            Payload::WorkerBound(stored::WorkerBound { pool, worker, .. }) => {
                let before = bound.insert((&event.session_id, pool), worker);
                assert_ne!(before, Some(worker.as_str()), "bound twice");
            }
            Payload::WorkerUnbound(stored::WorkerUnbound { pool, worker, .. }) => {
                let before = bound.remove(&(event.session_id.as_str(), pool.as_str()));
                assert_eq!(before, Some(worker.as_str()));
            }
            #[rustfmt::skip]
            Payload::VariableRegistered(stored::VariableRegistered { id, version, past, .. })
            | Payload::VariableSet(stored::VariableSet { id, version, past, .. })
            | Payload::VariableRolledBack(stored::VariableRolledBack { id, version, past, .. })
            | Payload::ListChanged(stored::ListChanged { id, version, past, .. }) => {
                let positions = versions.entry(id).or_insert_with(|| Some(Vec::new()));
                let positions = positions.as_mut().expect("a deleted variable's id");
                assert_eq!(*version, positions.len() as u64 + 1, "versions of {id}");
                let at = |version: u64| match version {
                    0 => 0,
                    version => positions[usize::try_from(version).unwrap() - 1],
                };
                let skip = version & (version - 1);
                let past = past.unwrap_or_default();
                assert_eq!((past.previous, past.skip), (at(version - 1), at(skip)));
                positions.push(event.position);
            }
            Payload::VariableDeleted(stored::VariableDeleted { id, version, .. }) => {
                let positions = versions.insert(id, None).flatten();
                assert_eq!(positions.map(|all| all.len() as u64), Some(*version));
            }
            Payload::SessionCreated(_) => assert_eq!(event.revision, 1),
            Payload::OptimizationStarted(stored::OptimizationStarted {
                optimization_id,
                renewed,
                ..
            }) => assert_eq!(optimizations.insert(optimization_id), !renewed),
            _ => {}
        }
    }
}
