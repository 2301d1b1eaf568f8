use std::fs;
use std::path::Path;

use snakepit_machine::{Event, Payload, stored};

use super::*;
use crate::codec::StoredEvent;
use crate::file_store::local;

/// Events with these positions, a second apart.
fn push(writer: &mut BackupWriter<'_>, through: u64) {
    while writer.head().size < through {
        let head = writer.head();
        writer
            .push(&event(head.size + 1, &head.chain_hash))
            .unwrap();
    }
}

pub(super) fn event(position: u64, previous: &[u8; 32]) -> StoredEvent {
    let event = Event {
        position,
        session_id: "s".into(),
        revision: position,
        raft_index: position,
        raft_term: 1,
        time_ms: position * 1_000,
        principal: Default::default(),
        cause: Default::default(),
        answer: None,
        payload: Payload::SessionTouched(stored::SessionTouched {}),
    };
    StoredEvent::new(position, snakepit_proto::events::encode(event), previous)
}

fn back_up(dir: &Path, before: Option<&Manifest>, through: u64, time: &str) -> Manifest {
    let mut writer = BackupWriter::create(&local(dir), before).unwrap();
    push(&mut writer, through);
    let origin = BackupRun {
        cluster_id: "c".into(),
        time: time.into(),
        sequence: Folder::read(&local(dir)).unwrap().next_sequence(),
        ..BackupRun::default()
    };
    writer.finish(origin).unwrap()
}

/// Three backups: up to the events 10, 5,000 and 5,001.
fn three(dir: &Path) -> [Manifest; 3] {
    let first = back_up(dir, None, 10, "2026-12-22T02:00:07.120Z");
    let second = back_up(dir, Some(&first), 5_000, "2026-12-23T02:00:07.120Z");
    // The clock went back.
    let third = back_up(dir, Some(&second), 5_001, "2026-12-01T02:00:07.120Z");
    [first, second, third]
}

fn fault(path: &Path) -> String {
    let read = Backup::open(path).and_then(|backup| {
        let mut next = 1;
        while let Some(event) = backup.events(next, usize::MAX, usize::MAX)?.last() {
            next = event.position + 1;
        }
        Ok(())
    });
    read.unwrap_err().to_string()
}

#[test]
fn backups_contain_all_events_up_to_a_moment() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = three(dir.path());
    assert!(
        first.name.starts_with("2026-12-22T02-00-07Z-10-"),
        "{first:?}"
    );
    assert_eq!(third.time, second.time);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 6);

    let backup = Backup::open(dir.path()).unwrap();
    assert_eq!(*backup.manifest(), third);
    let mut events: Vec<StoredEvent> = Vec::new();
    loop {
        let batch = backup
            .events(events.len() as u64 + 1, 3_000, usize::MAX)
            .unwrap();
        if batch.is_empty() {
            break;
        }
        events.extend(batch);
    }
    let mut previous = [0; 32];
    for (stored, position) in events.iter().zip(1..) {
        assert_eq!(*stored, event(position, &previous));
        previous = stored.hash;
    }
    assert_eq!(events.len(), 5_001);
    assert_eq!(backup.events(4_999, 9, 0).unwrap(), events[4_998..4_999]);

    for (ms, position) in [
        (0, 0),
        (999, 0),
        (10_000, 10),
        (12_345, 12),
        (9_999_999, 5_001),
    ] {
        assert_eq!(backup.position_at(ms).unwrap(), position, "{ms}");
    }
    assert_eq!(backup.log_head(10).unwrap(), first.head().unwrap());
    assert_eq!(backup.log_head(0).unwrap(), third.head().unwrap());
    let middle = backup.log_head(4_000).unwrap();
    assert_eq!(
        (middle.size, middle.chain_hash),
        (4_000, events[3_999].hash)
    );
    assert!(backup.log_head(5_002).is_err());

    let earlier = Backup::open(&dir.path().join(&second.name)).unwrap();
    assert_eq!(earlier.position_at(9_999_999).unwrap(), 5_000);
    assert!(is_backup(dir.path()) && is_backup(&dir.path().join(&first.name)));
}

