//! Examples of the commands, rows and keys of jobs, with each variant of their enums.

use snakepit_machine::*;

use super::map;

const SESSION: &str = "session-1";
const ATTEMPT: &str = "job:2:a";
const TIME_MS: u64 = 1_700_000_000_000;

fn options() -> JobOptions {
    JobOptions {
        idempotent: Some(true),
        retries: Some(3),
        retry_delay_ms: None,
        timeout_ms: Some(120_000),
    }
}

fn rules() -> JobRules {
    JobRules {
        repeatable: true,
        retries: 3,
        timeout_ms: 120_000,
        running_max: 4,
        node_timeout_ms: 10_000,
    }
}

fn submit(name: &str, replace: Replace) -> SubmitJob {
    SubmitJob {
        name: name.into(),
        replace,
        tool: "train".into(),
        pool: "pool-1".into(),
        user: "ann".into(),
        key: "key-1".into(),
        arguments: vec![1, 0],
        digest: vec![8; 32],
        metadata: map(&[("a", "b")]),
        options: options(),
        serial: true,
        ..SubmitJob::default()
    }
}

fn commit_jobs(submit: Vec<SubmitJob>, end: Option<EndAttempt>) -> Body {
    let commit = Commit {
        session_id: SESSION.into(),
        ..Commit::default()
    };
    Body::CommitJobs(CommitJobs {
        commit,
        submit,
        end,
    })
}

fn stop(outcome: StopOutcome) -> Body {
    Body::StopJobs(StopJobs {
        session_id: SESSION.into(),
        jobs: vec![StoppedJob {
            name: "first".into(),
            submitted: 300,
            call_id: ATTEMPT.into(),
        }],
        outcome,
        reason: "its node is silent".into(),
        term: 1,
    })
}

pub(super) fn commands() -> Vec<(&'static str, Body)> {
    let later = SubmitJob {
        delay_ms: 30_000,
        when_ended: vec!["first".into()],
        without_session: true,
        ..submit("second", Replace::Always)
    };
    let nightly = SubmitJob {
        start_ms: TIME_MS,
        cron: "30 2 * * * Europe/Berlin".into(),
        cancel_reason: "a replay has submitted it".into(),
        ..submit("nightly", Replace::EndedAt(300))
    };
    let end = EndAttempt {
        call_id: ATTEMPT.into(),
        outcome: "raised".into(),
        retry_after_ms: Some(1_000),
        reason: "the tool has raised ValueError".into(),
    };
    let start = Body::StartJob(StartJob {
        session_id: SESSION.into(),
        name: "first".into(),
        position: 300,
        call_id: ATTEMPT.into(),
        pool: "pool-1".into(),
        rules: rules(),
        next_ms: TIME_MS,
    });
    let Body::StartJob(claim) = start.clone() else {
        unreachable!()
    };
    let safe_run = Body::StartSafeRun(snakepit_machine::StartSafeRun {
        start: claim.clone(),
        rate: snakepit_machine::Rate::new(600, 60_000),
    });
    let paced = Body::StartPacedJob(snakepit_machine::StartPacedJob {
        start: claim,
        rate: snakepit_machine::Rate::new(600, 60_000).unwrap(),
    });
    let step = snakepit_machine::PutStep {
        session_id: SESSION.into(),
        step: "ask".into(),
        digest: vec![1; 32],
        result: b"result".to_vec(),
    };
    let signal_step = Body::PutSignalStep(snakepit_machine::PutSignalStep {
        step: step.clone(),
        variable: "approved".into(),
        by: "staff-*".into(),
        position: 300,
    });
    let wake = Body::WakeJob(WakeJob {
        session_id: SESSION.into(),
        name: "second".into(),
    });
    let release = Body::ReleaseJob(ReleaseJob {
        session_id: SESSION.into(),
        name: "second".into(),
        tool: "train".into(),
        pool: "pool-1".into(),
    });
    let pause = Body::PauseJobs(PauseJobs {
        node: 2,
        paused: true,
        reason: "maintenance".into(),
    });
    let submits = vec![submit("first", Replace::Never), later];
    let returned = StopOutcome::Returned { pause_ms: 1_000 };
    let Body::CommitJobs(suspended) = commit_jobs(Vec::new(), Some(end.clone())) else {
        unreachable!()
    };
    let wait = Body::WaitJob(snakepit_machine::WaitJob {
        end: suspended,
        variable: "approved".into(),
        by: "staff-*".into(),
        seen: 300,
    });
    vec![
        ("commit_jobs", commit_jobs(submits, None)),
        ("commit_jobs_cron", commit_jobs(vec![nightly], None)),
        ("commit_jobs_end", commit_jobs(Vec::new(), Some(end))),
        ("start_job", start),
        ("start_paced_job", paced),
        ("start_safe_run", safe_run),
        ("put_step", Body::PutStep(step)),
        ("put_signal_step", signal_step),
        ("cancel_with_children", cancel_with_children()),
        ("stop_jobs_cancelled", stop(StopOutcome::Cancelled)),
        ("stop_jobs_failed", stop(StopOutcome::Failed)),
        ("stop_jobs_lost", stop(StopOutcome::Lost)),
        ("stop_jobs_interrupted", stop(StopOutcome::Interrupted)),
        ("stop_jobs_returned", stop(returned)),
        ("wake_job", wake),
        ("pause_jobs", pause),
        ("release_job", release),
        ("stop_jobs_requested", stop(StopOutcome::Requested)),
        ("wait_job", wait),
    ]
    .into_iter()
    .chain(workflow_commands())
    .collect()
}

