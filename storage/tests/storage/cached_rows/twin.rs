//! Whatever happens, a store with a cache decides and reads like a twin without one.
//!
//! `SNAKEPIT_SEED` sets the first seed, and `SNAKEPIT_ROUNDS` the number of seeds.

use std::collections::{BTreeSet, HashSet};
use std::mem::discriminant;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use snakepit_machine::{
    Body, Command, EndOutage, EraseSubject, JobRow, JobRows as _, JobState, MemoryRows, PauseJobs,
    PutProgram, PutStep, PutSubject, RegisterTools, Replace, RowKey, Rows as _, StartJob,
    SubmitJob, Value, attempt_id,
};
use snakepit_storage::{MemoryStateStore, StateStorage as _, StateStore};
use tempfile::TempDir;

use super::open;
use crate::job_index::stage_snapshot;
use crate::suite::jobs::{
    NOW_MS, append_journal, cancel, delayed, entry_with, finish, from_attempt, job, submit,
};
use crate::suite::{
    command, create, delete, delete_variable, expire, extend_list, put_pool, register, remove_pool,
};

const SESSIONS: [&str; 2] = ["s", "ss"];
const NAMES: [&str; 3] = ["a", "aa", "b"];
/// After this time, ended jobs begin a new epoch.
const EPOCH_MS: u64 = 8 * 24 * 3_600_000;

/// The next command of a ready or running job.
fn advance(rows: &MemoryRows, job: &JobRow, random: &mut StdRng) -> Command {
    let (id, name) = (&job.session_id, &job.name);
    let Some(call_id) = job.attempt_id() else {
        let start = StartJob {
            session_id: id.clone(),
            name: name.clone(),
            position: job.position,
            call_id: attempt_id(1, &job.position.to_string()),
            ..StartJob::default()
        };
        return command("", Body::StartJob(start));
    };
    let length = rows.workflow(id, name).unwrap().unwrap_or_default().length;
    match random.random_range(0..8) {
        0 => finish(id, call_id, "ok", vec![extend_list(rows, id, "list")]),
        1 | 2 => finish(id, call_id, "raised", Vec::new()),
        3 => {
            let step = Body::PutStep(PutStep {
                session_id: id.clone(),
                step: "fetch".into(),
                digest: vec![random.random(); 32],
                ..PutStep::default()
            });
            from_attempt(call_id, command("", step))
        }
        // Two of these fill a page of the journal.
        _ => append_journal(id, call_id, length, &["start"; 40]),
    }
}

/// Many of these are rejected.
fn random_commands(rows: &MemoryRows, time_ms: u64, random: &mut StdRng) -> Vec<Command> {
    let id = *SESSIONS.choose(random).unwrap();
    let name = *NAMES.choose(random).unwrap();
    // The larger values don't fit the cache.
    let value = Value::String("x".repeat(*[1, 2, 3, 5_000, 50_000].choose(random).unwrap()));
    let open = rows.open_job(id, name).unwrap();
    let bodies = match (random.random_range(0..48), open) {
        (0, _) => vec![cancel(id, &NAMES), delete(id)],
        (1, _) => vec![cancel(id, &NAMES), delete(id), create(id, EPOCH_MS)],
        (2, _) => vec![expire(id)],
        (3..=5, _) => vec![register(id, name, value)],
        (6, _) => vec![delete_variable(id, [name, "list"].choose(random).unwrap())],
        (7, _) => vec![put_pool(name, "{}")],
        (8, _) => vec![remove_pool(name)],
        (9, _) => vec![Body::PutSubject(PutSubject {
            name: name.into(),
            key_id: format!("{:032x}", random.random::<u64>()),
        })],
        (10, _) => vec![Body::EraseSubject(EraseSubject { name: name.into() })],
        (11 | 12, _) => vec![Body::PutProgram(PutProgram {
            session_id: id.into(),
            program_id: name.into(),
            value,
            metadata: Default::default(),
            expected_version: 0,
            ttl_ms: 0,
        })],
        (13, _) => vec![Body::RegisterTools(RegisterTools {
            session_id: id.into(),
            worker_id: "w".into(),
            tools: [(name.to_owned(), vec![random.random()])].into(),
        })],
        (14, _) => vec![Body::PauseJobs(PauseJobs {
            paused: random.random_bool(0.3),
            ..PauseJobs::default()
        })],
        (15, _) => vec![Body::EndOutage(EndOutage { time_ms })],
        (18.., Some(job)) if job.state() != JobState::Waiting => {
            return vec![advance(rows, &job, random)];
        }
        _ => {
            let new = [job(name), job(name), job(name), delayed(name, 5)];
            let new = SubmitJob {
                replace: Replace::Always,
                serial: random.random_bool(0.2),
                ..new.choose(random).unwrap().clone()
            };
            vec![create(id, 3 * EPOCH_MS), submit(id, vec![new])]
        }
    };
    let request_id = |number: u8| format!("r{number}");
    let commands = bodies.into_iter();
    let commands = commands.map(|body| command(&request_id(random.random()), body));
    commands.collect()
}

