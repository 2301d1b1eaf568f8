//! The rows of jobs on disk. They share their columns with programs and tools.

use snakepit_machine::{
    Body, JOBS_STOPPED_MAX, JobOutcome, JobRows as _, RegisterTools, RowsExt as _, SubmitJob,
    ToolJobsRow, Value,
};
use snakepit_storage::{Replay, StateStorage as _, StateStore};
use tempfile::TempDir;

use crate::suite::jobs::{NOW_MS, accept, cancel, delayed, end, job, ready, start, submit};
use crate::suite::{create, delete, register};

fn state_with(sessions: &[&str]) -> (StateStore, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    let sessions = sessions.iter().map(|id| create(id, 60_000));
    accept(&state, sessions.collect());
    (state, dir)
}

fn open(state: &StateStore, session: Option<&str>, after: Option<(&str, &str)>) -> Vec<String> {
    state.with_view(|view| {
        let jobs = view.open_jobs(session, after).unwrap();
        jobs.map(|job| job.unwrap().id()).collect()
    })
}

fn ended(
    state: &StateStore,
    session: Option<&str>,
    after: Option<(&str, u64, &str)>,
) -> Vec<String> {
    state.with_view(|view| {
        let jobs = view.ended_jobs(session, after).unwrap();
        jobs.map(|job| job.unwrap().1.id()).collect()
    })
}

/// The rows must be those that the events give.
#[track_caller]
fn assert_replays(state: &StateStore) {
    let mut replay = Replay::new();
    for event in state.events(1, usize::MAX, usize::MAX).unwrap() {
        replay.feed(&event).unwrap();
    }
    assert_eq!(replay.rows_digest().unwrap(), state.rows_digest().unwrap());
}

#[test]
fn lists_of_jobs_continue_and_stay_in_their_session() {
    let (state, _dir) = state_with(&["s", "ss"]);
    for session in ["ss", "s"] {
        let jobs = vec![job("b"), delayed("a", 5), job("d"), job("c")];
        let bodies = vec![submit(session, jobs), cancel(session, &["d", "c"])];
        accept(&state, bodies);
    }
    assert_eq!(open(&state, None, None), ["a@s", "b@s", "a@ss", "b@ss"]);
    assert_eq!(open(&state, None, Some(("s", "b"))), ["a@ss", "b@ss"]);
    assert_eq!(open(&state, Some("s"), Some(("s", "a"))), ["b@s"]);
    assert_eq!(open(&state, Some("ss"), Some(("s", "a"))).len(), 2);
    assert!(open(&state, Some("s"), Some(("t", "a"))).is_empty());
    assert_eq!(ended(&state, None, None), ["c@s", "d@s", "c@ss", "d@ss"]);
    assert_eq!(ended(&state, Some("s"), Some(("s", 0, "c"))), ["d@s"]);
    assert!(ended(&state, Some("t"), None).is_empty());
    let tools: Vec<_> = state.with_view(|view| {
        let tools = view.tools_with_jobs().unwrap();
        tools.map(Result::unwrap).collect()
    });
    let counts = ToolJobsRow {
        waiting: 2,
        ready: 2,
        running: 0,
    };
    assert_eq!(tools, [("train".to_owned(), counts)]);
    assert_replays(&state);
}

#[test]
fn scans_pass_many_deleted_keys() {
    let (state, dir) = state_with(&["s"]);
    let names: Vec<_> = (0..2_000).map(|number| format!("{number:04}")).collect();
    for part in names.chunks(JOBS_STOPPED_MAX) {
        let jobs = part.iter().map(|name| job(name));
        accept(&state, vec![submit("s", jobs.collect())]);
    }
    accept(&state, vec![submit("s", vec![job("last")])]);
    // Now the deleted keys are in memory, and their rows in files.
    state.build_snapshot().unwrap();
    for part in names.chunks(JOBS_STOPPED_MAX) {
        accept(&state, vec![cancel("s", part)]);
    }
    let check = |state: &StateStore| {
        assert_eq!(ready(state, "", 0, 9), ["last"]);
        let queue = state.next_queue("train", "", None).unwrap();
        assert_eq!(queue, Some((String::new(), 2_002)));
        assert_eq!(open(state, None, None), ["last@s"]);
        assert_eq!(ended(state, Some("s"), None).len(), names.len());
    };
    check(&state);
    state.compact().unwrap();
    drop(state);
    check(&StateStore::open_read_only(dir.path()).unwrap());
}

