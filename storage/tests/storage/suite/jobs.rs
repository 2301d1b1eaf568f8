//! Tests of the indexes of jobs that every state must pass, and the commands of jobs.

use std::sync::{Arc, Mutex};

use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{
    AppendJournal, Body, Command, Commit, CommitJobs, CommittedCall, EndAttempt, EndCall, JobQueue,
    JobRules, Row, RowKey, StartJob, StopJobs, StopOutcome, StoppedJob, SubmitJob, VERSIONS,
    VariableChange, attempt_id,
};
use snakepit_storage::{ApplyEntry, EntryPayload, StateStorage};

use super::{apply, command, create};

/// The time of all commands.
pub const NOW_MS: u64 = 10_000;

pub(super) fn run<S: StateStorage>(mut new_state: impl FnMut() -> S) {
    a_state_without_jobs_has_empty_indexes(&new_state());
    queues_are_apart_and_in_order(&new_state());
    timers_are_in_order(&new_state());
    the_listener_gets_written_rows(new_state());
    a_snapshot_moves_the_jobs(&new_state(), &new_state());
}

pub fn job(name: &str) -> SubmitJob {
    SubmitJob {
        name: name.into(),
        tool: "train".into(),
        key: "key".into(),
        digest: vec![1; 32],
        ..SubmitJob::default()
    }
}

pub fn delayed(name: &str, delay_ms: u64) -> SubmitJob {
    SubmitJob {
        delay_ms,
        ..job(name)
    }
}

fn commit_jobs(session: &str, submit: Vec<SubmitJob>, end: Option<EndAttempt>) -> Body {
    let commit = Commit {
        session_id: session.into(),
        ..Commit::default()
    };
    Body::CommitJobs(CommitJobs {
        commit,
        submit,
        end,
    })
}

pub fn submit(session: &str, jobs: Vec<SubmitJob>) -> Body {
    commit_jobs(session, jobs, None)
}

pub fn cancel(session: &str, names: &[impl AsRef<str>]) -> Body {
    let jobs = names.iter().map(|name| StoppedJob {
        name: name.as_ref().into(),
        ..StoppedJob::default()
    });
    Body::StopJobs(StopJobs {
        session_id: session.into(),
        jobs: jobs.collect(),
        outcome: StopOutcome::Cancelled,
        ..StopJobs::default()
    })
}

pub fn end(session: &str, call_id: &str, outcome: &str) -> Body {
    let end = EndAttempt {
        call_id: call_id.into(),
        outcome: outcome.into(),
        ..EndAttempt::default()
    };
    commit_jobs(session, Vec::new(), Some(end))
}

/// End an attempt as a node does: with its result and its changes.
pub fn finish(
    session: &str,
    call_id: &str,
    outcome: &str,
    changes: Vec<VariableChange>,
) -> Command {
    let mut body = end(session, call_id, outcome);
    if let Body::CommitJobs(CommitJobs { commit, .. }) = &mut body {
        commit.changes = changes;
        commit.call = Some(CommittedCall::End(Box::new(EndCall {
            session_id: session.into(),
            call_id: call_id.into(),
            tool: "train".into(),
            outcome: outcome.into(),
            result: b"result".into(),
            ..EndCall::default()
        })));
    }
    from_attempt(call_id, command(call_id, body))
}

/// Append entries of steps to a journal of this length.
pub fn append_journal(session: &str, call_id: &str, length: u32, phases: &[&str]) -> Command {
    let entries = phases.iter().map(|phase| JobEntryRecorded {
        phase: (*phase).into(),
        kind: "step".into(),
        operation: "fetch".into(),
        ..JobEntryRecorded::default()
    });
    let mut body = AppendJournal {
        length,
        entries: entries.collect(),
        changes: CommitJobs::default(),
    };
    body.changes.commit.session_id = session.into();
    from_attempt(call_id, command("", Body::AppendJournal(body)))
}

pub fn from_attempt(call_id: &str, mut command: Command) -> Command {
    command.origin.call_id = call_id.into();
    command
}

pub fn at_latest_version(index: u64, time_ms: u64, bodies: Vec<Body>) -> ApplyEntry {
    let commands = bodies.into_iter().map(|body| command("", body));
    entry_with(index, time_ms, commands.collect())
}