#[test]
fn damaged_and_missing_files_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = three(dir.path());
    for name in [
        &first.file,
        &second.file,
        &third.file,
        &first.name,
        &second.name,
    ] {
        let path = dir.path().join(name);
        let bytes = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let missing = fault(dir.path());
        let mut changed = bytes.clone();
        changed[0] ^= 1;
        fs::write(&path, &changed).unwrap();
        let damaged = fault(dir.path());
        fs::write(&path, &bytes[..bytes.len() - 9]).unwrap();
        let truncated = fault(dir.path());
        for message in [missing, damaged, truncated] {
            assert!(message.contains(name.as_str()), "{message}");
        }
        fs::write(&path, bytes).unwrap();
    }
    Backup::open(dir.path()).unwrap().events(1, 1, 0).unwrap();
}

#[test]
fn interrupted_runs_do_not_count() {
    let dir = tempfile::tempdir().unwrap();
    assert!(!is_backup(dir.path()));
    let missing = Backup::open(dir.path()).unwrap_err();
    assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    let [_, second, third] = three(dir.path());
    let path = dir.path().join(&third.name);
    let bytes = fs::read(&path).unwrap();
    for length in [0, 1, bytes.len() / 2] {
        fs::write(&path, &bytes[..length]).unwrap();
        let backup = Backup::open(dir.path()).unwrap();
        assert_eq!(*backup.manifest(), second);
        let notes = backup.left_out().join("\n");
        assert!(
            notes.contains(&third.name) && notes.contains(&third.file),
            "{notes}"
        );
    }

    // A wrong event is refused, and the unfinished file is deleted.
    let files = || fs::read_dir(dir.path()).unwrap().count();
    let mut writer = BackupWriter::create(&local(dir.path()), Some(&second)).unwrap();
    assert_eq!(files(), 7);
    push(&mut writer, 5_001);
    assert!(writer.push(&event(5_002, &[7; 32])).is_err());
    drop(writer);
    assert_eq!(files(), 6);
}

fn recorded(name: &str) -> Manifest {
    let golden = local(&Path::new(env!("CARGO_MANIFEST_DIR")).join("golden"));
    let bytes = golden.list().unwrap()[name].bytes;
    Manifest::read(&golden, name, bytes).unwrap().unwrap()
}

#[test]
fn recorded_manifests_stay_readable() {
    let name = "backup_manifest.json";
    let manifest = recorded(name);
    let hash = |byte: &str| byte.repeat(32);
    let expected = Manifest {
        name: name.into(),
        format_version: 1,
        release: "0.2.0".into(),
        cluster_id: "prod".into(),
        time: "2026-12-22T02:00:07.120Z".into(),
        position: 1,
        last_event_ms: 1_766_368_807_000,
        chain_hash: hash("0a"),
        root: hash("0b"),
        peaks: vec![hash("0b")],
        checkpoint: "snakepit/prod\n1\nCwsLCwsLCwsLCwsLCwsLCwsLCwsLCwsLCwsLCwsLCws=\n".into(),
        first: 1,
        file: "events-1-4fccbaa6.segment".into(),
        bytes: 1_234,
        sha256: hash("0c"),
        ..Manifest::default()
    };
    assert_eq!(manifest, expected);
    assert_eq!(manifest.head().unwrap().root, [0x0b; 32]);
}

/// Change a byte of a file in the way of a disk: its size and its time stay.
fn rot(path: &Path) {
    let changed = path.metadata().unwrap().modified().unwrap();
    let mut bytes = fs::read(path).unwrap();
    bytes[20] ^= 1;
    fs::write(path, bytes).unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_modified(changed).unwrap();
}

