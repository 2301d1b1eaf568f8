//! Tests of the read methods of the state, and of replays.

use crate::suite::{
    apply, bind, command, create, delete, expire, history, put_pool, register, remove_pool, set,
    start_call, touch,
};
use proptest::prelude::*;
use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::{
    Body, ChangeAction, Commit, ListChange, ListItems, Row, RowKey, Rows, RowsExt, Value,
    VariableChange,
};
use snakepit_storage::codec::stored_event::chain;
use snakepit_storage::replay::{Replayed, in_threads};
use snakepit_storage::tree::{Frontier, leaf_hash};
use snakepit_storage::{
    ApplyEntry, MemoryStateStore, Replay, ReplayError, StateStorage, StateStore, StoredEvent,
};

fn replay_events(events: &[StoredEvent]) -> Replay {
    let mut replay = Replay::new();
    for event in events {
        replay.feed(event).unwrap();
    }
    replay
}

fn filled() -> (tempfile::TempDir, StateStore) {
    let dir = tempfile::tempdir().unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    state.apply(history()).unwrap();
    (dir, state)
}

#[test]
fn events_and_their_chain() {
    let (_dir, state) = filled();
    let events = state.events(0, 1_000, usize::MAX).unwrap();
    assert_eq!(events.len() as u64, state.head().position);
    assert_eq!(events.last().unwrap().hash, state.head().chain_head);
    assert!(
        events
            .iter()
            .zip(1..)
            .all(|(event, position)| event.position == position)
    );
    assert_eq!(state.events(3, 2, usize::MAX).unwrap(), events[2..4]);
    assert_eq!(state.events(3, 10, 1).unwrap(), events[2..3]);
    assert_eq!(state.events(1_000, 10, 1).unwrap(), []);

    let replay = replay_events(&events);
    assert_eq!(replay.chain_head(), state.head().chain_head);
    assert_eq!(replay.rows_digest().unwrap(), state.rows_digest().unwrap());
    assert_eq!(
        replay.rows().head().unwrap().sessions,
        state.head().sessions
    );
}

#[test]
fn unknown_fields_are_part_of_chain_and_tree() {
    let (_dir, state) = filled();
    let mut events = state.events(0, 1_000, usize::MAX).unwrap();
    // Field 1023 of an event, which this release does not know.
    events[2].bytes.extend([0xf8, 0x3f, 1]);
    let mut hash = [0; 32];
    let mut tree = Frontier::default();
    for event in &mut events {
        hash = chain(&hash, &event.bytes);
        event.hash = hash;
        tree.push(leaf_hash(&event.bytes), |_, _| {});
    }
    let replay = replay_events(&events);
    assert_eq!(replay.chain_head(), hash);
    assert_eq!(replay.tree_root(), tree.root());
    assert_ne!(replay.tree_root(), state.tree_head().1);
    assert_eq!(replay.rows_digest().unwrap(), state.rows_digest().unwrap());

    // An event of an unknown type cannot be applied: payload 1016, an empty message.
    let mut replay = Replay::new();
    let bytes = vec![8, 1, 0xc2, 0x3f, 0];
    let unknown = StoredEvent {
        position: 1,
        hash: chain(&[0; 32], &bytes),
        bytes,
    };
    let error = replay.feed(&unknown).unwrap_err();
    assert!(matches!(
        error,
        ReplayError::Undecodable { position: 1, .. }
    ));
    assert!(error.to_string().contains("hint: read it with the release"));
    assert_eq!(replay.position(), 0);
}

#[test]
fn session_events_include_earlier_sessions_with_the_same_id() {
    let (_dir, state) = filled();
    let events = state.session_events("c", 0, 100, usize::MAX).unwrap();
    let decode = |event: &StoredEvent| snakepit_proto::events::decode(&event.bytes).unwrap();
    let revisions: Vec<_> = events.iter().map(|event| decode(event).revision).collect();
    assert_eq!(revisions, [1, 2, 3, 1]);
    assert!(events.iter().all(|event| decode(event).session_id == "c"));
    let last = events.last().unwrap().position;
    assert_eq!(
        state.session_events("c", last, 100, usize::MAX).unwrap(),
        events[3..]
    );
    assert_eq!(
        state.session_events("none", 0, 100, usize::MAX).unwrap(),
        []
    );
    let last = state.last_session_event("c").unwrap();
    assert_eq!(last.as_ref(), events.last());
    assert_eq!(state.last_session_event("none").unwrap(), None);
}

