//! Workers join, stall, reconnect and leave.

use super::*;

#[test]
fn waiting_calls_are_recalled_from_a_stalled_worker() {
    let mut bench = Bench::new(1, 1, 4);
    bench.make_quick(1);
    let (first, _a) = bench.call();
    let (second, mut answer) = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![first, second]));
    bench.add_worker(2, 1, 4);
    bench.now += STALL;
    assert!(bench.state.recall_from_stalled(bench.now));
    assert_eq!(bench.state.effects.wake.len(), 1);
    assert_eq!(bench.next_cancel(1), [second]);
    bench.return_call(1, second);
    assert!(answer.try_recv().is_err(), "the caller does not notice");
    assert_eq!(bench.next_calls(2), Some(vec![second]));
    bench.send_result(2, second, 10, None);
    assert!(answer.try_recv().unwrap().unwrap().result.success);
}

#[test]
fn a_call_that_is_sent_after_its_worker_has_stalled_is_recalled_once() {
    let mut bench = Bench::new(1, 1, 4);
    bench.make_quick(1);
    let (first, _a) = bench.call();
    let (second, _b) = bench.call();
    bench.now += STALL;
    bench.update(|state, now| state.recall_from_stalled(now));
    assert_eq!(bench.next_calls(1), Some(vec![first, second]));
    bench.update(|state, now| state.recall_from_stalled(now));
    assert_eq!(bench.next_cancel(1), [second]);
    assert!(bench.state.recall_from_stalled(bench.now));
    assert!(bench.state.effects.wake.is_empty());
}

#[test]
fn a_call_that_began_before_its_recall_continues() {
    let mut bench = Bench::new(1, 1, 4);
    bench.make_quick(1);
    let calls = [bench.call(), bench.call()];
    let [_, (second, mut answer)] = calls;
    bench.next_calls(1).unwrap();
    bench.now += STALL;
    bench.update(|state, now| state.recall_from_stalled(now));
    let Some(Message::Cancel(cancel)) = bench.state.next_message(1, bench.now, &mut Vec::new())
    else {
        panic!("the call was not recalled");
    };
    assert_eq!(
        (cancel.sequences, cancel.unless_begun),
        (vec![second], true)
    );
    bench.send_result(1, second, 5, None);
    assert!(answer.try_recv().unwrap().unwrap().result.success);
}

#[test]
fn a_worker_of_revision_0_gets_only_calls_that_begin_at_once() {
    let mut bench = Bench::new(1, 2, 8);
    bench.make_quick(1);
    bench.remove_worker(1, true);
    let hello = worker_proto::Hello {
        slots: 2,
        credits: 8,
        tools: vec![ToolSpec {
            name: "echo".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    bench.join(2, hello);
    let calls = [bench.call(), bench.call(), bench.call()];
    assert_eq!(bench.next_calls(2), Some(vec![calls[0].0, calls[1].0]));
    assert_eq!(bench.state.queued(), 1);
}

#[test]
fn when_a_worker_dies_unsent_calls_move_and_others_fail() {
    let mut bench = Bench::new(1, 3, 8);
    let (lost, mut lost_answer) = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![lost]));
    let (unsent, mut unsent_answer) = bench.call();
    bench.remove_worker(1, false);
    let died = CallError::Lost {
        worker_id: "w1".into(),
        cause: "died".into(),
        maybe: true,
    };
    assert_eq!(lost_answer.try_recv().unwrap(), Err(died));
    assert!(unsent_answer.try_recv().is_err());
    assert!(
        bench.state.context(unsent, SECRET).is_none(),
        "the old token is invalid"
    );
    bench.add_worker(2, 3, 8);
    assert_eq!(bench.next_calls(2), Some(vec![unsent]));
}

#[test]
fn a_tainted_worker_gets_calls_only_if_no_other_has_a_free_slot() {
    let mut bench = Bench::new(2, 2, 8);
    bench.state.worker_mut(1).unwrap().tainted_until = Some(bench.now + Duration::from_secs(60));
    let calls = [bench.call(), bench.call(), bench.call()];
    assert_eq!(bench.next_calls(2), Some(vec![calls[0].0, calls[1].0]));
    assert_eq!(bench.next_calls(1), Some(vec![calls[2].0]));
}

#[test]
fn a_fleets_worker_gains_slots_and_reports_calls_of_its_earlier_stream() {
    let mut bench = Bench::of_kind(PoolKind::Fleet);
    bench.add_worker(1, 1, 8);
    let [(first, _a), (second, _b)] = [bench.call(), bench.call()];
    assert_eq!(bench.next_calls(1), Some(vec![first]));
    let mut beat = worker_proto::Heartbeat {
        slots: 3,
        is_stuck: true,
        ..Default::default()
    };
    bench.beat(1, beat.clone());
    assert_eq!((bench.state.queued(), bench.state.free(bench.now)), (0, 1));
    let connection = bench.state.workers[0].connection.clone();
    assert!(
        !connection.drain_request.initialized(),
        "it serves until its earlier call has ended"
    );
    bench.send_result(1, first, 10, None);
    assert!(connection.drain_request.initialized());
    assert!(bench.state.workers[0].running.contains_key(&second));

    bench.change_settings(|settings| settings.recycle_rss_bytes = 100);
    bench.add_worker(2, 1, 8);
    let _running = [bench.call(), bench.call()];
    (beat.is_stuck, beat.rss_bytes) = (false, 50);
    bench.beat(2, beat.clone());
    beat.rss_bytes = 150;
    bench.beat(2, beat);
    assert!(
        bench.state.workers[1]
            .connection
            .drain_request
            .initialized(),
        "memory can't wait"
    );
}

#[test]
fn a_worker_that_reconnects_keeps_its_calls() {
    let mut bench = Bench::new(1, 3, 8);
    let (kept, mut kept_answer) = bench.call();
    let (lost, mut lost_answer) = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![kept, lost]));
    let (unsent, _unsent_answer) = bench.call();
    let old = bench.state.worker_mut(1).unwrap().connection.clone();
    bench.update(|state, now| state.suspend_worker(&old, now));
    assert_eq!((bench.state.free(bench.now), bench.state.queued()), (0, 1));
    let reconnected = Arc::new(Connection::new(1, Arc::default()));
    assert!(bench.update(|state, now| state.resume_worker(&reconnected, &[kept], now)));
    assert!(lost_answer.try_recv().unwrap().unwrap_err().maybe_done());
    assert_eq!(bench.next_calls(1), Some(vec![unsent]));
    // The end of the old stream is noticed late.
    bench.update(|state, now| state.suspend_worker(&old, now));
    bench.send_result(1, kept, 10, None);
    assert!(kept_answer.try_recv().unwrap().unwrap().result.success);
    let unknown = Arc::new(Connection::new(9, Arc::default()));
    assert!(!bench.update(|state, now| state.resume_worker(&unknown, &[], now)));
}

