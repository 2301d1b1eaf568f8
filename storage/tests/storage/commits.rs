//! Earlier states of a session with commits.

use crate::suite::{apply, command, create, register, set};
use snakepit_machine::{Body, ChangeAction, Commit, RowsExt as _, Value, VariableChange};
use snakepit_storage::{StateStorage as _, StateStore};

fn change(name: &str, value: i64) -> VariableChange {
    VariableChange {
        name: name.into(),
        action: ChangeAction::Set {
            value: Ok(Value::Integer(value.into())),
            type_name: "integer".into(),
        },
        rules_position: 0,
        written_at: String::new(),
    }
}

/// Nobody has ever seen a part of a commit, so no earlier state has only a part of one.
#[test]
fn a_position_inside_a_commit_means_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    let commit = |values: [i64; 2]| {
        let [b, c] = values;
        Body::Commit(Commit {
            session_id: "s".into(),
            changes: vec![change("b", b), change("c", c)],
            ..Commit::default()
        })
    };
    let register = register("s", "a", Value::Integer(0.into()));
    let first = vec![command("1", create("s", 3_600_000)), command("2", register)];
    // All commands are in the same entry.
    let commits = vec![
        command("3", commit([1, 2])),
        command("4", set("s", "a", Value::Integer(5.into()), 0, 2)),
    ];
    state.apply(vec![apply(1, 1_000, first)]).unwrap();
    state.apply(vec![apply(2, 1_001, commits)]).unwrap();
    let at = |position: u64| {
        let past = state.session_at("s", position).unwrap();
        let values = ["a", "b", "c"].map(|name| {
            let row = past.rows.variable_named("s", name).unwrap();
            row.map(|row| row.value.clone())
        });
        (past.position, values)
    };
    let number = |value: i64| Some(Value::Integer(value.into()));
    assert_eq!(at(2), (2, [number(0), None, None]));
    let committed = (4, [number(0), number(1), number(2)]);
    assert_eq!([at(3), at(4)], [committed.clone(), committed]);
    assert_eq!(at(5), (5, [number(5), number(1), number(2)]));
}
