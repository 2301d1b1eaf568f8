//! Jobs that wait for a variable.

use snakepit_machine::{
    Body, JOB_WAITERS_MAX, JOBS_WOKEN_MAX, JobRows as _, StopOutcome, VariableChange, WaitJob,
};

use super::*;

fn suspend(machine: &mut Machine, name: &str, variable: &str, seen: u64) -> Effects {
    let attempt = machine.start(T0, name, ONCE);
    let body = WaitJob {
        seen,
        ..wait(&attempt, variable, "staff-*", 100)
    };
    machine.run(T0, Body::WaitJob(body))
}

fn write(machine: &mut Machine, principal: &str, changes: Vec<VariableChange>) -> Effects {
    let command = command_from(principal, "", Body::Commit(commit(changes)));
    machine.step(T0 + 1, &command)
}

fn is_waiting(machine: &Machine, name: &str) -> bool {
    matches!(machine.place(name), JobPlace::Variable { .. })
}

#[test]
fn only_a_write_of_its_variable_by_a_matching_principal_wakes_a_job() {
    for change in [
        set_to("ok", int(1)),
        add("ok", int(1)),
        change_end("ok", 0, &["1"]),
    ] {
        let mut machine = with_jobs(vec![job("a"), job("b")]);
        suspend(&mut machine, "a", "ok", 0);
        suspend(&mut machine, "b", "other", 0);
        write(&mut machine, "customer", vec![change.clone()]);
        assert!(is_waiting(&machine, "a"));
        assert_eq!(
            write(&mut machine, "staff-eve", vec![change]).events.len(),
            1
        );
        assert_eq!(machine.place("a"), JobPlace::Ready);
        assert!(is_waiting(&machine, "b") && machine.job("a").failures == 0);
        machine.check_replay();
    }
}

#[test]
fn a_write_between_the_read_and_the_wait_is_not_lost() {
    let mut machine = with_jobs(vec![job("a")]);
    write(&mut machine, "staff-eve", vec![set_to("ok", int(1))]);
    suspend(&mut machine, "a", "ok", 0);
    assert_eq!(machine.place("a"), JobPlace::Ready);
    let seen = machine.variable("s", "ok").position();
    suspend(&mut machine, "a", "ok", seen);
    assert!(is_waiting(&machine, "a"));
}

#[test]
fn a_timeout_a_cancellation_and_a_stop_end_a_wait() {
    let mut machine = with_jobs(vec![job("a"), job("b"), job("c")]);
    suspend(&mut machine, "a", "ok", 0);
    suspend(&mut machine, "b", "ok", 0);
    assert!(machine.accept(T0 + 99, wake("a")).events.is_empty());
    machine.accept(T0 + 100, wake("a"));
    machine.accept(T0 + 100, cancel("b"));
    let attempt = machine.start(T0 + 100, "c", ONCE);
    let stop = stop_jobs(&[("c", "")], StopOutcome::Requested);
    machine.accept(T0 + 100, Body::StopJobs(stop));
    machine.accept(T0 + 100, Body::WaitJob(wait(&attempt, "ok", "*", 100)));
    let places = ["a", "b", "c"].map(|name| machine.place(name));
    assert_eq!(places, [JobPlace::Ready, CANCELLED, CANCELLED]);
    assert_eq!(machine.rows.job_waiters("s", "ok").unwrap(), None);
}

#[test]
fn the_jobs_that_one_command_can_wake_are_limited() {
    let mut machine = Machine::with_session("s");
    let variables = ["a", "b", "c", "d", "e"];
    for number in 0..=JOBS_WOKEN_MAX {
        let name = number.to_string();
        machine.accept(T0, submit(vec![job(&name)]));
        suspend(&mut machine, &name, variables[number / JOB_WAITERS_MAX], 0);
    }
    machine.accept(T0, submit(vec![job("extra")]));
    let extra = suspend(&mut machine, "extra", "a", 0);
    assert_refused(&extra, RejectionKind::Invalid, "1000 jobs already wait");
    let changes = variables.map(|name| set_to(name, int(1)));
    let all = write(&mut machine, "staff-eve", changes.to_vec());
    assert_refused(&all, RejectionKind::Invalid, "can wake at most 4000");
    write(&mut machine, "staff-eve", changes[..4].to_vec());
    assert_eq!(machine.rows.tool_jobs("train").unwrap().ready, 4_000);
}
