//! Random commits, and what must hold for each accepted one.

use proptest::prelude::*;
use snakepit_machine::{
    Answer, Body, ChangeAction, Command, Commit, CommittedCall, Rejection, RejectionKind, RowsExt,
    SeenVariable, SessionState, Value, VariableChange,
};

use super::acts::{session_id, value, variable_name};
use crate::support::*;

fn change() -> impl Strategy<Value = VariableChange> {
    prop_oneof![
        8 => (variable_name(), value()).prop_map(|(name, value)| set_to(name, value)),
        1 => variable_name().prop_map(|name| VariableChange {
            action: ChangeAction::Set {
                value: Err(Rejection::invalid("unreadable")),
                type_name: String::new(),
            },
            written_at: "tools.py:1".into(),
            ..set_to(name, int(1))
        }),
        3 => variable_name().prop_map(unset),
        4 => (variable_name(), value()).prop_map(|(name, value)| add(name, value)),
        4 => (list_name(), 0..4u64, 0..3usize)
            .prop_map(|(name, removed, added)| change_end(name, removed, &["1", "[]"][..added])),
        1 => list_name().prop_map(|name| set_to(name, Value::List("[1, 2, 3]".into()))),
    ]
}

/// The first one is usually a list.
fn list_name() -> impl Strategy<Value = &'static str> {
    prop_oneof![6 => Just("list"), 1 => variable_name()]
}

/// The first two variables of a run have such ids.
fn seen() -> impl Strategy<Value = SeenVariable> {
    let id = prop::sample::select(vec!["", "var_x_2", "var_y_3"]);
    (variable_name(), id, 1..3u64).prop_map(|(name, id, version)| SeenVariable {
        name: name.into(),
        id: id.into(),
        version,
    })
}

pub(super) fn commit_body() -> impl Strategy<Value = Body> {
    let changes = prop::collection::vec(change(), 0..4);
    let seen = prop::collection::vec(seen(), 0..2);
    (session_id(), changes, seen, 0..9u8).prop_map(|(session, changes, seen, which)| {
        Body::Commit(Commit {
            session_id: session.into(),
            seen,
            whole: which == 0,
            call: match which {
                1 => Some(CommittedCall::Record(call_record("c").into())),
                2 => Some(CommittedCall::End(call_end(session, "c").into())),
                _ => None,
            },
            ..commit(changes)
        })
    })
}

/// Name, version and value. The first two variables of a run begin with version 1 and value 1.
pub(super) fn condition() -> impl Strategy<Value = (&'static str, u64, Value)> {
    let version = prop_oneof![4 => Just(1), 1 => 0..4u64];
    let value = prop_oneof![4 => Just(int(1)), 1 => value()];
    (variable_name(), version, value)
}

/// Check that a true condition has no effect on a commit, and that a false one refuses it.
pub(super) fn check_condition(
    before: &Machine,
    time_ms: u64,
    command: &Command,
    effects: &Effects,
    (name, version, value): &(&str, u64, Value),
) {
    let mut command = command.clone();
    let Body::Commit(body) = &mut command.body else {
        return;
    };
    let row = before.rows.variable_named(&body.session_id, name).unwrap();
    let is_true = row.is_some_and(|row| (row.version, &row.value) == (*version, value));
    body.changes.push(expect(name, *version, value.clone()));
    let conditional = before.clone().step(time_ms, &command);
    if is_true {
        assert_eq!(conditional, *effects);
        return;
    }
    assert_eq!(conditional.events, []);
    if !effects.events.is_empty() {
        let kind = conditional.outcome.unwrap_err().kind;
        assert_eq!(kind, RejectionKind::Conflict);
    }
}

/// A commit with arbitrary texts.
pub(super) fn arbitrary_commit(session_id: String, texts: [String; 5], number: u64) -> Body {
    let [a, b, c, d, e] = texts;
    let condition = (number % 7 == 1).then(|| expect(&b, number, text(&d)));
    let changes = [
        set_to(&c, text(&d)),
        VariableChange {
            written_at: e,
            ..unset(&a)
        },
        add(&d, int(1)),
    ];
    Body::Commit(Commit {
        session_id,
        seen: vec![SeenVariable {
            name: a.clone(),
            id: b,
            version: number,
        }],
        state: number.is_multiple_of(3).then_some(SessionState {
            created_ms: T0,
            variables: 1,
            updates: number % 5,
        }),
        whole: number.is_multiple_of(2),
        ..commit(changes.into_iter().chain(condition).collect())
    })
}

/// Check that an accepted commit has made all its changes, and that everything that it has read was still true.
pub(super) fn check_commit(before: &Machine, command: &Command, effects: &Effects) {
    let Body::Commit(body) = &command.body else {
        return;
    };
    let Ok(Answer::Committed { changed, .. }) = &effects.outcome else {
        return;
    };
    // Without events, this may be the stored answer to another request with the same id.
    if effects.events.is_empty() {
        return;
    }
    // A change of a list may change nothing.
    let is_list = |change: &&VariableChange| matches!(change.action, ChangeAction::List(_));
    let lists = body.changes.iter().filter(is_list).count();
    let expected = body.changes.len() + usize::from(body.call.is_some());
    assert!((expected - lists..=expected).contains(&effects.events.len()));
    for (name, version) in changed {
        let is_last = |change: &&VariableChange| change.name == *name;
        let last = body.changes.iter().rfind(is_last).unwrap();
        assert_ne!(last.action, ChangeAction::Delete);
        assert!(version.id.starts_with(&format!("var_{name}_")));
    }
    for seen in &body.seen {
        let row = before.rows.variable_named(&body.session_id, &seen.name);
        let current = row.unwrap().map(|row| (row.id.clone(), row.version));
        match seen.id.as_str() {
            "" => assert_eq!(current, None),
            id => assert_eq!(current, Some((id.to_owned(), seen.version))),
        }
    }
    assert!(!body.whole, "it has no state");
    check_one_by_one(before, command, &body.changes, effects);
}

/// Check that the changes have the same events if each is a commit of its own.
fn check_one_by_one(
    before: &Machine,
    command: &Command,
    changes: &[VariableChange],
    effects: &Effects,
) {
    let mut machine = before.clone();
    let mut single = command.clone();
    single.origin.request_id.clear();
    for change in changes {
        single.body = Body::Commit(Commit {
            session_id: command.body.session_id().into(),
            ..commit(vec![change.clone()])
        });
        let time_ms = effects.events[0].time_ms;
        machine.step(time_ms, &single).outcome.unwrap();
    }
    let events = &machine.events[before.events.len()..];
    let payloads: Vec<_> = events.iter().map(|event| &event.payload).collect();
    let has_call = matches!(&command.body, Body::Commit(body) if body.call.is_some());
    let count = effects.events.len() - usize::from(has_call);
    assert_eq!(payloads, effects.payloads()[..count]);
}
