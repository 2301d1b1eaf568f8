//! Tests of `StateStorage::try_apply`: which entries can be applied without waiting, and which cannot.

use crate::suite::{apply, command, create, delete, register, set};
use snakepit_machine::{Outcome, Value};
use snakepit_storage::{ApplyEntry, StateStorage, StateStore};

/// Apply an entry, if possible without waiting. The result includes whether this was possible.
fn apply_entry(state: &StateStore, entry: ApplyEntry) -> (Vec<Vec<Outcome>>, bool) {
    let before = state.head();
    if let Some(outcomes) = state.try_apply(std::slice::from_ref(&entry)).unwrap() {
        return (outcomes, true);
    }
    assert_eq!(
        state.head(),
        before,
        "an entry that is not applied changes nothing"
    );
    (state.apply(vec![entry]).unwrap(), false)
}

fn open(dir: &tempfile::TempDir) -> StateStore {
    StateStore::open(dir.path()).unwrap()
}

fn set_variable(index: u64) -> ApplyEntry {
    let body = set("s", "v", Value::Integer(index.into()), 0, 2);
    apply(
        index,
        1_000 + index,
        vec![command(&format!("r{index}"), body)],
    )
}

fn first_entries() -> Vec<ApplyEntry> {
    let variable = register("s", "v", Value::Integer(0.into()));
    vec![apply(
        1,
        1_000,
        vec![command("", create("s", 3_600_000)), command("", variable)],
    )]
}

/// Both ways lead to the same outcomes, rows, events and earlier states.
#[test]
fn both_ways_have_the_same_result() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [blocking, nonblocking] = [open(&dirs[0]), open(&dirs[1])];
    blocking.apply(first_entries()).unwrap();
    nonblocking.apply(first_entries()).unwrap();
    for index in 2..=600 {
        let outcomes = blocking.apply(vec![set_variable(index)]).unwrap();
        let (actual, was_nonblocking) = apply_entry(&nonblocking, set_variable(index));
        assert_eq!(actual, outcomes);
        assert!(was_nonblocking, "entry {index}");
    }
    assert_eq!(
        nonblocking.rows_digest().unwrap(),
        blocking.rows_digest().unwrap()
    );
    assert_eq!(nonblocking.tree_head(), blocking.tree_head());
    for position in [1, 2, 255, 256, 257, 300, 512, 513, 600] {
        let [blocking, nonblocking] =
            [&blocking, &nonblocking].map(|state| state.session_at("s", position).unwrap());
        assert_eq!(nonblocking.rows, blocking.rows, "at {position}");
    }
}

/// If a row is only on disk, the entry cannot be applied without waiting.
#[test]
fn rows_on_disk_need_waiting() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(&dir);
    state.apply(first_entries()).unwrap();
    assert!(apply_entry(&state, set_variable(2)).1);
    state.compact().unwrap();
    drop(state);
    let state = open(&dir);
    assert!(!apply_entry(&state, set_variable(3)).1);
    assert!(apply_entry(&state, set_variable(4)).1);
}

/// The rows of a deleted session have to be searched on disk.
#[test]
fn deleting_a_session_needs_waiting() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(&dir);
    state.apply(first_entries()).unwrap();
    let end = apply(2, 2_000, vec![command("", delete("s"))]);
    assert!(!apply_entry(&state, end).1);
    assert_eq!(state.head().sessions, 0);
    assert!(
        apply_entry(&state, set_variable(3)).1,
        "the command is refused without waiting"
    );
}
