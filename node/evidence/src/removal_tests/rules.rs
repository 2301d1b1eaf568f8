//! The rules for calls and programs, the refusals, and the places that a rewritten log may be backed up to.

use std::io;
use std::sync::mpsc::sync_channel;

use snakepit_machine::evolve::{REQUESTS_KEPT_MIN, REQUESTS_KEPT_MS};
use snakepit_machine::*;
use snakepit_storage::backup::{BackupRun, Events, Folder, Original, Run, Takeover};
use snakepit_storage::codec::payload;
use snakepit_storage::file_store::local;
use snakepit_storage::removal::{Scope, removed_event};
use snakepit_storage::{EntryId, LogEntry, LogStorage as _, LogStore, StateStore};

use super::is_removed;
use super::life::{apply, archive, create, delete};
use super::places::Place;
use crate::checkpoint::Checkpoint;
use crate::source::LogSource;
use crate::verify::verify_rewrite;

const CUT_MS: u64 = 5_000;
const TTL_MS: u64 = 3_600_000;

fn accept(state: &StateStore, time_ms: u64, bodies: impl IntoIterator<Item = Body>) {
    let commands = bodies
        .into_iter()
        .zip(state.head().position..)
        .map(|(body, number)| {
            let mut command = Command::from_node(1, body);
            command.origin.request_id = format!("r{number}");
            command
        });
    for outcome in apply(state, time_ms, commands.collect()) {
        outcome.unwrap();
    }
}

/// The start of a call that is logged in no session.
fn call(call_id: &str, of_session: &str, idempotency_key: &str) -> Body {
    Body::StartCall(StartCall {
        of_session: of_session.into(),
        call_id: call_id.into(),
        tool: "t".into(),
        idempotency_key: idempotency_key.into(),
        ..StartCall::default()
    })
}

/// A batch with a call in each of these sessions, which spaces separate.
fn batch(session_ids: &str) -> Body {
    let calls = Vec::from_iter(session_ids.split(' ').map(|id| CallRecord {
        call_id: format!("in-{id}"),
        session_id: id.into(),
        tool: "t".into(),
        outcome: "ok".into(),
        started_ms: CUT_MS - 1,
        ..CallRecord::default()
    }));
    Body::RecordCalls(RecordCalls { calls })
}

fn put_program() -> Body {
    Body::PutProgram(PutProgram {
        session_id: String::new(),
        program_id: "p".into(),
        value: Value::Null,
        metadata: Default::default(),
        expected_version: 0,
        ttl_ms: TTL_MS,
    })
}

fn scope(sessions: &[&str]) -> Option<Scope> {
    Some(Scope {
        before_ms: CUT_MS,
        sessions: sessions.iter().map(|id| (*id).to_owned()).collect(),
    })
}

