//! A commit that ends a call, with all fields of its answer.

use snakepit_machine::{
    Answer, ChangedList, EndedCall, ListItems, Past, Payload, Sealed, Value, VariableVersion,
    stored,
};

pub(super) fn answer() -> Answer {
    let version = VariableVersion {
        id: "var_x_41".into(),
        version: 300,
    };
    let list = ChangedList {
        length: 12,
        removed: ListItems {
            json: vec![r#"{"role":"user"}"#.into()],
            sealed: vec![sealed()],
        },
    };
    Answer::Committed {
        changed: [("x".to_owned(), version)].into(),
        sums: [("n".to_owned(), Value::Integer(7.into()))].into(),
        lists: [("chat".to_owned(), list)].into(),
        attempt: 2,
        call: Some(EndedCall {
            outcome: "ok".into(),
            result: vec![2, 0],
            position: 43,
        }),
    }
}

/// It creates the list, although its version is not the first, so that all fields are there.
pub(super) fn list_changed() -> Payload {
    Payload::ListChanged(stored::ListChanged {
        id: "var_chat_44".into(),
        name: "chat".into(),
        removed: 300,
        items_json: vec!["{\"role\": \"user\"}".into(), "1.50".into()],
        items_sealed: vec![sealed()],
        length: 3,
        version: 300,
        past: Some(Past {
            previous: 3,
            skip: 2,
        }),
        r#type: "any".into(),
        access_json: "{}".into(),
        dropped: 0,
    })
}

fn sealed() -> Sealed {
    Sealed {
        key_id: "0f".repeat(16),
        data: (0..48).collect(),
    }
}
