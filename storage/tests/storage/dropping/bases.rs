//! A restore or a replay that begins at a base gives what one from event 1 gives.

use snakepit_machine::{EraseSubject, PutSubject, RowsExt as _};
use snakepit_storage::backup::Folder;
use snakepit_storage::base::{Base, BaseMaker, Claims};
use snakepit_storage::replay::continue_in_threads;
use snakepit_storage::restore::{
    FirstNode, Moment, RestoreOptions, RestoreSource, Restored, Step, StoppedNodes, restore,
};
use snakepit_storage::state_store::free_bytes;
use snakepit_storage::{Backup, Identity, LogStore, NodeAddress, Replay};

use super::*;
use crate::job_index::assert_index_recovers;
use crate::suite::jobs::{job, submit};

impl Node {
    fn log(&self, body: Body) {
        log(&self.state, self.version, vec![command("", body)]);
    }

    /// Upload all events, and make a base if one is due.
    fn base(&self) -> io::Result<Option<Base>> {
        self.upload(&self.folder(), 1);
        let folder = Folder::read(&local(&self.folder()))?;
        let plan = folder.plan_base(&mut BaseMaker::default(), &self.state, 1)?;
        plan.map(|plan| plan.make(&self.state, &|| Ok(())))
            .transpose()
    }

    /// Restore the archive. Returns the store, and why bases were skipped.
    fn restore(
        &self,
        until: Option<Moment>,
        leaves_events: bool,
    ) -> (StateStore, Restored, Vec<String>) {
        let source = RestoreSource::Backup(Backup::open(&self.folder()).unwrap());
        let node = FirstNode {
            dir: self.dir.path().join(uuid::Uuid::new_v4().to_string()),
            cluster_id: "new".into(),
            id: 1,
            address: NodeAddress::default(),
            machine_version: *VERSIONS.end(),
        };
        let options = RestoreOptions {
            until,
            leaves_events,
            ..RestoreOptions::default()
        };
        let mut skipped = Vec::new();
        let restored = restore(&source, &node, options, &mut |step, _| {
            if let Step::BaseSkipped(reason) = step {
                skipped.push(reason);
            }
            Ok(())
        });
        let restored = restored.unwrap();
        (StateStore::open(&node.dir).unwrap(), restored, skipped)
    }

    /// Compare a base with a replay of all events.
    fn verify(&self, base: &Base) -> io::Result<()> {
        let mut claims = Claims::default();
        claims.add(
            base.clone(),
            base.check(base.open(&local(&self.folder())), &mut |_| {})?,
        );
        let mut events = Some(self.state.events(1, usize::MAX, usize::MAX)?);
        let replayed = continue_in_threads(
            Replay::new(),
            || events.take(),
            &[base.position],
            |event, rows| {
                claims.observe(event, rows);
            },
        );
        claims.finish(&replayed.checked)
    }

    /// Replace a base by one with other content and the right checksum.
    fn forge(&self, base: &Base, change: impl FnOnce(&mut Vec<u8>)) -> Base {
        let path = |name| self.folder().join(name);
        let bytes = fs::read(path(&base.file)).unwrap();
        let mut records = zstd::decode_all(&bytes[8..]).unwrap();
        change(&mut records);
        let bytes = [&bytes[..8], &zstd::encode_all(&*records, 1).unwrap()].concat();
        let stem = base.file.trim_end_matches(".base");
        let marker = format!("{stem}.{}-{}.verified", bytes.len(), blake3::hash(&bytes));
        fs::write(path(&base.file), bytes).unwrap();
        fs::rename(path(&base.marker), path(&marker)).unwrap();
        Base::parse(&marker).unwrap()
    }
}

/// A node with an open job and two bases. A subject is erased after them.
fn with_bases() -> (Node, [Base; 2]) {
    let node = Node::of_version(*VERSIONS.end());
    let (name, key_id) = ("ada".to_owned(), "0".repeat(32));
    node.log(Body::PutSubject(PutSubject {
        name: name.clone(),
        key_id,
    }));
    node.log(submit("a", vec![job("open-job")]));
    node.log(register(
        "b",
        "gone",
        Value::String("a deleted value".into()),
    ));
    node.log(crate::suite::delete_variable("b", "gone"));
    let bases = [1, 2].map(|round| {
        node.write(SEED + round, ENTRIES / 3);
        node.base().unwrap().unwrap()
    });
    node.write(SEED, ENTRIES / 3);
    node.log(Body::EraseSubject(EraseSubject { name }));
    node.upload(&node.folder(), 1);
    (node, bases)
}

