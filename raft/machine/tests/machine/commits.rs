//! Changing several variables in one step.

use std::collections::BTreeMap;

use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::{
    Answer, Body, Commit, CommittedCall, EndedCall, Limits, Payload, Rejection, RejectionKind,
    SeenVariable, SessionRow, SessionState, Value, VariableChange, VariableVersion, stored,
};

use crate::support::*;

/// A session with integers a = 1 (at most 100) and b = 2.
fn machine() -> Machine {
    let mut machine = Machine::with_session("s");
    let Body::RegisterVariable(mut a) = register("s", "a", "integer", int(1)) else {
        unreachable!()
    };
    a.constraints_json = r#"{"max":100}"#.into();
    machine.run(T0, Body::RegisterVariable(a)).outcome.unwrap();
    machine.register(T0, "s", "b", 2).outcome.unwrap();
    machine
}

fn committed(changed: &[(&str, &str, u64)]) -> Answer {
    let changed = changed.iter().map(|(name, id, version)| {
        let version = VariableVersion {
            id: (*id).to_owned(),
            version: *version,
        };
        ((*name).to_owned(), version)
    });
    Answer::Committed {
        changed: changed.collect(),
        sums: BTreeMap::new(),
        lists: BTreeMap::new(),
        attempt: 0,
        call: None,
    }
}

fn seen(machine: &Machine, name: &str) -> SeenVariable {
    let row = machine.variable("s", name);
    SeenVariable {
        name: row.name,
        id: row.id,
        version: row.version,
    }
}

fn state(machine: &Machine) -> Option<SessionState> {
    Some(SessionState::from(&machine.session("s")))
}

#[track_caller]
fn assert_conflict(machine: &mut Machine, body: &Commit, what: &str) {
    let message = format!("{what} since it was read; hint: read it again and retry");
    machine
        .run(T0, Body::Commit(body.clone()))
        .assert_rejected(RejectionKind::Conflict, &message);
}

#[test]
fn all_changes_are_made_in_one_step() {
    let mut machine = machine();
    let changes = vec![
        set_to("a", Value::Float(10.0)),
        unset("b"),
        set_to("new", text("x")),
    ];
    let effects = machine.request(T0 + 5, "r", Body::Commit(commit(changes)));
    let answer = committed(&[("a", "var_a_2", 2), ("new", "var_new_6", 1)]);
    let set = Payload::VariableSet(stored::VariableSet {
        id: "var_a_2".into(),
        name: "a".into(),
        value: Some(int(10)),
        metadata: map(&[]),
        version: 2,
        past: past(2, 0),
        r#type: "integer".into(),
        access_json: String::new(),
    });
    let deleted = Payload::VariableDeleted(stored::VariableDeleted {
        id: "var_b_3".into(),
        name: "b".into(),
        version: 1,
        r#type: "integer".into(),
        access_json: String::new(),
    });
    let registered = Payload::VariableRegistered(stored::VariableRegistered {
        id: "var_new_6".into(),
        name: "new".into(),
        r#type: "any".into(),
        value: Some(text("x")),
        version: 1,
        ..Default::default()
    });
    let request = Some(("r", answer.clone()));
    let mut events = vec![
        event((4, 4, 4), "s", T0 + 5, request.clone(), set),
        event((5, 5, 4), "s", T0 + 5, request.clone(), deleted),
        event((6, 6, 4), "s", T0 + 5, request, registered),
    ];
    (events[0].answer, events[1].answer) = (None, None);
    assert_eq!(effects.outcome, Ok(answer.clone()));
    assert_eq!(effects.events, events);
    let session = machine.session("s");
    assert_eq!(
        session,
        SessionRow {
            revision: 6,
            variables: 2,
            updates: 4,
            answers: session.answers,
            ..new_session("s", T0)
        }
    );
    assert_eq!(machine.variable("s", "a").value, int(10));
    machine.check_replay();

    // A repeated request changes nothing and gets the first answer.
    let body = Body::Commit(commit(vec![set_to("a", int(50))]));
    machine.request(T0 + 6, "r", body).assert_answer(answer);
}

