//! Measures how long a node needs to apply the largest commands that the default limits allow:
//! `cargo run --release -p snakepit-storage --features jemalloc --example apply_time [part of a name]`.
//! No command may need more than 100 ms of processor time, because nothing else is applied meanwhile.
//! The cases whose names begin with `commits` measure the usual command instead.

#![allow(clippy::print_stdout)]

mod commits;

use std::collections::BTreeMap;
use std::io;

use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::*;
use snakepit_storage::{ApplyEntry, EntryId, EntryPayload, StateStorage, StateStore};

/// The same allocator as in the released node.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const SESSION: &str = "s";
const NOW_MS: u64 = 1_700_000_000_000;

struct Bench {
    state: StateStore,
    index: u64,
    limits: Limits,
}

impl Bench {
    /// Prepare commands and apply them as one entry. Returns the processor time in milliseconds.
    fn apply(&mut self, bodies: Vec<Body>) -> io::Result<f64> {
        let mut commands = Vec::with_capacity(bodies.len());
        for body in bodies {
            let mut command = Command {
                origin: Origin::default(),
                body,
            };
            prepare(&self.state.rows(), &self.limits, &mut command, Time::Any)
                .map_err(io::Error::other)?;
            commands.push(command);
        }
        let entry = self.next_entry(commands);
        let started = processor_ms()?;
        let outcomes = self.state.apply(vec![entry])?;
        let elapsed_ms = processor_ms()? - started;
        if let Some(refused) = outcomes[0]
            .iter()
            .find_map(|outcome| outcome.as_ref().err())
        {
            println!("    refused: {refused}");
        }
        Ok(elapsed_ms)
    }

    fn next_entry(&mut self, commands: Vec<Command>) -> ApplyEntry {
        self.index += 1;
        let proposal = Proposal {
            time_ms: NOW_MS + self.index,
            version: *snakepit_machine::VERSIONS.end(),
            limits: self.limits,
            commands,
        };
        ApplyEntry {
            id: EntryId {
                term: 1,
                index: self.index,
            },
            payload: EntryPayload::Proposal(proposal),
        }
    }

    /// Apply commands in groups, without measuring the time.
    fn fill(&mut self, bodies: impl IntoIterator<Item = Body>) -> io::Result<()> {
        let mut bodies = bodies.into_iter();
        loop {
            let group: Vec<_> = bodies.by_ref().take(64).collect();
            if group.is_empty() {
                return Ok(());
            }
            self.apply(group)?;
        }
    }
}

/// Processor time that this thread has used, in milliseconds.
fn processor_ms() -> io::Result<f64> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat")?;
    let nanoseconds = text
        .split(' ')
        .next()
        .and_then(|number| number.parse::<f64>().ok());
    nanoseconds
        .map(|nanoseconds| nanoseconds / 1e6)
        .ok_or_else(|| io::Error::other("/proc/thread-self/schedstat has no time"))
}

fn create(session: &str) -> Body {
    Body::CreateSession(CreateSession {
        session_id: session.into(),
        metadata: BTreeMap::new(),
        ttl_ms: 3_600_000,
        config: SessionConfig::default(),
        subject: String::new(),
    })
}

fn register(session: &str, number: usize, value: Value, documents: usize) -> Body {
    let text = "x".repeat(documents);
    Body::RegisterVariable(RegisterVariable {
        session_id: session.into(),
        name: format!("v{number}"),
        type_name: value.type_name().into(),
        value,
        constraints_json: format!("{{\"note\":\"{text}\"}}"),
        metadata: BTreeMap::from([("note".to_owned(), text)]),
        access_json: String::new(),
    })
}

fn set(count: usize, value: &Value, metadata: usize) -> Body {
    let updates = (0..count).map(|number| SetVariable {
        identifier: format!("v{number}"),
        value: Ok(value.clone()),
        rules_position: 0,
        expected_version: 0,
    });
    Body::SetVariables(SetVariables {
        session_id: SESSION.into(),
        atomic: false,
        updates: updates.collect(),
        metadata: BTreeMap::from([("by".to_owned(), "x".repeat(metadata))]),
    })
}

fn depend(from: usize, to: usize) -> Body {
    Body::AddDependency(AddDependency {
        session_id: SESSION.into(),
        from: format!("v{from}"),
        to: format!("v{to}"),
        kind: "relates".into(),
    })
}

