//! Names, limits, and submits in transactions.

use snakepit_machine::{
    Body, EraseSubject, JOB_REASON_BYTES_MAX, JobOptions, Limits, Payload, PutSubject, Replace,
    SeenVariable, StopOutcome,
};

use super::*;

fn replacing(replace: Replace, digest: u8) -> Body {
    submit(vec![SubmitJob {
        replace,
        digest: vec![digest; 32],
        ..job("a")
    }])
}

#[test]
fn a_name_stands_for_one_job_also_after_its_end() {
    let mut machine = with_jobs(vec![job("a"), job("a")]);
    assert_eq!(machine.head().position, 2);
    let other_tool = submit(vec![SubmitJob {
        tool: "other".into(),
        ..job("a")
    }]);
    for _ in ["open", "ended"] {
        let effects = machine.run(T0, replacing(Replace::Never, 1));
        effects.assert_answer(committed());
        for body in [replacing(Replace::Never, 2), other_tool.clone()] {
            assert_refused(
                &machine.run(T0, body),
                RejectionKind::AlreadyExists,
                "job a@s exists",
            );
        }
        machine.accept(T0, cancel("a"));
    }
}

#[test]
fn a_replacement_cancels_the_open_job_once() {
    let mut machine = with_jobs(vec![job("a")]);
    let attempt = machine.start(T0, "a", ONCE);
    let effects = machine.request(T0, "r", replacing(Replace::Always, 1));
    assert_eq!(event_names(&effects), ["JobEnded", "JobSubmitted"]);
    assert_eq!(
        (machine.place("a"), machine.job("a").submitted),
        (JobPlace::Ready, 5)
    );
    let effects = machine.request(T0, "r", replacing(Replace::Always, 1));
    effects.assert_answer(committed());
    let write = from_call(&attempt, "", touch("s"));
    assert_refused(&machine.step(T0, &write), RejectionKind::Fenced, &attempt);

    let mut of_old_job = stop_jobs(&[("a", "")], StopOutcome::Cancelled);
    of_old_job.jobs[0].submitted = 2;
    let effects = machine.run(T0, Body::StopJobs(of_old_job));
    effects.assert_answer(stopped(&[]));
    machine.accept(T0, cancel("a"));
    let effects = machine.run(T0, replacing(Replace::Always, 2));
    assert_eq!(event_names(&effects), ["JobSubmitted"]);
}

#[test]
fn an_ended_job_is_retried_once() {
    let mut machine = Machine::with_session("s");
    let retry = |position| replacing(Replace::EndedAt(position), 1);
    assert_refused(
        &machine.run(T0, retry(3)),
        RejectionKind::NotFound,
        "Job not found: a@s",
    );
    machine.accept(T0, submit(vec![job("a")]));
    assert_refused(&machine.run(T0, retry(2)), RejectionKind::Conflict, "a@s");
    machine.accept(T0, cancel("a"));
    let effects = machine.run_as("bo", "", T0, retry(3));
    assert!(matches!(effects.payloads()[..], [Payload::JobSubmitted(body)] if body.retried == 3));
    assert_eq!(machine.job("a").principal.name, "bo");
    for _ in ["open", "ended again"] {
        assert_refused(&machine.run(T0, retry(3)), RejectionKind::Conflict, "a@s");
        machine.accept(T0, cancel("a"));
    }
}

#[test]
fn a_job_can_succeed_and_give_its_name_to_the_next_one() {
    let mut machine = with_jobs(vec![job("a")]);
    let attempt = machine.start(T0, "a", REPEATABLE);
    let next = SubmitJob {
        replace: Replace::Always,
        ..job("a")
    };
    let mut body = commit_jobs(vec![next], Some(attempt_end(&attempt, "ok", None)));
    body.commit.changes = vec![add("n", int(1))];
    let effects = machine.step(T0, &from_call(&attempt, "", Body::CommitJobs(body)));
    assert_eq!(
        event_names(&effects),
        ["VariableRegistered", "JobEnded", "JobSubmitted"]
    );
    assert!(
        matches!(effects.payloads()[1], Payload::JobEnded(body) if body.outcome == "succeeded")
    );
    assert_eq!(
        (machine.place("a"), machine.job("a").submitted),
        (JobPlace::Ready, 6)
    );
}

