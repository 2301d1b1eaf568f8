use snakepit_machine::*;

use super::commands::{pool_and_call_commands, reads};

fn change(name: &str, action: ChangeAction) -> VariableChange {
    VariableChange {
        name: name.into(),
        action,
        rules_position: 17,
        written_at: "my_tools.py:12".into(),
    }
}

fn set(value: Result<Value, Rejection>) -> ChangeAction {
    ChangeAction::Set {
        value,
        type_name: "float".into(),
    }
}

fn commit(changes: Vec<VariableChange>, call: CommittedCall) -> Body {
    let seen = SeenVariable {
        name: "x".into(),
        id: "var_x_9".into(),
        version: 300,
    };
    Body::Commit(Commit {
        session_id: "session-1".into(),
        seen: vec![seen, SeenVariable::default()],
        state: Some(SessionState {
            created_ms: 1_700_000_000_000,
            variables: 2,
            updates: 301,
        }),
        whole: true,
        changes,
        attempt: 2,
        call: Some(call),
    })
}

pub(super) fn commands() -> Vec<(&'static str, Body)> {
    vec![
        ("commit", of_record()),
        ("commit_end", of_end()),
        ("commit_add", additions()),
        ("commit_list", list_changes()),
        ("commit_trimmed_list", trimmed_list()),
        ("commit_expect", expectation()),
        ("commit_sealed_add", sealed_addition()),
    ]
}

/// A commit with the first kinds of changes, and with the record of a call.
fn of_record() -> Body {
    let changes = vec![
        change("x", set(Ok(Value::Float(1.5)))),
        change("y", set(Err(Rejection::invalid("not a number")))),
        change("z", ChangeAction::Delete),
    ];
    let record = CallRecord {
        call_id: "call-3".into(),
        session_id: "session-1".into(),
        tool: "train".into(),
        outcome: "ok".into(),
        reads: reads().noted,
        ..CallRecord::default()
    };
    commit(changes, CommittedCall::Record(record.into()))
}

fn additions() -> Body {
    let bounds = types::Bounds {
        min: Some(types::Bound::Real(-0.5)),
        max: Some(types::Bound::Whole(300.into())),
    };
    let add = |amount, bounds| ChangeAction::Add { amount, bounds };
    Body::Commit(Commit {
        session_id: "session-1".into(),
        changes: vec![
            change("x", add(Ok(Value::Float(1.5)), bounds)),
            change(
                "y",
                add(Err(Rejection::refused("sealed")), Default::default()),
            ),
        ],
        ..Commit::default()
    })
}

fn sealed_addition() -> Body {
    let sum = Ok(Value::Sealed(Sealed {
        key_id: "0".repeat(32),
        data: vec![1, 2, 3],
    }));
    Body::Commit(Commit {
        session_id: "sealed:session-1".into(),
        changes: vec![change("x", ChangeAction::SealedAdd { sum, position: 258 })],
        ..Commit::default()
    })
}

fn list_changes() -> Body {
    let sealed = Sealed {
        key_id: "0".repeat(32),
        data: vec![1, 2, 3],
    };
    let change_list = |items, opened| {
        ChangeAction::List(ListChange {
            remove_last: 300,
            items,
            expected_length: Some(7),
            return_removed: true,
            opened,
        })
    };
    let json = ListItems {
        json: vec!["{\"a\":1}".into(), "null".into()],
        sealed: vec![],
    };
    let opened = OpenedList {
        position: 258,
        items: ListItems {
            json: vec![],
            sealed: vec![sealed],
        },
    };
    Body::Commit(Commit {
        session_id: "session-1".into(),
        changes: vec![
            change("x", change_list(Ok(json), None)),
            change(
                "y",
                change_list(Err(Rejection::refused("locked")), Some(opened)),
            ),
        ],
        ..Commit::default()
    })
}

fn trimmed_list() -> Body {
    let list = ListChange {
        remove_last: 1,
        items: Ok(ListItems::of_text("[1]")),
        expected_length: None,
        return_removed: false,
        opened: None,
    };
    let keep_last = 300;
    Body::Commit(Commit {
        session_id: "session-1".into(),
        changes: vec![change("x", ChangeAction::TrimmedList { list, keep_last })],
        ..Commit::default()
    })
}

fn expectation() -> Body {
    let expect = ChangeAction::Expect {
        version: 300,
        value: Value::String("seen".into()),
    };
    Body::Commit(Commit {
        session_id: "session-1".into(),
        changes: vec![change("x", expect)],
        ..Commit::default()
    })
}

/// The rows of a list.
pub(super) fn rows() -> Vec<(&'static str, Row)> {
    let end = ListEnd {
        length: 300,
        bytes: 70_000,
        last_chunk: 258,
    };
    let variable = super::rows().into_iter().find_map(|(_, row)| match row {
        Row::Variable(row) => Some((*row).clone()),
        _ => None,
    });
    let variable = VariableRow {
        value: Value::Items(end),
        ..variable.unwrap()
    };
    let start = ListStart { item: 9, chunk: 7 };
    let trimmed = VariableRow {
        value: ListSpan { start, end }.into(),
        ..variable.clone()
    };
    let chunk = ChunkRow {
        previous: 7,
        items: ListItems {
            json: vec!["{\"a\":1}".into()],
            sealed: vec![Sealed::default()],
        },
    };
    vec![
        ("variable_list", Row::Variable(variable.into())),
        ("variable_trimmed_list", Row::Variable(trimmed.into())),
        ("chunk", Row::Chunk(chunk)),
    ]
}

/// A commit without changes that ends a call.
fn of_end() -> Body {
    let ends = pool_and_call_commands().into_iter();
    let mut ends = ends.filter_map(|(_, body)| match body {
        Body::EndCall(end) => Some(end),
        _ => None,
    });
    commit(vec![], CommittedCall::End(ends.next().unwrap().into()))
}

pub(super) fn answer() -> Answer {
    let version = VariableVersion {
        id: "var_x_9".into(),
        version: 301,
    };
    let list = ChangedList {
        length: 12,
        removed: ListItems {
            json: vec!["3".into()],
            sealed: vec![Sealed::default()],
        },
    };
    Answer::Committed {
        changed: [("x".to_owned(), version)].into(),
        sums: [("n".to_owned(), Value::Float(0.5))].into(),
        lists: [("chat".to_owned(), list)].into(),
        attempt: 2,
        call: Some(EndedCall {
            outcome: "ok".into(),
            result: vec![3, 4],
            position: 19,
        }),
    }
}