fn find(records: &[u8], text: &str) -> Vec<usize> {
    let windows = records.windows(text.len()).enumerate();
    windows
        .filter(|(_, part)| *part == text.as_bytes())
        .map(|(at, _)| at)
        .collect()
}

#[test]
fn a_base_has_the_rows_of_a_replay_and_is_due_only_after_as_many_bytes() {
    let (node, bases) = with_bases();
    let last = node.base().unwrap().unwrap();
    let store = local(&node.folder());
    let replay = last.replay(last.open(&store), &mut |_| {}).unwrap();
    assert_eq!(
        replay.rows_digest().unwrap(),
        node.state.rows_digest().unwrap()
    );
    assert_eq!(
        (replay.position(), replay.tree_root()),
        node.state.tree_head()
    );
    for base in bases.iter().chain([&last]) {
        node.verify(base).unwrap();
    }
    node.log(create("small", 1_000));
    assert_eq!(node.base().unwrap(), None);
    assert_eq!(
        fs::read_dir(node.dir.path().join("data/scratch"))
            .unwrap()
            .count(),
        0
    );
    node.forge(&last, |records| {
        assert_eq!(find(records, "a deleted value"), [0; 0])
    });
}

#[test]
fn a_restore_begins_at_the_last_base_before_its_moment() {
    let (node, [first, second]) = with_bases();
    for (until, base) in [
        (None, second.position),
        (Some(Moment::Position(second.position)), second.position),
        (Some(Moment::TimeMs(second.time_ms - 1)), first.position),
        (Some(Moment::Position(first.position - 50)), 0),
    ] {
        let (state, restored, skipped) = node.restore(until, true);
        let (whole, replayed, _) = node.restore(until, false);
        assert_eq!((restored.base, &skipped[..]), (base, &[][..]));
        assert_eq!(
            (state.dropped() > 0, whole.dropped(), replayed.base),
            (base > 0, 0, 0)
        );
        assert_eq!(restored.in_archive, state.dropped());
        assert_eq!(
            Restored {
                base: 0,
                in_archive: 0,
                ..restored
            },
            replayed
        );
        assert_eq!(state.rows_digest().unwrap(), whole.rows_digest().unwrap());
        assert_index_recovers(&state);
        assert_index_recovers(&whole);
        assert_ne!(state.rows().subject("ada").unwrap().unwrap().erased_ms, 0);
        let beginnings = |state: &StateStore| {
            let all = &state.history().unwrap().unwrap().beginnings;
            Vec::from_iter(all.iter().map(|one| one.position))
        };
        assert_eq!(beginnings(&state), [1, replayed.events + 1]);
        // The events of a restore differ each time.
        let copy = tempfile::tempdir().unwrap();
        let same = StateStore::open(&copy.path().join("same")).unwrap();
        while same.head().position < state.head().position {
            same.load(
                state
                    .events(same.head().position + 1, 999, usize::MAX)
                    .unwrap(),
            )
            .unwrap();
        }
        compare(&state, &same);
    }
    let (state, ..) = node.restore(None, true);
    fs::remove_dir_all(node.folder()).unwrap();
    let live = state.with_view(|view| view.live_positions()).unwrap();
    assert!(*live.first().unwrap() < state.dropped());
    for position in live {
        assert_eq!(
            state.event(position).unwrap(),
            node.state.event(position).unwrap()
        );
    }
}

#[test]
fn a_damaged_base_fails_its_check_and_an_earlier_one_is_used() {
    let (node, [first, second]) = with_bases();
    let path = node.folder().join(&second.file);
    for offset in (0..second.bytes as usize).step_by(29) {
        flip_a_byte(&path, |_| offset);
        let error = second
            .check(second.open(&local(&node.folder())), &mut |_| {})
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{offset}");
        flip_a_byte(&path, |_| offset);
    }
    flip_a_byte(&path, |bytes| bytes / 2);
    let (_, restored, skipped) = node.restore(None, true);
    assert_eq!((restored.base, skipped.len()), (first.position, 1));
    assert!(skipped[0].contains(&second.file), "{skipped:?}");
    fs::remove_file(node.folder().join(&first.file)).unwrap();
    let (state, restored, skipped) = node.restore(None, true);
    assert_eq!((restored.base, state.dropped(), skipped.len()), (0, 0, 2));
    // With this much kept free, the free space is below the reserve.
    node.state.keep_free(free_bytes(node.dir.path()) / 8 * 7);
    assert_eq!(node.base().unwrap_err().kind(), ErrorKind::StorageFull);
    node.state.keep_free(0);
    // The leader verifies the next one from event 1.
    node.verify(&node.base().unwrap().unwrap()).unwrap();
}