#[test]
fn old_files_are_reread_in_turn_and_repaired_with_new_ones() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, mut third] = three(dir.path());
    rot(&dir.path().join(&second.file));
    let folder = Folder::read(&local(dir.path())).unwrap();
    let mut found = Vec::new();
    for _ in 0..4 {
        let mut rereading = folder.plan_rereading(&third, 1, u64::MAX);
        found.push(
            folder
                .defect(&third, &mut rereading)
                .map(|defect| (defect.before, defect.last)),
        );
        third.reread = rereading.next;
    }
    assert_eq!(
        found,
        [None, Some((Some(first.clone()), 5_000)), None, None]
    );

    let mut writer = BackupWriter::create(&local(dir.path()), Some(&first)).unwrap();
    push(&mut writer, 5_000);
    writer.finish(BackupRun::default()).unwrap();
    let backup = Backup::open(dir.path()).unwrap();
    assert_eq!(
        (&backup.manifest().name, backup.left_out()),
        (&third.name, vec![])
    );
    assert_eq!(backup.events(4_000, 1, 0).unwrap()[0].position, 4_000);
}

#[test]
fn the_latest_backup_depends_on_neither_names_nor_clocks() {
    let dir = tempfile::tempdir().unwrap();
    let [first, ..] = three(dir.path());
    // The cluster was restored to the first backup, on a machine whose clock is behind.
    let restored = back_up(dir.path(), Some(&first), 11, "1970-01-01T00:00:00.000Z");
    let path = |name: &str| dir.path().join(name);
    fs::copy(path(&first.name), path(&format!("Copy of {}", first.name))).unwrap();
    fs::rename(path(&restored.name), path("a.json")).unwrap();
    fs::write(path("notes.json"), "[]").unwrap();
    let backup = Backup::open(dir.path()).unwrap();
    assert_eq!(backup.manifest().position, 11);
    assert_eq!(backup.folder().in_order().len(), 4);
    let [note] = backup.left_out().try_into().unwrap();
    assert!(note.contains("event 5001 of another history"), "{note}");
}

#[test]
fn later_events_are_found_behind_lost_files() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = three(dir.path());
    let later = || {
        let backup = Backup::open(&dir.path().join(&first.name)).unwrap();
        let mut count = 0;
        let unread = backup
            .visit_later(10, &first.head().unwrap().chain_hash, |branch, _| {
                count += usize::from(branch == Branch::Latest);
                Ok(())
            })
            .unwrap();
        (
            count,
            Vec::from_iter(unread.into_iter().map(|(_, reason)| reason)),
        )
    };
    fs::remove_file(dir.path().join(&second.name)).unwrap();
    assert_eq!(later(), (4_991, Vec::<String>::new()));
    fs::remove_file(dir.path().join(&second.file)).unwrap();
    assert_eq!(later(), (1, vec!["no file has events 11 to 5000".into()]));
    // Only a file without a manifest has the last event now.
    fs::remove_file(dir.path().join(&third.name)).unwrap();
    assert_eq!(later().1.len(), 1);
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(48))]
    #[test]
    fn a_damaged_manifest_never_passes_for_another_backup(place in 0..2_000_usize, bit in 0..8_u8) {
        let dir = tempfile::tempdir().unwrap();
        let first = back_up(dir.path(), None, 2, "2026-12-22T02:00:07.120Z");
        let second = back_up(dir.path(), Some(&first), 3, "2026-12-23T02:00:07.120Z");
        let path = dir.path().join(&second.name);
        let mut bytes = fs::read(&path).unwrap();
        let place = place % bytes.len();
        bytes[place] ^= 1_u8 << bit;
        fs::write(path, bytes).unwrap();
        if let Ok(backup) = Backup::open(dir.path()) {
            let is_whole = backup.manifest().end() == second.end();
            proptest::prop_assert!(is_whole || !backup.left_out().is_empty());
        }
    }
}

#[test]
fn recorded_manifests_keep_their_checksums() {
    let manifest = recorded("backup_manifest_numbered.json");
    assert_eq!((manifest.sequence, manifest.position), (35, 813));
    assert_eq!(manifest.history.unwrap().rank, 1_798_293_934_826);
}
