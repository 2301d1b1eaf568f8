//! Settings that change while old workers continue.

use snakepit_proto::worker::Chunk;

use super::*;

#[test]
fn a_worker_keeps_its_credits_for_chunks() {
    for (old, new) in [(2, 100), (100, 2)] {
        let mut bench = Bench::new(0, 1, 1);
        bench.change_settings(|settings| settings.chunk_credits = old);
        bench.add_worker(1, 1, 8);
        bench.change_settings(|settings| settings.chunk_credits = new);
        let (reply, _chunks) = mpsc::channel(200);
        let (key, _) = bench.admit_with(call("echo"), Affinity::Hint, ResultSender::Stream(reply));
        bench.next_calls(1).unwrap();
        assert_eq!(bench.state.chunk_credits(key), Some(old));
        let send = |bench: &mut Bench, count: u32| {
            let chunk = Chunk {
                sequence: key,
                ..Default::default()
            };
            let chunks = vec![chunk; count as usize];
            bench.update(|state, now| state.handle_chunks(1, chunks, now))
        };
        assert!(send(&mut bench, old));
        bench.update(|state, _| state.grant(key, 1));
        assert!(send(&mut bench, 1));
        assert!(!send(&mut bench, 1), "it has no credit");
    }
}

#[test]
fn a_worker_keeps_its_heartbeat_interval() {
    let mut bench = Bench::new(1, 1, 1);
    bench.change_settings(|settings| settings.heartbeat_interval_ms = 20);
    let mut silent_after = |ms| {
        bench.now += Duration::from_millis(ms);
        // The checks themselves are never late.
        bench.state.heartbeats_checked_at = Some(bench.now);
        bench.state.silent_workers(bench.now).len()
    };
    assert_eq!(silent_after(9_000), 0);
    assert_eq!(silent_after(2_000), 1);
}

#[test]
fn a_stuck_call_may_not_freeze_its_worker() {
    let silent_after_12_s = |is_stuck: bool, heartbeat: Option<bool>| {
        let mut bench = Bench::new(1, 3, 8);
        let [(call, _a), (_, _b)] = [bench.call(), bench.call()];
        bench.next_calls(1).unwrap();
        if is_stuck {
            bench.cancel(call);
            bench.update(|state, _| state.give_up_cancelled(call));
        }
        let rounds = [0; 6].map(|_| {
            bench.now += Duration::from_secs(2);
            if let Some(loop_blocked) = heartbeat {
                let beat = worker_proto::Heartbeat {
                    loop_blocked,
                    ..Default::default()
                };
                bench.update(|state, now| state.handle_heartbeat(1, &beat, now));
            }
            bench.state.silent_workers(bench.now).len()
        });
        rounds[5] == 1
    };
    assert!(
        !silent_after_12_s(true, None),
        "another call may hold the GIL"
    );
    assert!(silent_after_12_s(true, Some(true)), "it blocks the loop");
    assert!(!silent_after_12_s(true, Some(false)));
    assert!(!silent_after_12_s(false, None) && !silent_after_12_s(false, Some(true)));
}

#[test]
fn a_process_that_stood_still_gives_its_workers_time() {
    let mut bench = Bench::new(1, 1, 1);
    let mut silent_after = |ms| {
        bench.now += Duration::from_millis(ms);
        bench.state.silent_workers(bench.now).len()
    };
    assert_eq!([silent_after(2_000), silent_after(13_000)], [0, 0]);
    let rounds = [0; 6].map(|_| silent_after(2_000));
    assert_eq!(rounds, [0, 0, 0, 0, 0, 1], "it is really silent");
}

#[test]
fn a_large_call_waits_for_a_worker_with_the_new_limit() {
    let mut bench = Bench::new(1, 1, 1);
    bench.change_settings(|settings| settings.message_bytes_max *= 2);
    let mut large = call("echo");
    let size = settings().message_bytes_max;
    let parameter = ("x".to_owned(), vec![0; size].into());
    large.request.binary_parameters.extend([parameter]);
    let (key, _a, refusal) = bench.admit(large.clone(), Affinity::Hint);
    assert_eq!((refusal, bench.next_calls(1)), (None, None));
    large.worker = "w1".into();
    let (_, _, refusal) = bench.admit(large, Affinity::StrictQueue);
    assert!(matches!(refusal, Some(CallError::TooLarge { .. })));
    bench.add_worker(2, 1, 1);
    assert_eq!(bench.next_calls(2), Some(vec![key]));
    let (small, _b) = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![small]));
}

#[test]
fn the_age_limit_applies_to_old_workers() {
    let mut bench = Bench::new(1, 1, 1);
    bench.now += Duration::from_secs(10);
    bench.change_settings(|settings| settings.recycle_age_ms = 5_000);
    let beat = worker_proto::Heartbeat::default();
    bench.update(|state, now| state.handle_heartbeat(1, &beat, now));
    let connection = &bench.state.worker_mut(1).unwrap().connection;
    assert_eq!(connection.retire_reason.get(), Some(&RetireReason::Age));
}
