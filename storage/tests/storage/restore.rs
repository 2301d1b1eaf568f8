//! Restores from the data directories of stopped nodes.

use std::io;
use std::path::{Path, PathBuf};

use crate::losses::{shorten, wal};
use crate::suite::jobs::{at_latest_version, cancel, job, submit};
use crate::suite::{apply, command, create, history, id, members, put_pool, wait};
use snakepit_machine::{
    Body, EraseSubject, JobRows as _, Payload, PutSubject, PutUser, RemoveUser, RowsExt as _,
    VERSIONS,
};
use snakepit_storage::codec::keys::RowColumn;
use snakepit_storage::identity::IdentityError;
use snakepit_storage::restore::{
    FirstNode, Moment, RestoreOptions, RestoreSource, Restored, StoppedNodes, restore,
    restores_before,
};
use snakepit_storage::state_store::RowBytes;
use snakepit_storage::{
    ApplyEntry, EntryPayload, Identity, LogEntry, LogStorage as _, LogStore, StateStorage as _,
    StateStore, VoteRecord, codec, loss,
};
use tempfile::TempDir;

/// The data directories of a cluster with three nodes, which were killed. Each has all entries, and has applied the given
/// number of them.
fn killed_nodes(mut entries: Vec<ApplyEntry>, applied: [usize; 3]) -> [TempDir; 3] {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let mut membership = members(&[1, 2, 3]);
    for (dir, (node, address)) in dirs.iter().zip(&mut membership.nodes) {
        let identity = Identity::open_or_create(dir.path(), *node, Some("old")).unwrap();
        address.incarnation = identity.incarnation;
    }
    entries[0].payload = EntryPayload::Membership(membership);
    for (dir, applied) in dirs.iter().zip(applied) {
        let log = LogStore::open(dir.path()).unwrap();
        let logged = entries.iter().map(|entry| LogEntry {
            id: entry.id,
            payload: encode(&entry.payload).into(),
        });
        wait(|flushed| log.append(logged.collect(), flushed));
        let state = StateStore::open(dir.path()).unwrap();
        state.apply(entries[..applied].to_vec()).unwrap();
    }
    dirs
}

fn encode(payload: &EntryPayload) -> Vec<u8> {
    match payload {
        EntryPayload::Blank => codec::encode(&()).unwrap(),
        EntryPayload::Proposal(proposal) => codec::payload::encode(proposal).unwrap(),
        EntryPayload::Membership(membership) => codec::encode(membership).unwrap(),
    }
}

fn open(dirs: &[TempDir]) -> RestoreSource {
    let dirs: Vec<PathBuf> = dirs.iter().map(|dir| dir.path().to_owned()).collect();
    RestoreSource::Nodes(StoppedNodes::open(&dirs).unwrap())
}

fn first_node(dir: &Path) -> FirstNode {
    FirstNode {
        dir: dir.to_owned(),
        cluster_id: "new".into(),
        id: 7,
        address: members(&[7]).nodes.remove(&7).unwrap(),
        machine_version: *VERSIONS.end(),
    }
}

fn restore_all(source: &RestoreSource, dir: &Path, options: RestoreOptions) -> Restored {
    restore(source, &first_node(dir), options, &mut |_, _| Ok(())).unwrap()
}

/// All rows, except those of the whole cluster, which the restore changes.
fn rows(state: &StateStore) -> Vec<RowBytes> {
    state.with_view(|view| {
        let rows = view.row_bytes().map(Result::unwrap);
        rows.filter(|row| row.column != RowColumn::Head).collect()
    })
}

