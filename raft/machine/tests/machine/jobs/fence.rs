//! Only the running attempt of a job can write.

use snakepit_machine::{Body, StopOutcome};

use super::*;

fn increment() -> Body {
    Body::Commit(commit(vec![add("n", int(1))]))
}

#[test]
fn an_ended_attempt_and_its_calls_can_change_nothing() {
    for outcome in [StopOutcome::Lost, StopOutcome::Cancelled] {
        let mut machine = with_jobs(vec![job("a")]);
        let attempt = machine.start(T0, "a", REPEATABLE);
        let calls = [
            attempt.clone(),
            format!("{attempt}/x"),
            format!("{attempt}/x/y"),
        ];
        for call in &calls {
            machine
                .step(T0, &from_call(call, call, increment()))
                .outcome
                .unwrap();
        }
        machine.stop(T0, "a", outcome);
        if outcome == StopOutcome::Lost {
            machine.start(T0, "a", REPEATABLE);
        }
        for call in &calls {
            for body in [
                increment(),
                submit(vec![job("b")]),
                cancel("a"),
                create("t", TTL_MS),
                Body::StartCall(call_start("s", call)),
            ] {
                assert_refused(
                    &machine.step(T0, &from_call(call, "", body)),
                    RejectionKind::Fenced,
                    &attempt,
                );
            }
            let repeated = machine.step(T0, &from_call(call, call, increment()));
            assert!(
                repeated.outcome.is_ok() && repeated.events.is_empty(),
                "it has its answer"
            );
            let journal = from_call(call, "", Body::EndCall(call_end("s", call)));
            assert_eq!(event_names(&machine.step(T0, &journal)), ["CallEnded"]);
        }
        assert_eq!(machine.variable("s", "n").value, int(3));
    }
}

#[test]
fn an_end_counts_once_whoever_sends_it() {
    let mut machine = with_jobs(vec![job("a")]);
    let attempt = machine.start(T0, "a", REPEATABLE);
    let mut body = commit_jobs(vec![job("b")], Some(attempt_end(&attempt, "ok", None)));
    body.commit.changes = vec![add("n", int(1))];
    let body = Body::CommitJobs(body);
    let answer = machine.request(T0, "r", body.clone()).outcome.unwrap();
    machine.request(T0, "r", body.clone()).assert_answer(answer);
    assert_refused(&machine.run(T0, body), RejectionKind::Fenced, &attempt);
    assert_eq!(machine.variable("s", "n").value, int(1));
}

#[test]
fn older_versions_have_no_fence() {
    let mut machine = Machine::with_session("s");
    let write = from_call("job:1:x", "", increment());
    assert_refused(&machine.step(T0, &write), RejectionKind::Fenced, "job:1:x");
    machine.version = Some(8);
    machine.step(T0, &write).outcome.unwrap();
}
