//! The exact events and rows of each command.

use snakepit_machine::{
    Answer, AttemptRow, Body, CommittedCall, EndedCall, JobEnding, JobOptions, JobQueue, JobRow,
    Kept, PausesRow, Payload, ReadyKey, Row, RowKey, SessionJobsRow, SessionRow, StopOutcome,
    ToolJobsRow, stored,
};

use super::*;

type Change = (RowKey, Option<Row>);

const ATTEMPT: &str = "job:2:a2";

/// The row of job `a` after its submit at position 2.
fn submitted() -> JobRow {
    JobRow {
        session_id: "s".into(),
        name: "a".into(),
        tool: "train".into(),
        principal: origin("").principal,
        key: "key".into(),
        digest: vec![1; 32],
        place: JobPlace::Ready,
        submitted: 2,
        position: 2,
        last_event: 2,
        order: 2,
        submitted_ms: T0,
        due_ms: T0,
        changed_ms: T0,
        ..JobRow::default()
    }
}

/// The same after its start at position 3.
fn running() -> JobRow {
    JobRow {
        place: JobPlace::Running {
            call_id: ATTEMPT.into(),
        },
        started_ms: T0 + 5,
        attempts: 1,
        ..moved(submitted(), 3, T0 + 5)
    }
}

fn moved(job: JobRow, position: u64, changed_ms: u64) -> JobRow {
    JobRow {
        position,
        last_event: position,
        changed_ms,
        ..job
    }
}

fn open(job: Option<JobRow>) -> Change {
    let row = job.map(|job| Row::Job(job.into()));
    (RowKey::Job("s".into(), "a".into()), row)
}

fn ended(job: JobRow) -> Change {
    let key = RowKey::EndedJob("s".into(), 0, "a".into());
    (key, Some(Row::Job(job.into())))
}

fn ready(order: u64, position: Option<u64>) -> Change {
    let key = ReadyKey {
        queue: JobQueue {
            tool: "train".into(),
            pool: String::new(),
            principal: "ada".into(),
        },
        order,
        session_id: "s".into(),
        name: "a".into(),
    };
    (RowKey::Ready(key.into()), position.map(Row::Ready))
}

fn timer(time_ms: u64, exists: bool) -> Change {
    let key = RowKey::JobTimer(time_ms, "s".into(), "a".into());
    (key, exists.then_some(Row::Deadline))
}

fn counts([waiting, ready, running]: [u64; 3]) -> Change {
    let row = ToolJobsRow {
        waiting,
        ready,
        running,
    };
    let row = (row != ToolJobsRow::default()).then_some(Row::ToolJobs(row));
    (RowKey::ToolJobs("train".into()), row)
}

/// The session has one job, which is open or has ended at this time.
fn summary(ended_ms: Option<u64>) -> Change {
    let row = SessionJobsRow {
        open: ended_ms.is_none().into(),
        ended: Kept {
            epoch: 0,
            count: ended_ms.is_some().into(),
            began_ms: ended_ms.unwrap_or(0),
        },
        ..SessionJobsRow::default()
    };
    (RowKey::SessionJobs("s".into()), Some(Row::SessionJobs(row)))
}

fn no_attempt() -> Change {
    (RowKey::Attempt(ATTEMPT.into()), None)
}

/// Check a command whose last event is at this position. All earlier commands had one event.
#[track_caller]
fn assert_effects(
    effects: &Effects,
    (last, time_ms): (u64, u64),
    answer: Answer,
    payloads: Vec<Payload>,
    mut rows: Vec<Change>,
) {
    let first = last + 1 - payloads.len() as u64;
    let events = (first..).zip(payloads);
    let events = events.map(|(at, payload)| event((at, at, first), "s", time_ms, None, payload));
    rows.push(head(last, time_ms, 1));
    rows.push(session_row(SessionRow {
        revision: last,
        ..new_session("s", T0)
    }));
    let expected = Effects {
        outcome: Ok(answer),
        events: events.collect(),
        changes: row_changes(rows),
    };
    assert_eq!(*effects, expected);
}

fn started() -> Machine {
    let mut machine = with_jobs(vec![job("a")]);
    machine.start(T0 + 5, "a", REPEATABLE);
    machine
}

#[test]
fn a_submit_makes_a_job_ready() {
    let effects = Machine::with_session("s").run(T0, submit(vec![job("a")]));
    let payload = Payload::JobSubmitted(stored::JobSubmitted {
        name: "a".into(),
        tool: "train".into(),
        key: "key".into(),
        arguments: b"arguments".to_vec(),
        digest: vec![1; 32],
        metadata: map(&[(snakepit_machine::FIRST_SUBMIT, "")]),
        due_ms: T0,
        ..Default::default()
    });
    let rows = vec![
        open(Some(submitted())),
        ready(2, Some(2)),
        counts([0, 1, 0]),
        summary(None),
        no_deadline(T0 + TTL_MS, "s"),
    ];
    assert_effects(&effects, (2, T0), committed(), vec![payload], rows);
}

