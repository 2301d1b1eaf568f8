//! Claims that share a log entry with their submit.

use snakepit_machine::{Body, JobRules, Rate, StartJob, StartNewJob, attempt_id};

use super::*;

fn eager(name: &str, rules: JobRules, rate: Option<Rate>) -> Body {
    let start = StartJob {
        session_id: "s".into(),
        name: name.into(),
        call_id: attempt_id(2, name),
        rules,
        ..StartJob::default()
    };
    let key = job(name).key;
    Body::StartNewJob(StartNewJob { start, key, rate })
}

#[test]
fn only_the_first_copy_starts_the_job() {
    let mut machine = with_jobs(vec![job("a")]);
    let mut repeated = command("", eager("a", ONCE, None));
    repeated.origin.is_repeat = true;
    assert_refused(
        &machine.step(T0, &repeated),
        RejectionKind::Conflict,
        "queue",
    );

    let first = machine.accept(T0, eager("a", ONCE, None));
    assert_eq!(machine.job("a").attempt_id(), Some("job:2:a"));
    let second = machine.step(T0, &repeated);
    assert_eq!((second.outcome, second.events.len()), (first.outcome, 0));
}

#[test]
fn it_starts_no_other_job_and_overtakes_none() {
    let serial = |name, tool: &str| SubmitJob {
        serial: true,
        tool: tool.into(),
        ..job(name)
    };
    let namesake = SubmitJob {
        key: "other".into(),
        ..job("a")
    };
    for jobs in [
        vec![namesake],
        vec![job("a"), serial("later", "other")],
        vec![job("earlier"), job("a")],
        vec![serial("earlier", "other"), serial("a", "train")],
    ] {
        let effects = with_jobs(jobs).run(T0, eager("a", ONCE, None));
        assert_refused(&effects, RejectionKind::Conflict, "job a");
    }
}

#[test]
fn limits_leave_an_ordinary_ready_job() {
    let alone = JobRules {
        running_max: 1,
        ..ONCE
    };
    for (rules, rate, text) in [
        (alone, None, "running_max"),
        (ONCE, Rate::new(1, 1_000), "rate limit"),
    ] {
        let mut machine = with_jobs(vec![job("a")]);
        machine.accept(T0, eager("a", rules, rate));
        machine.accept(T0, submit(vec![job("b")]));
        let effects = machine.run(T0, eager("b", rules, rate));
        assert_refused(&effects, RejectionKind::Exhausted, text);
        assert_eq!(machine.job("b").place, JobPlace::Ready);
    }
}