fn import(variables: usize, dependencies: usize) -> Body {
    let variables = (0..variables).map(|number| {
        let depends_on = (1..=dependencies.min(number)).map(|back| number - back);
        let variable = ImportedVariable {
            type_name: "integer".into(),
            value: Value::Integer(1.into()),
            constraints_json: String::new(),
            metadata: BTreeMap::new(),
            access_json: String::new(),
            depends_on: depends_on
                .map(|to| (format!("v{to}"), "relates".into()))
                .collect(),
        };
        (format!("v{number}"), variable)
    });
    Body::ImportSession(ImportSession {
        session_id: "imported".into(),
        imported_from: String::new(),
        metadata: BTreeMap::new(),
        ttl_ms: 3_600_000,
        config: SessionConfig::default(),
        subject: String::new(),
        variables: variables.collect(),
        programs: BTreeMap::new(),
    })
}

fn delete(session: &str) -> Body {
    Body::DeleteSession(DeleteSession {
        session_id: session.into(),
        force: true,
    })
}

fn main() -> io::Result<()> {
    let filter = std::env::args().nth(1).unwrap_or_default();
    commits::run(&filter)?;
    if filter.starts_with("commits") {
        return Ok(());
    }
    let limits = Limits::default();
    let (variables, batch) = (
        limits.variables_per_session_max as usize,
        limits.batch_variables_max as usize,
    );
    let integer = || Value::Integer(1.into());
    let text = |bytes: usize| Value::String("x".repeat(bytes));
    // Maximum number of variables with `bytes` bytes each that one request may change.
    let variables_max =
        |bytes: usize| limits.change_bytes_max as usize / (bytes + EVENT_BYTES as usize);
    let large = limits.value_bytes_max as usize / 2;
    let small = |documents: usize| {
        move |session: &str| -> Vec<Body> {
            let register_one =
                |number| register(session, number, Value::Integer(1.into()), documents);
            (0..variables).map(register_one).collect()
        }
    };
    type Case<'a> = (&'a str, Vec<Body>, Vec<Body>);
    let with_session = |mut bodies: Vec<Body>| {
        bodies.insert(0, create(SESSION));
        bodies
    };
    let cases: Vec<Case<'_>> = vec![
        (
            "set the maximum number of small variables",
            with_session(small(0)(SESSION)),
            vec![set(batch, &integer(), 0)],
        ),
        (
            "set the maximum number of variables with the maximum total size",
            with_session(
                (0..batch)
                    .map(|number| register(SESSION, number, text(1), 0))
                    .collect(),
            ),
            vec![set(
                batch,
                &text(limits.change_bytes_max as usize / batch - 1_100),
                0,
            )],
        ),
        (
            "set variables with long constraints and metadata",
            with_session(
                (0..128)
                    .map(|number| register(SESSION, number, integer(), 63_000))
                    .collect(),
            ),
            vec![set(variables_max(126_100), &integer(), 0)],
        ),
        (
            "add long metadata to many variables",
            with_session(small(0)(SESSION)),
            vec![set(variables_max(60_100), &integer(), 60_000)],
        ),
        (
            "set large values",
            with_session(
                (0..16)
                    .map(|number| register(SESSION, number, text(1), 0))
                    .collect(),
            ),
            vec![set(variables_max(large), &text(large), 0)],
        ),
        (
            "import a session of small variables",
            Vec::new(),
            vec![import(variables_max(10).min(variables), 0)],
        ),
        (
            "import a session with many dependencies",
            Vec::new(),
            vec![import(variables_max(10) / 11, 10)],
        ),
        (
            "delete a session with many variables",
            with_session(small(0)(SESSION)),
            vec![delete(SESSION)],
        ),
        (
            "delete a session with large variables",
            with_session(
                (0..256)
                    .map(|number| register(SESSION, number, text(1 << 20), 0))
                    .collect(),
            ),
            vec![delete(SESSION)],
        ),
        (
            "close a long chain of dependencies",
            with_session(
                small(0)(SESSION)
                    .into_iter()
                    .chain((1..4_000).map(|number| depend(number - 1, number)))
                    .collect(),
            ),
            vec![depend(3_999, 0)],
        ),
    ];
    let mut longest: f64 = 0.0;
    for (name, preparation, bodies) in cases {
        if !name.contains(&filter) {
            continue;
        }
        let dir = tempfile::tempdir()?;
        let mut bench = Bench {
            state: StateStore::open(dir.path())?,
            index: 0,
            limits,
        };
        bench.fill(preparation)?;
        let elapsed_ms = bench.apply(bodies)?;
        println!("{elapsed_ms:8.1} ms  {name}");
        longest = longest.max(elapsed_ms);
    }
    println!("longest: {longest:.1} ms");
    Ok(())
}