#[test]
fn the_end_of_a_session_deletes_only_its_own_jobs_and_tools() {
    let (state, _dir) = state_with(&["s", "ss"]);
    for session in ["s", "ss"] {
        let tools = Body::RegisterTools(RegisterTools {
            session_id: session.into(),
            worker_id: "w".into(),
            tools: [("train".to_owned(), Vec::new())].into(),
        });
        let jobs = submit(session, vec![job("a")]);
        accept(&state, vec![tools, jobs, cancel(session, &["a"])]);
    }
    accept(&state, vec![submit("ss", vec![job("b")]), delete("s")]);
    assert_eq!(ended(&state, None, None), ["a@ss"]);
    assert_eq!(open(&state, None, None), ["b@ss"]);
    let tools = |session| state.with_view(|view| view.list_tools(session).unwrap().len());
    assert_eq!((tools("s"), tools("ss")), (0, 1));
    assert_replays(&state);
}

#[test]
fn a_session_is_due_only_without_open_jobs() {
    let (state, _dir) = state_with(&["s"]);
    let due = || state.due(u64::MAX, 9).unwrap().0;
    accept(&state, vec![submit("s", vec![job("a")])]);
    assert!(due().is_empty());
    accept(&state, vec![cancel("s", &["a"])]);
    assert_eq!(due(), ["s"]);
}

#[test]
fn past_sessions_have_no_jobs_also_after_a_stored_point() {
    let (state, _dir) = state_with(&["s"]);
    let jobs = (0..600).map(|number| job(&number.to_string()));
    accept(&state, vec![submit("s", jobs.collect())]);
    let call_id = start(&state, "s", "0", 0);
    let variable = register("s", "x", Value::Boolean(true));
    accept(&state, vec![variable, end("s", &call_id, "ok")]);
    let past = state.session_at("s", u64::MAX).unwrap();
    assert_eq!(past.position, state.head().position);
    let session = state.rows().session("s").unwrap();
    assert_eq!(past.rows.session("s").unwrap(), session);
    assert!(past.rows.variable_named("s", "x").unwrap().is_some());
    assert_eq!(past.rows.job("s", "1").unwrap(), None);
    // The start and the end of the attempt.
    assert_eq!(state.call_events(&call_id, 1, 9, 1 << 20).unwrap().len(), 2);
}

#[test]
fn ends_of_jobs_and_of_cron_runs_are_counted_once() {
    let (state, _dir) = state_with(&["s"]);
    let cron = SubmitJob {
        cron: "* * * * *".into(),
        start_ms: NOW_MS,
        ..job("cron")
    };
    let jobs = vec![job("a"), job("b"), job("c"), cron];
    accept(&state, vec![submit("s", jobs), cancel("s", &["a", "b"])]);
    for (name, outcome) in [("c", "ok"), ("cron", "raised")] {
        let call_id = start(&state, "s", name, NOW_MS + 60_000);
        accept(&state, vec![end("s", &call_id, outcome)]);
    }
    let counts = [
        (JobOutcome::Succeeded, 1),
        (JobOutcome::Failed, 1),
        (JobOutcome::Cancelled, 2),
    ];
    let counts = counts.map(|(outcome, count)| (("train".to_owned(), outcome), count));
    assert_eq!(state.take_job_ends(), counts.into());
    assert!(state.take_job_ends().is_empty());
}
