//! Requests to stop.

use snakepit_machine::{Body, JobRules, StartJob, StopOutcome};

use super::*;

const RETRIED: JobRules = JobRules {
    retries: 3,
    ..REPEATABLE
};

fn request() -> Body {
    Body::StopJobs(stop_jobs(&[("a", "")], StopOutcome::Requested))
}

#[test]
fn a_stop_marks_a_running_job_once_and_cancels_any_other() {
    let mut machine = with_jobs(vec![job("a")]);
    assert_eq!(event_names(&machine.accept(T0, request())), ["JobEnded"]);
    assert_eq!(machine.place("a"), CANCELLED);
    assert_eq!(machine.accept(T0, request()).outcome, Ok(stopped(&[])));

    let mut machine = with_jobs(vec![job("a")]);
    let call_id = machine.start(T0, "a", RETRIED);
    for events in [&["JobStopRequested"][..], &[]] {
        let effects = machine.accept(T0, request());
        assert_eq!(event_names(&effects), events);
        assert_eq!(effects.outcome, Ok(stopped(&["a"])));
    }
    assert_eq!(machine.place("a"), JobPlace::Running { call_id });
}

#[test]
fn a_stopped_job_never_runs_again() {
    type End = fn(&mut Machine) -> Effects;
    let returned: End = |it| it.stop(T0, "a", StopOutcome::Returned { pause_ms: 0 });
    let ends: [(End, JobPlace); 5] = [
        (|it| it.end(T0, "a", "ok", None), SUCCEEDED),
        (|it| it.end(T0, "a", "raised", Some(1)), FAILED),
        (|it| it.stop(T0, "a", StopOutcome::Lost), CANCELLED),
        (|it| it.stop(T0, "a", StopOutcome::Interrupted), CANCELLED),
        (returned, CANCELLED),
    ];
    for (end, place) in ends {
        for cron in ["", "* * * * *"] {
            let mut machine = with_jobs(vec![SubmitJob {
                cron: cron.into(),
                start_ms: T0,
                ..job("a")
            }]);
            let claim = StartJob {
                next_ms: T0 + 60_000,
                ..machine.claim("a", RETRIED)
            };
            machine.accept(T0, Body::StartJob(claim));
            machine.accept(T0, request());
            end(&mut machine);
            assert_eq!(machine.place("a"), place, "{cron}");
            assert!(machine.job("a").is_stopped());
        }
    }
}
