//! Which jobs follow the rules of version 18, and what those rules record.

use snakepit_machine::{
    AwaitedChild, Body, CancelWithChildren, EARLIER_WORKERS, EarlierSignals, JobRows as _,
    JobRules, Payload, PutSignalStep, PutStep, Replace, RowKey, StartSafeRun, StopOutcome,
    StoppedJob, first_submit, retry_mark, stored,
};

use super::*;

fn nightly(digest: u8, start_ms: u64) -> SubmitJob {
    SubmitJob {
        cron: "0 0 * * *".into(),
        digest: vec![digest; 32],
        replace: Replace::Always,
        start_ms,
        ..job("a")
    }
}

fn submit_event(machine: &mut Machine, job: SubmitJob) -> stored::JobSubmitted {
    let effects = machine.accept(T0, submit(vec![job]));
    match effects.payloads().last() {
        Some(Payload::JobSubmitted(event)) => event.clone(),
        other => panic!("{other:?} submits no job"),
    }
}

#[test]
fn a_retry_keeps_the_rules_and_the_position_of_the_first_submit() {
    for (version, key, expected) in [
        (17, "k", None),
        (18, "k", Some(2)),
        (18, EARLIER_WORKERS, None),
    ] {
        let mut machine = Machine::with_session("s");
        machine.version = Some(version);
        let mut first = job("a");
        first.metadata.insert(key.into(), String::new());
        let mut event = submit_event(&mut machine, first);
        machine.version = None;
        for _ in 0..3 {
            let first = first_submit(&machine.rows, &machine.job("a"), &event);
            assert_eq!(first.unwrap(), expected);
            machine.accept(T0, cancel("a"));
            let ended = machine.job("a");
            let retry = SubmitJob {
                replace: Replace::EndedAt(ended.position),
                metadata: retry_mark(&event, ended.submitted).into_iter().collect(),
                ..job("a")
            };
            event = submit_event(&mut machine, retry);
        }
    }
}

#[test]
fn a_cron_job_changes_its_rules_between_two_runs() {
    let mut machine = Machine::with_session("s");
    let event = submit_event(&mut machine, nightly(1, T0));
    let rules = JobRules {
        retries: 1,
        ..REPEATABLE
    };
    let attempt = |machine: &mut Machine, time_ms, is_safe, outcome| {
        let mut start = machine.claim("a", rules);
        start.next_ms = time_ms + 10;
        let claim = match is_safe {
            true => Body::StartSafeRun(StartSafeRun { start, rate: None }),
            false => Body::StartJob(start),
        };
        machine.accept(time_ms, claim);
        let first = first_submit(&machine.rows, &machine.job("a"), &event);
        machine.end(time_ms, "a", outcome, Some(0));
        first.unwrap().is_some()
    };
    assert!(!attempt(&mut machine, T0, false, "raised"));
    assert!(!attempt(&mut machine, T0, true, "ok"));
    machine.accept(T0 + 10, wake("a"));
    assert!(attempt(&mut machine, T0 + 10, true, "raised"));
    assert!(attempt(&mut machine, T0 + 10, false, "ok"));
    machine.accept(T0 + 10, cancel("a"));
    assert!(!machine.rows.has_safe_runs(&machine.job("a")).unwrap());
}

#[test]
fn a_new_cron_job_takes_over_only_a_due_run_that_has_not_begun() {
    let later_ms = T0 + 900;
    for (version, due_ms, has_begun, expected_ms) in [
        (18, T0, false, T0),
        (18, T0, true, later_ms),
        (18, T0 + 6, false, later_ms),
        (17, T0, false, later_ms),
    ] {
        let mut machine = with_jobs(vec![nightly(1, due_ms)]);
        machine.version = Some(version);
        if has_begun {
            machine.start(T0, "a", ONCE);
        }
        machine.accept(T0 + 5, submit(vec![nightly(2, later_ms)]));
        assert_eq!(machine.job("a").due_ms, expected_ms);
    }
}

