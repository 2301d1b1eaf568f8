//! Circuit breakers.

use snakepit_machine::Principal;

use super::*;

#[test]
fn a_circuit_opens_is_tested_and_closes() {
    let mut bench = Bench::new(1, 1, 8);
    let lose = |bench: &mut Bench, worker| {
        let (key, _answer) = bench.call();
        assert_eq!(bench.next_calls(worker), Some(vec![key]));
        bench.remove_worker(worker, false);
        bench.add_worker(worker + 1, 1, 8);
    };
    lose(&mut bench, 1);
    lose(&mut bench, 2);
    let (_, _, refused) = bench.call_worker("", Affinity::Hint);
    let Some(CallError::CircuitOpen { failures: 2, .. }) = refused else {
        panic!("{refused:?}");
    };
    bench.now += Duration::from_secs(1);
    let (key, _answer) = bench.call();
    assert_eq!(bench.next_calls(3), Some(vec![key]));
    let (_, _, second) = bench.call_worker("", Affinity::Hint);
    assert!(second.is_some(), "one trial at a time");
    bench.send_result(3, key, 10, None);
    assert_eq!(bench.state.circuits(bench.now).count(), 0);
    let (_, _, refusal) = bench.call_worker("", Affinity::Hint);
    assert!(refusal.is_none());
}

/// Lose calls of the tool until its circuit is open, then wait until a test call may begin. Leaves one worker.
fn open_circuit(bench: &mut Bench) -> WorkerKey {
    for worker in 1..=2 {
        let (key, _answer) = bench.call();
        assert_eq!(bench.next_calls(worker), Some(vec![key]));
        bench.remove_worker(worker, false);
        bench.add_worker(worker + 1, 1, 8);
    }
    let (_, _, refusal) = bench.call_worker("", Affinity::Hint);
    assert!(matches!(refusal, Some(CallError::CircuitOpen { .. })));
    bench.now += Duration::from_secs(1);
    3
}

#[test]
fn a_test_call_without_a_result_lets_another_one_begin() {
    let mut bench = Bench::new(1, 1, 8);
    let worker = open_circuit(&mut bench);
    let other = call("other");
    let (_, _blocks, refusal) = bench.admit(other, Affinity::Hint);
    assert_eq!(refusal, None);
    // The test call waits for the worker of its session, which ends.
    let (_, mut answer, refusal) = bench.call_worker("w3", Affinity::StrictQueue);
    assert_eq!(refusal, None);
    bench.remove_worker(worker, false);
    let error = answer.try_recv().unwrap().unwrap_err();
    assert!(
        matches!(error, CallError::BoundWorkerGone { .. }),
        "{error}"
    );
    bench.add_worker(4, 1, 8);
    let (_, _answer, refusal) = bench.call_worker("w4", Affinity::StrictQueue);
    assert_eq!(refusal, None, "another test call may begin");
}

#[test]
fn a_test_call_that_takes_long_does_not_keep_the_circuit_open() {
    let mut bench = Bench::new(1, 1, 8);
    let worker = open_circuit(&mut bench);
    bench.join_with(9, 1, 8, &["echo"]);
    let (slow, _slow_answer, refusal) = bench.call_worker("", Affinity::Hint);
    assert_eq!(refusal, None);
    let (_, _, refusal) = bench.call_worker("", Affinity::Hint);
    assert!(matches!(refusal, Some(CallError::CircuitOpen { .. })));
    bench.now += Duration::from_secs(1);
    let (_, _answer, refusal) = bench.call_worker("", Affinity::Hint);
    assert_eq!(refusal, None);
    assert!(bench.next_calls(worker).or(bench.next_calls(9)).is_some());
    assert!(bench.state.context(slow, SECRET).is_some());
}