#[test]
fn remaining_calls_of_a_drained_worker_move() {
    let mut bench = Bench::new(1, 1, 8);
    let (key, mut answer) = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![key]));
    bench.remove_worker(1, true);
    assert!(answer.try_recv().is_err());
    bench.add_worker(2, 1, 8);
    assert_eq!(bench.next_calls(2), Some(vec![key]));
}

#[test]
fn a_call_goes_to_a_worker_with_its_tool() {
    let mut bench = Bench::new(1, 1, 1);
    bench.join_with(2, 1, 1, &["echo", "new"]);
    let worker_of = |bench: &Bench, key: u64| {
        let mut workers = bench.state.workers.iter();
        let worker = workers.find(|worker| worker.running.contains_key(&key));
        worker.map(Worker::key)
    };
    let (first, _one, _) = bench.admit(call("new"), Affinity::Hint);
    assert_eq!(worker_of(&bench, first), Some(2));
    // The call waits for the worker with its tool and does not block other calls.
    let (second, _two, _) = bench.admit(call("new"), Affinity::Hint);
    assert_eq!(worker_of(&bench, second), None);
    let (old, _three, _) = bench.admit(call("echo"), Affinity::Hint);
    assert_eq!(worker_of(&bench, old), Some(1));
    bench.join_with(3, 1, 1, &["echo", "new"]);
    assert_eq!(worker_of(&bench, second), Some(3));
}

#[test]
fn calls_are_refused_with_the_reason_if_no_worker_can_start() {
    let mut bench = Bench::new(1, 1, 1);
    let (running, _a) = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![running]));
    let (_, mut waiting) = bench.call();
    bench.update(|state, _| state.set_start_failure(Some("no module x".into())));
    assert!(waiting.try_recv().is_err(), "there is still a worker");
    bench.remove_worker(1, true);
    let refused = CallError::NoWorkers {
        pool: "p".into(),
        reason: "no module x".into(),
    };
    assert_eq!(waiting.try_recv().unwrap(), Err(refused.clone()));
    let (_, _b, refusal) = bench.call_worker("", Affinity::Hint);
    assert_eq!(refusal, Some(refused));

    bench.update(|state, _| state.set_start_failure(None));
    let (_, mut waiting) = bench.call();
    assert!(waiting.try_recv().is_err(), "a worker may start again");
    bench.update(|state, _| state.set_start_failure(Some("no module x".into())));
    assert!(waiting.try_recv().unwrap().is_err());
    bench.add_worker(2, 1, 1);
    let (last, _c) = bench.call();
    assert_eq!(bench.next_calls(2), Some(vec![last]));
}

#[test]
fn a_worker_that_starts_above_its_memory_limit_is_reported_and_kept_until_it_is_used() {
    let mut bench = Bench::new(2, 1, 1);
    bench.change_settings(|settings| settings.recycle_rss_bytes = 100);
    // Returns whether the worker is reported, and whether it is replaced.
    let beat = |bench: &mut Bench, worker, rss_bytes| {
        let beat = worker_proto::Heartbeat {
            rss_bytes,
            ..Default::default()
        };
        let is_reported = bench.state.handle_heartbeat(worker, &beat, bench.now);
        let worker = bench.state.worker_mut(worker).unwrap();
        (is_reported, worker.is_worn_out())
    };
    assert_eq!(beat(&mut bench, 1, 150), (true, false));
    assert_eq!(beat(&mut bench, 1, 150), (false, false));
    assert_eq!(beat(&mut bench, 2, 50), (false, false));
    assert_eq!(beat(&mut bench, 2, 150), (false, true), "it leaks");
    let (key, _answer) = bench.call();
    bench.send_result(1, key, 10, None);
    assert_eq!(beat(&mut bench, 1, 150), (false, true));
}
