//! Commits that depend on the version and the value of a variable.

use snakepit_machine::{
    Answer, Body, Commit, RejectionKind, SEEN_MAX, SeenVariable, Value, VariableChange,
};

use crate::support::*;

/// A session with integers a = 1 and b = 2.
fn machine() -> Machine {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "a", 1).outcome.unwrap();
    machine.register(T0, "s", "b", 2).outcome.unwrap();
    machine
}

fn run(machine: &mut Machine, changes: Vec<VariableChange>) -> Effects {
    machine.request(T0, "r", Body::Commit(commit(changes)))
}

#[track_caller]
fn assert_conflict(machine: &mut Machine, condition: VariableChange, what: &str) {
    let message = format!("{what} since it was read; hint: read it again and retry");
    run(machine, vec![set_to("b", int(3)), condition])
        .assert_rejected(RejectionKind::Conflict, &message);
}

#[test]
fn version_and_value_must_both_match() {
    let mut machine = machine();
    let changed = "variable a has changed";
    assert_conflict(&mut machine, expect("a", 1, int(7)), changed);
    assert_conflict(&mut machine, expect("a", 1, Value::Float(1.0)), changed);
    assert_conflict(&mut machine, expect("a", 2, int(1)), changed);
    let missing = expect("x", 1, int(1));
    assert_conflict(&mut machine, missing, "variable x was deleted");
}

#[test]
fn a_link_fails_if_another_writer_has_made_the_version_that_it_expects() {
    let link = || vec![expect("a", 2, int(10)), set_to("a", int(11))];
    for (written, is_accepted) in [(10, true), (20, false)] {
        let mut machine = machine();
        let first = commit(vec![set_to("a", int(written))]);
        machine.run(T0, Body::Commit(first)).outcome.unwrap();
        let kind = run(&mut machine, link()).outcome.err().map(|why| why.kind);
        assert_eq!(kind, (!is_accepted).then_some(RejectionKind::Conflict));
        let value = if is_accepted { 11 } else { written };
        assert_eq!(machine.variable("s", "a").value, int(value));
    }
}

#[test]
fn not_a_number_matches_itself() {
    let mut machine = machine();
    let nan = || Value::Float(f64::NAN);
    let first = commit(vec![set_to("x", nan())]);
    machine.run(T0, Body::Commit(first)).outcome.unwrap();
    let effects = run(&mut machine, vec![expect("x", 1, nan())]);
    effects.outcome.unwrap();
}

#[test]
fn conditions_are_about_the_rows_before_all_changes() {
    let mut machine = machine();
    let after = expect("b", 2, int(3));
    assert_conflict(&mut machine, after, "variable b has changed");
    let changes = vec![set_to("b", int(3)), expect("b", 1, int(2))];
    run(&mut machine, changes).outcome.unwrap();
}

#[test]
fn conditions_do_not_count_as_changes() {
    let mut with = machine();
    with.limits.batch_variables_max = 1;
    let mut without = with.clone();
    let changes = vec![
        expect("a", 1, int(1)),
        set_to("a", int(5)),
        expect("a", 1, int(1)),
        expect("b", 1, int(2)),
    ];
    let effects = run(&mut with, changes);
    assert_eq!(effects.events.len(), 1, "{:?}", effects.outcome);
    assert_eq!(effects, run(&mut without, vec![set_to("a", int(5))]));
}

#[test]
fn a_commit_with_only_conditions_writes_nothing() {
    let conditions = vec![expect("a", 1, int(1)), expect("b", 1, int(2))];
    run(&mut machine(), conditions).assert_answer(Answer::Committed {
        changed: [].into(),
        sums: [].into(),
        lists: [].into(),
        attempt: 0,
        call: None,
    });
}

#[test]
fn conditions_and_seen_variables_share_a_limit() {
    let missing = SeenVariable {
        name: "x".into(),
        ..SeenVariable::default()
    };
    let with_conditions = |count| {
        Body::Commit(Commit {
            seen: vec![missing.clone()],
            ..commit(vec![expect("a", 1, int(1)); count])
        })
    };
    let mut machine = machine();
    let most = with_conditions(SEEN_MAX - 1);
    machine.run(T0, most).outcome.unwrap();
    machine.run(T0, with_conditions(SEEN_MAX)).assert_rejected(
        RejectionKind::Invalid,
        "the commit depends on 257 variables, the limit is 256; hint: let it depend on the whole session",
    );
}
