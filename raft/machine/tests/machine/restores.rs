//! Restored clusters.

use snakepit_machine::{Body, ChangeNodes, NodeRow, Payload, RestoreCluster, RowsExt as _, stored};

use crate::support::*;

#[test]
fn a_restored_cluster_forgets_its_nodes() {
    let mut machine = Machine::with_session("s");
    let node = NodeRow {
        incarnation: "d-1".into(),
        voter: true,
        ..NodeRow::default()
    };
    let nodes = ChangeNodes {
        members: [(1, node)].into(),
        ..ChangeNodes::default()
    };
    machine.run(T0, Body::ChangeNodes(nodes)).outcome.unwrap();
    assert!(machine.rows.nodes().unwrap().is_some());
    let last = machine.head().position;

    let restore = RestoreCluster {
        source: "c-1".into(),
        left_out: 3,
    };
    let effects = machine.run(T0, Body::RestoreCluster(restore));
    let restored = Payload::ClusterRestored(stored::ClusterRestored {
        line: String::new(),
        rank: 0,
        is_copy: false,
        incarnation: String::new(),
        source: "c-1".into(),
        position: last,
        left_out: 3,
        removals: Vec::new(),
    });
    assert_eq!(effects.payloads(), [&restored]);
    assert_eq!(machine.rows.nodes().unwrap(), None);
    assert_eq!(machine.session("s"), new_session("s", T0));
    machine.check_replay();
}
