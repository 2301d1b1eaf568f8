//! Live work needs no archived events: jobs, the tree and lists go on after the segments have gone.

use std::path::Path;

use snakepit_machine::{
    ArchiveEvents, Body, ChangeAction, Commit, JobRows as _, ListChange, ListItems, ListKey,
    PutStep, PutSubject, RowsExt as _, SubmitJob, Value, VariableChange,
};
use snakepit_storage::state_store::{ListCursor, is_unavailable};
use snakepit_storage::{EntryPayload, StateStorage as _, StateStore};

use crate::suite::jobs::{NOW_MS, accept, at_latest_version, cancel, end, job, start, submit};
use crate::suite::{create, delete, delete_variable, register, set};

fn archive_all(state: &StateStore) {
    let head = state.head();
    let segment = state.seal(head.archived + 1, head.position).unwrap();
    let body = Body::ArchiveEvents(ArchiveEvents {
        first: segment.first,
        last: segment.last,
        root: segment.root.to_vec(),
        hash: segment.hash.to_vec(),
    });
    accept(state, vec![body]);
    let row = state.segments().unwrap().pop().unwrap();
    state.move_out(&row).unwrap();
}

/// A new node that has got a snapshot, but no segments.
fn without_segments(source: &StateStore, dir: &Path) -> StateStore {
    let target = StateStore::open(dir).unwrap();
    let snapshot = source.build_snapshot().unwrap();
    let staged = target.staging(&snapshot.id).unwrap();
    for file in std::fs::read_dir(&snapshot.path).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), staged.join(file.file_name())).unwrap();
    }
    target.install_snapshot(&staged).unwrap();
    target
}

/// Returns the position of the step.
fn put_step(state: &StateStore, call_id: &str) -> u64 {
    let step = Body::PutStep(PutStep {
        session_id: "s".into(),
        step: "ask".into(),
        digest: vec![2; 32],
        result: vec![3],
    });
    let index = state.head().applied.unwrap().index + 1;
    let mut entry = at_latest_version(index, NOW_MS, vec![step]);
    if let EntryPayload::Proposal(proposal) = &mut entry.payload {
        proposal.commands[0].origin.call_id = call_id.into();
    }
    let mut outcomes = state.apply(vec![entry]).unwrap();
    outcomes.remove(0).remove(0).unwrap();
    state.head().position
}

#[test]
fn the_events_of_jobs_are_pinned_while_they_are_needed() {
    let dir = tempfile::tempdir().unwrap();
    let source = StateStore::open(&dir.path().join("source")).unwrap();
    let cron = SubmitJob {
        cron: "* * * * *".into(),
        start_ms: NOW_MS,
        ..job("cron")
    };
    let jobs = vec![cron, job("waits"), job("done"), job("failed")];
    accept(&source, vec![create("s", 60_000), submit("s", jobs)]);
    let [.., failed_step] =
        [("cron", "ok"), ("done", "ok"), ("failed", "raised")].map(|(name, outcome)| {
            let next_ms = if name == "cron" { NOW_MS + 60_000 } else { 0 };
            let call_id = start(&source, "s", name, next_ms);
            let step = put_step(&source, &call_id);
            accept(&source, vec![end("s", &call_id, outcome)]);
            step
        });
    archive_all(&source);
    // Later segments keep the pins of earlier ones.
    archive_all(&source);
    let archived = source.head().archived;
    assert_eq!(source.last_moved().unwrap(), archived);
    assert_eq!(source.last_absent().unwrap(), 0);

    let state = without_segments(&source, &dir.path().join("target"));
    assert_eq!(state.last_absent().unwrap(), archived);
    let pinned = || {
        let is_pinned = |position: &u64| match state.event(*position) {
            Ok(event) => event == source.event(*position).unwrap(),
            Err(error) => !is_unavailable(&error),
        };
        Vec::from_iter((1..=archived).filter(is_pinned))
    };
    let row = |name| state.rows().job("s", name).unwrap().unwrap();
    let (cron, waits) = (row("cron"), row("waits"));
    // A retry reads the submit, the last start and the end.
    let failed = row("failed");
    let of_failed = [failed_step - 1, failed_step, failed.last_event];
    let submits = [cron.submitted, waits.submitted, failed.submitted];
    assert_eq!(
        pinned(),
        [&submits[..], &[cron.last_event], &of_failed].concat()
    );
    let usage = || state.with_view(|view| view.pinned_bytes()).unwrap();
    let bytes = |positions: &[u64]| -> u64 {
        let read = |position: &u64| source.events(*position, 1, 0).unwrap().remove(0);
        positions.iter().map(|it| read(it).bytes.len() as u64).sum()
    };
    let open = bytes(&[cron.submitted, waits.submitted, cron.last_event]);
    let retryable = bytes(&of_failed) + bytes(&[failed.submitted]);
    let expected = [("open_jobs", open), ("failed_jobs", retryable)];
    assert_eq!(usage(), expected.map(|(by, n)| (by.to_owned(), n)).into());

    let call_id = start(&state, "s", "waits", 0);
    accept(&state, vec![end("s", &call_id, "ok")]);
    state.free_space().unwrap();
    let kept = [cron.submitted, failed.submitted, cron.last_event];
    assert_eq!(pinned(), [&kept[..], &of_failed].concat());
    accept(&state, vec![cancel("s", &["cron"]), delete("s")]);
    archive_all(&state);
    assert_eq!(pinned(), [0; 0]);
    assert!(usage().is_empty());
}