/// An entry at the latest version.
pub fn entry_with(index: u64, time_ms: u64, commands: Vec<Command>) -> ApplyEntry {
    let mut entry = apply(index, time_ms, commands);
    if let EntryPayload::Proposal(proposal) = &mut entry.payload {
        proposal.version = *VERSIONS.end();
    }
    entry
}

/// Apply commands of a principal, which must be accepted, in one entry.
#[track_caller]
fn accept_from(state: &impl StateStorage, principal: &str, bodies: Vec<Body>) {
    let index = state.applied().unwrap().last.map_or(1, |id| id.index + 1);
    let mut entry = at_latest_version(index, NOW_MS, bodies);
    if let EntryPayload::Proposal(proposal) = &mut entry.payload {
        for command in &mut proposal.commands {
            command.origin.principal.name = principal.into();
        }
    }
    for outcome in state.apply(vec![entry]).unwrap().into_iter().flatten() {
        outcome.unwrap();
    }
}

#[track_caller]
pub fn accept(state: &impl StateStorage, bodies: Vec<Body>) {
    accept_from(state, "", bodies);
}

/// Start a ready job on node 2, and return its attempt. A cron job runs again at `next_ms`.
#[track_caller]
pub fn start(state: &impl StateStorage, session: &str, name: &str, next_ms: u64) -> String {
    let row = state.row(&RowKey::Job(session.into(), name.into()));
    let Some(Row::Job(job)) = row.unwrap() else {
        panic!("job {name} is not open");
    };
    let call_id = attempt_id(2, &format!("{name}-{}", job.position));
    let start = StartJob {
        session_id: session.into(),
        name: name.into(),
        position: job.position,
        call_id: call_id.clone(),
        pool: "p".into(),
        rules: JobRules::default(),
        next_ms,
    };
    accept(state, vec![Body::StartJob(start)]);
    call_id
}

/// The names of the jobs in a queue of the tool `train`.
pub fn ready(state: &impl StateStorage, principal: &str, from: u64, limit: usize) -> Vec<String> {
    let queue = JobQueue {
        tool: "train".into(),
        pool: String::new(),
        principal: principal.into(),
    };
    let place = |order| (order, String::new(), String::new());
    let jobs = state.ready_jobs(&queue, place(from)..place(u64::MAX), limit);
    jobs.unwrap().into_iter().map(|(.., name)| name).collect()
}

fn timers(state: &impl StateStorage, from_ms: u64, until_ms: u64, limit: usize) -> Vec<String> {
    let from = (from_ms, String::new(), String::new());
    let timers = state.job_timers(&from, until_ms, limit).unwrap();
    timers.into_iter().map(|(.., name)| name).collect()
}

fn a_state_without_jobs_has_empty_indexes(state: &impl StateStorage) {
    state.apply(super::history()).unwrap();
    assert!(state.tools_with_ready_jobs().unwrap().is_empty());
    assert_eq!(state.next_queue("train", "", None).unwrap(), None);
    assert_eq!(state.attempts().unwrap(), []);
    assert!(timers(state, 0, u64::MAX, 9).is_empty());
}

fn queues_are_apart_and_in_order(state: &impl StateStorage) {
    accept(state, vec![create("s", 60_000)]);
    let elsewhere = |name: &str, tool: &str, pool: &str| SubmitJob {
        tool: tool.into(),
        pool: pool.into(),
        ..job(name)
    };
    let others = vec![
        elsewhere("longer", "trains", ""),
        elsewhere("shorter", "trai", ""),
        elsewhere("pooled", "train", "p"),
    ];
    accept(state, vec![submit("s", others)]);
    let jobs = vec![job("z"), job("y"), job("x")];
    accept_from(state, "an", vec![submit("s", jobs)]);
    accept_from(state, "ann", vec![submit("s", vec![job("of-ann")])]);
    accept_from(state, "", vec![submit("s", vec![job("of-nobody")])]);

    assert_eq!(
        state.tools_with_ready_jobs().unwrap(),
        ["trai", "train", "trains"]
    );
    assert_eq!(ready(state, "an", 0, 9), ["z", "y", "x"]);
    assert_eq!(ready(state, "an", 6, 1), ["y"]);
    assert_eq!(ready(state, "", 0, 9), ["of-nobody"]);
    assert!(ready(state, "a", 0, 9).is_empty());
    let next = |after| state.next_queue("train", "", after).unwrap();
    assert_eq!(next(None), Some((String::new(), 9)));
    assert_eq!(next(Some("")), Some(("an".to_owned(), 5)));
    assert_eq!(next(Some("an")), Some(("ann".to_owned(), 8)));
    assert_eq!(next(Some("ann")), None);

    let call_id = start(state, "s", "z", 0);
    assert_eq!(ready(state, "an", 0, 9), ["y", "x"]);
    let attempt = (call_id.clone(), "s".to_owned(), "z".to_owned());
    assert_eq!(state.attempts().unwrap(), [attempt]);
    accept(state, vec![end("s", &call_id, "ok")]);
    assert_eq!(state.attempts().unwrap(), []);
}

