//! Rate limits, postponed attempts and steps.

use snakepit_machine::{
    Body, DeleteSession, EndAttempt, JOB_STEPS_MAX, JobRows as _, OPEN_EPOCH, PaceRow, PutStep,
    Rate, Replace, StartPacedJob, evolve::ENDED_JOBS_KEPT_MS,
};

use super::*;

fn paced(machine: &Machine, name: &str, rate: Rate) -> Body {
    let start = machine.claim(name, REPEATABLE);
    Body::StartPacedJob(StartPacedJob { start, rate })
}

#[test]
fn no_window_has_more_runs_than_the_rate_allows() {
    for (runs, window_ms) in [(1, 1_000), (10, 1_000), (300, 1_000), (200, 60_000)] {
        let rate = Rate::new(runs, window_ms).unwrap();
        let mut machine = with_jobs(vec![job("a")]);
        let (mut now_ms, mut starts) = (T0, Vec::new());
        while starts.len() < 3 * runs as usize {
            let pace = machine.rows.tool_pace("train").unwrap();
            if rate.opens_ms(pace) > now_ms {
                now_ms = rate.opens_ms(pace);
                let early = machine.run(now_ms - 1, paced(&machine, "a", rate));
                assert_refused(&early, RejectionKind::Exhausted, "rate limit");
            }
            let claim = paced(&machine, "a", rate);
            machine.accept(now_ms, claim.clone());
            assert!(machine.accept(now_ms, claim).events.is_empty());
            machine.end(now_ms, "a", EndAttempt::LATER, None);
            starts.push(now_ms);
        }
        for window in starts.windows(runs as usize + 1) {
            let span_ms = window[runs as usize] - window[0];
            let window_ms = u64::from(window_ms);
            assert!(span_ms > window_ms + window_ms / 200, "{rate}: {span_ms}");
            assert!(span_ms <= window_ms + window_ms / 9, "{rate}: {span_ms}");
        }
    }
}

#[test]
fn a_raised_rate_applies_at_once_and_a_high_one_never_binds() {
    let mut machine = with_jobs(vec![job("a"), job("b")]);
    machine.accept(T0, paced(&machine, "a", Rate::new(1, 3_600_000).unwrap()));
    let high = Rate::new(1_000_000, 60_000).unwrap();
    machine.accept(T0 + 1, paced(&machine, "b", high));
    assert!(high.allows_late_starts() && high.available(PaceRow::default(), T0) > 8_000);
    assert!(!Rate::new(1_000, 1_000).unwrap().allows_late_starts());
}

#[test]
fn a_postponed_job_uses_no_retry_and_keeps_its_turn() {
    let serial = |name| SubmitJob {
        serial: true,
        ..job(name)
    };
    let mut machine = with_jobs(vec![serial("a"), serial("b")]);
    machine.start(T0, "a", ONCE);
    machine.end(T0, "a", EndAttempt::LATER, Some(7));
    let job = machine.job("a");
    assert_eq!(job.place, JobPlace::Timer { wake_ms: T0 + 7 });
    assert_eq!((job.attempts, job.failures, job.losses), (1, 0, 0));
    assert_eq!(job.ending.unwrap().call_outcome, "raised");
    assert_eq!(machine.place("b"), JobPlace::Line);
}

fn put(machine: &mut Machine, attempt: &str, number: usize) -> Effects {
    let body = Body::PutStep(PutStep {
        session_id: "s".into(),
        step: "ask".into(),
        digest: format!("{number:032}").into(),
        result: b"result".to_vec(),
    });
    machine.step(T0, &from_call(attempt, "", body))
}

/// The numbers of steps of job `a` while it is open, and in the first epoch.
fn steps(machine: &Machine) -> [usize; 2] {
    let count = |epoch| machine.rows.job_steps("s", epoch, "a").unwrap();
    [OPEN_EPOCH, 0].map(|epoch| count(epoch).map_or(0, |steps| steps.len()))
}

/// Job `a` has stored one step, and then ended with this outcome.
fn after_step(job: SubmitJob, outcome: &str) -> Machine {
    let mut machine = with_jobs(vec![job]);
    let mut claim = machine.claim("a", ONCE);
    claim.next_ms = T0 + 60_000;
    machine.accept(T0, Body::StartJob(claim.clone()));
    assert_eq!(
        event_names(&put(&mut machine, &claim.call_id, 0)),
        ["JobStepStored"]
    );
    machine.end(T0, "a", outcome, None);
    let late = put(&mut machine, &claim.call_id, 1);
    assert_refused(&late, RejectionKind::Fenced, "has ended");
    machine
}

#[test]
fn steps_survive_a_retry_and_go_with_their_job() {
    let again = |replace| {
        submit(vec![SubmitJob {
            replace,
            ..job("a")
        }])
    };
    let mut machine = after_step(job("a"), "raised");
    assert_eq!(steps(&machine), [0, 1]);
    machine.accept(T0, again(Replace::EndedAt(machine.job("a").position)));
    assert_eq!(steps(&machine), [1, 0]);
    machine.accept(T0, again(Replace::Always));
    assert_eq!(steps(&machine), [0, 0]);

    assert_eq!(steps(&after_step(job("a"), "ok")), [0, 0]);
    let cron = SubmitJob {
        cron: "* * * * *".into(),
        start_ms: T0,
        ..job("a")
    };
    assert_eq!(steps(&after_step(cron, "raised")), [0, 0]);

    let mut machine = after_step(job("a"), "raised");
    machine.accept(
        T0,
        Body::DeleteSession(DeleteSession {
            session_id: "s".into(),
            force: false,
        }),
    );
    assert_eq!(steps(&machine), [0, 0]);

    let mut machine = after_step(job("a"), "raised");
    machine.accept(T0, submit(vec![job("b"), job("c")]));
    machine.accept(T0 + 1 + ENDED_JOBS_KEPT_MS, cancel("b"));
    assert_eq!(steps(&machine), [0, 1]);
    machine.accept(T0 + 2 + 2 * ENDED_JOBS_KEPT_MS, cancel("c"));
    assert_eq!(steps(&machine), [0, 0]);
}

#[test]
fn the_first_result_of_a_step_stays_and_their_number_is_limited() {
    let mut machine = with_jobs(vec![job("a")]);
    let attempt = machine.start(T0, "a", ONCE);
    for number in 0..2 * JOB_STEPS_MAX {
        assert_eq!(
            put(&mut machine, &attempt, number).outcome,
            Ok(Answer::Done { existed: false })
        );
    }
    assert_eq!(
        put(&mut machine, &attempt, 0).outcome,
        Ok(Answer::Done { existed: true })
    );
    let last = put(&mut machine, &attempt, 2 * JOB_STEPS_MAX);
    assert_refused(&last, RejectionKind::Invalid, "2000 steps");
}