#[test]
fn a_wait_skips_what_was_consumed_before_a_position_until_the_session_ends() {
    let mut machine = with_jobs(vec![job("a")]);
    let attempt = machine.start(T0, "a", ONCE);
    let mut consumptions = Vec::new();
    for by in ["bank", "shop", "bank"] {
        let write = pay(&mut machine);
        consume(&mut machine, &attempt, by, write);
        consumptions.push(write);
    }
    let [first, second, third] = consumptions[..] else {
        unreachable!()
    };
    let before = |before| EarlierSignals {
        session_id: "s",
        variable: "paid",
        before,
    };
    let skip = |position, by| before(position).skip(&machine.rows, by, 0).unwrap();
    assert_eq!(
        [first, third, third + 2].map(|it| skip(it, "bank")),
        [0, first, third]
    );
    assert_eq!([skip(third, "shop"), skip(third, "*")], [second, 0]);
    let contains = |write| before(third).contains(&machine.rows, write).unwrap();
    assert_eq!([first, second, third].map(contains), [true, true, false]);

    machine.end(T0, "a", "ok", None);
    let delete = snakepit_machine::DeleteSession {
        session_id: "s".into(),
        force: false,
    };
    machine.accept(T0, Body::DeleteSession(delete));
    let key = RowKey::ConsumedSignal("s".into(), "paid".into(), first);
    assert_eq!(
        snakepit_machine::Rows::get(&machine.rows, &key).unwrap(),
        None
    );
}

/// Sets the variable `paid`, and returns the position of that write.
fn pay(machine: &mut Machine) -> u64 {
    let amount = int(machine.head().position.cast_signed());
    machine.accept(T0, Body::Commit(commit(vec![set_to("paid", amount)])));
    machine.head().position
}

fn consume(machine: &mut Machine, attempt: &str, by: &str, write: u64) {
    let body = Body::PutSignalStep(PutSignalStep {
        step: PutStep {
            session_id: "s".into(),
            step: "wait_for answered".into(),
            digest: write.to_le_bytes().repeat(4),
            result: Vec::new(),
        },
        variable: "paid".into(),
        by: by.into(),
        position: write,
    });
    let effects = machine.step(T0, &from_call(attempt, "", body));
    effects.outcome.unwrap();
}

#[test]
fn a_deleted_variable_leaves_no_consumed_signals() {
    let mut machine = with_jobs(vec![job("a")]);
    let attempt = machine.start(T0, "a", ONCE);
    let (first, second) = (pay(&mut machine), pay(&mut machine));
    let has_row = |machine: &Machine, write| {
        let key = RowKey::ConsumedSignal("s".into(), "paid".into(), write);
        let row = snakepit_machine::Rows::get(&machine.rows, &key);
        row.unwrap().is_some()
    };
    consume(&mut machine, &attempt, "*", first);
    assert!(has_row(&machine, first));
    machine.accept(T0, delete_variable("s", "paid"));
    consume(&mut machine, &attempt, "*", second);
    assert_eq!(
        [0, first, second].map(|it| has_row(&machine, it)),
        [false; 3]
    );
}

#[test]
fn the_signal_of_a_cron_run_stands_for_no_earlier_write() {
    let mut machine = with_jobs(vec![nightly(1, T0)]);
    let attempt = machine.start(T0, "a", ONCE);
    let (first, second) = (pay(&mut machine), pay(&mut machine));
    consume(&mut machine, &attempt, "*", second);
    let earlier = EarlierSignals {
        session_id: "s",
        variable: "paid",
        before: u64::MAX,
    };
    assert_eq!(earlier.skip(&machine.rows, "*", 0).unwrap(), 0);
    let contains = |write| earlier.contains(&machine.rows, write).unwrap();
    assert_eq!([first, second].map(contains), [false, true]);
}

#[test]
fn one_command_cancels_a_parent_and_its_child_unless_the_parent_has_succeeded() {
    for has_succeeded in [false, true] {
        let mut machine = with_jobs(vec![job("parent")]);
        machine.accept(T0, create("other", TTL_MS));
        let mut child = commit_jobs(vec![job("child")], None);
        child.commit.session_id = "other".into();
        machine.accept(T0, Body::CommitJobs(child));
        if has_succeeded {
            machine.start(T0, "parent", ONCE);
            machine.end(T0, "parent", "ok", None);
        }
        let stopped = |name: &str, submitted| StoppedJob {
            name: name.into(),
            submitted,
            ..StoppedJob::default()
        };
        let body = CancelWithChildren {
            cancel: stop_jobs(&[("parent", "")], StopOutcome::Cancelled),
            children: vec![AwaitedChild {
                session_id: "other".into(),
                job: stopped("child", 4),
                ancestor: stopped("parent", 2),
            }],
        };
        machine.accept(T0, Body::CancelWithChildren(body));
        let child = machine.rows.open_job("other", "child").unwrap();
        assert_eq!(child.is_some(), has_succeeded);
    }
}