#[test]
fn each_change_sees_the_changes_before_it() {
    let mut machine = machine();
    machine
        .run(T0, add_dependency("s", "a", "b", "requires"))
        .outcome
        .unwrap();
    machine
        .run(T0, Body::Commit(commit(vec![unset("b"), unset("a")])))
        .assert_rejected(
            RejectionKind::Refused,
            "variable a requires variable b; hint: delete a or remove the dependency first",
        );
    // A deleted variable can be set again, to a value of any type.
    let changes = vec![unset("a"), unset("b"), set_to("a", text("again"))];
    let effects = machine.run(T0, Body::Commit(commit(changes)));
    assert_eq!(effects.outcome, Ok(committed(&[("a", "var_a_7", 1)])));
    assert_eq!(machine.variable("s", "a").value, text("again"));
    machine.check_replay();

    machine.limits.variables_per_session_max = 2;
    let changes = vec![set_to("c", int(1)), set_to("d", int(1))];
    let effects = machine.run(T0, Body::Commit(commit(changes)));
    let rejection = effects.outcome.unwrap_err();
    assert_eq!(rejection.kind, RejectionKind::Exhausted, "{rejection}");
    let changes = vec![unset("a"), set_to("c", int(1)), set_to("d", int(1))];
    machine
        .run(T0, Body::Commit(commit(changes)))
        .outcome
        .unwrap();
}

#[test]
fn changes_after_several_sets_see_all_of_them() {
    let mut machine = machine();
    machine.register(T0, "s", "c", 3).outcome.unwrap();
    machine.register(T0, "s", "d", 4).outcome.unwrap();
    let changes = vec![
        set_to("a", int(5)),
        add("b", int(5)),
        set_to("x", int(5)),
        set_to("c", int(5)),
        unset("d"),
        add("d", int(5)),
    ];
    let effects = machine.run(T0, Body::Commit(commit(changes)));
    let Ok(Answer::Committed { changed, .. }) = &effects.outcome else {
        panic!("{effects:?}")
    };
    // The id of a new variable has the position of its event.
    let ids = ["x", "d"].map(|name| changed[name].id.as_str());
    assert_eq!(ids, ["var_x_8", "var_d_11"]);
    let values = ["a", "b", "c", "d", "x"].map(|name| machine.variable("s", name).value);
    assert_eq!(values, [5, 7, 5, 5, 5].map(int));
    machine.check_replay();
}

#[test]
fn a_refused_change_refuses_all_and_names_its_line() {
    let mut machine = machine();
    let at_line = |change: VariableChange| VariableChange {
        written_at: "my_tools.py:12".into(),
        ..change
    };
    let missing = "Variable not found: x";
    let twice = "the commit changes variable b twice; hint: send only its last value";
    let above = "variable a: value 101 is above maximum 100";
    for (change, kind, message) in [
        (set_to("a", int(101)), RejectionKind::Invalid, above),
        (unset("x"), RejectionKind::NotFound, missing),
        (set_to("b", int(4)), RejectionKind::Invalid, twice),
        (unset("b"), RejectionKind::Invalid, twice),
    ] {
        let changes = vec![set_to("b", int(3)), at_line(change)];
        machine
            .run(T0, Body::Commit(commit(changes)))
            .assert_rejected(kind, &format!("my_tools.py:12: {message}"));
    }
}

#[test]
fn a_commit_is_refused_if_something_that_was_read_has_changed() {
    let mut machine = machine();
    let depends_on = |seen: SeenVariable| Commit {
        seen: vec![seen],
        ..commit(vec![set_to("b", int(3))])
    };
    let read = depends_on(seen(&machine, "a"));
    let missing = depends_on(SeenVariable {
        name: "new".into(),
        ..SeenVariable::default()
    });
    for body in [&read, &missing] {
        let effects = machine.run(T0, Body::Commit(body.clone()));
        assert_eq!(effects.events.len(), 1, "{:?}", effects.outcome);
    }
    machine.register(T0, "s", "new", 1).outcome.unwrap();
    assert_conflict(&mut machine, &missing, "variable new was created");
    let body = Body::Commit(commit(vec![set_to("a", int(2))]));
    machine.run(T0, body).outcome.unwrap();
    assert_conflict(&mut machine, &read, "variable a has changed");
    machine.run(T0, delete_variable("s", "a")).outcome.unwrap();
    assert_conflict(&mut machine, &read, "variable a was deleted");
    // The new variable has the same version, but a different id.
    machine.register(T0, "s", "a", 1).outcome.unwrap();
    assert_conflict(&mut machine, &read, "variable a has changed");
}

