//! The life of a job in the session `u`, with all fields of its events.

use snakepit_machine::{Answer, Payload, stored};

const LATER_MS: u64 = 1_800_000_000_000;

/// The events from a position on, each with its session, the suffix of its file, and its answer.
pub(super) fn events(submitted: u64) -> Vec<(&'static str, &'static str, Payload, Option<Answer>)> {
    let (name, tool) = (|| "first".to_owned(), || "train".to_owned());
    let call_id = || "job:2:a".to_owned();
    let submit = Payload::JobSubmitted(stored::JobSubmitted {
        name: name(),
        tool: tool(),
        pool: "p".into(),
        user: "ann".into(),
        key: "0f".repeat(16),
        arguments: vec![1, 0],
        digest: (0..32).collect(),
        metadata: [("a".to_owned(), "b".to_owned())].into(),
        options: Some(stored::JobOptions {
            // Optional fields are stored also if they have the default of their type.
            idempotent: Some(false),
            retries: Some(3),
            retry_delay_ms: Some(0),
            timeout_ms: Some(120_000),
        }),
        serial: true,
        without_session: true,
        due_ms: LATER_MS,
        when_ended: vec!["earlier".into()],
        cron: "30 2 * * * Europe/Berlin".into(),
        retried: 7,
        journal: Vec::new(),
    });
    let due = Payload::JobDue(stored::JobDue {
        name: name(),
        submitted,
        previous: submitted,
    });
    let started = Payload::JobStarted(stored::JobStarted {
        name: name(),
        submitted,
        previous: submitted + 1,
        tool: tool(),
        call_id: call_id(),
        pool: "p".into(),
        node: 2,
        attempt: 1,
        rules: Some(stored::JobRules {
            repeatable: true,
            retries: 3,
            timeout_ms: 120_000,
            running_max: 4,
            node_timeout_ms: 10_000,
        }),
        next_ms: LATER_MS + 86_400_000,
        waited_ms: 300,
        paced_until_us: 0,
        safe_defaults: false,
    });
    let postponed = Payload::JobPostponed(stored::JobPostponed {
        name: name(),
        submitted,
        previous: submitted + 2,
        tool: tool(),
        why: "retry".into(),
        call_id: call_id(),
        call_outcome: "raised".into(),
        call_position: 25,
        reason: "the tool has raised ValueError".into(),
        due_ms: 1_700_000_000_000,
        ..stored::JobPostponed::default()
    });
    let mut again = started.clone();
    if let Payload::JobStarted(body) = &mut again {
        (body.previous, body.attempt, body.call_id) = (submitted + 3, 2, "job:2:b".into());
    }
    let ended = Payload::JobEnded(stored::JobEnded {
        name: name(),
        submitted,
        previous: submitted + 4,
        tool: tool(),
        outcome: "failed".into(),
        call_id: "job:2:b".into(),
        call_outcome: "raised".into(),
        call_position: 25,
        reason: "the tool has raised ValueError".into(),
    });
    let stopped = Answer::JobsStopped {
        names: vec![name(), "second".into()],
    };
    let paused = Payload::JobsPaused(stored::JobsPaused {
        node: 2,
        paused: true,
        reason: "maintenance".into(),
    });
    let stop = Payload::JobStopRequested(stored::JobStopRequested {
        name: name(),
        submitted: submitted + 7,
        previous: submitted + 9,
    });
    let (mut second, mut second_due, mut second_started) =
        (submit.clone(), due.clone(), started.clone());
    if let (Payload::JobSubmitted(job), Payload::JobDue(due), Payload::JobStarted(start)) =
        (&mut second, &mut second_due, &mut second_started)
    {
        job.retried = submitted + 5;
        (due.submitted, due.previous) = (submitted + 7, submitted + 7);
        (start.submitted, start.previous) = (submitted + 7, submitted + 8);
    }
    if let Payload::JobStarted(start) = &mut second_started {
        start.paced_until_us = LATER_MS * 1_000;
    }
    let step = Payload::JobStepStored(stored::JobStepStored {
        name: name(),
        submitted: submitted + 7,
        step: "ask".into(),
        digest: vec![1; 32],
        result: b"result".to_vec(),
        ..Default::default()
    });
    vec![
        ("u", "", submit, None),
        ("u", "", due, None),
        ("u", "", started, None),
        ("u", "", postponed, None),
        ("u", "again", again, None),
        ("u", "", ended, Some(stopped)),
        ("", "", paused, Some(Answer::Done { existed: true })),
        ("u", "second", second, None),
        ("u", "second", second_due, None),
        ("u", "second", second_started, None),
        ("u", "", stop, None),
        ("u", "", step, None),
    ]
}

/// A workflow that is submitted at this position, with an entry and an answer.
pub(super) fn workflow_events(submitted: u64) -> [(&'static str, Payload); 5] {
    let name = || "workflow".to_owned();
    let Payload::JobSubmitted(job) = events(submitted).remove(0).2 else {
        panic!("the first event is no submit");
    };
    let job = stored::JobSubmitted {
        name: name(),
        ..job
    };
    let entry = stored::JobEntryRecorded {
        name: name(),
        submitted,
        previous: 1,
        number: 2,
        phase: "retry".into(),
        start: 1,
        kind: "signal".into(),
        operation: "paid".into(),
        arguments: b"arguments".to_vec(),
        outcome: "ok".into(),
        result: b"result".to_vec(),
        state: b"state".to_vec(),
        deadline_ms: LATER_MS,
        wait: Some(stored::WaitCondition {
            variable: "paid".into(),
            by: vec!["staff-*".into()],
            jobs: [("second".into(), 3)].into(),
        }),
        event: 4,
        children: [("third".into(), 5)].into(),
        ..Default::default()
    };
    let answer = stored::JobAnswered {
        name: name(),
        submitted,
        question: submitted + 1,
        value: b"value".to_vec(),
    };
    let rerun = stored::JobSubmitted {
        name: "rerun".into(),
        journal: vec![submitted + 1],
        ..job.clone()
    };
    let later_entry = stored::JobEntryRecorded {
        exclude_submitter: true,
        ..entry.clone()
    };
    [
        ("workflow", Payload::JobSubmitted(job)),
        ("", Payload::JobEntryRecorded(entry)),
        ("", Payload::JobAnswered(answer)),
        ("excluding", Payload::JobEntryRecorded(later_entry)),
        ("journal", Payload::JobSubmitted(rerun)),
    ]
}
