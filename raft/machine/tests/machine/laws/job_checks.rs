//! Checks that hold for the rows and the events of jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use snakepit_machine::{
    Dependent, Event, JOB_DEPENDENTS_MAX, JOB_LOSSES_MAX, JobPlace, JobRow, JobRows as _, JobRules,
    JobState, MemoryRows, PausesRow, Payload, Row, RowKey, RowsExt as _, SERIAL_GUESS, ToolJobsRow,
    attempt_node, attempt_of,
};

/// Check that each open job is in exactly one place, that all counts match, and that no row is an orphan.
pub(super) fn check_job_rows(rows: &MemoryRows) {
    let mut names = BTreeSet::new();
    let mut open: BTreeMap<&str, Vec<&JobRow>> = BTreeMap::new();
    let mut indexes = BTreeMap::new();
    for (key, row) in rows.iter() {
        match (key, row) {
            (RowKey::Job(session, name) | RowKey::EndedJob(session, _, name), Row::Job(job)) => {
                assert_eq!((session, name), (&job.session_id, &job.name));
                assert!(names.insert((session, name)), "{key:?} has two rows");
                assert!(
                    rows.session(session).unwrap().is_some(),
                    "{key:?} is an orphan"
                );
                assert_eq!(job.state().is_open(), matches!(key, RowKey::Job(..)));
                assert_eq!(rows.job(session, name).unwrap().as_ref(), Some(job));
                match job.state().is_open() {
                    true => open.entry(session).or_default().push(job),
                    false => assert!(
                        job.ending.is_some() && job.line.is_none() && job.dependents.is_empty()
                    ),
                }
            }
            (RowKey::SessionJobs(session), _) => {
                assert!(
                    rows.session(session).unwrap().is_some(),
                    "{key:?} is an orphan"
                );
                open.entry(session).or_default();
            }
            (RowKey::Attempt(call_id), Row::Attempt(attempt)) => {
                let job = rows
                    .open_job(&attempt.session_id, &attempt.name)
                    .unwrap()
                    .unwrap();
                assert_eq!(
                    (job.attempt_id(), job.position),
                    (Some(&**call_id), attempt.position)
                );
                assert_eq!(attempt_node(call_id), Some(attempt.node));
            }
            (
                RowKey::Ready(_)
                | RowKey::JobTimer(..)
                | RowKey::JobWaiters(..)
                | RowKey::ToolJobs(_),
                _,
            ) => {
                indexes.insert(key.clone(), row.clone());
            }
            (RowKey::SerialGuess(guess), _) => {
                let job = rows
                    .open_job(&guess.session_id, &guess.name)
                    .unwrap()
                    .unwrap();
                assert!(job.serial && job.serial_guess() == **guess);
            }
            (RowKey::Pauses, Row::Pauses(pauses)) => assert_ne!(*pauses, PausesRow::default()),
            _ => {}
        }
    }
    assert_eq!(indexes, expected_indexes(open.values().flatten().copied()));
    for (session_id, jobs) in open {
        assert_eq!(
            rows.session_jobs(session_id).unwrap().open,
            jobs.len() as u64
        );
        check_line(rows, session_id, &jobs);
        for job in &jobs {
            check_waiting(job, &jobs);
            if let Some(call_id) = job.attempt_id() {
                let attempt = rows.attempt(call_id).unwrap().unwrap();
                assert_eq!(
                    (&attempt.session_id, &attempt.name),
                    (&job.session_id, &job.name)
                );
            }
        }
    }
}

fn expected_indexes<'a>(jobs: impl Iterator<Item = &'a JobRow>) -> BTreeMap<RowKey, Row> {
    let mut rows = BTreeMap::new();
    let mut tools: BTreeMap<&str, ToolJobsRow> = BTreeMap::new();
    for job in jobs {
        let counts = tools.entry(&job.tool).or_default();
        counts.waiting += u64::from(job.state() == JobState::Waiting);
        counts.ready += u64::from(job.state() == JobState::Ready);
        counts.running += u64::from(job.state() == JobState::Running);
        rows.extend(match job.place {
            JobPlace::Ready => Some((
                RowKey::Ready(job.ready_key().into()),
                Row::Ready(job.position),
            )),
            JobPlace::Timer { wake_ms } | JobPlace::Variable { wake_ms, .. } => Some((
                RowKey::JobTimer(wake_ms, job.session_id.clone(), job.name.clone()),
                Row::Deadline,
            )),
            _ => None,
        });
        if let JobPlace::Variable { name, by, .. } = &job.place
            && let Row::JobWaiters(waiters) = rows
                .entry(RowKey::JobWaiters(job.session_id.clone(), name.clone()))
                .or_insert_with(|| Row::JobWaiters(Arc::default()))
        {
            Arc::make_mut(waiters).insert(job.name.clone(), by.clone());
        }
    }
    let tools = tools.into_iter();
    rows.extend(tools.map(|(tool, counts)| (RowKey::ToolJobs(tool.into()), Row::ToolJobs(counts))));
    rows
}

