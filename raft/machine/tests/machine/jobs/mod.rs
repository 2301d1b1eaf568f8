//! Jobs. `laws::jobs` checks them after random commands.

mod attempts;
mod eager;
mod exact;
mod fence;
mod lifetimes;
mod marks;
mod pacing;
mod stops;
mod submits;
mod users;
mod variables;
mod waiting;
mod workflows;

use snakepit_machine::{Answer, Changes, JobOutcome, JobPlace, RejectionKind, SubmitJob};

use crate::support::*;

const SUCCEEDED: JobPlace = JobPlace::Ended(JobOutcome::Succeeded);
const FAILED: JobPlace = JobPlace::Ended(JobOutcome::Failed);
const CANCELLED: JobPlace = JobPlace::Ended(JobOutcome::Cancelled);

/// Session `s` with these jobs.
fn with_jobs(jobs: Vec<SubmitJob>) -> Machine {
    let mut machine = Machine::with_session("s");
    machine.accept(T0, submit(jobs));
    machine
}

/// The answer to a commit without changes.
fn committed() -> Answer {
    Answer::Committed {
        changed: [].into(),
        sums: [].into(),
        lists: [].into(),
        attempt: 0,
        call: None,
    }
}

fn stopped(names: &[&str]) -> Answer {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    Answer::JobsStopped { names }
}

fn event_names(effects: &Effects) -> Vec<&'static str> {
    let events = effects.events.iter();
    events.map(|event| event.payload.name()).collect()
}

/// Check that a command changed nothing, and that its rejection has this kind, this text and a hint.
#[track_caller]
fn assert_refused(effects: &Effects, kind: RejectionKind, text: &str) {
    let rejection = effects.outcome.as_ref().unwrap_err();
    assert_eq!(rejection.kind, kind, "{rejection}");
    assert!(rejection.message.contains(text), "{rejection}");
    assert!(kind == RejectionKind::NotFound || rejection.message.contains("; hint: "));
    assert_eq!(
        (effects.events.len(), &effects.changes),
        (0, &Changes::default())
    );
}
