//! Which worker gets a call, and which calls wait.

use super::*;

#[test]
fn calls_use_free_slots_then_wait_then_are_refused() {
    let mut bench = Bench::new(2, 1, 8);
    let (first, _a) = bench.call();
    let (second, _b) = bench.call();
    let (third, _c) = bench.call();
    let (_, _d) = bench.call();
    let (_, mut refused) = bench.call();
    assert_eq!(
        refused.try_recv(),
        Err(oneshot::error::TryRecvError::Closed)
    );
    let sent: HashSet<_> = [bench.next_calls(1), bench.next_calls(2)]
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    assert_eq!(sent, HashSet::from([first, second]));
    assert_eq!((bench.state.queued(), bench.state.free(bench.now)), (2, 0));
    // Calls are assigned in order.
    let worker = if &*bench.state.context(first, SECRET).unwrap().label == "w1" {
        1
    } else {
        2
    };
    bench.send_result(worker, first, 10, None);
    assert_eq!(bench.next_calls(worker), Some(vec![third]));
}

#[test]
fn only_calls_of_quick_tools_wait_at_a_worker() {
    let mut bench = Bench::new(1, 1, 4);
    bench.make_quick(1);
    let keys: Vec<_> = (0..5).map(|_| bench.call()).collect();
    let expected: Vec<_> = keys.iter().take(4).map(|(key, _)| *key).collect();
    assert_eq!(bench.next_calls(1), Some(expected));
    assert_eq!(bench.state.queued(), 1);
    // After one slow run, the tool is no longer quick.
    bench.send_result(1, keys[0].0, 1_000_000, None);
    assert_eq!(bench.next_calls(1), None);
    assert_eq!(bench.state.queued(), 1);
}

#[test]
fn a_call_goes_to_its_preferred_worker_if_that_is_free() {
    let mut bench = Bench::new(2, 1, 8);
    let (first, _a, _) = bench.call_worker("w2", Affinity::Hint);
    assert_eq!(bench.next_calls(2), Some(vec![first]));
    let (second, _b, _) = bench.call_worker("w2", Affinity::Hint);
    assert_eq!(bench.next_calls(1), Some(vec![second]));
}

#[test]
fn a_bound_call_waits_for_its_worker_and_blocks_no_other_call() {
    let mut bench = Bench::new(2, 1, 8);
    let (first, _a, _) = bench.call_worker("w1", Affinity::StrictQueue);
    let (second, _b, _) = bench.call_worker("w1", Affinity::StrictQueue);
    assert_eq!(bench.next_calls(1), Some(vec![first]));
    assert_eq!((bench.state.queued(), bench.next_calls(2)), (1, None));
    let (other, _c) = bench.call();
    assert_eq!(
        bench.next_calls(2),
        Some(vec![other]),
        "other calls do not wait"
    );
    bench.send_result(1, first, 10, None);
    assert_eq!(bench.next_calls(1), Some(vec![second]));
}

#[test]
fn a_bound_call_is_refused_if_it_may_not_wait_or_its_worker_has_ended() {
    let mut bench = Bench::new(2, 1, 8);
    let (first, mut answer, _) = bench.call_worker("w1", Affinity::StrictQueue);
    assert_eq!(bench.next_calls(1), Some(vec![first]));
    let (_, _, busy) = bench.call_worker("w1", Affinity::StrictFailFast);
    let worker_id = || "w1".to_owned();
    let pool = || "p".to_owned();
    let busy_error = CallError::BoundWorkerBusy {
        pool: pool(),
        worker_id: worker_id(),
    };
    assert_eq!(busy, Some(busy_error));
    let (_, mut waits, _) = bench.call_worker("w1", Affinity::StrictQueue);
    bench.remove_worker(1, false);
    let gone = CallError::BoundWorkerGone {
        pool: pool(),
        worker_id: worker_id(),
    };
    assert!(answer.try_recv().unwrap().unwrap_err().maybe_done());
    assert_eq!(waits.try_recv().unwrap(), Err(gone.clone()));
    let (_, _, refused) = bench.call_worker("w1", Affinity::StrictQueue);
    assert_eq!(refused, Some(gone));
}

#[test]
fn a_token_contains_key_and_secret() {
    assert_eq!(split_token(&token(3, 9)), Some((3, 9)));
    assert_eq!(
        split_token(&token(u64::MAX, u128::MAX)),
        Some((u64::MAX, u128::MAX))
    );
    for bad in ["", "x", &"é".repeat(24), &"+".repeat(48), &"0".repeat(47)] {
        assert_eq!(split_token(bad), None, "{bad}");
    }
}

#[test]
fn a_call_with_refuse_if_busy_does_not_wait() {
    let mut bench = Bench::new(1, 1, 1);
    let call = |worker: &str| ToolCall {
        worker: worker.into(),
        refuse_if_busy: true,
        ..call("echo")
    };
    let (_, _, refusal) = bench.admit(call(""), Affinity::Hint);
    assert!(refusal.is_none(), "a slot is free: {refusal:?}");
    for worker in ["", "w1"] {
        let (_, _, refusal) = bench.admit(call(worker), Affinity::Hint);
        assert!(
            matches!(refusal, Some(CallError::NoneFree { .. })),
            "{refusal:?}"
        );
    }
    assert_eq!(bench.state.queued(), 0);
    let (_, _, refusal) = bench.call_worker("", Affinity::Hint);
    assert!(refusal.is_none(), "it may wait: {refusal:?}");
    assert_eq!(bench.state.queued(), 1);
}