fn check_line(rows: &MemoryRows, session_id: &str, jobs: &[&JobRow]) {
    let summary = rows.session_jobs(session_id).unwrap();
    let (mut ahead, mut next, mut length) = (String::new(), summary.first, 0);
    while !next.is_empty() {
        let job = rows.open_job(session_id, &next).unwrap().unwrap();
        let links = job.line.clone().unwrap();
        assert_eq!(links.ahead, ahead);
        assert_eq!(
            job.place == JobPlace::Line,
            length > 0,
            "only the first has the turn"
        );
        (ahead, next, length) = (next, links.behind, length + 1);
    }
    assert_eq!(summary.last, ahead);
    assert_eq!(jobs.iter().filter(|job| job.line.is_some()).count(), length);
    for job in jobs {
        let is_due = match job.place {
            JobPlace::Awaiting { .. } => false,
            JobPlace::Timer { wake_ms } => wake_ms != job.due_ms,
            _ => true,
        };
        assert_eq!(job.line.is_some(), job.serial && is_due, "{job:?}");
    }
}

fn check_waiting(job: &JobRow, jobs: &[&JobRow]) {
    let dependent = Dependent {
        name: job.name.clone(),
        submitted: job.submitted,
    };
    let dependents = jobs.iter().flat_map(|other| &other.dependents);
    let awaited = dependents.filter(|other| **other == dependent).count();
    let expected = match job.place {
        JobPlace::Awaiting { jobs } => Some(jobs as usize),
        _ => None,
    };
    assert_eq!(
        Some(awaited).filter(|count| *count > 0),
        expected,
        "{job:?}"
    );
    assert!(job.dependents.len() <= JOB_DEPENDENTS_MAX && job.losses < JOB_LOSSES_MAX);
}

/// What the events say about an open job.
#[derive(Default)]
struct Life<'a> {
    last_event: u64,
    not_before_ms: u64,
    tool: &'a str,
    serial: bool,
    /// The submits of the jobs that it awaits.
    awaited: Vec<u64>,
    attempt: Option<(&'a str, JobRules)>,
}

/// Check the promises of jobs by their events alone.
pub(super) fn check_job_events(events: &[Event]) {
    let mut lives: BTreeMap<(&str, &str), (u64, Life<'_>)> = BTreeMap::new();
    let mut attempts = BTreeSet::new();
    // The attempts that were running before the current command.
    let (mut may_write, mut index) = (BTreeSet::new(), 0);
    for event in events {
        let session_id = event.session_id.as_str();
        if event.raft_index != index {
            index = event.raft_index;
            may_write = lives
                .values()
                .filter_map(|(_, life)| Some(life.attempt?.0))
                .collect();
        }
        if let Some(call_id) = attempt_of(&event.cause.call_id) {
            assert!(
                may_write.contains(call_id),
                "{event:?} follows the end of its attempt"
            );
        }
        if matches!(
            event.payload,
            Payload::SessionDeleted(_) | Payload::SessionExpired(_)
        ) {
            assert!(lives.keys().all(|(session, _)| *session != session_id));
        }
        let Some(name) = event.payload.job() else {
            continue;
        };
        let (submitted, mut life) = match (lives.remove(&(session_id, name)), &event.payload) {
            (None, Payload::JobSubmitted(body)) => {
                let awaited = body.when_ended.iter();
                let awaited = awaited.filter_map(|name| Some(lives.get(&(session_id, name))?.0));
                let life = Life {
                    not_before_ms: body.due_ms,
                    tool: &body.tool,
                    // A guess can be released at any time.
                    serial: body.serial && !body.metadata.contains_key(SERIAL_GUESS),
                    awaited: awaited.collect(),
                    ..Life::default()
                };
                (event.position, life)
            }
            (Some((submitted, life)), payload) => {
                assert_eq!(payload.previous_of_job(), Some(life.last_event));
                (submitted, life)
            }
            _ => panic!("{event:?} is about no open job"),
        };
        life.last_event = event.position;
        match &event.payload {
            Payload::JobStarted(body) => {
                let rules = body.rules.unwrap();
                assert!(attempts.insert(&body.call_id), "a late copy has started");
                assert!(life.attempt.replace((&body.call_id, rules)).is_none());
                assert!(event.time_ms >= life.not_before_ms && body.submitted == submitted);
                assert!(
                    lives
                        .values()
                        .all(|(other, _)| !life.awaited.contains(other))
                );
                let running = lives
                    .iter()
                    .filter(|(_, (_, other))| other.attempt.is_some());
                let of_tool = running
                    .clone()
                    .filter(|(_, (_, other))| other.tool == life.tool);
                assert!(rules.running_max == 0 || (of_tool.count() as u64) < rules.running_max);
                let mut of_session = running.filter(|((session, _), _)| *session == session_id);
                assert!(!life.serial || of_session.all(|(_, (_, other))| !other.serial));
            }
            Payload::JobPostponed(body) => {
                let (call_id, rules) = life.attempt.take().unwrap();
                assert_eq!(call_id, body.call_id);
                assert!(rules.repeatable || ["returned", "cron", "later"].contains(&&*body.why));
                life.not_before_ms = if body.variable.is_empty() {
                    body.due_ms
                } else {
                    0
                };
            }
            Payload::JobEnded(body) => {
                assert_eq!(
                    life.attempt.map_or("", |(call_id, _)| call_id),
                    body.call_id
                );
                continue;
            }
            _ => {}
        }
        lives.insert((session_id, name), (submitted, life));
    }
}
