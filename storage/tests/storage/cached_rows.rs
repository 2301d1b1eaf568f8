//! Rows in memory are those that are stored, also while entries are applied and after a snapshot.

mod twin;

use std::sync::atomic::{AtomicU64, Ordering};

use crate::job_index::stage_snapshot;
use crate::suite::{apply, command, create, delete_variable, register};
use snakepit_machine::{Body, Rows, RowsExt as _, Value};
use snakepit_storage::{StateStorage as _, StateStore};

fn open() -> (StateStore, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (StateStore::open(dir.path()).unwrap(), dir)
}

/// Apply an entry; without waiting, if its index is even and this is possible.
fn run(state: &StateStore, index: u64, bodies: Vec<Body>) {
    let commands = bodies.into_iter().map(|body| command("", body)).collect();
    let entries = vec![apply(index, 1_000, commands)];
    let at_once = index.is_multiple_of(2).then(|| state.try_apply(&entries));
    let outcomes = at_once.and_then(Result::unwrap);
    let outcomes = outcomes.unwrap_or_else(|| state.apply(entries).unwrap());
    assert!(outcomes[0].iter().all(Result::is_ok), "{outcomes:?}");
}

fn number(value: u64) -> Value {
    Value::Integer(value.into())
}

fn value(rows: &impl Rows, name: &str) -> Option<Value> {
    let row = rows.variable_named("s", name).unwrap();
    row.map(|row| row.value.clone())
}

#[test]
fn a_snapshot_replaces_cached_rows() {
    let [(source, _source_dir), (target, _target_dir)] = [open(), open()];
    let with = |name, value| vec![create("s", 60_000), register("s", name, number(value))];
    run(&source, 5, with("new", 2));
    run(&target, 1, with("old", 1));
    let earlier = target.cached_rows();
    assert_eq!(value(&earlier, "new"), None);
    let staged = stage_snapshot(&source, &target);
    target.install_snapshot(&staged).unwrap();
    // A reader that began before keeps its state, and does not pass it on.
    assert_eq!(value(&earlier, "old"), Some(number(1)));
    for (name, expected) in [("old", None), ("new", Some(number(2)))] {
        // This brings the row from the disk into memory.
        assert_eq!(value(&target.rows(), name), expected);
        assert_eq!(value(&target.cached_rows(), name), expected);
    }
}

/// Each entry deletes one variable and creates the other one. Its index is the value.
#[test]
fn readers_see_neither_old_rows_nor_a_part_of_an_entry() {
    const LAST: u64 = 3_000;
    let (state, _dir) = open();
    let name = |index: u64| if index.is_multiple_of(2) { "a" } else { "b" };
    let create_variable = |index| register("s", name(index), number(index));
    run(&state, 1, vec![create("s", 60_000), create_variable(1)]);
    let applied = AtomicU64::new(1);
    let read = || {
        let waited_for = applied.load(Ordering::Acquire);
        let rows = state.cached_rows();
        // Each entry has two events.
        let index = || rows.session("s").unwrap().unwrap().revision / 2;
        let before = index();
        let values = [before, before + 1].map(|index| value(&rows, name(index)));
        let after = index();
        assert!(waited_for <= before && before <= after);
        if before == after {
            assert_eq!(values, [Some(number(before)), None]);
        }
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for index in 2..=LAST {
                let deleted = delete_variable("s", name(index - 1));
                run(&state, index, vec![deleted, create_variable(index)]);
                applied.store(index, Ordering::Release);
            }
        });
        while !writer.is_finished() {
            read();
        }
    });
    read();
}
