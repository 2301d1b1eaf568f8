//! Starts, retries, losses and pauses.

use snakepit_machine::{
    Body, CommittedCall, JOB_LOSSES_MAX, JOBS_STOPPED_MAX, JobRows as _, JobRules, JobWait,
    NODES_MAX, StartJob, StopJobs, StopOutcome, attempt_node, attempt_of,
};

use super::*;

#[test]
fn a_late_start_begins_nothing() {
    let mut machine = with_jobs(vec![job("a"), job("b")]);
    let first = machine.claim("a", REPEATABLE);
    let of_other_node = StartJob {
        call_id: "job:3:x".into(),
        ..first.clone()
    };
    let check = |machine: &mut Machine, body: &StartJob, kind, text| {
        assert_refused(&machine.run(T0, Body::StartJob(body.clone())), kind, text);
    };
    machine.accept(T0, Body::StartJob(first.clone()));
    check(
        &mut machine,
        &of_other_node,
        RejectionKind::Conflict,
        "has changed",
    );
    let same_id = StartJob {
        call_id: first.call_id.clone(),
        ..machine.claim("b", ONCE)
    };
    check(
        &mut machine,
        &same_id,
        RejectionKind::Invalid,
        "another job",
    );
    machine.stop(T0, "a", StopOutcome::Lost);
    check(&mut machine, &first, RejectionKind::Conflict, "has changed");
    machine.accept(T0, cancel("a"));
    check(&mut machine, &first, RejectionKind::NotFound, "a@s");
}

#[test]
fn an_attempt_names_its_node_in_one_form() {
    let mut machine = with_jobs(vec![job("a")]);
    for call_id in [
        "",
        "x",
        "job:2",
        "job:2:",
        "job::x",
        "job:0:x",
        "job:02:x",
        "job:+2:x",
        "job:2:x/y",
    ] {
        let body = StartJob {
            call_id: call_id.into(),
            ..machine.claim("a", ONCE)
        };
        assert_refused(
            &machine.run(T0, Body::StartJob(body)),
            RejectionKind::Invalid,
            "not the id",
        );
    }
    assert_eq!(attempt_node("job:20:x"), Some(20));
    assert_eq!(attempt_of("job:2:x/y/z"), Some("job:2:x"));
    assert_eq!(attempt_of("x/job:2:x"), None);
}

#[test]
fn running_max_counts_the_tool_in_all_sessions() {
    let other_tool = SubmitJob {
        tool: "other".into(),
        ..job("b")
    };
    let mut machine = with_jobs(vec![job("a"), other_tool]);
    machine.accept(T0, create("t", TTL_MS));
    let mut body = commit_jobs(vec![job("a")], None);
    body.commit.session_id = "t".into();
    machine.accept(T0, Body::CommitJobs(body));
    let rules = JobRules {
        running_max: 1,
        ..ONCE
    };
    let in_other_session = Body::StartJob(StartJob {
        session_id: "t".into(),
        position: machine.head().position,
        call_id: "job:2:t".into(),
        ..machine.claim("a", rules)
    });
    machine.start(T0, "a", rules);
    machine.start(T0, "b", rules);
    assert_refused(
        &machine.run(T0, in_other_session.clone()),
        RejectionKind::Exhausted,
        "running_max of 1",
    );
    machine.end(T0, "a", "ok", None);
    machine.accept(T0, in_other_session);
    let foreign_end = commit_jobs(vec![], Some(attempt_end("job:2:t", "ok", None)));
    assert_refused(
        &machine.run(T0, Body::CommitJobs(foreign_end)),
        RejectionKind::Fenced,
        "job:2:t",
    );
}

#[test]
fn failures_use_retries_and_losses_do_not() {
    let mut machine = with_jobs(vec![job("a")]);
    let rules = JobRules {
        retries: 2,
        ..REPEATABLE
    };
    machine.start(T0, "a", rules);
    machine.end(T0, "a", "raised", Some(100));
    let wait = machine.rows.job_wait(&machine.job("a")).unwrap();
    assert_eq!(wait, Some(JobWait::NextAttempt(T0 + 100)));
    let now = T0 + 100;
    machine.accept(now, wake("a"));
    machine.start(now, "a", rules);
    machine.end(now, "a", "lost", Some(100));
    machine.start(now, "a", rules);
    machine.end(now, "a", "deadline", Some(0));
    assert_eq!(
        machine.job("a").order,
        machine.head().position,
        "last in its queue"
    );
    machine.start(now, "a", rules);
    machine.end(now, "a", "raised", Some(0));
    let job = machine.job("a");
    assert_eq!(
        (job.attempts, job.failures, job.losses, job.due_ms),
        (4, 2, 1, T0)
    );
    assert_eq!((job.idempotency_key(), job.place), ("key".into(), FAILED));
}