/// Returns the position of the command's last event.
fn position_of(state: &StateStore, body: Body) -> u64 {
    accept(state, vec![body]);
    state.head().position
}

#[test]
fn early_and_deleted_signals_are_kept_for_a_job_that_may_wait() {
    let dir = tempfile::tempdir().unwrap();
    let source = StateStore::open(&dir.path().join("source")).unwrap();
    let put = |id, name| position_of(&source, register(id, name, Value::Float(1.0)));
    accept(&source, vec![create("s", 60_000), create("idle", 60_000)]);
    let (early, unrelated, cart) = (put("s", "early"), put("idle", "early"), put("s", "cart"));
    accept(&source, vec![delete_variable("s", "cart")]);
    let submitted = position_of(&source, submit("s", vec![job("order")]));
    let paid = put("s", "paid");
    // The variable is deleted only after its write has left the state.
    archive_all(&source);
    let deleted = position_of(&source, delete_variable("s", "paid"));
    let last = source.head().position;
    archive_all(&source);

    let state = without_segments(&source, &dir.path().join("target"));
    state.free_space().unwrap();
    let is_pinned = |position| state.event(position).is_ok();
    assert_eq!([early, paid, deleted].map(is_pinned), [true; 3]);
    assert_eq!([unrelated, cart].map(is_pinned), [false; 2]);
    let known = |name, after| state.known_writes("s", name, after).unwrap();
    assert_eq!(known("paid", submitted), (vec![paid, deleted], last));
    assert_eq!(known("paid", paid), (vec![deleted], last));
    assert_eq!(known("cart", submitted), (vec![], last));
    // Nothing is claimed about the time before the submit.
    assert_eq!(known("paid", cart), (vec![], cart));

    accept(&state, vec![cancel("s", &["order"])]);
    state.free_space().unwrap();
    assert_eq!([early, paid, deleted].map(is_pinned), [false; 3]);
    assert_eq!(known("paid", submitted), (vec![], submitted));
}

#[test]
fn writes_beyond_the_limits_are_unknown_instead_of_absent() {
    let dir = tempfile::tempdir().unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    let value = || Value::Float(1.0);
    accept(&state, vec![create("s", 60_000)]);
    let submitted = position_of(&state, submit("s", vec![job("order")]));
    let first = position_of(&state, register("s", "busy", value()));
    let writes = (0..65).map(|_| position_of(&state, set("s", "busy", value(), 0, first)));
    let writes = Vec::from_iter(writes);
    let last = state.head().position;
    archive_all(&state);
    let known = |name, after| state.known_writes("s", name, after).unwrap();
    assert_eq!(known("busy", submitted), (vec![], submitted));
    assert_eq!(known("busy", first), (writes, last));
    assert_eq!(known("other", submitted), (vec![], last));

    for number in 0..1_024 {
        accept(&state, vec![register("s", &format!("v{number}"), value())]);
    }
    let end = state.head().position;
    archive_all(&state);
    assert_eq!(known("busy", first), (vec![], first));
    assert_eq!(known("v1023", last), (vec![end], end));
}

#[test]
fn the_due_time_of_a_declared_run_keeps_its_position() {
    let dir = tempfile::tempdir().unwrap();
    let source = StateStore::open(&dir.path().join("source")).unwrap();
    let (id, due_ms) = ("schedules:app", NOW_MS + 2);
    let run = SubmitJob {
        start_ms: due_ms,
        ..job("run")
    };
    let others = ["a", "b", "c"].map(|id| create(id, 60_000));
    let bodies = [create(id, 60_000)].into_iter().chain(others);
    for (index, body) in (1..).zip(bodies.chain([submit(id, vec![run])])) {
        let entry = at_latest_version(index, NOW_MS + index - 1, vec![body]);
        source.apply(vec![entry]).unwrap();
    }
    assert_eq!(
        source.rows().job(id, "run").unwrap().unwrap().due_ms,
        due_ms
    );
    archive_all(&source);
    let state = without_segments(&source, &dir.path().join("target"));
    assert_eq!(state.position_at(due_ms - 1).unwrap(), 2);
}