#[test]
fn a_forged_base_differs_from_the_replay() {
    let (node, [mut first, second]) = with_bases();
    for text in ["\"line\":\"", "\"id\":\""] {
        let flip = |records: &mut Vec<u8>| {
            let at = find(records, text)[0];
            records[at + text.len()] ^= 1;
        };
        let forged = node.forge(&first, flip);
        assert!(node.verify(&forged).is_err(), "{text}");
        first = node.forge(&forged, flip);
    }
    let time = first.time_ms.to_string();
    let mut earlier = node.forge(&first, |records| {
        let at = find(records, &format!("\"time_ms\":{time}"))[0] + 10;
        records[at..at + 4].copy_from_slice(b"1000");
    });
    earlier.time_ms = 1_000;
    let error = node.verify(&earlier).unwrap_err().to_string();
    assert!(error.contains("differs from the replay"), "{error}");
    first = node.forge(&earlier, |records| {
        let at = find(records, "\"time_ms\":1000")[0] + 10;
        records[at..at + 4].copy_from_slice(time.as_bytes());
    });
    node.verify(&first).unwrap();
    // The job's name comes last in its pinned event, and the subject's name is the key of its row.
    for (base, text) in [(first, "open-job"), (second, "\0\0\0\x03ada")] {
        let forged = node.forge(&base, |records| {
            let at = find(records, text).pop().unwrap();
            records[at + text.len() - 1] ^= 1;
        });
        let error = node.verify(&forged).unwrap_err().to_string();
        assert!(error.contains("differs from the replay"), "{error}");
    }
    node.log(create("more", 1_000));
    let files = || {
        local(&node.folder())
            .list()
            .unwrap()
            .keys()
            .filter(|name| name.starts_with("base-"))
            .count()
    };
    assert!(node.base().is_err());
    assert_eq!(files(), 4);
}

#[test]
fn a_changed_index_fails_its_check_and_a_restore_copies_all_events() {
    let (node, _) = with_bases();
    let check = || {
        Backup::open(&node.folder())
            .unwrap()
            .check_indexes(0, |_| {})
    };
    assert_eq!(check().unwrap(), None);
    let path = node.folder().join(&node.indexes()[0].name);
    flip_a_byte(&path, |bytes| bytes - 1);
    assert!(check().is_err());
    fs::write(&path, "short").unwrap();
    assert!(check().is_err());
    let (state, restored, skipped) = node.restore(None, true);
    assert_eq!((restored.base, state.dropped(), skipped.len()), (0, 0, 1));
}

#[test]
fn manifests_before_the_last_base_are_read_only_when_needed() {
    let (node, [first, second]) = with_bases();
    let folder = Folder::read(&local(&node.folder())).unwrap();
    let backup = Backup::open(&node.folder()).unwrap();
    assert!(
        backup
            .folder()
            .manifests()
            .all(|file| file.position >= second.position)
    );
    for position in [second.position + 9, first.position + 9, first.position, 9] {
        let backup = Backup::open(&node.folder()).unwrap();
        assert_eq!(
            backup.log_head(position).unwrap(),
            node.state.log_head(position).unwrap()
        );
        let time_ms = 1_000 + position / 20;
        assert_eq!(
            backup.position_at(time_ms).unwrap(),
            node.state.position_at(time_ms).unwrap()
        );
    }
    // A second file with the same events may belong to another history, in which a subject was erased.
    let oldest = folder.manifests().next().unwrap();
    fs::copy(
        node.folder().join(&oldest.file),
        node.folder().join("events-1-00000000.segment"),
    )
    .unwrap();
    let backup = Backup::open(&node.folder()).unwrap();
    assert_eq!(backup.folder().manifests().next(), Some(oldest));
}