#[test]
fn a_failure_can_forbid_a_retry_and_a_pause_has_a_limit() {
    let mut machine = with_jobs(vec![job("a"), job("b")]);
    let rules = JobRules {
        retries: 2,
        ..REPEATABLE
    };
    machine.start(T0, "a", rules);
    machine.end(T0, "a", "raised", None);
    assert_eq!(machine.place("a"), FAILED);
    machine.start(T0, "b", rules);
    machine.end(T0, "b", "raised", Some(u64::MAX));
    let wake_ms = T0 + machine.limits.ttl_max_ms;
    assert_eq!(machine.place("b"), JobPlace::Timer { wake_ms });
}

#[test]
fn losses_back_off_up_to_their_limit_and_interruptions_do_not_count() {
    let long = [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600];
    for (retries, pauses_s) in [(0, &long[..4]), (4, &long[..4]), (13, &long[..])] {
        let (mut machine, mut now) = (with_jobs(vec![job("a")]), T0);
        let rules = JobRules {
            retries,
            ..REPEATABLE
        };
        assert_eq!(rules.losses_max() as usize, pauses_s.len() + 1);
        for pause_s in pauses_s {
            let order = machine.job("a").order;
            machine.start(now, "a", rules);
            machine.stop(now, "a", StopOutcome::Interrupted);
            assert_eq!(
                (machine.place("a"), machine.job("a").order),
                (JobPlace::Ready, order)
            );
            machine.start(now, "a", rules);
            machine.stop(now, "a", StopOutcome::Lost);
            let JobPlace::Timer { wake_ms } = machine.place("a") else {
                assert_eq!((*pause_s, machine.job("a").order), (0, order));
                continue;
            };
            assert!((pause_s * 1_000..=pause_s * 1_100).contains(&(wake_ms - now)));
            now = wake_ms;
            machine.accept(now, wake("a"));
        }
        machine.start(now, "a", rules);
        machine.end(now, "a", "lost", None);
        assert_eq!(machine.place("a"), FAILED);
        machine.check_replay();
    }
}

#[test]
fn jobs_that_are_lost_together_return_apart() {
    let names = ["a", "b", "c", "d"];
    let mut machine = with_jobs(names.map(job).into());
    for _ in 0..2 {
        let attempts = names.map(|name| machine.start(T0, name, REPEATABLE));
        let jobs = Vec::from_iter(names.into_iter().zip(attempts.iter().map(String::as_str)));
        machine.accept(T0, Body::StopJobs(stop_jobs(&jobs, StopOutcome::Lost)));
    }
    let places = names.map(|name| format!("{:?}", machine.place(name)));
    assert_eq!(std::collections::BTreeSet::from(places).len(), names.len());
}

#[test]
fn in_the_first_version_of_jobs_the_fifth_loss_fails_a_job_without_pauses() {
    let mut machine = with_jobs(vec![job("a")]);
    machine.version = Some(9);
    let rules = JobRules {
        retries: 20,
        ..REPEATABLE
    };
    for _ in 0..JOB_LOSSES_MAX {
        for outcome in [
            StopOutcome::Interrupted,
            StopOutcome::Returned { pause_ms: 0 },
            StopOutcome::Lost,
        ] {
            assert_eq!(machine.job("a").order, 2);
            machine.start(T0, "a", rules);
            machine.stop(T0, "a", outcome);
        }
    }
    let job = machine.job("a");
    assert_eq!((job.place, job.attempts), (FAILED, 10));
    assert_eq!(job.ending.unwrap().call_outcome, "lost");
}

#[test]
fn a_job_that_is_not_repeatable_begins_at_most_once() {
    for outcome in [StopOutcome::Lost, StopOutcome::Interrupted] {
        let mut machine = with_jobs(vec![job("a")]);
        machine.start(T0, "a", ONCE);
        machine.stop(T0, "a", StopOutcome::Returned { pause_ms: 10 });
        let job = machine.job("a");
        assert_eq!(job.place, JobPlace::Timer { wake_ms: T0 + 10 });
        assert_eq!((job.attempts, job.ending), (0, None));
        machine.accept(T0 + 10, wake("a"));
        machine.start(T0 + 10, "a", ONCE);
        machine.stop(T0 + 10, "a", outcome);
        assert_eq!(machine.place("a"), FAILED);
        assert_eq!(machine.job("a").ending.unwrap().call_outcome, "lost");
    }
}