fn cancel_with_children() -> Body {
    let Body::StopJobs(cancel) = stop(StopOutcome::Cancelled) else {
        unreachable!()
    };
    let job = |name: &str, submitted| snakepit_machine::StoppedJob {
        name: name.into(),
        submitted,
        call_id: String::new(),
    };
    let children = vec![snakepit_machine::AwaitedChild {
        session_id: "other".into(),
        job: job("child", 301),
        ancestor: job("first", 300),
    }];
    Body::CancelWithChildren(snakepit_machine::CancelWithChildren { cancel, children })
}

fn workflow_commands() -> Vec<(&'static str, Body)> {
    use snakepit_machine::{
        AnswerJob, AppendJournal, SuspendWorkflow, Suspension, UnblockJob, stored,
    };
    let Body::CommitJobs(changes) = commit_jobs(Vec::new(), None) else {
        unreachable!()
    };
    let entry = stored::JobEntryRecorded {
        name: "first".into(),
        submitted: 300,
        previous: 301,
        number: 3,
        phase: "retry".into(),
        start: 2,
        kind: "signal".into(),
        operation: "paid".into(),
        arguments: b"arguments".to_vec(),
        outcome: "ok".into(),
        result: b"result".to_vec(),
        state: b"state".to_vec(),
        deadline_ms: TIME_MS,
        wait: Some(stored::WaitCondition {
            variable: "paid".into(),
            by: vec!["staff-*".into()],
            jobs: [("second".into(), 302)].into(),
        }),
        event: 303,
        children: [("third".into(), 304)].into(),
        ..Default::default()
    };
    let suspend = |suspension| {
        Body::SuspendWorkflow(SuspendWorkflow {
            end: changes.clone(),
            suspension,
        })
    };
    let append = AppendJournal {
        length: 2,
        entries: vec![entry],
        changes: changes.clone(),
    };
    let answer = AnswerJob {
        session_id: SESSION.into(),
        name: "first".into(),
        question: 300,
        value: b"true".to_vec(),
    };
    let unblock = UnblockJob {
        session_id: SESSION.into(),
        name: "first".into(),
    };
    let cut = snakepit_machine::CutJournal {
        session_id: SESSION.into(),
        name: "first".into(),
        last_entry: 302,
        start: 2,
        dropped_stop: 300,
        state: b"state".to_vec(),
        resubmit: Some(SubmitJob::default()),
        journal: vec![301, 302],
    };
    let start_new = snakepit_machine::StartNewJob {
        start: StartJob {
            session_id: SESSION.into(),
            name: "first".into(),
            ..StartJob::default()
        },
        key: "key-1".into(),
        rate: snakepit_machine::Rate::new(600, 60_000),
    };
    let waiting = Suspension::Waiting {
        seen: 300,
        wake_ms: TIME_MS,
    };
    vec![
        ("append_journal", Body::AppendJournal(append)),
        ("suspend_workflow_waiting", suspend(waiting)),
        ("suspend_workflow_blocked", suspend(Suspension::Blocked)),
        ("suspend_workflow_cancelled", suspend(Suspension::Cancelled)),
        ("answer_job", Body::AnswerJob(answer)),
        ("unblock_job", Body::UnblockJob(unblock)),
        ("cut_journal", Body::CutJournal(cut)),
        ("start_new_job", Body::StartNewJob(start_new)),
    ]
}