#[test]
fn lists_and_deadlines() {
    let (_dir, state) = filled();
    let ids = |pattern: &str, after: &str| -> Vec<_> {
        state.with_view(|view| {
            let sessions = view.find_sessions(pattern, after).unwrap();
            sessions.map(|session| session.unwrap().id).collect()
        })
    };
    assert_eq!(ids("*", ""), ["a", "b", "c"]);
    assert_eq!(ids("?", "a"), ["b", "c"]);
    assert_eq!(ids("*c", ""), ["c"]);
    assert_eq!(ids("b*", "a"), ["b"]);
    assert_eq!(ids("b", "b"), [""; 0]);
    assert_eq!(ids("a*", "c"), [""; 0]);
    let names = |session: &str, after: Option<&str>| -> Vec<_> {
        state.with_view(|view| {
            let variables = view.find_variables(session, "*", after.unwrap_or_default());
            let variables = variables.unwrap();
            variables.map(|variable| variable.unwrap().name).collect()
        })
    };
    assert_eq!(names("a", None), ["x", "y"]);
    assert_eq!(names("a", Some("x")), ["y"]);
    assert_eq!(names("c", None), [""; 0]);
    let due = |now_ms, limit| state.due(now_ms, limit).unwrap().0;
    assert_eq!(due(5_999, 10), [""; 0]);
    assert_eq!(due(6_000, 10), ["b"]);
    assert_eq!(due(9_002, 10), ["b"]);
    assert_eq!(due(9_003, 10), ["b", "c"]);
    assert_eq!(due(u64::MAX, 1), ["b"]);
}

