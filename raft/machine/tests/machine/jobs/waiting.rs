//! Jobs that wait for their turn, for other jobs, or for the times of cron.

use snakepit_machine::{
    Body, JOB_DEPENDENTS_MAX, JobRows as _, JobRules, Replace, SERIAL_GUESS, StartJob, StopOutcome,
};

use super::*;

fn serial(name: &str) -> SubmitJob {
    SubmitJob {
        serial: true,
        ..job(name)
    }
}

fn guessed(name: &str) -> SubmitJob {
    SubmitJob {
        metadata: [(SERIAL_GUESS.into(), String::new())].into(),
        ..serial(name)
    }
}

fn after(name: &str, others: &[&str]) -> SubmitJob {
    SubmitJob {
        when_ended: others.iter().map(|name| (*name).to_owned()).collect(),
        replace: Replace::Always,
        ..job(name)
    }
}

fn cron(name: &str) -> SubmitJob {
    SubmitJob {
        cron: "* * * * *".into(),
        start_ms: T0 + 60,
        replace: Replace::Always,
        ..job(name)
    }
}

fn reason(machine: &Machine, name: &str) -> String {
    let wait = machine.rows.job_wait(&machine.job(name)).unwrap();
    wait.map(|wait| wait.to_string()).unwrap_or_default()
}

/// The names in the line of the session.
fn line(machine: &Machine) -> String {
    let mut names = String::new();
    let mut next = machine.rows.session_jobs("s").unwrap().first;
    while !next.is_empty() {
        names += &next;
        next = machine.job(&next).line.unwrap().behind;
    }
    names
}

/// Wake job `c` if it waits, and start it.
fn start_run(machine: &mut Machine, time_ms: u64, rules: JobRules, next_ms: u64) {
    machine.accept(time_ms, wake("c"));
    let claim = StartJob {
        next_ms,
        ..machine.claim("c", rules)
    };
    machine.accept(time_ms, Body::StartJob(claim));
}

#[test]
fn serial_jobs_join_the_line_when_they_are_due() {
    let late = SubmitJob {
        delay_ms: 10,
        ..serial("z")
    };
    let mut machine = with_jobs(vec![late, serial("a"), serial("b"), job("x"), serial("c")]);
    assert_eq!(reason(&machine, "z"), "waits for its time");
    machine.accept(T0 + 10, wake("z"));
    assert_eq!(line(&machine), "abcz");
    assert_eq!(
        reason(&machine, "c"),
        "waits for its turn, which job a has now"
    );
    assert_eq!(
        [machine.place("a"), machine.place("x")],
        [JobPlace::Ready, JobPlace::Ready]
    );
    let early = Body::StartJob(machine.claim("b", ONCE));
    assert_refused(&machine.run(T0 + 10, early), RejectionKind::Conflict, "b@s");
    machine.accept(T0 + 10, cancel("b"));
    assert_eq!(
        (line(&machine), machine.place("c")),
        ("acz".into(), JobPlace::Line)
    );
    machine.accept(T0 + 10, cancel("z"));
    machine.start(T0 + 10, "a", ONCE);
    machine.accept(T0 + 10, cancel("a"));
    assert_eq!(
        (line(&machine), machine.place("c")),
        ("c".into(), JobPlace::Ready)
    );
}

#[test]
fn a_serial_job_keeps_its_turn_between_attempts() {
    let mut machine = with_jobs(vec![serial("a"), serial("b")]);
    let rules = JobRules {
        retries: 1,
        ..REPEATABLE
    };
    machine.start(T0, "a", rules);
    machine.stop(T0, "a", StopOutcome::Lost);
    machine.start(T0, "a", rules);
    machine.end(T0, "a", "raised", Some(10));
    assert_eq!(
        (line(&machine), machine.place("b")),
        ("ab".into(), JobPlace::Line)
    );
    machine.accept(T0 + 10, wake("a"));
    machine.start(T0 + 10, "a", rules);
    machine.end(T0 + 10, "a", "raised", Some(10));
    assert_eq!(
        (line(&machine), machine.place("b")),
        ("b".into(), JobPlace::Ready)
    );
}