#[tokio::test]
async fn each_rule_removes_only_what_has_certainly_ended() {
    let (session_id, program_id) = (String::new(), "p".to_owned());
    // Whether a policy removes the event, and whether the removal of `gone` does.
    let before = [
        (create("gone", TTL_MS, ""), true, true),
        (create("other", TTL_MS, ""), true, false),
        (create("live", TTL_MS, ""), false, false),
        (create("recent", TTL_MS, ""), false, false),
        (batch("gone"), true, true),
        (batch("live"), true, false),
        (delete("gone"), true, true),
        (delete("other"), true, false),
        (call("outlives", "gone", ""), true, true),
        (create("gone", TTL_MS, ""), false, false),
        (batch("gone"), true, false),
        (call("of-successor", "gone", ""), false, false),
        (call("of-live", "live", ""), false, false),
        (call("plain", "", ""), true, false),
        (call("keyed-long-ago", "", "key"), true, false),
        (call("straddles", "", ""), false, false),
        (put_program(), true, false),
        (
            Body::DeleteProgram(DeleteProgram {
                session_id,
                program_id,
            }),
            true,
            false,
        ),
        (put_program(), false, false),
    ];
    let after = [call("straddles", "", ""), batch("other"), delete("recent")];
    let old = Place::new_node();
    old.run(|state| {
        accept(state, 1_000, before.iter().map(|it| it.0.clone()));
        accept(state, CUT_MS, after);
        archive(state, CUT_MS);
    });
    for sessions in [&[][..], &["gone"]] {
        let (new, restored) = old.restore(None, scope(sessions)).unwrap();
        let removed = Vec::from_iter(new.events().iter().map(is_removed));
        let expected = before
            .iter()
            .map(|it| if sessions.is_empty() { it.1 } else { it.2 });
        let expected = expected.chain([false, false, false, true, false]);
        assert_eq!(removed, Vec::from_iter(expected), "{sessions:?}");
        let kept = restored.rewrite.unwrap().kept;
        assert_eq!(kept.late_call_events, u64::from(sessions.is_empty()));
        assert_eq!(
            kept.largest_sessions.len(),
            if sessions.is_empty() { 2 } else { 1 }
        );
        new.verify(Some(&old)).await.unwrap();
    }
    for (sessions, expected) in [
        (["gone", "live"], "\"live\" still exists"),
        (["gone", "recent"], "\"recent\" ended at"),
        (["gone", "typo"], "\"typo\" has no events"),
    ] {
        let error = old
            .restore(None, scope(&sessions))
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
    let mut recent = Scope::of_sessions(Default::default());
    recent.before_ms += REQUESTS_KEPT_MS;
    let error = old.restore(None, Some(recent)).err().unwrap().to_string();
    assert!(error.contains("too recent"), "{error}");
}

#[tokio::test]
async fn a_batch_keeps_its_other_calls_unless_the_record_is_of_the_first_rules() {
    let old = Place::new_node();
    let sessions = ["ann", "bob"].map(|id| create(id, TTL_MS, ""));
    let rest = [batch("bob ann  ann bob"), delete("ann")];
    old.run(|state| accept(state, 1_000, sessions.into_iter().chain(rest)));
    let (new, restored) = old.restore(None, scope(&["ann"])).unwrap();
    let Payload::CallsRecorded(kept) = new.events().remove(2).payload else {
        panic!("the batch is gone");
    };
    let sessions = Vec::from_iter(kept.calls.iter().map(|call| &*call.session_id));
    assert_eq!(sessions, ["bob", "", "bob"]);
    assert_eq!(restored.rewrite.unwrap().removed.trimmed_calls, 2);

    let (trimmed, whole) = (new.log().remove(2), old.log().remove(2));
    let removed = removed_event(&old.events()[2]);
    for (bytes, (rules, events, calls), fault) in [
        (&trimmed, (1, 2, 2), ""),
        (&removed, (0, 3, 0), ""),
        (&removed, (1, 3, 0), "was removed, although"),
        (&whole, (1, 2, 0), "was kept, although"),
        (&trimmed, (0, 2, 2), "was altered"),
        (&trimmed, (1, 2, 0), "taken out of batches"),
        (&trimmed, (2, 2, 2), "a later release"),
    ] {
        let (mut log, mut history, mut event) = (new.log(), new.history(), new.events().remove(4));
        let record = &mut history.removals[0];
        (record.rules, record.events, record.calls) = (rules, events, calls);
        if let Payload::ClusterRestored(body) = &mut event.payload {
            body.removals.clone_from(&history.removals);
        }
        (log[2], log[4]) = (bytes.clone(), snakepit_proto::events::encode(event));
        let found = Place::backup(&log, &history).verify(Some(&old)).await.err();
        let found = found.unwrap_or_default();
        assert!(
            found.contains(fault) && found.is_empty() == fault.is_empty(),
            "{fault}: {found}"
        );
    }
}

#[test]
fn the_report_names_every_copy() {
    let fork = |number| {
        Body::ImportSession(ImportSession {
            session_id: format!("fork-{number}"),
            ttl_ms: TTL_MS,
            imported_from: "gone@1".into(),
            metadata: Default::default(),
            config: Default::default(),
            subject: String::new(),
            variables: Default::default(),
            programs: Default::default(),
        })
    };
    let old = Place::new_node();
    old.run(|state| {
        accept(state, 1_000, [create("gone", TTL_MS, ""), delete("gone")]);
        accept(state, 1_000, (0..50).map(fork));
        accept(
            state,
            1_000,
            (0..23).map(|number| delete(&format!("fork-{number}"))),
        );
    });
    let restored = old.restore(None, scope(&["gone"])).unwrap().1;
    let kept = restored.rewrite.unwrap().kept;
    assert_eq!((kept.forks.len(), kept.ended_forks.len()), (27, 23));
}

#[tokio::test]
async fn a_log_with_nothing_to_remove_keeps_its_hashes() {
    let old = Place::new_node();
    old.run(|state| {
        accept(state, 1_000, [create("live", TTL_MS, "")]);
        archive(state, 1_000);
    });
    let (new, restored) = old.restore(None, scope(&[])).unwrap();
    assert_eq!(
        (restored.rewrite.unwrap().record, restored.removals),
        (None, vec![])
    );
    assert!(new.log().starts_with(&old.log()));
    new.verify(Some(&old)).await.unwrap();
    old.run(|state| accept(state, 1_000, [create("later", TTL_MS, "")]));
    let fault = new.verify(Some(&old)).await.unwrap_err();
    assert!(fault.contains("does not begin with"), "{fault}");
}

#[test]
fn a_busy_cluster_passes_the_comparison_and_frees_forgotten_keys() {
    let (old, mut now_ms) = (Place::new_node(), super::now_ms() - 4 * REQUESTS_KEPT_MS);
    old.run(|state| {
        accept(state, now_ms, [call("forgotten", "", "key")]);
        // Each round begins an epoch of stored answers, which the removal shifts.
        for round in 0..3 {
            let ids = (0..REQUESTS_KEPT_MIN / 2).map(|number| format!("{round}-{number}"));
            accept(
                state,
                now_ms,
                ids.flat_map(|id| [create(&id, TTL_MS, ""), delete(&id)]),
            );
            now_ms += REQUESTS_KEPT_MS + 1;
        }
        accept(state, now_ms - 1, [call("stored", "", "key")]);
    });
    let scope = Scope {
        before_ms: now_ms,
        ..Scope::default()
    };
    let events = old.restore(None, Some(scope)).unwrap().0.events();
    let kept = events.iter().filter(|event| !is_removed(event));
    let kept = Vec::from_iter(kept.map(|event| event.position));
    assert_eq!(kept, [3_074, 3_075]);
}

#[test]
fn a_source_with_lost_events_is_refused() {
    let old = Place::new_node();
    old.run(|state| {
        accept(state, 1_000, [create("gone", TTL_MS, ""), delete("gone")]);
        archive(state, 1_000);
    });
    std::fs::remove_dir_all(old.path().join("archive")).unwrap();
    let error = old.restore(None, scope(&[])).err().unwrap().to_string();
    assert!(
        error.contains("only be removed from a complete log"),
        "{error}"
    );
}

struct Node(StateStore);

impl Original for Node {
    fn hash_at(&self, position: u64) -> io::Result<Vec<u8>> {
        Ok(self.0.chain_hash(position)?.to_vec())
    }

    fn checkpoint(&self, size: u64) -> io::Result<(Vec<u8>, String)> {
        Ok((self.0.tree_root(size)?.to_vec(), String::new()))
    }

    fn events(&self, from: u64, to: u64) -> Events<'_> {
        Box::new((from..=to).map(|position| self.0.event(position)))
    }

    fn time(&self, time_ms: u64) -> String {
        snakepit_report::format::time(time_ms)
    }

    fn peaks(&self, size: u64) -> io::Result<Vec<[u8; 32]>> {
        Ok(self.0.log_head(size)?.peaks)
    }
}