#[test]
fn a_conflict_is_reported_before_an_invalid_value() {
    let mut machine = machine();
    let body = Commit {
        seen: vec![seen(&machine, "b")],
        ..commit(vec![set_to("a", int(101))])
    };
    machine.run(T0, Body::Commit(body.clone())).assert_rejected(
        RejectionKind::Invalid,
        "variable a: value 101 is above maximum 100",
    );
    machine
        .run(T0, set("s", true, vec![update("b", int(3))]))
        .outcome
        .unwrap();
    assert_conflict(&mut machine, &body, "variable b has changed");
}

#[test]
fn a_commit_can_depend_on_the_whole_session() {
    let mut machine = machine();
    let read = |machine: &Machine, whole| Commit {
        state: state(machine),
        whole,
        ..commit(vec![set_to("a", int(5))])
    };
    let (whole, part) = (read(&machine, true), read(&machine, false));
    machine.run(T0, touch("s")).outcome.unwrap();
    let body = Body::Commit(whole.clone());
    machine.run(T0, body.clone()).outcome.unwrap();
    // Its own change is one, too.
    assert_conflict(
        &mut machine,
        &whole,
        "the variables of session s have changed",
    );
    let deleted = read(&machine, true);
    machine.run(T0, delete_variable("s", "b")).outcome.unwrap();
    assert_conflict(
        &mut machine,
        &deleted,
        "the variables of session s have changed",
    );
    machine.run(T0, Body::Commit(part.clone())).outcome.unwrap();

    let no_state = Commit {
        state: None,
        ..whole
    };
    let effects = machine.run(T0, Body::Commit(no_state));
    assert_eq!(effects.outcome.unwrap_err().kind, RejectionKind::Invalid);

    // Another session with the same id is no conflict: the caller must not try again there.
    machine.run(T0, force_delete("s")).outcome.unwrap();
    machine.run(T0 + 1, create("s", TTL_MS)).outcome.unwrap();
    machine.run(T0 + 1, Body::Commit(part)).assert_rejected(
        RejectionKind::NotFound,
        "Session not found: s has ended since it was read, and a new session has its id; hint: begin again",
    );
}

#[test]
fn a_commit_that_was_checked_by_old_rules_is_checked_again() {
    let mut machine = machine();
    let prepared = |name: &str, rules_position| {
        let change = VariableChange {
            rules_position,
            ..set_to(name, int(5))
        };
        command("", Body::Commit(commit(vec![change])))
    };
    for (name, rules_position) in [("a", 1), ("a", 0), ("new", 2)] {
        let effects = machine.decide(T0, &prepared(name, rules_position));
        let message = format!("the rules of variable {name} have changed; hint: retry");
        effects.assert_rejected(RejectionKind::Outdated, &message);
    }
    let effects = machine.decide(T0, &prepared("a", 2));
    assert_eq!(effects.outcome, Ok(committed(&[("a", "var_a_2", 2)])));
}

#[test]
fn access_rules_and_locks_apply() {
    let mut machine = machine();
    let rules = r#"{"write":{"tools":["pay"]}}"#;
    machine
        .run(T0, set_access("s", "a", rules))
        .outcome
        .unwrap();
    machine
        .run(T0, start_optimization("s", "b", "sweep", 5_000))
        .outcome
        .unwrap();
    for (change, kind) in [
        (set_to("a", int(5)), RejectionKind::Denied),
        (unset("a"), RejectionKind::Denied),
        (set_to("b", int(5)), RejectionKind::Refused),
        (unset("b"), RejectionKind::Refused),
    ] {
        let effects = machine.run(T0, Body::Commit(commit(vec![change])));
        assert_eq!(effects.outcome.unwrap_err().kind, kind);
    }
    let mut through_tool = command("", Body::Commit(commit(vec![set_to("a", int(5))])));
    through_tool.origin.tool = "pay".into();
    machine.step(T0, &through_tool).outcome.unwrap();
}