#[test]
fn pins_find_subjects_and_never_change_the_position_of_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let source = StateStore::open(&dir.path().join("source")).unwrap();
    // Two events share each time. The squares leave runs and gaps of several lengths.
    let is_subject = |position: u64| position * position % 13 < 5;
    for position in 1..=60 {
        let name = position.to_string();
        let key_id = "a".repeat(32);
        let body = match is_subject(position) {
            true => Body::PutSubject(PutSubject { name, key_id }),
            false => create(&name, 60_000),
        };
        source
            .apply(vec![at_latest_version(
                position,
                NOW_MS + position / 2,
                vec![body],
            )])
            .unwrap();
    }
    archive_all(&source);
    archive_all(&source);
    let state = without_segments(&source, &dir.path().join("target"));
    state.free_space().unwrap();
    for offset in 1..30 {
        let (time_ms, last) = (NOW_MS + offset, 2 * offset + 1);
        let pinned = state.pinned_at(time_ms).unwrap();
        let expected = Vec::from_iter((last - 1..=last).filter(|it| is_subject(*it)));
        assert_eq!(
            Vec::from_iter(pinned.iter().map(|it| it.position)),
            expected
        );
        assert_eq!(source.position_at(time_ms).unwrap(), last);
        let is_between_pins = is_subject(last) && is_subject(last + 1);
        assert_eq!(
            state.position_at(time_ms).ok(),
            is_between_pins.then_some(last)
        );
    }
}

#[test]
fn the_tree_after_the_cut_needs_no_earlier_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let source = StateStore::open(&dir.path().join("source")).unwrap();
    let sessions = |from: u64, to| {
        (from..to)
            .map(|id| create(&id.to_string(), 60_000))
            .collect()
    };
    let whole = StateStore::open(&dir.path().join("whole")).unwrap();
    for cut in [1, 171, 256, 300] {
        accept(&source, sessions(source.head().position, cut));
        archive_all(&source);
        accept(&source, sessions(cut + 1, cut + 20));
        while whole.head().position < source.head().position {
            let events = source.events(whole.head().position + 1, 999, 1 << 20);
            whole.load(events.unwrap()).unwrap();
        }
        let state = without_segments(&source, &dir.path().join(cut.to_string()));
        let proofs = |state: &StateStore, size| {
            let inclusion = (size > cut).then(|| state.inclusion_proof(size, cut + 20).unwrap());
            let consistency = state.consistency_proof(size, cut + 20).unwrap();
            (state.log_head(size).unwrap(), inclusion, consistency)
        };
        for size in cut..=cut + 20 {
            assert_eq!(proofs(&state, size), proofs(&whole, size), "{cut} {size}");
        }
    }
}

#[test]
fn items_of_earlier_versions_are_found_in_the_rows() {
    let dir = tempfile::tempdir().unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    accept(&state, vec![create("s", 60_000)]);
    archive_all(&state);
    let row = || state.rows().variable_named("s", "l").unwrap();
    let key = ListKey {
        session_id: "s",
        name: "l",
    };
    // Items to remove, to add and to keep.
    let changes = [
        (0, 9, 99),
        (0, 2, 99),
        (3, 1, 99),
        (0, 3, 10),
        (1, 0, 99),
        (5, 2, 99),
        (0, 4, 5),
        (9, 0, 99),
        (0, 2, 99),
    ];
    let mut versions = Vec::new();
    for (number, (remove_last, added, keep_last)) in changes.into_iter().enumerate() {
        let json = (0..added)
            .map(|item| format!("\"{number}.{item}\""))
            .collect();
        let list = ListChange {
            remove_last,
            items: Ok(ListItems {
                json,
                sealed: Vec::new(),
            }),
            expected_length: None,
            return_removed: false,
            opened: None,
        };
        let commit = Commit {
            session_id: "s".into(),
            changes: vec![VariableChange {
                name: "l".into(),
                action: ChangeAction::TrimmedList { list, keep_last },
                rules_position: row().map_or(0, |row| row.rules_position),
                written_at: String::new(),
            }],
            ..Commit::default()
        };
        accept(&state, vec![Body::Commit(commit)]);
        let row = row().unwrap();
        let span = row.value.list_span().unwrap();
        let newest_first = |position, length| {
            let mut end = ListCursor::at_end(position, length);
            state.list_items_back(&mut end, 99, 999).unwrap().json
        };
        versions.push((row.position(), newest_first(row.position(), span.length())));
        let now = key
            .last_items(&state.rows(), span, 0, 99, 999)
            .unwrap()
            .json;
        for (version, (position, items)) in (1..).zip(&versions) {
            let list = state.earlier_list(&row, *position).unwrap().unwrap();
            assert_eq!((list.version, list.length), (version, items.len() as u64));
            for (skip, item) in (0..).zip(items) {
                let expected = now.iter().position(|it| it == item);
                assert_eq!(list.skip_now(skip), expected.map(|it| it as u64), "{item}");
            }
            assert!(!list.is_kept() || now.ends_with(items));
        }
        assert_eq!(state.earlier_list(&row, 1).unwrap(), None);
    }
}