#[test]
fn each_kind_of_end_counts_for_those_who_wait() {
    let names = ["ended", "ok", "raised", "lost", "cancelled", "replaced"];
    let mut machine = with_jobs(names.map(job).to_vec());
    machine.accept(T0, cancel("ended"));
    let late = SubmitJob {
        delay_ms: 10,
        ..after("late", &["ok", "ok"])
    };
    machine.accept(
        T0,
        submit(vec![after("all", &names), late, after("now", &["ended"])]),
    );
    assert_eq!(reason(&machine, "all"), "waits for the end of 5 jobs");
    assert_eq!(machine.place("now"), JobPlace::Ready);
    for name in ["ok", "raised", "lost"] {
        machine.start(T0, name, ONCE);
        machine.end(T0, name, name, None);
    }
    machine.accept(T0, cancel("cancelled"));
    assert_eq!(reason(&machine, "all"), "waits for the end of 1 job");
    machine.accept(T0, submit(vec![after("replaced", &["replaced"])]));
    assert_eq!(
        [machine.place("all"), machine.place("replaced")],
        [JobPlace::Ready, JobPlace::Ready]
    );
    assert_eq!(machine.place("late"), JobPlace::Timer { wake_ms: T0 + 10 });
}

#[test]
fn only_existing_jobs_that_end_can_be_awaited() {
    let mut machine = with_jobs(vec![cron("c")]);
    let mut wait_for = |name| machine.run(T0, submit(vec![after("a", &[name])]));
    assert_refused(
        &wait_for("a"),
        RejectionKind::NotFound,
        "Job not found: a@s",
    );
    assert_refused(&wait_for("c"), RejectionKind::Invalid, "is a cron job");
}

#[test]
fn a_new_job_with_an_old_name_does_not_inherit_what_it_waits_for() {
    let mut machine = with_jobs(vec![
        job("a"),
        job("b"),
        after("w", &["a"]),
        after("w", &["b"]),
    ]);
    machine.accept(T0, cancel("a"));
    assert_eq!(machine.place("w"), JobPlace::Awaiting { jobs: 1 });
    machine.accept(T0, cancel("b"));
    assert_eq!(machine.place("w"), JobPlace::Ready);
}

#[test]
fn only_open_jobs_count_towards_the_limit_of_dependents() {
    let mut machine = with_jobs(vec![job("a")]);
    let names: Vec<_> = (0..JOB_DEPENDENTS_MAX)
        .map(|number| number.to_string())
        .collect();
    for name in names.iter().chain(&names) {
        machine.accept(T0, submit(vec![after(name, &["a"])]));
    }
    assert_eq!(machine.job("a").dependents.len(), JOB_DEPENDENTS_MAX);
    let effects = machine.run(T0, submit(vec![after("more", &["a"])]));
    assert_refused(
        &effects,
        RejectionKind::Exhausted,
        "16 jobs already wait for job a@s",
    );
    machine.accept(T0, cancel("a"));
    assert!(
        names
            .iter()
            .all(|name| machine.place(name) == JobPlace::Ready)
    );
}

#[test]
fn a_cron_job_waits_again_after_each_kind_of_run() {
    let mut machine = with_jobs(vec![cron("c")]);
    for (run, outcome) in (1..).zip(["ok", "raised", "lost"]) {
        let (now, wake_ms) = (T0 + 60 * run, T0 + 60 * (run + 1));
        assert_eq!(machine.job("c").idempotency_key(), format!("key-{now}"));
        start_run(&mut machine, now, ONCE, wake_ms);
        assert_eq!(
            event_names(&machine.end(now, "c", outcome, Some(1))),
            ["JobPostponed"]
        );
        let job = machine.job("c");
        assert_eq!(
            (job.place, job.runs, job.attempts),
            (JobPlace::Timer { wake_ms }, run, 0)
        );
        assert_eq!(job.ending.unwrap().call_outcome, outcome);
    }
    start_run(&mut machine, T0 + 240, ONCE, T0 + 300);
    machine.accept(T0 + 240, cancel("c"));
    assert_eq!(machine.place("c"), CANCELLED);
}