#[test]
fn a_job_can_be_cancelled_by_its_submit() {
    let machine = with_jobs(vec![SubmitJob {
        cancel_reason: "é".repeat(JOB_REASON_BYTES_MAX),
        ..job("a")
    }]);
    assert_eq!(machine.place("a"), CANCELLED);
    assert_eq!(
        machine.job("a").ending.unwrap().reason.len(),
        JOB_REASON_BYTES_MAX
    );
}

#[test]
fn one_refused_part_refuses_the_whole_command() {
    let mut machine = with_jobs(vec![job("a")]);
    let end = attempt_end(&machine.start(T0, "a", REPEATABLE), "ok", None);
    let mut body = commit_jobs(vec![job("b"), job("c@")], Some(end));
    body.commit.changes = vec![set_to("x", int(1))];
    assert_refused(
        &machine.run(T0, Body::CommitJobs(body.clone())),
        RejectionKind::Invalid,
        "contains @",
    );
    body.submit.pop();
    body.commit.seen = vec![SeenVariable {
        name: "y".into(),
        id: "var_y_1".into(),
        version: 1,
    }];
    assert_refused(
        &machine.run(T0, Body::CommitJobs(body)),
        RejectionKind::Conflict,
        "variable y",
    );
    let effects = Machine::default().run(T0, submit(vec![job("a")]));
    effects.assert_rejected(RejectionKind::NotFound, "Session not found: s");
}

#[test]
fn each_field_is_checked() {
    let with = |change: &dyn Fn(&mut SubmitJob)| {
        let mut body = job("a");
        change(&mut body);
        Machine::with_session("s").run(T0, submit(vec![body]))
    };
    let invalid = |text: &str, change: &dyn Fn(&mut SubmitJob)| {
        assert_refused(&with(change), RejectionKind::Invalid, text);
    };
    let long = || "x".repeat(257);
    let retries = |retries| JobOptions {
        retries: Some(retries),
        ..JobOptions::default()
    };
    let max_ms = Limits::default().ttl_max_ms;
    invalid("has 0 bytes", &|job| job.name.clear());
    invalid("has 129 bytes", &|job| job.name = "x".repeat(129));
    invalid("control characters", &|job| job.name.push('\n'));
    invalid("tool is empty", &|job| job.tool.clear());
    invalid("key is empty", &|job| job.key.clear());
    invalid("pool has 257", &|job| job.pool = long());
    invalid("user has 257", &|job| job.user = long());
    invalid("cron has 257", &|job| job.cron = long());
    invalid("digest has 0", &|job| job.digest.clear());
    invalid("value_bytes_max", &|job| job.arguments = vec![0; 5 << 20]);
    invalid("metadata_bytes_max", &|job| {
        job.metadata = map(&[("k", &"v".repeat(1 << 16))])
    });
    invalid("retries is 1001", &|job| job.options = retries(1_001));
    invalid("ttl_max_ms", &|job| job.delay_ms = u64::MAX);
    invalid("ttl_max_ms", &|job| job.start_ms = T0 + max_ms + 1);
    invalid("names 2001 jobs", &|job| {
        job.when_ended = vec!["b".into(); 2_001]
    });
    invalid("the name of the job has 257", &|job| {
        job.when_ended = vec![long()]
    });
    invalid("a cron job", &|job| job.cron = "*".into());
    invalid("a cron job", &|job| {
        (job.cron, job.start_ms, job.delay_ms) = ("*".into(), T0, 1)
    });
    let at_limits = with(&|job| {
        (job.name, job.options, job.delay_ms) = ("x".repeat(128), retries(1_000), max_ms)
    });
    let leap_day = with(&|job| (job.cron, job.start_ms) = ("0 0 29 2 *".into(), 4 * max_ms));
    assert_eq!(
        [at_limits.outcome, leap_day.outcome],
        [Ok(committed()), Ok(committed())]
    );
}

