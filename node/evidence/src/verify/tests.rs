use snakepit_client::StoredEvent;
use snakepit_storage::codec::stored_event::chain;
use snakepit_storage::tree::empty_root;

use super::*;
use crate::source::for_replay;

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
    let result = verify(&mut node, events, &[1], None, &mut Digests::default()).await;
    let fault = result.err().map(|error| error.message);
    (node, fault.unwrap_or_default())
}

#[tokio::test]
async fn correct_logs_pass() {
    let (events, state) = log();
    let (node, fault) = verified(&events, &state).await;
    assert_eq!(fault, "");
    assert_eq!(node.hashes[&1][..], events[0].hash[..]);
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

/// A consistent node whose first event is replaced.
fn node_beginning_with(first: &[u8]) -> (Vec<StoredEvent>, NodeState) {
    let (mut events, mut state) = log();
    events[0].event = first.to_vec().into();
    let mut replay = Replay::new();
    for event in &mut events {
        event.hash = chain(&replay.chain_head(), &event.event).to_vec().into();
        replay.skip(&for_replay(event.clone()).unwrap()).unwrap();
    }
    (state.chain_head, state.root) = (replay.chain_head().to_vec(), replay.tree_root().to_vec());
    (events, state)
}

/// For each node: whether it needs a newer verifier, and its fault.
async fn verdicts(
    logs: &[(Vec<StoredEvent>, NodeState)],
    checkpoint: Option<&Checkpoint>,
) -> Vec<(bool, String)> {
    let nodes = logs.iter().cloned().map(|(events, state)| NodeLog {
        state,
        early_events: Some(Box::pin(futures_util::stream::iter(events.clone()).map(Ok))),
        events: Some(Box::pin(futures_util::stream::iter(events).map(Ok))),
        ..Default::default()
    });
    let mut nodes: Vec<_> = nodes.collect();
    verify_all(&mut nodes, checkpoint, None, |_| {}).await;
    let verdict = |node: NodeLog| {
        let fault = node.fault.map(|fault| fault.message);
        (node.needs_newer_verifier, fault.unwrap_or_default())
    };
    nodes.into_iter().map(verdict).collect()
}

#[tokio::test]
async fn unknown_fields_need_a_newer_verifier_unless_hashes_prove_tampering() {
    let original = log();
    let checkpoint = Checkpoint {
        origin: String::new(),
        size: 2,
        root: original.1.root.clone().try_into().unwrap(),
    };
    let new_field = [&original.0[0].event[..], &[0xf8, 0x3f, 1]].concat();
    let new_kind = vec![8, 1, 0xfa, 0x3f, 0];
    for first in [new_field, new_kind] {
        let newer = [node_beginning_with(&first)];
        let fault = "needs a newer verifier: in event 1, Event has an unknown field 1023";
        assert_eq!(verdicts(&newer, None).await, [(true, fault.to_owned())]);

        let mut damaged = newer.clone();
        damaged[0].0[1].hash = vec![0; 32].into();
        let both = [original.clone(), newer[0].clone()];
        for (logs, checkpoint, expected) in [
            (&damaged[..], None, "event 2 is damaged"),
            (&newer[..], Some(&checkpoint), "differ from the checkpoint"),
            (&both[..], None, "its history up to event 2 differs"),
        ] {
            let (is_newer, fault) = verdicts(logs, checkpoint).await.pop().unwrap();
            assert!(!is_newer && fault.contains(expected), "{fault}");
        }
    }
}

#[tokio::test]
async fn a_shared_replay_hides_no_fault() {
    let intact = log();
    let [mut forged, mut truncated, mut wrong_rows] = [(); 3].map(|()| intact.clone());
    forged.0[0].event = forged.0[1].event.clone();
    truncated.0.pop();
    wrong_rows.1.rows += 1;
    let mut first = source::decode(&intact.0[0]).unwrap();
    first.time_ms -= 1;
    // It reports the rows of the intact node, which its own events don't give.
    let other_chain = node_beginning_with(&snakepit_proto::events::encode(first));
    for (faulty, expected) in [
        (forged, "event 1 is damaged"),
        (truncated, "the log ends at event 1"),
        (wrong_rows, "the rows of the node differ"),
        (other_chain, "the rows of the node differ"),
    ] {
        let found = verdicts(&[intact.clone(), faulty, intact.clone()], None).await;
        assert!(found[1].1.contains(expected), "{found:?}");
        assert_eq!([&found[0].1, &found[2].1], ["", ""]);
    }
}

#[tokio::test]
async fn nodes_that_share_a_replay_are_read_once_and_at_the_same_time() {
    let (events, state) = log();
    let all_are_read = std::sync::Arc::new(tokio::sync::Barrier::new(3));
    let stream = || {
        let (all_are_read, events) = (all_are_read.clone(), events.clone());
        let opening = futures_util::stream::once(async move {
            all_are_read.wait().await;
            futures_util::stream::iter(events).map(Ok)
        });
        Some(opening.flatten().boxed())
    };
    let mut nodes = [(); 3].map(|()| NodeLog {
        state: state.clone(),
        early_events: stream(),
        events: stream(),
        ..Default::default()
    });
    verify_all(&mut nodes, None, None, |_| {}).await;
    assert!(nodes.iter().all(|node| node.fault.is_none()));
}

#[tokio::test]
async fn a_replay_leaves_the_digest_for_a_node_that_is_behind() {
    let (events, state) = log();
    let mut behind = Replay::new();
    let start = (0, behind.rows_digest().unwrap().hash);
    behind
        .feed(&for_replay(events[0].clone()).unwrap())
        .unwrap();
    let mut node = NodeLog {
        state,
        ..Default::default()
    };
    let events = Box::pin(futures_util::stream::iter(events).map(Ok));
    let mut digests = Digests::at([1, 2]);
    verify(&mut node, events, &[1], None, &mut digests)
        .await
        .unwrap();
    assert_eq!(
        digests.get(start, &behind.chain_head()),
        behind.rows_digest().ok()
    );
    assert_eq!(digests.get((0, [1; 32]), &behind.chain_head()), None);
}

#[tokio::test]
async fn a_node_that_is_behind_hides_no_difference_between_the_others() {
    let empty = Replay::new();
    let behind = NodeState {
        chain_head: empty.chain_head().to_vec(),
        root: empty_root().to_vec(),
        rows_digest: empty.rows_digest().unwrap().hash.to_vec(),
        ..Default::default()
    };
    // Its events can't be replayed, so only the comparison with another node shows a fault.
    let other = node_beginning_with(&[8, 1, 0xfa, 0x3f, 0]);
    let found = verdicts(&[(Vec::new(), behind), log(), other], None).await;
    assert_eq!([&found[0].1, &found[1].1], ["", ""]);
    assert!(found[2].1.contains("up to event 2 differs"), "{found:?}");
}

#[test]
fn a_node_with_a_different_history_is_reported() {
    let node = |name: &str, hash: u8| NodeLog {
        name: name.into(),
        hashes: [(9, [hash; 32])].into(),
        ..Default::default()
    };
    let mut nodes = [node("a", 1), node("b", 1), node("c", 2), NodeLog::default()];
    compare(&mut nodes);
    let faults = nodes.map(|node| node.fault.map(|fault| fault.message));
    let fault = "its history up to event 9 differs from that of a".to_owned();
    assert_eq!(faults, [None, None, Some(fault), None]);
}