impl Bench {
    /// A call of a user that a worker has received, or its refusal.
    fn call_as(&mut self, user: &str, timeout_ms: Option<u64>) -> Result<u64, CallError> {
        let call = ToolCall {
            principal: Principal {
                name: user.into(),
                verified: true,
            },
            deadline: timeout_ms.map(|ms| self.now + Duration::from_millis(ms)),
            ..call("echo")
        };
        let (key, _, refusal) = self.admit(call, Affinity::Hint);
        while self
            .state
            .next_message(1, self.now, &mut Vec::new())
            .is_some()
        {}
        refusal.map_or(Ok(key), Err)
    }

    fn time_out(&mut self, user: &str, timeout_ms: Option<u64>) {
        let key = self.call_as(user, timeout_ms).unwrap();
        self.expire(key);
        self.send_result(1, key, 50_000, None);
    }
}

#[test]
fn own_timeouts_open_a_circuit_only_for_that_user_and_that_timeout() {
    let mut bench = Bench::new(1, 8, 8);
    bench.time_out("ann", Some(250));
    bench.time_out("ann", Some(250));
    for (user, timeout_ms) in [("bob", Some(100)), ("ann", Some(500)), ("ann", None)] {
        let key = bench.call_as(user, timeout_ms).unwrap();
        bench.send_result(1, key, 50_000, None);
    }
    for timeout_ms in [100, 250] {
        let refusal = bench.call_as("ann", Some(timeout_ms)).unwrap_err();
        assert!(
            refusal.to_string().ends_with("with a longer timeout"),
            "{refusal}"
        );
    }
    assert!(!bench.state.is_circuit_open("echo", bench.now));
    assert_eq!(bench.state.circuits(bench.now).count(), 1);
    bench.now += Duration::from_secs(1);
    let trial = bench.call_as("ann", Some(250)).unwrap();
    bench.send_result(1, trial, 10, None);
    assert!(bench.state.circuits.is_empty());
}

#[test]
fn any_success_ends_a_callers_run_of_timeouts() {
    let mut bench = Bench::new(1, 8, 8);
    for _ in 0..3 {
        bench.time_out("ann", Some(250));
        let key = bench.call_as("bob", None).unwrap();
        bench.send_result(1, key, 50_000, None);
    }
}

#[test]
fn the_pools_own_timeout_opens_the_circuit_for_everyone() {
    let mut bench = Bench::new(1, 8, 8);
    bench.time_out("ann", None);
    bench.time_out("ann", None);
    assert!(bench.call_as("bob", None).is_err());
}

#[test]
fn only_failures_in_a_row_count_and_a_failed_trial_opens_the_circuit_again() {
    let mut bench = Bench::new(1, 8, 8);
    bench.time_out("ann", None);
    let key = bench.call_as("ann", None).unwrap();
    bench.send_result(1, key, 50_000, Some("KeyError"));
    bench.time_out("ann", None);
    bench.time_out("ann", None);
    bench.now += Duration::from_secs(1);
    bench.time_out("ann", None);
    assert!(bench.call_as("ann", None).is_err());
}

#[test]
fn a_dead_worker_is_one_failure() {
    let mut bench = Bench::new(1, 8, 8);
    let _calls = [(); 6].map(|()| bench.call());
    bench.next_calls(1).unwrap();
    bench.remove_worker(1, false);
    assert!(!bench.state.is_circuit_open("echo", bench.now));
}

#[test]
fn time_in_the_queue_opens_no_circuit() {
    let mut bench = Bench::new(1, 1, 1);
    let blocker = bench.call_as("bob", None).unwrap();
    let queued = [(); 2].map(|()| bench.call_as("ann", Some(1_000)).unwrap());
    bench.now += Duration::from_millis(300);
    bench.send_result(1, blocker, 300_000, None);
    for key in queued {
        assert_eq!(bench.next_calls(1), Some(vec![key]));
        bench.expire(key);
        bench.next_cancel(1);
        bench.send_result(1, key, 50_000, None);
    }
    bench.call_as("ann", Some(1_000)).unwrap();
}