#[test]
fn a_call_can_end_with_its_changes() {
    let mut machine = machine();
    let with_call = |call, value| {
        Body::Commit(Commit {
            attempt: 3,
            call: Some(call),
            ..commit(vec![set_to("b", int(value))])
        })
    };
    let answer = |version, call| {
        let Answer::Committed { changed, .. } = committed(&[("b", "var_b_3", version)]) else {
            unreachable!()
        };
        Answer::Committed {
            changed,
            sums: BTreeMap::new(),
            lists: BTreeMap::new(),
            attempt: 3,
            call,
        }
    };
    let record = CommittedCall::Record(call_record("c").into());
    let effects = machine.request(T0, "r", with_call(record, 7));
    assert_eq!(effects.outcome, Ok(answer(2, None)));
    let [set, recorded] = &effects.events[..] else {
        panic!("{effects:?}")
    };
    assert!(matches!(set.payload, Payload::VariableSet(_)));
    let calls = vec![call_record("c")];
    assert_eq!(
        recorded.payload,
        Payload::CallsRecorded(stored::CallsRecorded { calls })
    );
    assert_eq!((recorded.revision, &*recorded.session_id), (5, "s"));
    assert_eq!(recorded.answer, Some(answer(2, None)));

    let end = CommittedCall::End(call_end("s", "d").into());
    let effects = machine.request(T0, "q", with_call(end.clone(), 8));
    let ended = EndedCall {
        outcome: "ok".into(),
        result: b"result".to_vec(),
        position: 7,
    };
    assert_eq!(effects.outcome, Ok(answer(3, Some(ended))));
    assert!(matches!(effects.payloads()[1], Payload::CallEnded(_)));
    machine.check_replay();

    // If the changes are refused, the call has not ended.
    let mut body = commit(vec![set_to("a", int(101))]);
    body.call = Some(end);
    let effects = machine.run(T0, Body::Commit(body));
    assert_eq!((effects.outcome.is_err(), effects.events), (true, vec![]));
}

#[test]
fn commits_are_limited() {
    let mut machine = machine();
    machine.limits = Limits {
        batch_variables_max: 2,
        value_bytes_max: 3_000,
        change_bytes_max: 6_000,
        ..Limits::default()
    };
    let big = |name: &str| set_to(name, text(&"x".repeat(2_500)));
    let exhausted = |machine: &mut Machine, body: Commit| {
        let rejection: Rejection = machine.run(T0, Body::Commit(body)).outcome.unwrap_err();
        (rejection.kind, rejection.message)
    };
    let three = ["x", "y", "z"].map(|name| set_to(name, int(1))).to_vec();
    let (kind, message) = exhausted(&mut machine, commit(three));
    assert_eq!(kind, RejectionKind::Invalid);
    assert!(message.contains("batch_variables_max is 2"), "{message}");
    let (kind, message) = exhausted(&mut machine, commit(vec![big("x"), big("y")]));
    assert_eq!(kind, RejectionKind::Exhausted);
    assert!(message.contains("change_bytes_max"), "{message}");
    // Variables that were read also take time.
    let read = seen(&machine, "a");
    let reads = |count| Commit {
        seen: vec![read.clone(); count],
        ..commit(vec![])
    };
    let (few, many, most) = (reads(5), reads(6), reads(257));
    machine
        .run(T0, Body::Commit(few))
        .assert_answer(committed(&[]));
    assert_eq!(exhausted(&mut machine, many).0, RejectionKind::Exhausted);
    assert_eq!(exhausted(&mut machine, most).0, RejectionKind::Invalid);
}

#[test]
fn new_variables_are_free_and_keep_the_exact_value() {
    let mut machine = machine();
    let commit_value = |machine: &mut Machine, value: Value| {
        let body = Body::Commit(commit(vec![set_to("new", value.clone())]));
        machine.run(T0, body).outcome.unwrap();
        assert_eq!(machine.variable("s", "new").value, value);
    };
    for value in [text("a"), Value::Boolean(true), Value::Null, int(1)] {
        commit_value(&mut machine, value);
    }
    let set_value = |machine: &mut Machine, value: Value| {
        let body = set("s", true, vec![update("new", value)]);
        machine.run(T0, body).outcome.unwrap();
        machine.variable("s", "new").value
    };
    let exact = [
        text("a"),
        Value::Boolean(false),
        int(1),
        Value::Float(0.0),
        int(1),
    ];
    for value in exact {
        assert_eq!(set_value(&mut machine, value.clone()), value);
    }
    // Earlier entries keep the type of the current value, if possible.
    machine.version = Some(17);
    assert_eq!(set_value(&mut machine, Value::Float(2.0)), int(2));
    assert_eq!(
        set_value(&mut machine, Value::Float(2.5)),
        Value::Float(2.5)
    );
    assert_eq!(set_value(&mut machine, int(3)), Value::Float(3.0));
    let row = machine.variable("s", "new");
    assert_eq!((&*row.type_name, row.version), ("any", 12));
    machine.check_replay();
}