#[test]
fn the_two_logs_never_share_a_backup_even_if_they_begin_alike() {
    let old = Place::new_node();
    old.run(|state| {
        accept(
            state,
            1_000,
            [
                create("live", TTL_MS, ""),
                create("gone", TTL_MS, ""),
                delete("gone"),
            ],
        )
    });
    let new = old.restore(None, scope(&[])).unwrap().0;
    assert_eq!(new.history().founding(), old.history().founding());
    for (owner, format_version, stranger) in [(&old, 1, &new), (&new, 2, &old)] {
        let backup = Place::backup(&owner.log(), &owner.history());
        let check = |writer: &Place| {
            let (history, node) = (writer.history(), Node(writer.read()));
            let folder = &mut Folder::read(&local(backup.path())).unwrap();
            assert_eq!(folder.latest().unwrap().format_version, format_version);
            let origin = BackupRun {
                cluster_id: "c".into(),
                history: Some(history),
                ..BackupRun::default()
            };
            let run = Run {
                original: &node,
                folder,
                origin,
                bytes: 0,
            };
            run.check_owner(node.0.head().position, Takeover::Forced)
        };
        check(owner).unwrap();
        let error = check(stranger).unwrap_err().to_string();
        assert!(error.contains("history was removed"), "{error}");
    }
}