fn workflow() -> Row {
    let wait = snakepit_machine::OpenWait {
        position: 300,
        variable: "paid".into(),
        by: vec!["staff-*".into()],
        jobs: [299].into(),
        deadline_ms: TIME_MS,
        fired: 303,
    };
    let row = snakepit_machine::WorkflowRow {
        length: 66,
        tail: vec![300, 301],
        last_entry: 302,
        retries: [(66, 302)].into(),
        waits: [(65, wait)].into(),
        stop: 304,
        is_stop_delivered: true,
        last_wake: 305,
    };
    Row::Workflow(row.into())
}

fn job(place: JobPlace) -> Row {
    let job = JobRow {
        session_id: SESSION.into(),
        name: "first".into(),
        tool: "train".into(),
        pool: "pool-1".into(),
        principal: Principal {
            name: "alice".into(),
            verified: true,
        },
        user: "ann".into(),
        key: "key-1".into(),
        digest: vec![8; 32],
        options: options(),
        serial: true,
        without_session: false,
        cron: "30 2 * * *".into(),
        place,
        submitted: 300,
        position: 305,
        last_event: 304,
        order: 301,
        submitted_ms: TIME_MS,
        due_ms: TIME_MS + 1,
        started_ms: TIME_MS + 2,
        changed_ms: TIME_MS + 4,
        attempts: 4,
        failures: 2,
        losses: 1,
        runs: 7,
        ending: Some(JobEnding {
            call_id: ATTEMPT.into(),
            call_outcome: "raised".into(),
            call_position: 303,
            reason: "the tool has raised ValueError".into(),
            time_ms: TIME_MS + 3,
        }),
        line: Some(LineLinks {
            ahead: "ahead".into(),
            behind: "behind".into(),
        }),
        dependents: vec![Dependent {
            name: "second".into(),
            submitted: 302,
        }],
    };
    Row::Job(job.into())
}