#[test]
fn pools_are_listed_and_changes_are_visible_in_the_head() {
    let (dir, state) = filled();
    let names = |state: &StateStore| -> Vec<(String, u64)> {
        let pools = state.with_view(|view| view.list_pools()).unwrap();
        pools
            .into_iter()
            .map(|pool| (pool.name, pool.version))
            .collect()
    };
    assert_eq!(names(&state), []);
    assert_eq!(state.head().pools_position, 0);
    let run = |index, body| {
        let outcomes = state.apply(vec![apply(index, 2_000, vec![command("", body)])]);
        outcomes.unwrap().remove(0).remove(0).unwrap();
    };
    run(6, put_pool("b", "{}"));
    run(7, put_pool("a-longer", "{}"));
    run(8, put_pool("b", r#"{"size":1}"#));
    let position = state.head().pools_position;
    assert_eq!(position, state.head().position);
    let listed = [("a-longer".to_owned(), 1), ("b".to_owned(), 2)];
    assert_eq!(names(&state), listed);
    let row = state.rows().pool("b").unwrap().unwrap();
    assert_eq!(
        (row.definition_json.as_str(), row.version),
        (r#"{"size":1}"#, 2)
    );
    assert_eq!(state.cached_rows().pool("b").unwrap(), Some(row));
    // Other events, and commands without an event, do not change `pools_position`.
    run(9, touch("a"));
    run(10, put_pool("b", r#"{"size":1}"#));
    run(11, remove_pool("none"));
    assert_eq!(state.head().pools_position, position);
    let head = state.head();
    drop(state);
    let state = StateStore::open(dir.path()).unwrap();
    assert_eq!((state.head(), names(&state)), (head, listed.into()));
    state
        .apply(vec![apply(12, 3_000, vec![command("", remove_pool("b"))])])
        .unwrap();
    assert_eq!(names(&state), [("a-longer".to_owned(), 1)]);
    assert_eq!(state.head().pools_position, state.head().position);
    assert_eq!(state.rows().head().unwrap().pools, 1);
}

#[test]
fn a_view_does_not_change() {
    let (_dir, state) = filled();
    let value = |rows: &dyn Rows| rows.variable("a", "x").unwrap().unwrap().value.clone();
    state.with_view(|view| {
        let before = view.rows_digest().unwrap();
        let put = set("a", "x", Value::Integer(100.into()), 0, 3);
        state
            .apply(vec![apply(6, 2_000, vec![command("", put)])])
            .unwrap();
        assert_eq!(view.rows_digest().unwrap(), before);
        assert_ne!(state.rows_digest().unwrap(), before);
        assert_eq!(value(view), Value::Integer(8.into()));
        assert_eq!(value(&state.rows()), Value::Integer(100.into()));
        assert_eq!(view.applied().unwrap().last.unwrap().index, 5);
    });
    let long = RowKey::Variable("s".repeat(100_000), "x".into());
    assert_eq!(state.rows().get(&long).unwrap(), None::<Row>);
}

#[test]
fn a_replay_reports_damage() {
    let (_dir, state) = filled();
    let events = state.events(1, 100, usize::MAX).unwrap();
    let mut replay = replay_events(&events[..2]);
    let error = replay.feed(&events[3]).unwrap_err();
    assert!(
        matches!(
            error,
            ReplayError::OutOfOrder {
                expected: 3,
                actual: 4
            }
        ),
        "{error}"
    );
    let mut damaged = events[2].clone();
    damaged.bytes[0] ^= 1;
    let error = replay.feed(&damaged).unwrap_err();
    assert!(
        matches!(error, ReplayError::BrokenChain { position: 3, .. }),
        "{error}"
    );
    assert!(error.to_string().contains("event 3"), "{error}");
    let bytes = b"not an event".to_vec();
    let hash = snakepit_storage::codec::stored_event::chain(&replay.chain_head(), &bytes);
    let error = replay
        .feed(&StoredEvent {
            position: 3,
            bytes,
            hash,
        })
        .unwrap_err();
    assert!(
        matches!(error, ReplayError::Undecodable { position: 3, .. }),
        "{error}"
    );
}

/// Replay in two threads, with three events per batch.
fn replay_in_batches(events: &[StoredEvent], positions: &[u64]) -> Replayed {
    let mut batches = events.chunks(3).map(<[_]>::to_vec);
    in_threads(|| batches.next(), positions)
}

/// A replay with two threads reports the first error, whichever thread finds it.
#[test]
fn a_replay_with_threads_reports_the_first_error() {
    let (_dir, state) = filled();
    let events = state.events(1, 100, usize::MAX).unwrap();
    let end = replay_in_batches(&events, &[]).end.unwrap();
    assert_eq!(end.rows_digest().unwrap(), state.rows_digest().unwrap());
    assert_eq!(end.position(), state.head().position);

    let mut damaged = events.clone();
    damaged[4].bytes[0] ^= 1;
    let result = replay_in_batches(&damaged, &[2, 9]);
    assert_eq!(result.checked.len(), 1);
    assert_eq!(result.checked[0].chain_head, events[1].hash);
    let error = result.end.unwrap_err();
    assert!(
        matches!(error, ReplayError::BrokenChain { position: 5, .. }),
        "{error}"
    );

    // The chain is correct, but the events cannot be applied: without the first event, a variable has no session. A
    // later event has a wrong hash, which must not be reported.
    let mut hash = [0; 32];
    let mut not_applicable = Vec::new();
    for (position, event) in (1..).zip(&events[1..]) {
        let mut event = snakepit_proto::events::decode(&event.bytes).unwrap();
        event.position = position;
        let bytes = snakepit_proto::events::encode(event.clone());
        hash = chain(&hash, &bytes);
        not_applicable.push(StoredEvent {
            position,
            bytes,
            hash,
        });
    }
    not_applicable[7].hash = [0; 32];
    for batch in [1, 3, 100] {
        let mut batches = not_applicable.chunks(batch).map(<[_]>::to_vec);
        let error = in_threads(|| batches.next(), &[]).end.unwrap_err();
        assert!(
            matches!(error, ReplayError::NotApplicable { position: 2, .. }),
            "{error}"
        );
    }
    let mut gap = events.clone();
    gap.remove(3);
    let error = replay_in_batches(&gap, &[]).end.unwrap_err();
    assert!(
        matches!(
            error,
            ReplayError::OutOfOrder {
                expected: 4,
                actual: 5
            }
        ),
        "{error}"
    );
}

fn body() -> impl Strategy<Value = Body> {
    let session = prop_oneof!["[ab]", "s[0-9]"];
    let name = "[xyz]";
    let value = prop_oneof![
        any::<i64>().prop_map(|number| Value::Integer(number.into())),
        any::<f64>().prop_map(Value::Float),
        ".{0,8}".prop_map(Value::String),
    ];
    (session, name, value, 0u64..3, 0..20usize).prop_map(|(session, name, value, version, kind)| {
        let session = session.as_str();
        match kind {
            0..=2 => create(session, 1_000 + version * 500),
            3 => delete(session),
            4 => touch(session),
            5 => expire(session),
            6..=8 => register(session, &name, value),
            9..=10 => set(session, &name, value, version, 0),
            11 => put_pool(&name, session),
            12 => remove_pool(&name),
            13 => bind(session, "pool", &name),
            14 => start_call(if version == 0 { "" } else { session }, &name),
            16..=19 => change_list(session, &name, version, kind - 16),
            _ => crate::suite::delete_variable(session, &name),
        }
    })
}

/// Remove items from the end of a list, then add others. Two of them do not fit into one chunk.
fn change_list(session: &str, name: &str, remove_last: u64, added: usize) -> Body {
    let item = format!("{:?}", "x".repeat(10_000));
    let list = ListChange {
        remove_last,
        items: Ok(ListItems {
            json: vec![item; added],
            sealed: Vec::new(),
        }),
        expected_length: None,
        return_removed: true,
        opened: None,
    };
    Body::Commit(Commit {
        session_id: session.into(),
        changes: vec![VariableChange {
            name: format!("list-{name}"),
            action: match remove_last {
                1 => ChangeAction::TrimmedList { list, keep_last: 3 },
                _ => ChangeAction::List(list),
            },
            rules_position: 0,
            written_at: String::new(),
        }],
        ..Commit::default()
    })
}

fn entries() -> impl Strategy<Value = Vec<Vec<ApplyEntry>>> {
    let request = prop_oneof![3 => Just(String::new()), 2 => "r[0-9]"];
    let commands = proptest::collection::vec((request, body()), 0..6);
    let steps = proptest::collection::vec((0u64..400, any::<bool>(), commands), 1..60);
    steps.prop_map(|steps| {
        let mut groups: Vec<Vec<ApplyEntry>> = vec![Vec::new()];
        let mut time_ms = 1_000;
        for (index, (elapsed_ms, new_group, commands)) in steps.into_iter().enumerate() {
            time_ms += elapsed_ms;
            let commands = commands
                .into_iter()
                .map(|(id, body)| command(&id, body))
                .collect();
            if new_group {
                groups.push(Vec::new());
            }
            groups
                .last_mut()
                .unwrap()
                .push(apply(index as u64, time_ms, commands));
        }
        groups
    })
}

/// Prepare commands like a node before it proposes them. Commands that it would refuse are applied too.
fn prepare_all(state: &StateStore, group: &mut [ApplyEntry]) {
    for entry in group {
        if let snakepit_storage::EntryPayload::Proposal(proposal) = &mut entry.payload {
            for command in &mut proposal.commands {
                let _ = prepare(&state.rows(), &proposal.limits, command, Time::Any);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// The rows on disk, in memory and after a replay have the same bytes.
    #[test]
    fn disk_memory_and_replay_agree(groups in entries()) {
        let dir = tempfile::tempdir().unwrap();
        let disk = StateStore::open(dir.path()).unwrap();
        let memory = MemoryStateStore::new(dir.path().join("memory"));
        for (number, mut group) in groups.into_iter().enumerate() {
            prepare_all(&disk, &mut group);
            let nonblocking = if number % 2 == 0 { disk.try_apply(&group).unwrap() } else { None };
            let outcomes = nonblocking.map_or_else(|| disk.apply(group.clone()), Ok).unwrap();
            prop_assert_eq!(outcomes, memory.apply(group).unwrap());
            prop_assert_eq!(disk.head(), memory.head());
        }
        let digest = disk.rows_digest().unwrap();
        prop_assert_eq!(digest, memory.rows_digest().unwrap());
        let events = disk.events(1, usize::MAX, usize::MAX).unwrap();
        prop_assert_eq!(&events, &memory.events(1, usize::MAX));
        let replay = replay_events(&events);
        prop_assert_eq!(replay.rows_digest().unwrap(), digest);
        prop_assert_eq!(replay.chain_head(), disk.head().chain_head);
        let middle = events.len() as u64 / 2;
        let result = replay_in_batches(&events, &[middle, 1_000_000]);
        let replay = result.end.unwrap();
        prop_assert_eq!(replay.rows_digest().unwrap(), digest);
        prop_assert_eq!(replay.tree_root(), disk.tree_head().1);
        let heads: Vec<_> = result.checked.iter().map(|head| (head.position, head.chain_head)).collect();
        let expected: Vec<_> = events.iter().filter(|event| event.position == middle).map(|event| (middle, event.hash)).collect();
        prop_assert_eq!(heads, expected);
        drop(disk);
        let reopened = StateStore::open(dir.path()).unwrap();
        prop_assert_eq!(reopened.rows_digest().unwrap(), digest);
    }
}
