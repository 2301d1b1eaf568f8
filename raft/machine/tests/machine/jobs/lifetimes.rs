//! How long sessions with jobs, and ended jobs, stay.

use snakepit_machine::evolve::{ENDED_JOBS_KEPT_MAX, ENDED_JOBS_KEPT_MS};
use snakepit_machine::{
    Body, JobRows as _, MemoryRows, Row, RowKey, RowPrefix, Rows, RowsError, RowsExt as _, RowsMut,
    replay,
};

use super::*;

const ALIVE: Answer = Answer::SessionDeleted {
    existed: false,
    resources: 0,
};

fn deadlines(machine: &Machine) -> Vec<RowKey> {
    let keys = machine.keys().into_iter();
    keys.filter(|key| matches!(key, RowKey::Deadline(..)))
        .collect()
}

fn is_known(machine: &Machine, name: &str) -> bool {
    machine.rows.job("s", name).unwrap().is_some()
}

fn submit_and_cancel(machine: &mut Machine, time_ms: u64, name: &str) {
    machine.accept(time_ms, submit(vec![job(name)]));
    machine.accept(time_ms, cancel(name));
}

#[test]
fn a_session_lives_until_its_time_after_the_last_job() {
    let mut machine = with_jobs(vec![job("a"), job("b")]);
    let mut now = T0;
    for body in [touch("s"), set_ttl("s", 2 * TTL_MS), cancel("a")] {
        now += 5 * TTL_MS;
        machine.run(now, expire("s")).assert_answer(ALIVE);
        let effects = machine.run(now, create("s", TTL_MS));
        effects.assert_answer(Answer::SessionCreated { created: false });
        assert_eq!(machine.accept(now, body).events.len(), 1);
        assert_eq!(deadlines(&machine), []);
    }
    now += 5 * TTL_MS;
    machine.accept(now, cancel("b"));
    let end_ms = now + 2 * TTL_MS;
    assert_eq!(deadlines(&machine), [RowKey::Deadline(end_ms, "s".into())]);
    machine.run(end_ms - 1, expire("s")).assert_answer(ALIVE);
    machine.accept(end_ms, expire("s"));
    assert_eq!(machine.keys(), [RowKey::Head]);
}

#[test]
fn open_jobs_are_the_last_reason_against_a_deletion() {
    let mut machine = with_jobs(vec![job("a")]);
    machine.register(T0, "s", "x", 1).outcome.unwrap();
    let lock = start_optimization("s", "x", "o", 5_000);
    machine.run_as("bo", "", T0, lock).outcome.unwrap();
    assert_refused(
        &machine.run(T0, delete("s")),
        RejectionKind::Refused,
        "is locked",
    );
    assert_refused(
        &machine.run(T0, force_delete("s")),
        RejectionKind::Conflict,
        "has open jobs (1)",
    );
    let nested = format!("{}/x", machine.start(T0, "a", ONCE));
    let effects = machine.step(T0, &from_call(&nested, "", force_delete("s")));
    assert_refused(&effects, RejectionKind::Refused, "its own session");
    machine.accept(T0, cancel("a"));
    machine.accept(T0, force_delete("s"));
    assert_eq!(machine.keys(), [RowKey::Head]);
    machine.accept(T0, create("s", TTL_MS));
    assert!(!is_known(&machine, "a"));
}

#[test]
fn an_import_replaces_no_session_with_open_jobs() {
    let mut machine = Machine::default();
    let body = Body::ImportSession(import("s", vec![], vec![]));
    machine.accept(T0, body.clone());
    machine.accept(T0, submit(vec![job("a")]));
    // This marks the import as incomplete.
    machine.accept(T0, set_ttl("s", TTL_MS + 1));
    assert_refused(
        &machine.run(T0, body.clone()),
        RejectionKind::AlreadyExists,
        "session s exists",
    );
    machine.accept(T0, cancel("a"));
    machine.accept(T0, body);
}

#[test]
fn ended_jobs_stay_for_a_week() {
    let mut machine = with_jobs(vec![job("open")]);
    let week = ENDED_JOBS_KEPT_MS;
    for (time_ms, name) in [(0, "a"), (week, "b"), (week + 1, "c"), (2 * week + 1, "d")] {
        submit_and_cancel(&mut machine, T0 + time_ms, name);
    }
    let known = |machine: &Machine| ["a", "b", "c", "d"].map(|name| is_known(machine, name));
    assert_eq!(known(&machine), [true; 4]);
    submit_and_cancel(&mut machine, T0 + 2 * week + 2, "e");
    assert_eq!(known(&machine), [false, false, true, true]);
    machine.check_replay();
}

#[test]
fn the_number_of_ended_jobs_is_limited() {
    let mut machine = Machine::with_session("s");
    submit_and_cancel(&mut machine, T0, "a");
    for (last, first, is_a_known) in [("b", "c", true), ("d", "e", false)] {
        let mut row = machine.rows.session_jobs("s").unwrap();
        row.ended.count = ENDED_JOBS_KEPT_MAX / 2 - 1;
        machine
            .rows
            .put(RowKey::SessionJobs("s".into()), Row::SessionJobs(row));
        submit_and_cancel(&mut machine, T0, last);
        assert!(is_known(&machine, "a"));
        submit_and_cancel(&mut machine, T0, first);
        assert_eq!(is_known(&machine, "a"), is_a_known);
    }
}

/// Rows for the past of a session.
struct WithoutJobs(MemoryRows);

impl Rows for WithoutJobs {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        self.0.get(key)
    }
}

impl RowsMut for WithoutJobs {
    fn put(&mut self, key: RowKey, row: Row) {
        self.0.put(key, row);
    }

    fn delete(&mut self, key: RowKey) {
        self.0.delete(key);
    }

    fn clear(&mut self, prefix: RowPrefix) {
        self.0.clear(prefix);
    }

    fn keeps_jobs(&self) -> bool {
        false
    }
}

#[test]
fn the_past_of_a_session_needs_no_rows_of_jobs() {
    let mut machine = with_jobs(vec![job("a")]);
    let mut past = WithoutJobs(MemoryRows::default());
    past.put(session_key("s"), Row::Session(machine.session("s").into()));
    let point = machine.events.len();
    machine.start(T0 + 2 * TTL_MS, "a", ONCE);
    machine.end(T0 + 4 * TTL_MS, "a", "ok", None);
    machine.accept(T0 + 4 * TTL_MS, submit(vec![job("b")]));
    for event in &machine.events[point..] {
        replay(&mut past, event).unwrap();
    }
    assert_eq!(
        past.session("s").unwrap(),
        machine.rows.session("s").unwrap()
    );
    assert_eq!(past.job("s", "b").unwrap(), None);
    // Where jobs have rows, an event without its job is damage.
    assert!(replay(&mut past.0, &machine.events[point]).is_err());
}