#[test]
fn a_restored_node_has_all_writes_of_killed_nodes() {
    let expected_dir = tempfile::tempdir().unwrap();
    let expected = StateStore::open(expected_dir.path()).unwrap();
    expected.apply(history()).unwrap();
    let last = expected.head().position;
    for applied in [[6, 6, 6], [3, 4, 2], [1, 0, 1]] {
        let old = killed_nodes(history(), applied);
        let dir = tempfile::tempdir().unwrap();
        let restored = restore_all(&open(&old), dir.path(), RestoreOptions::default());
        assert_eq!(
            restored,
            Restored {
                events: last,
                time_ms: 1_003,
                sessions: 3,
                left_out: 0,
                may_lack_writes: false,
                ..Restored::default()
            }
        );
        let state = StateStore::open(dir.path()).unwrap();
        assert_eq!(state.event(last).unwrap(), expected.event(last).unwrap());
        assert_eq!(rows(&state), rows(&expected));

        // The new node continues as the only member.
        let identity = Identity::open_or_create(dir.path(), 7, Some("new")).unwrap();
        assert_eq!(identity.starts, 1);
        let applied = state.applied().unwrap();
        assert_eq!(applied.membership.configs, [[7].into()]);
        assert_eq!(
            applied.membership.nodes[&7].incarnation,
            identity.incarnation
        );
        let last = applied.last.unwrap();
        assert_eq!((last.term, restores_before(last.index)), (1, 1));
        let log = LogStore::open(dir.path()).unwrap();
        assert_eq!(log.bounds().unwrap(), (applied.last, applied.last));
        let vote = VoteRecord {
            term: 1,
            node_id: 7,
            committed: false,
        };
        assert_eq!(log.vote().unwrap(), Some(vote));
    }
}

#[test]
fn writes_may_be_missing_without_a_majority() {
    let old = killed_nodes(history(), [6, 5, 4]);
    for (dirs, may_lack_writes) in [(&old[..1], true), (&old[1..], false), (&old[2..], true)] {
        let dir = tempfile::tempdir().unwrap();
        let restored = restore_all(&open(dirs), dir.path(), RestoreOptions::default());
        assert_eq!(restored.may_lack_writes, may_lack_writes);
        assert_eq!(restored.sessions, 3, "each log is complete here");
    }
    // An old copy of a data directory counts for nothing.
    Identity::retire(old[1].path(), "it is an old copy").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let restored = restore_all(&open(&old[1..]), dir.path(), RestoreOptions::default());
    assert!(restored.may_lack_writes);
}

#[test]
fn a_shortened_log_is_used_but_does_not_count() {
    let damages: [fn(&Path); 3] = [
        |raft| shorten(&wal(raft), |bytes| bytes / 2),
        |raft| std::fs::remove_file(wal(raft)).unwrap(),
        |raft| std::fs::remove_dir_all(raft).unwrap(),
    ];
    for damage in damages {
        let old = killed_nodes(history(), [3, 2, 2]);
        damage(&old[0].path().join("raft"));
        for (count, sessions, may_lack_writes) in [(1, 2, true), (2, 3, true), (3, 3, false)] {
            let dir = tempfile::tempdir().unwrap();
            let restored = restore_all(&open(&old[..count]), dir.path(), Default::default());
            assert_eq!(restored.shortened_logs, [old[0].path()]);
            let found = (restored.sessions, restored.may_lack_writes);
            assert_eq!(found, (sessions, may_lack_writes));
        }
    }
}

/// Replace a node's entries after the third one by blank ones of a later term.
fn continue_differently(dir: &Path, last: u64, is_committed: bool) {
    let log = LogStore::open(dir).unwrap();
    wait(|flushed| log.truncate_after(Some(id(1, 2)), flushed));
    let entries = (3..=last).map(|index| LogEntry {
        id: id(2, index),
        payload: encode(&EntryPayload::Blank).into(),
    });
    wait(|flushed| log.append(entries.collect(), flushed));
    log.save_committed(is_committed.then_some(id(2, last)))
        .unwrap();
}

#[test]
fn conflicting_commits_are_not_restored_together() {
    for last in [3, 5, 9] {
        let old = killed_nodes(history(), [6, 3, 3]);
        for dir in &old[1..] {
            continue_differently(dir.path(), last, true);
        }
        let dir = tempfile::tempdir().unwrap();
        let node = first_node(dir.path());
        let result = restore(&open(&old), &node, Default::default(), &mut |_, _| Ok(()));
        let error = result.unwrap_err().to_string();
        let kept = old[0].path().display();
        assert!(
            error.contains(&format!("restore from only {kept};")),
            "{error}"
        );
        assert!(error.ends_with(&format!("leave out {kept}")), "{error}");
        for (dirs, sessions) in [(&old[..1], 3), (&old[1..], 2)] {
            let dir = tempfile::tempdir().unwrap();
            let restored = restore_all(&open(dirs), dir.path(), Default::default());
            assert_eq!(restored.sessions, sessions);
        }
    }
}