#[test]
fn a_registration_frees_a_variable_or_fixes_its_type() {
    let mut machine = machine();
    let id = machine.variable("s", "b").id;
    let again = |type_name, value| register("s", "b", type_name, value);
    machine
        .run(T0, again("float", Value::Float(0.5)))
        .assert_rejected(
            RejectionKind::AlreadyExists,
            "variable b exists with type integer, not float; hint: register it with type any first, or delete it",
        );
    for (version, type_name, value) in [(2, "any", text("x")), (3, "float", Value::Float(0.5))] {
        let effects = machine.run(T0, again(type_name, value.clone()));
        let id = id.clone();
        assert_eq!(
            effects.outcome,
            Ok(Answer::VariableRegistered { id, version })
        );
        let row = machine.variable("s", "b");
        assert_eq!((&*row.type_name, row.value), (type_name, value));
    }
    machine.check_replay();
    // Nodes of the previous release cannot do this.
    machine.version = Some(3);
    let effects = machine.run(T0, again("any", int(1)));
    assert_eq!(
        effects.outcome.unwrap_err().kind,
        RejectionKind::AlreadyExists
    );
}

#[test]
fn additions_need_no_read_and_respect_constraints() {
    let mut machine = machine();
    let changes = vec![
        add("a", int(99)),
        add("b", Value::Float(-3.0)),
        add("n", int(1)),
    ];
    let effects = machine.run(T0, Body::Commit(commit(changes)));
    let Ok(Answer::Committed { changed, sums, .. }) = &effects.outcome else {
        panic!("{effects:?}")
    };
    let expected = [("a", int(100)), ("b", int(-1)), ("n", int(1))];
    let expected = expected.map(|(name, sum)| (name.to_owned(), sum));
    assert_eq!(*sums, expected.into());
    assert_eq!((changed["a"].version, changed["n"].version), (2, 1));
    let kinds: Vec<_> = effects
        .payloads()
        .iter()
        .map(|payload| payload.name())
        .collect();
    assert_eq!(kinds, ["VariableSet", "VariableSet", "VariableRegistered"]);

    // A new variable accepts all numbers.
    let body = Body::Commit(commit(vec![add("n", Value::Float(0.5))]));
    machine.run(T0, body).outcome.unwrap();
    assert_eq!(machine.variable("s", "n").value, Value::Float(1.5));
    let body = register("s", "word", "string", text("1"));
    machine.run(T0, body).outcome.unwrap();
    let body = Body::Commit(commit(vec![set_to("free", text("1"))]));
    machine.run(T0, body).outcome.unwrap();
    for (change, message) in [
        (
            add("a", int(1)),
            "variable a: value 101 is above maximum 100",
        ),
        (
            add("a", Value::Float(0.5)),
            "variable a: the amount must be a whole number, got 0.5; hint: register it with type any",
        ),
        (
            add("word", int(1)),
            "variable word has type string, which is not a number; hint: set it instead",
        ),
        (
            add("free", int(1)),
            "variable free: its value has type string, which is not a number; hint: set it instead",
        ),
    ] {
        machine
            .run(T0, Body::Commit(commit(vec![change])))
            .assert_rejected(RejectionKind::Invalid, message);
    }
    machine.check_replay();
}

/// The node that checks an addition may not know the latest value, but the constraints apply to the sum.
#[test]
fn constraints_of_additions_are_checked_when_they_are_applied() {
    let mut machine = machine();
    let mut first = command("", Body::Commit(commit(vec![add("a", int(60))])));
    prepare(&machine.rows, &machine.limits, &mut first, Time::Any).unwrap();
    machine.decide(T0, &first).outcome.unwrap();
    machine.decide(T0, &first).assert_rejected(
        RejectionKind::Invalid,
        "variable a: value 121 is above maximum 100",
    );
}
