//! Changes of the end of a list.

use snakepit_machine::{
    Answer, Body, ChangeAction, ChangedList, ListKey, OpenedList, Payload, RejectionKind, Row,
    RowKey, Sealed, Value, VariableChange, stored,
};

use crate::support::*;

/// Run a commit with one change of the list `l`. Returns the new length and the removed items.
#[track_caller]
fn change(machine: &mut Machine, remove_last: u64, items: &[&str]) -> (u64, Vec<String>) {
    let changes = vec![change_end("l", remove_last, items)];
    let effects = machine.run(T0, Body::Commit(commit(changes)));
    let Ok(Answer::Committed { lists, .. }) = effects.outcome else {
        panic!("{effects:?}")
    };
    let ChangedList { length, removed } = lists["l"].clone();
    (length, removed.json)
}

/// All items of the list `l`.
fn items(machine: &Machine) -> Vec<String> {
    let Value::Items(end) = machine.variable("s", "l").value else {
        panic!("its items have no rows")
    };
    let key = ListKey {
        session_id: "s",
        name: "l",
    };
    let items = key.items(&machine.rows, end, 0, end.length, u64::MAX);
    items.unwrap().json
}

fn chunks(machine: &Machine) -> usize {
    let keys = machine.keys();
    let is_chunk = |key: &&RowKey| matches!(key, RowKey::Chunk(..));
    keys.iter().filter(is_chunk).count()
}

#[test]
fn a_list_is_created_and_changed_at_its_end() {
    let mut machine = Machine::with_session("s");
    assert_eq!(change(&mut machine, 3, &["1", "{}"]), (2, vec![]));
    let changes = vec![change_end("l", 1, &["3"])];
    let effects = machine.run(T0, Body::Commit(commit(changes)));
    let list = stored::ListChanged {
        id: "var_l_2".into(),
        name: "l".into(),
        removed: 1,
        items_json: vec!["3".into()],
        length: 2,
        version: 2,
        past: past(2, 0),
        r#type: "any".into(),
        ..Default::default()
    };
    assert_eq!(effects.payloads(), [&Payload::ListChanged(list)]);
    assert_eq!(items(&machine), ["1", "3"]);
    assert_eq!(change(&mut machine, 0, &["4", "5"]), (4, vec![]));
    let removed = ["3", "4", "5"].map(str::to_owned).to_vec();
    assert_eq!(change(&mut machine, 3, &[]), (1, removed));
    let session = machine.session("s");
    assert_eq!((session.variables, session.updates), (1, 4));
    machine.check_replay();

    // Nothing to remove and nothing to add is no change.
    let all = change(&mut machine, u64::MAX, &[]);
    assert_eq!(all, (0, vec!["1".into()]));
    let position = machine.head().position;
    assert_eq!(change(&mut machine, 1, &[]), (0, vec![]));
    assert_eq!(machine.head().position, position);
    assert_eq!(chunks(&machine), 0);
    machine.check_replay();
}