#[test]
fn a_conflict_is_remembered_after_the_others_have_purged_the_evidence() {
    let old = killed_nodes(history(), [3, 3, 3]);
    let log = LogStore::open(old[0].path()).unwrap();
    log.save_committed(Some(id(1, 4))).unwrap();
    drop(log);
    Identity::retire_diverged(old[0].path(), "a conflict").unwrap();

    let log = LogStore::open(old[1].path()).unwrap();
    log.save_committed(Some(id(1, 5))).unwrap();
    drop(log);
    let dir = tempfile::tempdir().unwrap();
    let same_history = restore_all(&open(&old[..2]), dir.path(), Default::default());
    assert_eq!(same_history.sessions, 3);

    continue_differently(old[2].path(), 9, true);
    let blanks = (3..=9).map(|index| ApplyEntry {
        id: id(2, index),
        payload: EntryPayload::Blank,
    });
    let state = StateStore::open(old[2].path()).unwrap();
    state.apply(blanks.collect()).unwrap();
    let log = LogStore::open(old[2].path()).unwrap();
    wait(|flushed| log.purge(id(2, 8), flushed));
    drop((state, log));
    let dir = tempfile::tempdir().unwrap();
    let node = first_node(dir.path());
    let result = restore(&open(&old), &node, Default::default(), &mut |_, _| Ok(()));
    let error = result.unwrap_err().to_string();
    assert!(error.contains("the cluster had lost"), "{error}");
}

#[test]
fn a_source_is_no_target() {
    let old = killed_nodes(history(), [3, 3, 3]);
    let node = first_node(&old[1].path().join("."));
    let result = restore(&open(&old), &node, Default::default(), &mut |_, _| Ok(()));
    assert!(result.unwrap_err().to_string().contains("hint: rename it"));
}

/// A deposed leader's log can end in a later term than an entry that its successor has committed.
#[test]
fn uncommitted_entries_of_a_later_term_do_not_replace_commits() {
    let old = killed_nodes(history(), [3, 3, 3]);
    let log = LogStore::open(old[0].path()).unwrap();
    log.save_committed(Some(id(1, 5))).unwrap();
    drop(log);
    continue_differently(old[1].path(), 9, false);
    let dir = tempfile::tempdir().unwrap();
    let restored = restore_all(&open(&old), dir.path(), RestoreOptions::default());
    assert_eq!((restored.sessions, restored.may_lack_writes), (3, false));
}

#[test]
fn no_node_starts_with_the_remains_of_an_interrupted_restore() {
    let old = killed_nodes(history(), [5, 5, 5]);
    let source = open(&old);
    let dir = tempfile::tempdir().unwrap();
    let node = first_node(dir.path());
    let mut stops = 0;
    loop {
        let mut steps = 0;
        let result = restore(&source, &node, RestoreOptions::default(), &mut |_, _| {
            steps += 1;
            match steps > stops {
                true => Err(io::Error::other("stopped")),
                false => Ok(()),
            }
        });
        if result.is_ok() {
            break;
        }
        let error = Identity::open_or_create(dir.path(), 7, Some("new")).unwrap_err();
        assert!(matches!(error, IdentityError::Unfinished { .. }), "{error}");
        stops += 1;
    }
    assert_eq!(stops, 6);
    std::fs::remove_file(wal(&dir.path().join("raft"))).unwrap();
    loss::check(dir.path()).unwrap();
    Identity::open_or_create(dir.path(), 7, Some("new")).unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    assert_eq!(state.head().sessions, 3);
    drop(state);

    let again = restore(
        &source,
        &node,
        RestoreOptions::default(),
        &mut |_, _| Ok(()),
    );
    let error = again.unwrap_err().to_string();
    assert!(error.contains("is not empty; hint:"), "{error}");
}