#[test]
fn a_lost_old_segment_loses_only_its_events() {
    let (node, [_, base]) = with_bases();
    let rows = node.restore(None, false).0.rows_digest().unwrap();
    let index = node.indexes().swap_remove(9);
    let folder = Folder::read(&local(&node.folder())).unwrap();
    let file = folder.manifests().find(|one| one.file == index.segment);
    let paths = [&index.segment, &index.name, &file.unwrap().name];
    let paths = paths.map(|name| node.folder().join(name));
    let intact = paths.each_ref().map(|path| fs::read(path).unwrap());
    for (fault, leaves_events) in [
        ("deleted", true),
        ("deleted", false),
        ("emptied", true),
        ("emptied", false),
        ("changed", false),
        ("all deleted", true),
    ] {
        let mut first = index.first;
        match fault {
            "deleted" => fs::remove_file(&paths[0]).unwrap(),
            "emptied" => fs::write(&paths[0], "").unwrap(),
            "changed" => flip_a_byte(&paths[0], |bytes| bytes / 2),
            _ => {
                paths.iter().try_for_each(fs::remove_file).unwrap();
                first = 1;
            }
        }
        let (state, restored, _) = node.restore(None, leaves_events);
        assert_eq!(restored.gaps, [(first, index.last)], "{fault}");
        assert_eq!((restored.base, restored.lost), (base.position, index.last));
        assert_eq!(restored.unread, [""; 0], "{fault}");
        assert_eq!(state.rows_digest().unwrap(), rows);
        assert!(state.events(index.first, 99, usize::MAX).is_err());
        assert!(state.session_events("a", 1, 9_999, usize::MAX).is_err());
        let later = |state: &StateStore| state.session_events("a", index.last + 1, 99, usize::MAX);
        assert_eq!(later(&state).unwrap(), later(&node.state).unwrap());
        let backup = Backup::open(&node.folder()).unwrap();
        assert!(backup.events(index.first, 1, 0).is_err());
        if fault == "changed" {
            fs::remove_file(&paths[0]).unwrap();
        }
        let mut first_base = Vec::new();
        state.write_first_base(&mut first_base).unwrap();
        assert!(!first_base.is_empty());
        for (path, bytes) in paths.iter().zip(&intact) {
            fs::write(path, bytes).unwrap();
        }
    }
}

#[test]
fn an_ordinary_base_does_not_replace_the_beginning_of_a_backup() {
    let (node, _) = with_bases();
    let read = || Folder::read(&local(&node.folder())).unwrap();
    let first_base = |folder: Folder| folder.first_base(folder.latest().unwrap());
    assert_eq!(first_base(read()).unwrap(), None);
    let mut files = Vec::from_iter(read().manifests().cloned());
    fs::remove_file(node.folder().join(&files[0].name)).unwrap();
    files[1].previous = None;
    let json = serde_json::to_vec(&files[1]).unwrap();
    fs::write(node.folder().join(&files[1].name), json).unwrap();
    let error = first_base(read()).unwrap_err().to_string();
    assert!(error.contains("lacks the events up to"), "{error}");
}

#[test]
fn a_restore_from_a_data_directory_needs_no_dropped_events() {
    let (node, [_, base]) = with_bases();
    let rows = node.restore(None, false).0.rows_digest().unwrap();
    let events = |state: &StateStore| state.session_events("a", 1, 9_999, usize::MAX);
    let before = events(&node.state).unwrap();
    let dropped = node.drop_through(base.position).unwrap();
    let (folder, path) = (node.folder(), |name| node.dir.path().join(name));
    let (old, new, gone) = (path("old"), path("new"), path("gone"));
    node.state.build_snapshot().unwrap();
    drop(node.state);
    Identity::open_or_create(&old, 1, Some("old")).unwrap();
    drop(LogStore::open(&old).unwrap());
    fs::rename(node.dir.path().join("data/state"), old.join("state")).unwrap();
    fs::rename(&folder, &gone).unwrap();
    let source = RestoreSource::Nodes(StoppedNodes::open(&[old]).unwrap());
    let first = FirstNode {
        dir: new.clone(),
        cluster_id: "new".into(),
        id: 1,
        address: NodeAddress::default(),
        machine_version: *VERSIONS.end(),
    };
    let options = RestoreOptions {
        leaves_events: true,
        ..RestoreOptions::default()
    };
    let restored = restore(&source, &first, options, &mut |_, _| Ok(())).unwrap();
    assert_eq!((restored.in_archive, restored.lost), (dropped, 0));
    let state = StateStore::open(&new).unwrap();
    assert_eq!(state.rows_digest().unwrap(), rows);
    assert_index_recovers(&state);
    assert!(events(&state).is_err());
    fs::rename(&gone, &folder).unwrap();
    assert_eq!(events(&state).unwrap(), before);
}
