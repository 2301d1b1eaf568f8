//! Tests that every state must pass.

use snakepit_machine::{Answer, Body, ChangeNodes, NodeRow, RejectionKind, Value};
use snakepit_storage::{ApplyEntry, EntryPayload, StateStorage};

use super::{apply, command, create, history, id, members, register};

/// Run all tests, each with new states.
pub fn run<S: StateStorage>(mut new_state: impl FnMut() -> S) {
    empty(&new_state());
    outcomes(&new_state());
    entries_are_applied_once(&new_state());
    grouping_does_not_matter(&new_state(), &new_state());
    snapshot_moves_the_state(&new_state(), &new_state());
    staging_folders_are_kept(&new_state());
    super::jobs::run(new_state);
}

fn empty(state: &impl StateStorage) {
    assert_eq!(state.applied().unwrap(), Default::default());
    assert_eq!(state.current_snapshot().unwrap(), None);
    assert_eq!(state.apply(Vec::new()).unwrap(), Vec::<Vec<_>>::new());
}

fn outcomes(state: &impl StateStorage) {
    let outcomes = state.apply(history()).unwrap();
    assert_eq!(
        outcomes.iter().map(Vec::len).collect::<Vec<_>>(),
        [0, 0, 2, 3, 3, 4]
    );
    assert_eq!(outcomes[2][0], Ok(Answer::SessionCreated { created: true }));
    let Ok(Answer::VariablesSet { refused, .. }) = &outcomes[4][1] else {
        panic!("{outcomes:?}")
    };
    assert_eq!(refused["x"].kind, RejectionKind::Conflict);
    // A repeated request gets the first answer.
    assert_eq!(outcomes[4][2], Ok(Answer::SessionCreated { created: true }));
    assert_eq!(
        outcomes[5][2],
        Ok(Answer::SessionDeleted {
            existed: true,
            resources: 1
        })
    );
    let applied = state.applied().unwrap();
    assert_eq!(applied.last, Some(id(1, 5)));
    assert_eq!(applied.membership_id, Some(id(1, 0)));
    assert_eq!(applied.membership, members(&[1, 2, 3]));
}

fn entries_are_applied_once(state: &impl StateStorage) {
    state.apply(history()).unwrap();
    let error = state.apply(vec![apply(5, 2_000, Vec::new())]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidInput);
    assert_eq!(state.applied().unwrap().last, Some(id(1, 5)));
}

fn grouping_does_not_matter(together: &impl StateStorage, apart: &impl StateStorage) {
    let expected = together.apply(history()).unwrap();
    let mut outcomes = Vec::new();
    for entry in history() {
        outcomes.extend(apart.apply(vec![entry]).unwrap());
    }
    assert_eq!(outcomes, expected);
    assert_eq!(together.applied().unwrap(), apart.applied().unwrap());
}

/// Node 2 gets other addresses than in the membership.
fn move_node() -> Body {
    let nodes = members(&[1, 2, 3]).nodes.into_iter();
    let mut moved = ChangeNodes {
        members: nodes
            .map(|(id, address)| (id, address.to_row(true)))
            .collect(),
        ..ChangeNodes::default()
    };
    let node = NodeRow {
        peer: "10.0.0.2:7102".into(),
        ..moved.members[&2].clone()
    };
    moved.put.insert(2, node);
    Body::ChangeNodes(moved)
}

fn snapshot_moves_the_state(source: &impl StateStorage, target: &impl StateStorage) {
    source.apply(history()).unwrap();
    assert_eq!(source.nodes(), None);
    let moved = apply(6, 1_500, vec![command("", move_node())]);
    source.apply(vec![moved]).unwrap();
    let addresses = source.member_addresses().unwrap();
    assert_eq!(addresses[&1], members(&[1]).nodes[&1]);
    assert_eq!(addresses[&2].peer, "10.0.0.2:7102");
    let snapshot = source.build_snapshot().unwrap();
    assert_eq!(snapshot.state, source.applied().unwrap());
    assert_eq!(source.current_snapshot().unwrap(), Some(snapshot.clone()));
    target
        .apply(vec![apply(
            0,
            500,
            vec![command("", create("gone", 60_000))],
        )])
        .unwrap();

    let staged = target.staging(&snapshot.id).unwrap();
    for entry in std::fs::read_dir(&snapshot.path).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), staged.join(entry.file_name())).unwrap();
    }
    let installed = target.install_snapshot(&staged).unwrap();
    assert_eq!(
        (&installed.id, &installed.state),
        (&snapshot.id, &snapshot.state)
    );
    assert!(!staged.exists());
    assert_eq!(target.current_snapshot().unwrap(), Some(installed));
    assert_eq!(target.applied().unwrap(), source.applied().unwrap());
    assert_eq!(target.member_addresses().unwrap(), addresses);

    // Both states continue in the same way.
    let further_entries = || {
        let register = register("a", "more", Value::Boolean(true));
        vec![
            apply(
                7,
                2_000,
                vec![command("", register), command("r2", create("a", 1_000))],
            ),
            ApplyEntry {
                id: id(2, 8),
                payload: EntryPayload::Membership(members(&[1, 2])),
            },
        ]
    };
    assert_eq!(
        source.apply(further_entries()).unwrap(),
        target.apply(further_entries()).unwrap()
    );
    let next = target.build_snapshot().unwrap();
    assert_ne!(next.id, snapshot.id);
    assert_eq!(target.current_snapshot().unwrap(), Some(next));
}

fn staging_folders_are_kept(state: &impl StateStorage) {
    let folder = state.staging("1-2-abc").unwrap();
    std::fs::write(folder.join("half"), b"half").unwrap();
    assert_eq!(state.staging("1-2-abc").unwrap(), folder);
    assert_eq!(std::fs::read(folder.join("half")).unwrap(), b"half");
    assert!(state.staging("../elsewhere").is_err());
    assert!(state.install_snapshot(&folder).is_err());
}
