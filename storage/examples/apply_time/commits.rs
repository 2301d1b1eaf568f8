//! Measures the commits of an atomic tool that reads and writes two variables, with the reads of the node that runs it.

use std::io;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::time::{ClockId, clock_gettime};
use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::*;
use snakepit_storage::{StateStorage as _, StateStore};

use super::{Bench, create, register};

/// Sessions, variables in each of them, and commits in each log entry.
const CASES: [(usize, usize, usize); 5] = [
    (1, 2, 1),
    (64, 2, 16),
    (64, 200, 16),
    (1_000, 2, 16),
    (10_000, 2, 16),
];
const COMMITS: usize = 40_000;

/// Run the cases with `filter` in their names.
pub(super) fn run(filter: &str) -> io::Result<()> {
    for (sessions, variables, together) in CASES {
        let name = format!("commits: {sessions} sessions, {variables} variables");
        if !name.contains(filter) {
            continue;
        }
        let dir = tempfile::tempdir()?;
        let mut bench = Bench {
            state: StateStore::open(dir.path())?,
            index: 0,
            limits: Limits::default(),
        };
        let ids: Vec<_> = (0..sessions).map(|id| format!("session-{id}")).collect();
        for ids in ids.chunks(64) {
            bench.fill(ids.iter().map(|id| create(id)))?;
            bench.fill(ids.iter().flat_map(|id| {
                let value = |number| match number {
                    1 => Value::String(String::new()),
                    _ => Value::Integer(0.into()),
                };
                (0..variables).map(move |number| register(id, number, value(number), 0))
            }))?;
        }
        let [reading, applying, background] = measure(&mut bench, &ids, together)?;
        // Equal hashes show that two builds store the same events and rows.
        let [events, rows] = [
            bench.state.head().chain_head,
            bench.state.rows_digest()?.hash,
        ]
        .map(|[a, b, c, d, ..]| u32::from_be_bytes([a, b, c, d]));
        println!(
            "{reading:5.1} µs reading {applying:5.1} µs applying {background:5.1} µs in the background  {events:08x} {rows:08x}  {name}"
        );
    }
    Ok(())
}

/// Processor time of one commit for reading, for applying, and in other threads, in microseconds.
fn measure(bench: &mut Bench, ids: &[String], together: usize) -> io::Result<[f64; 3]> {
    let thread_us = || microseconds(ClockId::ThreadCPUTime);
    let others_us = || microseconds(ClockId::ProcessCPUTime) - thread_us();
    let mut random = StdRng::seed_from_u64(1);
    let (mut reading, mut applying, others_before) = (0.0, 0.0, others_us());
    for first in (0..COMMITS).step_by(together) {
        let calls = first..first + together;
        // The prime spreads the calls over the sessions.
        let calls = calls.map(|call| command(&ids[call * 7_919 % ids.len()], call, &mut random));
        let mut commands: Vec<_> = calls.collect();
        let started = thread_us();
        for command in &mut commands {
            let rows = bench.state.cached_rows();
            if read(&rows, &bench.limits, command).is_err() {
                read(&bench.state.rows(), &bench.limits, command).map_err(io::Error::other)?;
            }
        }
        let entries = vec![bench.next_entry(commands)];
        let prepared = thread_us();
        let outcomes = match bench.state.try_apply(&entries)? {
            Some(outcomes) => outcomes,
            None => bench.state.apply(entries)?,
        };
        reading += prepared - started;
        applying += thread_us() - prepared;
        if let Some(Err(rejection)) = outcomes.into_iter().flatten().find(Result::is_err) {
            return Err(io::Error::other(rejection));
        }
    }
    Ok([reading, applying, others_us() - others_before].map(|total| total / COMMITS as f64))
}

fn microseconds(clock: ClockId) -> f64 {
    let time = clock_gettime(clock);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

/// Read what a node reads for a call, and prepare its commit.
fn read(rows: &impl Rows, limits: &Limits, command: &mut Command) -> Result<(), DecideError> {
    if let Body::Commit(body) = &mut command.body {
        for _ in 0..3 {
            body.state = rows.session(&body.session_id)?.as_deref().map(Into::into);
        }
        for seen in &mut body.seen {
            if let Some(row) = rows.variable_named(&body.session_id, &seen.name)? {
                (seen.id, seen.version) = (row.id.clone(), row.version);
            }
        }
    }
    prepare(rows, limits, command, Time::Any).map(drop)
}

fn command(session_id: &str, call: usize, random: &mut StdRng) -> Command {
    let mut text = |parts| -> String {
        let parts = (0..parts).map(|_| format!("{:032x}", random.random::<u128>()));
        parts.collect()
    };
    let origin = Origin {
        request_id: text(1),
        // The ids of calls begin with their time.
        call_id: format!("{call:036x}"),
        tool: "step".into(),
        worker: "default-1-1".into(),
        node: 1,
        ..Origin::default()
    };
    let values = [Value::Integer(call.into()), Value::String(text(8))];
    let names = ["v0", "v1"];
    let changes = names
        .iter()
        .zip(values)
        .map(|(name, value)| VariableChange {
            name: (*name).into(),
            action: ChangeAction::Set {
                value: Ok(value),
                type_name: String::new(),
            },
            rules_position: 0,
            written_at: "my_tools.py:12".into(),
        });
    let record = CallRecord {
        call_id: origin.call_id.clone(),
        session_id: session_id.into(),
        pool: "default".into(),
        tool: origin.tool.clone(),
        worker: origin.worker.clone(),
        request_id: origin.request_id.clone(),
        outcome: "ok".into(),
        arguments_digest: text(1).into(),
        result_digest: text(1).into(),
        ..CallRecord::default()
    };
    let seen = names.map(|name| SeenVariable {
        name: name.into(),
        ..SeenVariable::default()
    });
    let body = Body::Commit(Commit {
        session_id: session_id.into(),
        seen: seen.into(),
        changes: changes.collect(),
        call: Some(CommittedCall::Record(record.into())),
        ..Commit::default()
    });
    Command { origin, body }
}