#[tokio::test]
async fn a_rewrite_of_a_killed_node_is_checked_against_its_raft_log_and_its_checkpoint() {
    let old = Place::new_node();
    old.run(|state| accept(state, 1_000, [create("gone", TTL_MS, "")]));
    let proposal = Proposal {
        time_ms: 1_000,
        version: 1,
        limits: Limits::default(),
        commands: vec![Command::from_node(1, delete("gone"))],
    };
    let entries = [1, 2].map(|index| LogEntry {
        id: EntryId { term: 1, index },
        payload: payload::encode(&proposal).unwrap().into(),
    });
    let (log, (done, flushed)) = (LogStore::open(old.path()).unwrap(), sync_channel(1));
    let on_flush = Box::new(move |result| done.send(result).unwrap());
    log.append(entries.into(), on_flush).unwrap();
    flushed.recv().unwrap().unwrap();
    drop(log);

    let (_, root) = old.read().tree_head();
    let new = old.restore(None, scope(&["gone"])).unwrap().0;
    let source = LogSource::open(new.path()).unwrap();
    for (size, root, expected) in [
        (1, root, ""),
        (3, root, "the checkpoint covers 3 events"),
        (1, [0; 32], "differ from the checkpoint"),
    ] {
        let origin = String::new();
        let (checkpoint, old) = (Checkpoint { origin, size, root }, [old.path().to_owned()]);
        match verify_rewrite(&source, &old, Some(&checkpoint), |_| {}).await {
            Ok(verified) => assert_eq!(
                (Vec::from_iter(verified.sessions), expected),
                (vec!["gone".to_owned()], "")
            ),
            Err(error) => assert!(
                !expected.is_empty() && error.message.contains(expected),
                "{error}"
            ),
        }
    }
}

#[test]
fn a_restore_refuses_removed_events_without_a_record() {
    let old = Place::new_node();
    old.run(|state| accept(state, 1_000, [create("gone", TTL_MS, ""), delete("gone")]));
    let new = old.restore(None, scope(&[])).unwrap().0;
    let mut history = new.history();
    history.removals.clear();
    let backup = Place::backup(&new.log(), &history);
    for until in [None, Some(1)] {
        let error = backup.restore(until, None).err().unwrap().to_string();
        assert!(error.contains("event 1 was removed, but"), "{error}");
    }
}

#[tokio::test]
async fn the_verifier_rejects_invented_records_and_a_cut_in_the_future() {
    let old = Place::new_node();
    old.run(|state| accept(state, 1_000, [create("gone", TTL_MS, ""), delete("gone")]));
    let new = old.restore(None, scope(&[])).unwrap().0;
    let record = new.history().removals.remove(0);
    let future = Removal {
        before_ms: u64::MAX / 2,
        time_ms: u64::MAX,
        ..record.clone()
    };
    for (removals, expected) in [
        (vec![record; 2], "earlier removals"),
        (vec![future], "too close"),
    ] {
        let (mut log, mut history, mut event) = (new.log(), new.history(), new.events().remove(2));
        if let Payload::ClusterRestored(body) = &mut event.payload {
            body.removals.clone_from(&removals);
        }
        (log[2], history.removals) = (snakepit_proto::events::encode(event), removals);
        let fault = Place::backup(&log, &history)
            .verify(Some(&old))
            .await
            .unwrap_err();
        assert!(fault.contains(expected), "{fault}");
    }
}

#[tokio::test]
async fn later_events_of_the_old_log_are_a_fault_unless_the_restore_left_them_out() {
    let old = Place::new_node();
    old.run(|state| accept(state, 1_000, [create("gone", TTL_MS, ""), delete("gone")]));
    let unaware = old.restore(None, scope(&[])).unwrap().0;
    old.run(|state| accept(state, 1_000, [create("later", TTL_MS, "")]));
    let fault = unaware.verify(Some(&old)).await.unwrap_err();
    assert!(fault.contains("lacks 1 later event"), "{fault}");
    let earlier = old.restore(Some(2), scope(&[])).unwrap().0;
    earlier.verify(Some(&old)).await.unwrap();
}

#[tokio::test]
async fn a_call_that_outlives_its_session_is_removed_or_named() {
    let start = |id: &str| {
        Body::StartCall(StartCall {
            session_id: id.into(),
            of_session: id.into(),
            call_id: id.into(),
            tool: "t".into(),
            ..StartCall::default()
        })
    };
    let end = |session_id: &str, id: &str| {
        Body::EndCall(EndCall {
            session_id: session_id.into(),
            of_session: id.into(),
            call_id: id.into(),
            tool: "t".into(),
            outcome: "ok".into(),
            idempotency_key: "key".into(),
            ..EndCall::default()
        })
    };
    let old = Place::new_node();
    old.run(|state| {
        for id in ["gone", "reused"] {
            accept(
                state,
                1_000,
                [create(id, TTL_MS, ""), start(id), delete(id)],
            );
        }
        accept(
            state,
            1_000,
            [
                end("", "gone"),
                create("reused", TTL_MS, ""),
                end("reused", "reused"),
            ],
        );
    });
    for sessions in [&[][..], &["gone", "reused"]] {
        let (new, restored) = old.restore(None, scope(sessions)).unwrap();
        assert_eq!(new.events().iter().position(|it| !is_removed(it)), Some(7));
        assert_eq!(
            Vec::from_iter(restored.rewrite.unwrap().kept.sessions_with_late_calls),
            ["reused"]
        );
        new.verify(Some(&old)).await.unwrap();
    }
}