#[test]
fn each_run_of_a_cron_job_has_its_own_retries_and_its_own_turn() {
    let mut machine = with_jobs(vec![SubmitJob {
        serial: true,
        ..cron("c")
    }]);
    let rules = JobRules {
        retries: 1,
        ..REPEATABLE
    };
    start_run(&mut machine, T0 + 60, rules, T0 + 120);
    machine.accept(T0 + 60, submit(vec![serial("b")]));
    machine.end(T0 + 60, "c", "raised", Some(0));
    assert_eq!(
        machine.job("c").idempotency_key(),
        format!("key-{}", T0 + 60)
    );
    start_run(&mut machine, T0 + 60, rules, T0 + 120);
    // The run lasts over three times, which become one run.
    let now = T0 + 250;
    machine.end(now, "c", "raised", Some(0));
    assert_eq!(
        (line(&machine), machine.job("c").failures),
        ("bc".into(), 0)
    );
    machine.accept(now, cancel("b"));
    start_run(&mut machine, now, rules, T0 + 300);
    machine.end(now, "c", "ok", None);
    assert_eq!(
        (line(&machine), machine.place("c")),
        (String::new(), JobPlace::Timer { wake_ms: T0 + 300 })
    );
}

#[test]
fn no_time_of_a_cron_job_runs_twice_and_the_last_one_ends_it() {
    let mut machine = with_jobs(vec![cron("c")]);
    machine.accept(T0 + 60, wake("c"));
    let claim = StartJob {
        next_ms: T0 + 60,
        ..machine.claim("c", ONCE)
    };
    assert_refused(
        &machine.run(T0 + 60, Body::StartJob(claim)),
        RejectionKind::Invalid,
        "next time",
    );
    start_run(&mut machine, T0 + 60, ONCE, 0);
    machine.end(T0 + 60, "c", "ok", None);
    assert_eq!(machine.place("c"), SUCCEEDED);
}

#[test]
fn a_replacement_leaves_an_equal_open_cron_job_alone() {
    let mut machine = with_jobs(vec![cron("c")]);
    machine
        .run(T0, submit(vec![cron("c")]))
        .assert_answer(committed());
    let changed = submit(vec![SubmitJob {
        digest: vec![2; 32],
        ..cron("c")
    }]);
    assert_eq!(
        event_names(&machine.run(T0, changed.clone())),
        ["JobEnded", "JobSubmitted"]
    );
    machine.accept(T0, cancel("c"));
    assert_eq!(event_names(&machine.run(T0, changed)), ["JobSubmitted"]);
}

#[test]
fn a_released_guess_leaves_the_line_and_keeps_its_place() {
    let late = SubmitJob {
        delay_ms: 100,
        ..guessed("e")
    };
    let mut machine = with_jobs(vec![
        guessed("a"),
        guessed("b"),
        serial("c"),
        guessed("d"),
        late,
    ]);
    let release = |machine: &mut Machine, time_ms, name| {
        let body = release_job(&machine.job(name));
        machine.accept(time_ms, body).events.len() == 1
    };
    assert!(release(&mut machine, T0, "d") && !release(&mut machine, T0, "d"));
    assert!(!release(&mut machine, T0, "c"), "its tool is serial");
    assert_eq!(
        (&*line(&machine), machine.place("d")),
        ("abc", JobPlace::Ready)
    );

    let rules = JobRules {
        retries: 1,
        ..REPEATABLE
    };
    machine.start(T0, "a", rules);
    machine.end(T0, "a", "raised", Some(500));
    assert!(release(&mut machine, T0, "a"));
    assert_eq!(machine.place("a"), JobPlace::Timer { wake_ms: T0 + 500 });

    let claim = machine.claim("b", ONCE);
    assert!(release(&mut machine, T0, "b"));
    machine.accept(T0, Body::StartJob(claim));
    assert_eq!(
        (&*line(&machine), machine.place("c")),
        ("c", JobPlace::Ready)
    );

    assert!(
        !release(&mut machine, T0 + 100, "e"),
        "it must be woken first"
    );
    machine.accept(T0 + 100, wake("e"));
    assert!(release(&mut machine, T0 + 100, "e"));
    assert_eq!(
        (&*line(&machine), machine.place("e")),
        ("c", JobPlace::Ready)
    );
    machine.check_replay();
}

#[test]
fn a_retry_awaits_the_dependencies_that_are_open_again() {
    let mut machine = with_jobs(vec![job("open"), job("ended"), cron("c"), job("sum")]);
    machine.accept(T0, cancel("ended"));
    machine.accept(T0, cancel("sum"));
    let again = SubmitJob {
        replace: Replace::EndedAt(machine.job("sum").position),
        ..after("sum", &["open", "ended", "c", "gone"])
    };
    machine.accept(T0, submit(vec![again]));
    assert_eq!(machine.place("sum"), JobPlace::Awaiting { jobs: 1 });
    machine.accept(T0, cancel("open"));
    assert_eq!(machine.place("sum"), JobPlace::Ready);
}