pub(super) fn rows() -> Vec<(&'static str, Row)> {
    let of_session = SessionJobsRow {
        open: 300,
        ended: Kept {
            epoch: 1,
            count: 2,
            began_ms: TIME_MS,
        },
        first: "first".into(),
        last: "second".into(),
    };
    let attempt = AttemptRow {
        session_id: SESSION.into(),
        name: "first".into(),
        node: 2,
        pool: "pool-1".into(),
        rules: rules(),
        next_ms: TIME_MS,
        position: 300,
    };
    let of_tool = ToolJobsRow {
        waiting: 300,
        ready: 2,
        running: 1,
    };
    let pauses = PausesRow {
        all: true,
        reason: "maintenance".into(),
        nodes: [2, 3].into(),
    };
    let call_id = ATTEMPT.into();
    vec![
        ("job_awaiting", job(JobPlace::Awaiting { jobs: 2 })),
        ("job_timer", job(JobPlace::Timer { wake_ms: TIME_MS })),
        ("job_line", job(JobPlace::Line)),
        ("job_ready", job(JobPlace::Ready)),
        ("job_running", job(JobPlace::Running { call_id })),
        ("job_succeeded", job(JobPlace::Ended(JobOutcome::Succeeded))),
        ("job_failed", job(JobPlace::Ended(JobOutcome::Failed))),
        ("job_cancelled", job(JobPlace::Ended(JobOutcome::Cancelled))),
        ("session_jobs", Row::SessionJobs(of_session)),
        ("ready", Row::Ready(300)),
        ("attempt", Row::Attempt(attempt.into())),
        ("tool_jobs", Row::ToolJobs(of_tool)),
        ("pauses", Row::Pauses(pauses)),
        (
            "tool_pace",
            Row::ToolPace(snakepit_machine::PaceRow {
                started_ms: TIME_MS,
                until_us: TIME_MS * 1_000 + 7,
            }),
        ),
        (
            "job_steps",
            Row::JobSteps(std::sync::Arc::new([(vec![1; 32], 300)].into())),
        ),
        (
            "job_variable",
            job(JobPlace::Variable {
                name: "approved".into(),
                by: "staff-*".into(),
                wake_ms: TIME_MS,
            }),
        ),
        (
            "job_waiters",
            Row::JobWaiters(std::sync::Arc::new(
                [("first".into(), "staff-*".into())].into(),
            )),
        ),
        (
            "job_suspended",
            job(JobPlace::Suspended { wake_ms: TIME_MS }),
        ),
        ("job_blocked", job(JobPlace::Blocked { wake_ms: TIME_MS })),
        ("workflow", workflow()),
        ("journal_page", Row::JournalPage(vec![300, 301])),
        ("last_deletion", Row::LastDeletion(300)),
        (
            "consumed_signal",
            Row::ConsumedSignal(snakepit_machine::ConsumedSignal {
                position: 301,
                previous: 258,
            }),
        ),
        (
            "signal_heads",
            Row::SignalHeads([("staff-*".into(), 300)].into()),
        ),
    ]
}

pub(super) fn keys() -> Vec<(&'static str, RowKey)> {
    let (id, name) = (|| SESSION.to_owned(), || "first".to_owned());
    let ready = ReadyKey {
        queue: JobQueue {
            tool: "train".into(),
            pool: String::new(),
            principal: "a\0b".into(),
        },
        order: 258,
        session_id: id(),
        name: name(),
    };
    let guess = SerialGuess {
        tool: "train".into(),
        pool: "pool-1".into(),
        session_id: id(),
        name: name(),
    };
    vec![
        ("job", RowKey::Job(id(), name())),
        ("ended_job", RowKey::EndedJob(id(), 258, name())),
        ("session_jobs", RowKey::SessionJobs(id())),
        ("ready", RowKey::Ready(ready.into())),
        ("job_timer", RowKey::JobTimer(TIME_MS, id(), name())),
        ("attempt", RowKey::Attempt(ATTEMPT.into())),
        ("tool_jobs", RowKey::ToolJobs("train".into())),
        ("pauses", RowKey::Pauses),
        ("serial_guess", RowKey::SerialGuess(guess.into())),
        ("tool_pace", RowKey::ToolPace("train".into())),
        ("job_steps", RowKey::JobSteps(id(), 258, name())),
        ("job_waiters", RowKey::JobWaiters(id(), "approved".into())),
        ("job_joiners", RowKey::JobJoiners(258)),
        ("asking_job", RowKey::AskingJob(id(), name())),
        ("blocked_job", RowKey::BlockedJob(id(), name())),
        ("last_deletion", RowKey::LastDeletion(id())),
        (
            "consumed_signal",
            RowKey::ConsumedSignal(id(), "approved".into(), 258),
        ),
        ("safe_runs", RowKey::SafeRuns(258)),
    ]
}