#[test]
fn submits_count_as_changes_and_open_jobs_are_limited() {
    let mut machine = with_jobs(vec![job("a"), job("b")]);
    machine.limits.jobs_per_session_max = 3;
    let effects = machine.run(T0, submit(vec![job("c"), job("d")]));
    assert_refused(&effects, RejectionKind::Exhausted, "has 3 open jobs");
    assert_eq!(
        effects.outcome.unwrap_err().limit(),
        Some("jobs_per_session_max")
    );
    machine.accept(T0, submit(vec![job("c"), job("a")]));
    machine.accept(T0, replacing(Replace::Always, 2));

    let mut machine = Machine::with_session("s");
    let mut body = commit_jobs(vec![job("a"), job("b")], None);
    body.commit.changes = vec![set_to("x", text(&"x".repeat(3_000)))];
    let body = Body::CommitJobs(body);
    machine.limits.batch_variables_max = 2;
    assert_refused(
        &machine.run(T0, body.clone()),
        RejectionKind::Invalid,
        "3 changes and jobs",
    );
    machine.limits = Limits {
        change_bytes_max: 6_000,
        ..Limits::default()
    };
    assert_refused(
        &machine.run(T0, body),
        RejectionKind::Exhausted,
        "change_bytes_max",
    );
}

#[test]
fn a_transaction_can_submit_as_many_jobs_as_it_can_change_variables() {
    let names: Vec<_> = (1..2_000).map(|number| number.to_string()).collect();
    let mut jobs: Vec<_> = names.iter().map(|name| job(name)).collect();
    jobs.push(SubmitJob {
        when_ended: names,
        ..job("last")
    });
    assert_eq!(
        with_jobs(jobs).place("last"),
        JobPlace::Awaiting { jobs: 1_999 }
    );
}

#[test]
fn after_an_erasure_jobs_can_only_be_stopped() {
    let mut machine = Machine::default();
    let (name, key_id) = ("ada".to_owned(), "0".repeat(32));
    machine.accept(
        T0,
        Body::PutSubject(PutSubject {
            name: name.clone(),
            key_id,
        }),
    );
    let mut session = create("sealed:s", TTL_MS);
    if let Body::CreateSession(body) = &mut session {
        body.subject.clone_from(&name);
    }
    machine.accept(T0, session);
    let sealed = |name| {
        let mut body = commit_jobs(vec![job(name)], None);
        body.commit.session_id = "sealed:s".into();
        Body::CommitJobs(body)
    };
    machine.accept(T0, sealed("a"));
    machine.accept(T0, Body::EraseSubject(EraseSubject { name }));
    assert_refused(
        &machine.run(T0, sealed("b")),
        RejectionKind::Refused,
        "erased",
    );
    let mut fail = stop_jobs(&[("a", "")], StopOutcome::Failed);
    fail.session_id = "sealed:s".into();
    assert_eq!(
        machine.run(T0, Body::StopJobs(fail)).outcome,
        Ok(stopped(&["a"]))
    );
}

#[test]
fn the_commands_need_their_version_and_two_work_on_full_disks() {
    let mut machine = with_jobs(vec![job("a")]);
    machine.version = Some(8);
    for (body, has_values, works_when_full) in [
        (submit(vec![job("b")]), true, false),
        (Body::StartJob(machine.claim("a", ONCE)), false, false),
        (wake("a"), false, false),
        (cancel("a"), false, true),
        (pause(0, true), false, true),
    ] {
        assert_eq!(
            (body.has_values(), body.is_allowed_when_full()),
            (has_values, works_when_full)
        );
        assert_refused(
            &machine.run(T0, body),
            RejectionKind::Refused,
            "jobs need version 9",
        );
    }
}