fn timers_are_in_order(state: &impl StateStorage) {
    let jobs = vec![delayed("a", 300), delayed("b", 1), delayed("c", 256)];
    accept(state, vec![create("s", 60_000), submit("s", jobs)]);
    assert!(state.tools_with_ready_jobs().unwrap().is_empty());
    assert_eq!(timers(state, 0, u64::MAX, 9), ["b", "c", "a"]);
    assert_eq!(timers(state, 0, u64::MAX, 2), ["b", "c"]);
    assert_eq!(timers(state, NOW_MS + 256, NOW_MS + 256, 9), ["c"]);
    assert!(timers(state, 0, NOW_MS, 9).is_empty());
    // The clock of a new leader can be behind the place where a search continues.
    assert!(timers(state, NOW_MS + 256, NOW_MS + 1, 9).is_empty());
}

fn the_listener_gets_written_rows(state: impl StateStorage) {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let told = calls.clone();
    state.on_job_rows(Box::new(move |rows| {
        let rows = rows.iter().map(|(key, row)| (key.clone(), row.is_some()));
        let mut rows: Vec<_> = rows.collect();
        rows.sort();
        told.lock().unwrap().push(rows);
    }));
    accept(&state, vec![create("s", 60_000)]);
    accept(&state, vec![submit("s", vec![job("a"), delayed("b", 5)])]);
    let Some(Row::Job(job)) = state.row(&RowKey::Job("s".into(), "a".into())).unwrap() else {
        panic!("the job is not open");
    };
    let call_id = start(&state, "s", "a", 0);
    let ready = RowKey::Ready(job.ready_key().into());
    let timer = RowKey::JobTimer(NOW_MS + 5, "s".into(), "b".into());
    let open = |name: &str| (RowKey::Job("s".into(), name.into()), true);
    let counts = (RowKey::ToolJobs("train".into()), true);
    let expected = [
        vec![
            open("a"),
            open("b"),
            (ready.clone(), true),
            (timer, true),
            counts.clone(),
        ],
        vec![
            open("a"),
            (ready, false),
            (RowKey::Attempt(call_id), true),
            counts,
        ],
    ];
    assert_eq!(*calls.lock().unwrap(), expected);
}

fn a_snapshot_moves_the_jobs(source: &impl StateStorage, target: &impl StateStorage) {
    let jobs = vec![job("runs"), job("ready"), job("ended"), delayed("waits", 5)];
    accept(source, vec![create("s", 60_000), submit("s", jobs)]);
    accept(source, vec![cancel("s", &["ended"])]);
    let call_id = start(source, "s", "runs", 0);
    let own = submit("own", vec![job("gone"), delayed("late", 1)]);
    accept(target, vec![create("own", 60_000), own]);

    let snapshot = source.build_snapshot().unwrap();
    let staged = target.staging(&snapshot.id).unwrap();
    for file in std::fs::read_dir(&snapshot.path).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), staged.join(file.file_name())).unwrap();
    }
    target.install_snapshot(&staged).unwrap();

    assert_eq!(ready(target, "", 0, 9), ["ready"]);
    assert_eq!(timers(target, 0, u64::MAX, 9), ["waits"]);
    assert_eq!(target.attempts().unwrap(), source.attempts().unwrap());
    let ended = RowKey::EndedJob("s".into(), 0, "ended".into());
    assert!(target.row(&ended).unwrap().is_some());
    accept(target, vec![end("s", &call_id, "ok")]);
}
