use snakepit_client::StoredEvent;
use snakepit_storage::codec::stored_event::chain;

use super::*;

/// A log of two events, and the state of a correct node.
fn log() -> (Vec<StoredEvent>, NodeState) {
    use snakepit_machine::{Event, Payload, stored};
    let mut replay = Replay::new();
    let mut stored = Vec::new();
    for (position, payload) in [
        Payload::SessionCreated(stored::SessionCreated {
            ttl_ms: 1_000,
            ..Default::default()
        }),
        Payload::SessionTouched(stored::SessionTouched {}),
    ]
    .into_iter()
    .enumerate()
    {
        let position = position as u64 + 1;
        let event = Event {
            position,
            session_id: "s".into(),
            revision: position,
            raft_index: position,
            raft_term: 1,
            time_ms: 5,
            principal: Default::default(),
            cause: Default::default(),
            answer: None,
            payload,
        };
        let bytes = snakepit_proto::events::encode(event.clone());
        let hash = chain(&replay.chain_head(), &bytes);
        let event = StoredEvent {
            position,
            event: bytes.into(),
            hash: hash.to_vec().into(),
        };
        replay.feed(&for_replay(event.clone()).unwrap()).unwrap();
        stored.push(event);
    }
    let digest = replay.rows_digest().unwrap();
    let state = NodeState {
        position: 2,
        chain_head: replay.chain_head().to_vec(),
        root: replay.tree_root().to_vec(),
        rows_digest: digest.hash.to_vec(),
        rows: digest.rows,
    };
    (stored, state)
}

/// Verify a node with this log and state. Returns the node and the fault.
async fn verified(events: &[StoredEvent], state: &NodeState) -> (NodeLog, String) {
    let mut node = NodeLog {
        state: state.clone(),
        ..Default::default()
    };
    let events: Vec<_> = events.iter().cloned().map(Ok).collect();
    let events = Box::pin(futures_util::stream::iter(events));
    let result = verify(&mut node, events, 1, None).await;
    let fault = result.err().map(|error| error.message);
    (node, fault.unwrap_or_default())
}

#[tokio::test]
async fn correct_logs_pass() {
    let (events, state) = log();
    let (node, fault) = verified(&events, &state).await;
    assert_eq!(fault, "");
    assert_eq!(node.common_hash.unwrap()[..], events[0].hash[..]);
}

#[tokio::test]
async fn every_difference_is_found() {
    let (events, state) = log();
    let wrong_rows = NodeState {
        rows_digest: vec![0; 32],
        ..state.clone()
    };
    let mut damaged = events.clone();
    damaged[1].hash = vec![0; 32].into();
    for (events, state, expected) in [
        (&events[..], &wrong_rows, "the rows of the node differ"),
        (&events[..1], &state, "the log ends at event 1"),
        (&events[1..], &state, "event 1 is missing"),
        (&damaged[..], &state, "damaged"),
    ] {
        let (_, fault) = verified(events, state).await;
        assert!(fault.contains(expected), "{fault}");
    }
}

#[test]
fn a_node_with_a_different_history_is_reported() {
    let node = |name: &str, hash: u8| NodeLog {
        name: name.into(),
        common_hash: Some([hash; 32]),
        ..Default::default()
    };
    let mut nodes = [node("a", 1), node("b", 1), node("c", 2), NodeLog::default()];
    compare(&mut nodes, 9);
    let faults = nodes.map(|node| node.fault.map(|fault| fault.message));
    let fault = "its history up to event 9 differs from that of a".to_owned();
    assert_eq!(faults, [None, None, Some(fault), None]);
}