struct Twins {
    cached: (StateStore, TempDir),
    plain: MemoryStateStore,
    /// The keys of all rows that have ever existed.
    keys: BTreeSet<RowKey>,
    random: StdRng,
}

impl Twins {
    fn apply(&mut self, index: u64) {
        let (state, random) = (&self.cached.0, &mut self.random);
        let pause_ms = [0, 0, 0, 1, 1, 1, 1_000, 1_000, EPOCH_MS].choose(random);
        let time_ms = state.time_ms().max(NOW_MS) + pause_ms.unwrap();
        let commands = self.plain.read(|rows| {
            let groups = (0..3).map(|_| random_commands(rows, time_ms, random));
            groups.flatten().collect()
        });
        let entries = vec![entry_with(index, time_ms, commands)];
        let expected = self.plain.apply(entries.clone()).unwrap();
        let outcomes = state.try_apply(&entries).unwrap();
        let outcomes = outcomes.unwrap_or_else(|| state.apply(entries).unwrap());
        assert_eq!(outcomes, expected, "entry {index}");
        assert_eq!(state.head().chain_head, self.plain.head().chain_head);
        let keys = &mut self.keys;
        self.plain
            .read(|rows| keys.extend(rows.iter().map(|(key, _)| key.clone())));
    }

    /// Compare this share of the rows. Reading them also puts them into the cache.
    fn compare(&mut self, share: f64) {
        let rows = self.cached.0.rows();
        for key in self.keys.iter().filter(|_| self.random.random_bool(share)) {
            let expected = self.plain.row(key).unwrap();
            assert_eq!(rows.get(key).unwrap(), expected, "{key:?}");
        }
    }

    /// Move the state to a store that has cached all its rows as missing.
    fn move_state(&mut self, is_restore: bool) {
        let (source, (target, dir)) = (&self.cached.0, open());
        for key in &self.keys {
            assert_eq!(target.rows().get(key).unwrap(), None);
        }
        if is_restore {
            for events in source.events(1, usize::MAX, usize::MAX).unwrap().chunks(37) {
                target.load(events.to_vec()).unwrap();
            }
        } else {
            let staged = stage_snapshot(source, &target);
            target.install_snapshot(&staged).unwrap();
        }
        self.cached = (target, dir);
    }
}

#[test]
fn a_cached_store_equals_its_twin() {
    let setting =
        |name, default: u64| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = setting("SNAKEPIT_SEED", 1);
    for seed in first..first + setting("SNAKEPIT_ROUNDS", 2) {
        println!("SNAKEPIT_SEED={seed}");
        let snapshots = tempfile::tempdir().unwrap();
        let mut twins = Twins {
            cached: open(),
            plain: MemoryStateStore::new(snapshots.path()),
            keys: BTreeSet::new(),
            random: StdRng::seed_from_u64(seed),
        };
        for index in 1..=300 {
            twins.apply(index);
            if index % 100 == 0 {
                twins.move_state(index == 200);
            }
            twins.compare(if index % 10 == 0 { 1.0 } else { 0.2 });
        }
        let digest = twins.cached.0.rows_digest().unwrap();
        assert_eq!(digest, twins.plain.rows_digest().unwrap());
        let kinds: HashSet<_> = twins.keys.iter().map(discriminant).collect();
        assert!(kinds.len() >= 18, "only {} kinds of rows", kinds.len());
    }
}
