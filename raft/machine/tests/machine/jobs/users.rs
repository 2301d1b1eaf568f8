//! Whose a job is, and who has submitted it.

use snakepit_machine::{Body, Replace};

use super::*;

fn of(user: &str, name: &str) -> SubmitJob {
    SubmitJob {
        user: user.into(),
        ..job(name)
    }
}

/// Cancel a job, and let a user retry it.
fn retry_as(machine: &mut Machine, user: &str, name: &str) {
    machine.accept(T0, cancel(name));
    let again = SubmitJob {
        replace: Replace::EndedAt(machine.job(name).position),
        ..of(user, name)
    };
    machine.accept(T0, submit(vec![again]));
}

#[test]
fn the_cancelled_job_of_another_user_does_not_stand_for_a_submit() {
    let mut machine = with_jobs(vec![of("ann", "a")]);
    machine.accept(T0, submit(vec![of("bob", "a")]));
    machine.accept(T0, cancel("a"));
    let effects = machine.run(T0, submit(vec![of("bob", "a")]));
    assert_refused(&effects, RejectionKind::AlreadyExists, "another user");
    machine.version = Some(9);
    machine
        .run(T0, submit(vec![of("bob", "a")]))
        .assert_answer(committed());
    retry_as(&mut machine, "bob", "a");
    assert_eq!(machine.job("a").digest, job("a").digest);
}

#[test]
fn a_retried_job_keeps_its_first_submitter() {
    for submitter in ["shop", ""] {
        let mut machine = with_jobs(vec![of(submitter, "a")]);
        for user in ["ops", "root", submitter] {
            retry_as(&mut machine, user, "a");
            let job = machine.job("a");
            assert_eq!((&*job.user, job.submitter()), (user, submitter));
            assert_eq!(job.belongs_to("ops"), user == "ops");
            for equal in [user, submitter] {
                machine
                    .run(T0, submit(vec![of(equal, "a")]))
                    .assert_answer(committed());
            }
        }
        machine.check_replay();
    }
}

#[test]
fn the_next_steps_of_a_retried_job_keep_its_submitter() {
    let mut machine = with_jobs(vec![of("shop", "parent"), of("shop", "earlier")]);
    retry_as(&mut machine, "ops", "parent");
    let attempt = machine.start(T0, "parent", ONCE);
    let steps = vec![of("ops", "earlier"), of("ops", "next")];
    let end = commit_jobs(steps, Some(attempt_end(&attempt, "ok", None)));
    let effects = machine.step(T0, &from_call(&attempt, "", Body::CommitJobs(end)));
    assert_eq!(event_names(&effects), ["JobEnded", "JobSubmitted"]);
    let next = machine.job("next");
    assert_eq!((&*next.user, next.submitter()), ("ops", "shop"));
}