#[test]
fn a_list_that_was_set_as_a_whole_gets_rows_with_its_first_change() {
    let mut machine = Machine::with_session("s");
    let whole = || Value::List(r#"[1, "a,b", [2, 3]]"#.into());
    let body = register("s", "l", "list", whole());
    machine.run(T0, body).outcome.unwrap();
    assert_eq!(change(&mut machine, 1, &["4"]), (3, vec!["[2, 3]".into()]));
    assert_eq!(items(&machine), ["1", r#""a,b""#, "4"]);
    // A new value replaces the rows, and so does a deletion.
    let body = set("s", true, vec![update("l", whole())]);
    machine.run(T0, body).outcome.unwrap();
    let value = machine.variable("s", "l").value;
    assert_eq!((value, chunks(&machine)), (whole(), 0));
    change(&mut machine, 0, &["4"]);
    assert_eq!(chunks(&machine), 2);
    let body = delete_variable("s", "l");
    machine.run(T0, body).outcome.unwrap();
    assert_eq!(chunks(&machine), 0);
    change(&mut machine, 0, &["4"]);
    machine.check_replay();
    machine.run(T0, force_delete("s")).outcome.unwrap();
    assert_eq!(chunks(&machine), 0);
}

#[test]
fn lists_conflict_only_if_the_caller_expects_a_length() {
    let mut machine = Machine::with_session("s");
    change(&mut machine, 0, &["1"]);
    let expecting = |length: u64, name: &str| {
        let mut change = change_end(name, 0, &["2"]);
        if let ChangeAction::List(list) = &mut change.action {
            list.expected_length = Some(length);
        }
        Body::Commit(commit(vec![change]))
    };
    machine.run(T0, expecting(1, "l")).outcome.unwrap();
    machine.run(T0, expecting(1, "l")).assert_rejected(
        RejectionKind::Conflict,
        "list l has 2 items, not 1; hint: read it again and retry",
    );
    machine.run(T0, expecting(1, "new")).assert_rejected(
        RejectionKind::Conflict,
        "list new has 0 items, not 1; hint: read it again and retry",
    );
    machine.run(T0, expecting(0, "new")).outcome.unwrap();
}

#[test]
fn only_lists_have_an_end_and_items_are_limited() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "n", 1).outcome.unwrap();
    let body = Body::Commit(commit(vec![set_to("free", int(1))]));
    machine.run(T0, body).outcome.unwrap();
    machine.limits.list_items_max = 2;
    machine.limits.value_bytes_max = 8;
    let long = "\"1234567\"";
    for (change, kind, message) in [
        (
            change_end("n", 0, &["1"]),
            RejectionKind::Invalid,
            "variable n has type integer, which is not a list; hint: set it instead",
        ),
        (
            change_end("free", 0, &["1"]),
            RejectionKind::Invalid,
            "variable free: its value has type integer, which is not a list; hint: set it to a list first",
        ),
        (
            change_end("l", 0, &["1", "2", "3"]),
            RejectionKind::Exhausted,
            "list l would have 3 items, the limit list_items_max is 2; hint: begin a new list, or raise the limit",
        ),
        (
            change_end("l", 0, &[long]),
            RejectionKind::Invalid,
            "the value of an item of l has 9 bytes, the limit value_bytes_max is 8; hint: split it or raise the limit",
        ),
    ] {
        machine
            .run(T0, Body::Commit(commit(vec![change])))
            .assert_rejected(kind, message);
    }
    assert_eq!(machine.session("s").variables, 2);
}

#[test]
fn callers_who_may_not_read_a_list_get_no_items() {
    let mut machine = Machine::with_session("s");
    change(&mut machine, 0, &["1", "2"]);
    let body = set_access("s", "l", r#"{"read":{}}"#);
    machine.run(T0, body).outcome.unwrap();
    let pop = |return_removed: bool| {
        let mut change = change_end("l", 1, &[]);
        if let ChangeAction::List(list) = &mut change.action {
            list.return_removed = return_removed;
        }
        Body::Commit(commit(vec![change]))
    };
    let effects = machine.run(T0, pop(true));
    assert_eq!(effects.outcome.unwrap_err().kind, RejectionKind::Denied);
    machine.run(T0, pop(false)).outcome.unwrap();
    assert_eq!(items(&machine), ["1"]);
}

/// A list that was encrypted as a whole cannot be divided, so the command brings its items.
#[test]
fn encrypted_lists_are_divided_by_the_node() {
    let mut machine = Machine::with_session("s");
    // The checks for sealed sessions do not matter here.
    let body = register("s", "l", "list", Value::List("[1,2]".into()));
    machine.run(T0, body).outcome.unwrap();
    let mut variable = machine.variable("s", "l");
    variable.value = Value::Sealed(Sealed {
        key_id: "0".repeat(32),
        data: vec![1; 200],
    });
    let rules_position = variable.rules_position;
    let change_opened = |position: u64| {
        let mut change = change_end("l", 1, &["3"]);
        if let ChangeAction::List(list) = &mut change.action {
            list.opened = Some(OpenedList {
                position,
                items: list_items(vec!["1".into(), "2".into()]),
            });
        }
        let change = VariableChange {
            rules_position,
            ..change
        };
        command("", Body::Commit(commit(vec![change])))
    };
    let key = RowKey::Variable("s".into(), "l".into());
    let row = Some(Row::Variable(variable.into()));
    machine.rows.commit(row_changes(vec![(key, row)]));
    let effects = machine.decide(T0, &change_opened(1));
    assert_eq!(effects.outcome.unwrap_err().kind, RejectionKind::Outdated);
    let effects = machine.decide(T0, &change_opened(2));
    let Payload::ListChanged(list) = &effects.events[0].payload else {
        panic!("{effects:?}")
    };
    assert_eq!((list.removed, list.length), (2, 2));
    assert_eq!(list.items_json, ["1", "3"]);
    assert_eq!(items(&machine), ["1", "3"]);
}

#[test]
fn the_oldest_items_are_dropped_after_the_change_of_the_end() {
    let mut machine = Machine::with_session("s");
    machine.limits.list_items_max = 3;
    let mut trim = |remove_last, items: &[&str], keep_last| {
        let mut change = change_end("l", remove_last, items);
        let list = change.action.list_mut().unwrap().clone();
        change.action = ChangeAction::TrimmedList { list, keep_last };
        let body = Body::Commit(commit(vec![change]));
        let effects = machine.run(T0, body);
        let Ok(Answer::Committed { lists, .. }) = &effects.outcome else {
            panic!("{effects:?}")
        };
        let dropped = effects.events.first().map(|event| match &event.payload {
            Payload::ListChanged(body) => body.dropped,
            other => panic!("{other:?}"),
        });
        (lists["l"].length, lists["l"].removed.json.concat(), dropped)
    };
    assert_eq!(trim(0, &[], 2), (0, String::new(), None));
    assert_eq!(
        trim(0, &["1", "2", "3", "4"], 3),
        (3, String::new(), Some(1))
    );
    assert_eq!(trim(0, &[], 3), (3, String::new(), None));
    assert_eq!(trim(1, &["5", "6"], 3), (3, "4".into(), Some(1)));
    assert_eq!(trim(9, &["7", "8"], 1), (1, "356".into(), Some(1)));
    assert_eq!(trim(0, &["9"], 0), (0, String::new(), Some(2)));
    assert_eq!(chunks(&machine), 0);
    machine.check_replay();
}