#[test]
fn a_submit_records_its_options() {
    let options = JobOptions {
        idempotent: Some(false),
        retries: Some(0),
        retry_delay_ms: None,
        timeout_ms: Some(9),
    };
    let body = SubmitJob {
        pool: "gpu".into(),
        user: "bo".into(),
        metadata: map(&[("k", "v")]),
        options,
        serial: true,
        without_session: true,
        start_ms: T0 + 60,
        cron: "* * * * *".into(),
        ..job("a")
    };
    let effects = Machine::with_session("s").run(T0, submit(vec![body]));
    let payload = Payload::JobSubmitted(stored::JobSubmitted {
        name: "a".into(),
        tool: "train".into(),
        pool: "gpu".into(),
        user: "bo".into(),
        key: "key".into(),
        arguments: b"arguments".to_vec(),
        digest: vec![1; 32],
        metadata: map(&[("k", "v"), (snakepit_machine::CHECKED_CRON, "")]),
        options: Some(options),
        serial: true,
        without_session: true,
        due_ms: T0 + 60,
        when_ended: vec![],
        cron: "* * * * *".into(),
        retried: 0,
        journal: Vec::new(),
    });
    let row = JobRow {
        pool: "gpu".into(),
        user: "bo".into(),
        options,
        serial: true,
        without_session: true,
        cron: "* * * * *".into(),
        place: JobPlace::Timer { wake_ms: T0 + 60 },
        order: 0,
        due_ms: T0 + 60,
        ..submitted()
    };
    let rows = vec![
        open(Some(row)),
        timer(T0 + 60, true),
        counts([1, 0, 0]),
        summary(None),
        no_deadline(T0 + TTL_MS, "s"),
    ];
    assert_effects(&effects, (2, T0), committed(), vec![payload], rows);
}

#[test]
fn a_job_wakes_when_its_time_has_come() {
    let mut machine = with_jobs(vec![SubmitJob {
        delay_ms: 60,
        ..job("a")
    }]);
    let nothing = || Answer::Done { existed: false };
    machine.run(T0 + 59, wake("a")).assert_answer(nothing());
    machine.run(T0 + 60, wake("b")).assert_answer(nothing());
    let effects = machine.run(T0 + 60, wake("a"));
    let payload = Payload::JobDue(stored::JobDue {
        name: "a".into(),
        submitted: 2,
        previous: 2,
    });
    assert_eq!(effects.payloads(), [&payload]);
    assert_eq!(effects.outcome, Ok(Answer::Done { existed: true }));
    let row = JobRow {
        order: 3,
        due_ms: T0 + 60,
        ..moved(submitted(), 3, T0 + 60)
    };
    let rows = vec![
        open(Some(row)),
        timer(T0 + 60, false),
        ready(3, Some(3)),
        counts([0, 1, 0]),
        head(3, T0 + 60, 1),
        session_row(machine.session("s")),
    ];
    assert_eq!(effects.changes, row_changes(rows));
    machine.run(T0 + 61, wake("a")).assert_answer(nothing());
}

#[test]
fn a_start_begins_an_attempt() {
    let mut machine = with_jobs(vec![job("a")]);
    let body = Body::StartJob(machine.claim("a", REPEATABLE));
    let effects = machine.run(T0 + 5, body.clone());
    let payload = Payload::JobStarted(stored::JobStarted {
        name: "a".into(),
        submitted: 2,
        previous: 2,
        tool: "train".into(),
        call_id: ATTEMPT.into(),
        pool: "p".into(),
        node: 2,
        attempt: 1,
        rules: Some(REPEATABLE),
        next_ms: 0,
        waited_ms: 5,
        paced_until_us: 0,
        safe_defaults: false,
    });
    assert_eq!(payload.calls()[0].id, ATTEMPT);
    let attempt = AttemptRow {
        session_id: "s".into(),
        name: "a".into(),
        node: 2,
        pool: "p".into(),
        rules: REPEATABLE,
        next_ms: 0,
        position: 3,
    };
    let rows = vec![
        open(Some(running())),
        ready(2, None),
        (
            RowKey::Attempt(ATTEMPT.into()),
            Some(Row::Attempt(attempt.into())),
        ),
        counts([0, 0, 1]),
    ];
    let answer = Answer::CallStarted {
        call_id: ATTEMPT.into(),
        node: 2,
        position: 3,
    };
    assert_effects(&effects, (3, T0 + 5), answer.clone(), vec![payload], rows);
    machine.run(T0 + 6, body).assert_answer(answer);
}

