//! Chains, and the values that are sent with calls.

use prost::Message as _;
use snakepit_proto::bridge::Variable;

use super::*;
use crate::call::{ChainLink, ValueSource, add_values};

fn link(bench: &mut Bench, chain: u64, number: u32) -> (u64, Answer) {
    let call = ToolCall {
        link: Some(ChainLink { chain, number }),
        ..call("echo")
    };
    let (key, answer, _) = bench.admit(call, Affinity::Hint);
    (key, answer)
}

#[test]
fn links_follow_the_first_one_also_from_the_queue() {
    let mut bench = Bench::new(2, 1, 8);
    let mine: Vec<_> = (1..=3)
        .map(|number| link(&mut bench, 7, number).0)
        .collect();
    assert_eq!(bench.next_calls(1), Some(mine));
    let (other, _answer) = bench.call();
    assert_eq!(bench.next_calls(2), Some(vec![other]));
    let queued: Vec<_> = (1..=2)
        .map(|number| link(&mut bench, 8, number).0)
        .collect();
    assert_eq!(bench.state.queued(), 2);
    bench.send_result(2, other, 10, None);
    assert_eq!(bench.next_calls(2), Some(queued));
}

#[test]
fn a_returned_link_goes_back_to_the_router() {
    let mut bench = Bench::new(1, 8, 8);
    let (_, _first) = link(&mut bench, 7, 1);
    let (second, mut answer) = link(&mut bench, 7, 2);
    let (other, _other) = link(&mut bench, 8, 1);
    bench.next_calls(1);
    bench.update(|state, _| state.recall_links(7));
    let recalled = bench.next_cancel(1);
    assert!(recalled.contains(&second) && !recalled.contains(&other));
    bench.return_call(1, second);
    let answer = answer.try_recv().unwrap();
    assert!(matches!(answer, Err(CallError::NoneFree { .. })));
    assert_eq!(bench.next_calls(1), None);
}

#[test]
fn a_lost_chain_is_one_failure() {
    let mut bench = Bench::new(2, 1, 8);
    let answers = [1, 2, 3, 4].map(|number| link(&mut bench, 7, number).1);
    bench.next_calls(1);
    bench.remove_worker(1, false);
    let errors = answers.map(|mut answer| answer.try_recv().unwrap().unwrap_err());
    assert!(errors[0].maybe_done());
    let is_returned = |error: &CallError| matches!(error, CallError::NoneFree { .. });
    assert!(errors[1..].iter().all(is_returned), "{errors:?}");
    assert!(!bench.state.is_circuit_open("echo", bench.now));
}

/// One variable of 1,000 bytes.
#[derive(Debug)]
struct OneValue;

impl ValueSource for OneValue {
    fn values(&self, bytes_max: usize) -> Option<worker_proto::SessionValues> {
        let values = worker_proto::SessionValues {
            variables: vec![Variable {
                binary_value: vec![0; 1_000].into(),
                ..Variable::default()
            }],
            ..Default::default()
        };
        (values.encoded_len() <= bytes_max).then_some(values)
    }
}

#[test]
fn only_own_workers_get_values_and_only_as_many_as_fit() {
    use PoolKind::{Managed, Offer};
    for (kind, revision, expected) in [(Managed, 2, 2), (Managed, 1, 0), (Offer, 2, 0)] {
        let mut bench = Bench::of_kind(kind);
        let hello = worker_proto::Hello {
            slots: 8,
            revision,
            ..Default::default()
        };
        bench.join(1, hello);
        let call = ToolCall {
            values: Some(Arc::new(OneValue)),
            ..call("echo")
        };
        let _answers = [(); 3].map(|()| bench.admit(call.clone(), Affinity::Hint));
        let mut due = Vec::new();
        let message = bench.state.next_message(1, bench.now, &mut due);
        let Some(worker_proto::to_worker::Message::Calls(mut calls)) = message else {
            panic!("{message:?}");
        };
        add_values(&mut calls, due, 3_000);
        let with_values = calls.calls.iter().filter(|call| call.values.is_some());
        assert_eq!(with_values.count(), expected);
        assert!(calls.encoded_len() <= 3_000);
    }
}
