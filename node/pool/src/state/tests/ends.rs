//! Results, deadlines and cancellations.

use super::*;

#[test]
fn a_deadline_at_the_worker_is_not_an_exception_of_the_tool() {
    let mut bench = Bench::new(1, 1, 8);
    let mut end = |deadline_passed, not_begun| {
        let (key, mut answer) = bench.call();
        bench.next_calls(1).unwrap();
        let error = ToolError {
            r#type: "DeadlineExceeded".into(),
            ..Default::default()
        };
        let result = worker_proto::Result {
            sequence: key,
            error: Some(error),
            deadline_passed,
            not_begun,
            ..Default::default()
        };
        bench.update(|state, now| state.handle_results(1, vec![result], now));
        answer
            .try_recv()
            .unwrap()
            .map(|outcome| outcome.result.success)
    };
    let exceeded = |maybe| Err(CallError::DeadlineExceeded { maybe });
    assert_eq!(end(true, false), exceeded(true));
    assert_eq!(end(false, false), Ok(false), "the tool has raised it");
    assert_eq!(end(true, true), exceeded(false));
}

#[test]
fn a_stream_that_has_begun_does_not_start_again() {
    let mut bench = Bench::new(1, 1, 8);
    let (reply, mut chunks) = mpsc::channel(4);
    let (key, _) = bench.admit_with(call("echo"), Affinity::Hint, ResultSender::Stream(reply));
    assert_eq!(bench.next_calls(1), Some(vec![key]));
    let chunk = worker_proto::Chunk {
        sequence: key,
        ..Default::default()
    };
    assert!(bench.update(|state, now| state.handle_chunks(1, vec![chunk], now)));
    bench.remove_worker(1, true);
    assert!(chunks.try_recv().unwrap().is_ok());
    assert!(chunks.try_recv().unwrap().unwrap_err().maybe_done());
    assert_eq!(bench.state.queued(), 0);
}

#[test]
fn cancelling_returns_the_state_of_the_call() {
    let mut bench = Bench::new(1, 1, 8);
    let expired = |maybe| CallError::DeadlineExceeded { maybe };
    let cancel = |bench: &mut Bench, key| {
        bench.update(|state, now| state.cancel_call(key, "late", true, expired, now))
    };
    let (running, mut answer) = bench.call();
    let (queued, mut queued_answer) = bench.call();
    assert_eq!(cancel(&mut bench, queued), CancelResult::Unsent);
    assert_eq!(queued_answer.try_recv().unwrap(), Err(expired(false)));
    assert_eq!(bench.next_calls(1), Some(vec![running]));
    assert_eq!(cancel(&mut bench, running), CancelResult::Running);
    assert_eq!(answer.try_recv().unwrap(), Err(expired(true)));
    assert_eq!(bench.next_cancel(1), [running]);
    // The worker gets no new calls until it has answered.
    let (next, _answer) = bench.call();
    assert_eq!(bench.next_calls(1), None);
    bench.send_result(1, running, 5, Some("Cancelled"));
    bench.update(|state, _| state.give_up_cancelled(running));
    assert_eq!(bench.kill_reason(1), None, "the call has ended in time");
    assert_eq!(bench.next_calls(1), Some(vec![next]));
    assert_eq!(cancel(&mut bench, running), CancelResult::Ended);
}

#[test]
fn a_call_that_is_cancelled_before_it_was_sent_is_never_sent() {
    let mut bench = Bench::new(1, 1, 8);
    let (key, _answer) = bench.call();
    let cancelled = |maybe| CallError::Cancelled { maybe };
    let result = bench.update(|state, now| state.cancel_call(key, "", false, cancelled, now));
    assert_eq!(result, CancelResult::Unsent);
    assert_eq!(bench.next_calls(1), None);
    assert_eq!(bench.state.free(bench.now), 1);
}

#[test]
fn a_closed_pool_refuses_waiting_and_unsent_calls() {
    let mut bench = Bench::new(1, 1, 8);
    let (_, mut unsent) = bench.call();
    bench.add_worker(2, 1, 8);
    let (sent, mut sent_answer) = bench.call();
    assert_eq!(bench.next_calls(2), Some(vec![sent]));
    let (_, mut waits) = bench.call();
    bench.update(|state, _| state.close());
    assert_eq!(waits.try_recv().unwrap(), Err(CallError::Draining));
    bench.remove_worker(2, false);
    assert!(sent_answer.try_recv().unwrap().unwrap_err().maybe_done());
    bench.remove_worker(1, false);
    assert_eq!(unsent.try_recv().unwrap(), Err(CallError::Draining));
}

#[test]
fn a_stuck_thread_costs_one_slot_until_a_successor_is_ready() {
    let mut bench = Bench::new(1, 3, 8);
    let [(stuck, _a), (other, _b)] = [bench.call(), bench.call()];
    bench.next_calls(1).unwrap();
    bench.cancel(stuck);
    bench.update(|state, _| state.give_up_cancelled(stuck));
    let connection = bench.state.worker_mut(1).unwrap().connection.clone();
    assert_eq!(connection.retire_reason.get(), Some(&RetireReason::Stuck));
    bench.send_result(1, other, 50_000, None);
    assert_eq!(
        (bench.state.free(bench.now), bench.kill_reason(1)),
        (2, None)
    );
    bench.next_cancel(1);
    let (last, _c) = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![last]));
    bench.update(|state, now| state.drain(1, 0, now));
    assert_eq!(bench.kill_reason(1), None);
    bench.send_result(1, last, 50_000, None);
    assert_eq!(bench.kill_reason(1), Some(KillReason::Stuck));
}

#[test]
fn a_recalled_call_keeps_its_queue_timeout() {
    let mut bench = Bench::new(1, 1, 4);
    bench.make_quick(1);
    let [_first, (second, _answer)] = [bench.call(), bench.call()];
    bench.next_calls(1).unwrap();
    bench.now += STALL;
    bench.update(|state, now| state.recall_from_stalled(now));
    bench.return_call(1, second);
    bench.now += Duration::from_millis(settings().queue_timeout_ms);
    let timer = bench.update(|state, now| state.check_timeouts(second, now));
    assert!(matches!(timer, Timer::QueueTimeout(_)));
}

#[test]
fn a_worker_gets_no_call_between_the_order_to_kill_it_and_its_end() {
    for slots in [1, 4] {
        let mut bench = Bench::new(1, slots, 8);
        let stuck = bench.call().0;
        bench.next_calls(1).unwrap();
        let cancelled = |maybe| CallError::Cancelled { maybe };
        bench.update(|state, now| state.cancel_call(stuck, "", false, cancelled, now));
        bench.update(|state, _| state.give_up_cancelled(stuck));
        let _waiting = bench.call();
        assert_eq!(bench.kill_reason(1), Some(KillReason::Stuck));
        // The result was on its way already.
        bench.send_result(1, stuck, 5, None);
        let _new = bench.call();
        assert_eq!(bench.state.queued(), 2);
    }
}

#[test]
fn a_cancelled_call_of_an_external_process_uses_only_its_own_slot() {
    let mut bench = Bench::of_kind(PoolKind::Offer);
    let hello = worker_proto::Hello {
        slots: 2,
        ..Default::default()
    };
    bench.join(1, hello);
    let (cancelled, _a) = bench.call();
    bench.next_calls(1).unwrap();
    let error = |maybe| CallError::Cancelled { maybe };
    bench.update(|state, now| state.cancel_call(cancelled, "", false, error, now));
    assert_eq!(bench.next_cancel(1), [cancelled]);
    let (next, _b) = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![next]));
}