#[test]
fn the_result_and_the_end_are_one_step() {
    let mut machine = started();
    let call = call_end("s", ATTEMPT);
    let alone = machine.clone().run(T0 + 9, Body::EndCall(call.clone()));
    let mut body = commit_jobs(vec![], Some(attempt_end(ATTEMPT, "ok", None)));
    body.commit.call = Some(CommittedCall::End(call.into()));
    let effects = machine.run(T0 + 9, Body::CommitJobs(body));
    let payload = Payload::JobEnded(stored::JobEnded {
        name: "a".into(),
        submitted: 2,
        previous: 3,
        tool: "train".into(),
        outcome: "succeeded".into(),
        call_id: ATTEMPT.into(),
        call_outcome: "ok".into(),
        call_position: 4,
        reason: String::new(),
    });
    let row = JobRow {
        place: SUCCEEDED,
        ending: Some(JobEnding {
            call_id: ATTEMPT.into(),
            call_outcome: "ok".into(),
            call_position: 4,
            reason: String::new(),
            time_ms: T0 + 9,
        }),
        ..moved(running(), 5, T0 + 9)
    };
    let rows = vec![
        open(None),
        ended(row),
        no_attempt(),
        counts([0, 0, 0]),
        summary(Some(T0 + 9)),
        deadline(T0 + TTL_MS, "s"),
    ];
    let mut answer = committed();
    if let Answer::Committed { call, .. } = &mut answer {
        *call = Some(EndedCall {
            outcome: "ok".into(),
            result: Vec::new(),
            position: 4,
        });
    }
    let payloads = vec![alone.events[0].payload.clone(), payload];
    assert_effects(&effects, (5, T0 + 9), answer, payloads, rows);
}

#[test]
fn a_lost_job_returns_to_its_rank() {
    let effects = started().stop(T0 + 9, "a", StopOutcome::Lost);
    let payload = Payload::JobPostponed(stored::JobPostponed {
        name: "a".into(),
        submitted: 2,
        previous: 3,
        tool: "train".into(),
        why: "lost".into(),
        call_id: ATTEMPT.into(),
        call_outcome: "lost".into(),
        call_position: 0,
        reason: "why".into(),
        due_ms: T0 + 9,
        ..stored::JobPostponed::default()
    });
    assert_eq!(payload.calls()[0].id, ATTEMPT);
    let row = JobRow {
        place: JobPlace::Ready,
        losses: 1,
        ending: Some(JobEnding {
            call_id: ATTEMPT.into(),
            call_outcome: "lost".into(),
            call_position: 0,
            reason: "why".into(),
            time_ms: T0 + 9,
        }),
        ..moved(running(), 4, T0 + 9)
    };
    let rows = vec![
        open(Some(row)),
        ready(2, Some(4)),
        no_attempt(),
        counts([0, 1, 0]),
    ];
    assert_effects(&effects, (4, T0 + 9), stopped(&["a"]), vec![payload], rows);
}

#[test]
fn a_cancel_ends_a_job() {
    let effects = with_jobs(vec![job("a")]).run(T0 + 9, cancel("a"));
    let payload = Payload::JobEnded(stored::JobEnded {
        name: "a".into(),
        submitted: 2,
        previous: 2,
        tool: "train".into(),
        outcome: "cancelled".into(),
        call_outcome: "cancelled".into(),
        reason: "why".into(),
        ..Default::default()
    });
    assert_eq!(payload.calls(), []);
    let row = JobRow {
        place: CANCELLED,
        ending: Some(JobEnding {
            call_outcome: "cancelled".into(),
            reason: "why".into(),
            time_ms: T0 + 9,
            ..JobEnding::default()
        }),
        ..moved(submitted(), 3, T0 + 9)
    };
    let rows = vec![
        open(None),
        ended(row),
        ready(2, None),
        counts([0, 0, 0]),
        summary(Some(T0 + 9)),
        deadline(T0 + TTL_MS, "s"),
    ];
    assert_effects(&effects, (3, T0 + 9), stopped(&["a"]), vec![payload], rows);
}

#[test]
fn a_pause_belongs_to_no_session() {
    let mut machine = Machine::default();
    let effects = machine.run(T0, pause(0, true));
    let payload = Payload::JobsPaused(stored::JobsPaused {
        node: 0,
        paused: true,
        reason: "why".into(),
    });
    let row = PausesRow {
        all: true,
        reason: "why".into(),
        nodes: [].into(),
    };
    let expected = Effects {
        outcome: Ok(Answer::Done { existed: true }),
        events: vec![event((1, 1, 1), "", T0, None, payload)],
        changes: row_changes(vec![
            (RowKey::Head, Some(Row::Head(machine.head()))),
            (RowKey::Pauses, Some(Row::Pauses(row))),
        ]),
    };
    assert_eq!(effects, expected);
    machine.accept(T0, pause(0, false));
    assert_eq!(machine.keys(), [RowKey::Head]);
}