#[test]
fn an_end_must_fit_its_commit() {
    let mut machine = with_jobs(vec![job("a")]);
    let attempt = machine.start(T0, "a", REPEATABLE);
    let end = |outcome| commit_jobs(vec![], Some(attempt_end(&attempt, outcome, Some(0))));
    let (mut with_change, mut with_job, mut with_other_call) =
        (end("raised"), end("lost"), end("ok"));
    with_change.commit.changes = vec![set_to("x", int(1))];
    with_job.submit = vec![job("b")];
    with_other_call.commit.call = Some(CommittedCall::End(call_end("s", "other").into()));
    for (body, text) in [
        (with_change, "cannot commit"),
        (with_job, "cannot commit"),
        (with_other_call, "another record"),
        (end("fine"), "not a valid call outcome"),
    ] {
        assert_refused(
            &machine.run(T0, Body::CommitJobs(body)),
            RejectionKind::Invalid,
            text,
        );
    }
}

#[test]
fn a_stop_skips_what_is_out_of_date() {
    let mut machine = with_jobs(vec![job("a"), job("b"), job("c")]);
    let old = machine.start(T0, "a", REPEATABLE);
    machine.stop(T0, "a", StopOutcome::Lost);
    machine.start(T0, "a", REPEATABLE);
    let b = machine.start(T0, "b", REPEATABLE);
    let jobs = [("a", &*old), ("b", &b), ("b", &b), ("c", &b), ("d", &b)];
    let body = |term| {
        Body::StopJobs(StopJobs {
            term,
            ..stop_jobs(&jobs, StopOutcome::Lost)
        })
    };
    assert_refused(
        &machine.run(T0, body(TERM - 1)),
        RejectionKind::Conflict,
        "term 6",
    );
    let effects = machine.run(T0, body(TERM));
    assert_eq!(
        (effects.events.len(), effects.outcome),
        (1, Ok(stopped(&["b"])))
    );
    machine.run(T0, body(TERM)).assert_answer(stopped(&[]));
    Machine::default()
        .run(T0, body(0))
        .assert_answer(stopped(&[]));
    for (body, text) in [
        (
            stop_jobs(&[("a", "")], StopOutcome::Lost),
            "call_id is empty",
        ),
        (
            stop_jobs(&[("a", ""); JOBS_STOPPED_MAX + 1], StopOutcome::Cancelled),
            "257 jobs",
        ),
    ] {
        assert_refused(
            &machine.run(T0, Body::StopJobs(body)),
            RejectionKind::Invalid,
            text,
        );
    }
}

#[test]
fn a_pause_holds_back_only_starts() {
    let mut machine = with_jobs(vec![job("a"), job("b")]);
    let unchanged = || Answer::Done { existed: false };
    machine.run(T0, pause(0, false)).assert_answer(unchanged());
    machine.accept(T0, pause(3, true));
    let running = Body::StartJob(machine.claim("a", ONCE));
    machine.accept(T0, running.clone());
    let next = Body::StartJob(machine.claim("b", ONCE));
    for node in [2, 0] {
        machine.accept(T0, pause(node, true));
        machine
            .run(T0, pause(node, true))
            .assert_answer(unchanged());
        assert_refused(
            &machine.run(T0, next.clone()),
            RejectionKind::Refused,
            "paused on node 2",
        );
        machine.accept(T0, running.clone());
    }
    let wait = machine.rows.job_wait(&machine.job("b")).unwrap().unwrap();
    assert_eq!(wait.to_string(), "jobs are paused: why");
    machine.end(T0, "a", "ok", None);
    assert_refused(
        &machine.run(T0, pause(2, false)),
        RejectionKind::Refused,
        "all nodes",
    );
    machine.accept(T0, pause(0, false));
    machine.accept(T0, next);

    for node in 1..=NODES_MAX as u64 {
        machine.accept(T0, pause(node, true));
    }
    assert_refused(
        &machine.run(T0, pause(999, true)),
        RejectionKind::Exhausted,
        "100 nodes",
    );
    machine.accept(T0, pause(1, false));
    machine.accept(T0, pause(999, true));
}