#[test]
fn a_restore_to_an_earlier_moment_undoes_no_removal() {
    let subject = |name: &str| {
        let (name, key_id) = (name.to_owned(), "0".repeat(32));
        command("", Body::PutSubject(PutSubject { name, key_id }))
    };
    let user = |name: &str, token: u8| {
        let put = PutUser {
            name: name.into(),
            roles: vec!["client".into()],
            token_hash: vec![token; 32],
            ..PutUser::default()
        };
        command("", Body::PutUser(put))
    };
    let erase = |name: &str| {
        let name = name.to_owned();
        command("", Body::EraseSubject(EraseSubject { name }))
    };
    let remove = |name: &str| {
        let name = name.to_owned();
        command("", Body::RemoveUser(RemoveUser { name }))
    };
    let mut entries = history();
    entries.truncate(2);
    let first = vec![
        subject("ada"),
        subject("bo"),
        user("ann", 1),
        user("ben", 2),
    ];
    entries.push(apply(2, 1_000, first));
    entries.push(apply(3, 1_000, vec![command("", put_pool("p", "{}"))]));
    entries.push(apply(4, 2_000, vec![command("", create("s", 60_000))]));
    entries.push(apply(
        5,
        3_000,
        vec![erase("ada"), subject("new"), erase("new")],
    ));
    // No node has applied these entries.
    entries.push(apply(6, 4_000, vec![erase("bo"), remove("ann")]));
    let old = killed_nodes(entries, [6, 6, 6]);
    let source = open(&old);
    for until in [Moment::TimeMs(1_999), Moment::Position(5)] {
        let dir = tempfile::tempdir().unwrap();
        let options = RestoreOptions {
            until: Some(until),
            without_pools: true,
            ..RestoreOptions::default()
        };
        let restored = restore_all(&source, dir.path(), options);
        assert_eq!((restored.events, restored.left_out), (5, 4));
        assert_eq!((restored.time_ms, restored.sessions), (1_000, 0));
        let state = StateStore::open(dir.path()).unwrap();
        let rows = state.rows();
        for name in ["ada", "bo", "new"] {
            let subject = rows.subject(name).unwrap().unwrap();
            assert_ne!(subject.erased_ms, 0, "{name}");
        }
        let users = rows.users().unwrap();
        assert_eq!(users.keys().collect::<Vec<_>>(), ["ben"]);
        assert!(rows.pool("p").unwrap().is_none());
        let event = state.event(6).unwrap();
        let event = snakepit_proto::events::decode(&event.bytes).unwrap();
        let Payload::ClusterRestored(body) = event.payload else {
            panic!("{event:?}");
        };
        assert_eq!((body.source.as_str(), body.position), ("old", 5));
        assert_eq!((body.left_out, event.time_ms), (4, 1_000));
    }
    for (until, expected) in [
        (
            Moment::TimeMs(999),
            "there are no events before this point in time",
        ),
        (
            Moment::Position(10),
            "event 10 does not exist, the last one is 9",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let options = RestoreOptions {
            until: Some(until),
            ..RestoreOptions::default()
        };
        let result = restore(
            &source,
            &first_node(dir.path()),
            options,
            &mut |_, _| Ok(()),
        );
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// The usual history, and then these commands in an entry that no node has applied.
fn killed_with_jobs(bodies: Vec<Body>) -> [TempDir; 3] {
    let mut entries = history();
    entries.push(at_latest_version(6, 2_000, bodies));
    killed_nodes(entries, [6, 6, 6])
}

#[test]
fn a_restore_pauses_jobs_only_if_some_are_open() {
    let submits = || submit("a", vec![job("first"), job("second")]);
    let cancel_both = cancel("a", &["first", "second"]);
    for (bodies, open_jobs) in [(vec![submits()], 2), (vec![submits(), cancel_both], 0)] {
        let old = killed_with_jobs(bodies);
        let dir = tempfile::tempdir().unwrap();
        let restored = restore_all(&open(&old), dir.path(), RestoreOptions::default());
        assert_eq!(restored.open_jobs, open_jobs);
        let state = StateStore::open(dir.path()).unwrap();
        let pauses = state.rows().pauses().unwrap();
        assert_eq!(pauses.all, open_jobs > 0);
        assert_eq!(pauses.reason.contains("job resume"), open_jobs > 0);
        let first = state.rows().job("a", "first").unwrap().unwrap();
        assert_eq!(first.state().is_open(), open_jobs > 0);
    }
}