#[test]
fn the_oldest_waiting_calls_are_given_back_first() {
    let mut bench = Bench::new(1, 1, 1);
    let (_, mut runs) = bench.call();
    let (_, mut first, _) = bench.call_worker("w1", Affinity::Hint);
    let (_, mut bound, _) = bench.call_worker("w1", Affinity::StrictQueue);
    bench.update(|state, _| state.give_back(|_| 5));
    let error = first.try_recv().unwrap().unwrap_err();
    assert!(matches!(error, CallError::NoneFree { .. }), "{error:?}");
    assert!(runs.try_recv().is_err() && bound.try_recv().is_err());
    let (_, mut second) = bench.call();
    bench.update(|state, _| state.give_back(|_| 0));
    assert!(second.try_recv().is_err(), "the limit is 0");
    assert_eq!(bench.state.queued(), 2);
}

#[test]
fn a_call_keeps_its_place_if_no_free_slot_has_its_tool() {
    let mut bench = Bench::new(1, 1, 1);
    let [_, mut stays, mut moves] = ["echo", "echo", "other"].map(|tool| {
        let call = ToolCall {
            may_move: true,
            ..call(tool)
        };
        bench.admit(call, Affinity::Hint).1
    });
    bench.update(|state, _| state.give_back(|tool| usize::from(tool == "other")));
    assert!(stays.try_recv().is_err());
    let error = moves.try_recv().unwrap().unwrap_err();
    assert!(matches!(error, CallError::NoneFree { .. }), "{error:?}");
}

#[test]
fn the_wait_of_a_quick_tool_grows_with_the_calls_at_its_worker() {
    let mut bench = Bench::new(1, 1, 3);
    assert_eq!(
        bench.state.quick_wait("echo", bench.now),
        None,
        "it may be slow"
    );
    bench.make_quick(1);
    let mut answers = Vec::new();
    let waits = [(); 4].map(|()| {
        let wait = bench.state.quick_wait("echo", bench.now);
        answers.push(bench.call());
        wait
    });
    assert!(waits[0] == Some(Duration::ZERO) && waits[0] < waits[1] && waits[1] < waits[2]);
    assert_eq!(waits[3], None, "the worker has no credit left");
}

#[test]
fn a_tool_with_a_single_thread_waits_in_the_pool_and_holds_up_no_other() {
    let mut bench = Bench::new(0, 0, 0);
    let hello = worker_proto::Hello {
        slots: 8,
        single_thread_tools: vec!["echo".into()],
        ..Default::default()
    };
    bench.join(1, hello.clone());
    // More than `queue_max`, but there are slots for them.
    let calls = [(); 5].map(|()| bench.call().0);
    let (other, _answer, _) = bench.admit(call("async"), Affinity::Hint);
    assert_eq!(bench.next_calls(1), Some(vec![calls[0], other]));
    assert_eq!(
        (
            bench.state.queued(),
            bench.state.usable_slots("echo", bench.now).unwrap()
        ),
        (4, 0)
    );
    bench.now += Duration::from_millis(settings().queue_timeout_ms);
    let timer = bench.update(|state, now| state.check_timeouts(calls[1], now));
    assert!(matches!(timer, Timer::WaitUntil(_)));
    bench.join(2, hello);
    assert_eq!(bench.next_calls(2), Some(vec![calls[1]]));
}

#[test]
fn the_queue_is_bounded_in_bytes() {
    let mut bench = Bench::new(1, 1, 1);
    bench.change_settings(|it| (it.queue_max, it.queue_bytes_max) = (100, 2_500));
    let upload = |bench: &mut Bench, bytes, worker: &str| {
        let mut call = call("echo");
        call.request.session_id = "x".repeat(bytes);
        call.worker = worker.into();
        let (key, _, refusal) = bench.admit(call, Affinity::StrictQueue);
        refusal.map_or(Ok(key), |error| Err((error.kind(), error.limit())))
    };
    let running = upload(&mut bench, 9_000, "").expect("it needs no queue");
    let cancelled = upload(&mut bench, 1_000, "").unwrap();
    upload(&mut bench, 1_000, "w1").unwrap();
    let full = (crate::CallErrorKind::Exhausted, Some("queue_bytes_max"));
    assert_eq!(upload(&mut bench, 1_000, ""), Err(full));
    upload(&mut bench, 100, "").unwrap();
    bench.cancel(cancelled);
    upload(&mut bench, 1_000, "w1").unwrap();
    bench.send_result(1, running, 50_000, None);
    upload(&mut bench, 1_000, "").unwrap();
    bench.remove_worker(1, false);
    bench.update(|state, _| state.close());
    assert_eq!(bench.state.queued_bytes, 0);
}
