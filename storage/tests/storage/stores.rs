//! Runs both test suites against all implementations. The stores on disk must also survive a restart.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::suite::{self, entry, entry_of, history, id, wait};
use snakepit_storage::{
    LogStorage, LogStore, MemoryLogStore, MemoryStateStore, StateStorage, StateStore, VoteRecord,
};

#[test]
fn memory_log() {
    suite::log::run(MemoryLogStore::new);
}

#[test]
fn rocks_log() {
    let mut dirs = Vec::new();
    suite::log::run(|| {
        let dir = tempfile::tempdir().unwrap();
        let store = LogStore::open(dir.path()).unwrap();
        dirs.push(dir);
        store
    });
}

#[test]
fn memory_log_after_a_power_cut() {
    let log = MemoryLogStore::with_disk();
    suite::log::survives_power_cuts(log, MemoryLogStore::sync, MemoryLogStore::after_power_cut);
}

/// A power failure is simulated with copies of the files, truncated to their length at the last sync.
#[test]
fn rocks_log_after_a_power_cut() {
    let dirs = RefCell::new(vec![tempfile::tempdir().unwrap()]);
    let synced: RefCell<BTreeMap<OsString, u64>> = RefCell::default();
    let log = LogStore::open(dirs.borrow()[0].path()).unwrap();
    let files = || {
        let dirs = dirs.borrow();
        let folder = dirs.last().unwrap().path().join("raft");
        let files = std::fs::read_dir(folder).unwrap();
        files.map(|file| file.unwrap()).collect::<Vec<_>>()
    };
    let sync = |log: &LogStore| {
        wait(|callback| log.append(Vec::new(), callback));
        let sizes = files().into_iter();
        let sizes = sizes.map(|file| (file.file_name(), file.metadata().unwrap().len()));
        synced.replace(sizes.collect());
    };
    let power_cut = |log: &LogStore| {
        wait(|callback| log.append(Vec::new(), callback));
        let copy_dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(copy_dir.path().join("raft")).unwrap();
        for file in files() {
            if let Some(bytes) = synced.borrow().get(&file.file_name()) {
                let copy = copy_dir.path().join("raft").join(file.file_name());
                std::fs::copy(file.path(), &copy).unwrap();
                let copy = File::options().write(true).open(copy).unwrap();
                copy.set_len(*bytes).unwrap();
            }
        }
        let log = LogStore::open(copy_dir.path()).unwrap();
        dirs.borrow_mut().push(copy_dir);
        log
    };
    suite::log::survives_power_cuts(log, sync, power_cut);
}

#[test]
fn memory_state() {
    let mut dirs = Vec::new();
    suite::state::run(|| {
        let dir = tempfile::tempdir().unwrap();
        let state = MemoryStateStore::new(dir.path());
        dirs.push(dir);
        state
    });
}

#[test]
fn rocks_state() {
    let mut dirs = Vec::new();
    suite::state::run(|| {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        dirs.push(dir);
        store
    });
}

#[test]
fn the_log_is_restored_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let vote = VoteRecord {
        term: 3,
        node_id: 1,
        committed: true,
    };
    {
        let log = LogStore::open(dir.path()).unwrap();
        log.append(
            (0..500).map(|index| entry(1, index)).collect(),
            Box::new(|_| {}),
        )
        .unwrap();
        log.truncate_after(Some(id(1, 399)), Box::new(|_| {}))
            .unwrap();
        log.append(
            (400..450).map(|index| entry(2, index)).collect(),
            Box::new(|_| {}),
        )
        .unwrap();
        log.purge(id(1, 99), Box::new(|_| {})).unwrap();
        log.save_vote(vote, Box::new(|_| {})).unwrap();
        log.save_committed(Some(id(2, 420))).unwrap();
        // Dropping the log flushes all queued writes and the commit mark.
    }
    for _ in 0..2 {
        let log = LogStore::open(dir.path()).unwrap();
        assert_eq!(log.bounds().unwrap(), (Some(id(1, 99)), Some(id(2, 449))));
        assert_eq!(log.vote().unwrap(), Some(vote));
        assert_eq!(log.committed().unwrap(), Some(id(2, 420)));
        let entries = log.entries(0..=1_000, usize::MAX).unwrap();
        assert_eq!(entries.len(), 350);
        for (actual, index) in entries.iter().zip(100..) {
            assert_eq!(*actual, entry(if index < 400 { 1 } else { 2 }, index));
        }
    }
    // Old entries come from disk, new ones from memory.
    let log = LogStore::open(dir.path()).unwrap();
    log.append(vec![entry(2, 450)], Box::new(|_| {})).unwrap();
    let entries = log.entries(448..=450, usize::MAX).unwrap();
    assert_eq!(entries, [entry(2, 448), entry(2, 449), entry(2, 450)]);
}

#[test]
fn a_read_combines_disk_and_memory() {
    let dir = tempfile::tempdir().unwrap();
    let log = LogStore::open(dir.path()).unwrap();
    // More entries than memory keeps: the oldest are read from disk.
    for index in 0..90 {
        log.append(vec![entry_of(1, index, 1 << 20)], Box::new(|_| {}))
            .unwrap();
    }
    wait(|callback| log.append(Vec::new(), callback));
    let entries = log.entries(0..=89, usize::MAX).unwrap();
    assert_eq!(entries.len(), 90);
    assert!(
        entries
            .iter()
            .zip(0..)
            .all(|(entry, index)| entry.id == id(1, index))
    );
    wait(|callback| log.truncate_after(Some(id(1, 3)), callback));
    wait(|callback| log.append(vec![entry(2, 4)], callback));
    let ids: Vec<_> = log
        .entries(2..=89, usize::MAX)
        .unwrap()
        .iter()
        .map(|e| e.id)
        .collect();
    assert_eq!(ids, [id(1, 2), id(1, 3), id(2, 4)]);
}

#[test]
fn a_purge_frees_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let log = LogStore::open(dir.path()).unwrap();
    for index in 0..100 {
        wait(|callback| log.append(vec![entry_of(1, index, 1 << 20)], callback));
    }
    wait(|callback| log.purge(id(1, 97), callback));
    let bytes = || {
        let files = std::fs::read_dir(dir.path().join("raft")).unwrap();
        let sizes = files.map(|file| file.unwrap().metadata().map_or(0, |file| file.len()));
        sizes.sum::<u64>()
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    while bytes() > 20 << 20 {
        assert!(Instant::now() < deadline, "{} bytes", bytes());
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(log.entries(98..=99, usize::MAX).unwrap().len(), 2);
}

/// A log with three entries, the last of which is long, and the path of its newest file.
fn closed_log(dir: &Path) -> PathBuf {
    let log = LogStore::open(dir).unwrap();
    for (index, bytes) in [(0, 9_000), (1, 9_000), (2, 200_000)] {
        wait(|callback| log.append(vec![entry_of(1, index, bytes)], callback));
    }
    drop(log);
    let files = std::fs::read_dir(dir.join("raft")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    logs.max().unwrap()
}

/// Some sectors of the last write did not reach the disk.
#[test]
fn a_torn_last_write_is_removed() {
    let lost = [4_096..8_192, 40_960..45_056, 180_224..184_320];
    for lost in lost {
        let dir = tempfile::tempdir().unwrap();
        let path = closed_log(dir.path());
        let mut bytes = std::fs::read(&path).unwrap();
        let start = bytes.len() - 200_000;
        let start = start - start % 4_096;
        bytes[start..][lost.clone()].fill(0);
        std::fs::write(&path, bytes).unwrap();
        let log = LogStore::open(dir.path()).unwrap();
        assert_eq!(log.bounds().unwrap().1, Some(id(1, 1)), "{lost:?}");
        wait(|callback| log.append(vec![entry(2, 2)], callback));
        drop(log);
        let log = LogStore::open(dir.path()).unwrap();
        assert_eq!(log.bounds().unwrap().1, Some(id(2, 2)), "{lost:?}");
    }
}

/// Damage in an acknowledged write is not a torn write: other entries follow, or there are no lost sectors.
#[test]
fn other_damage_in_the_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = closed_log(dir.path());
    let original = std::fs::read(&path).unwrap();
    let mut zeros_before_the_end = original.clone();
    zeros_before_the_end[4_096..8_192].fill(0);
    let mut changed_bit = original.clone();
    changed_bit[original.len() - 100_000] ^= 1;
    for bytes in [zeros_before_the_end, changed_bit] {
        std::fs::write(&path, bytes).unwrap();
        let error = LogStore::open(dir.path()).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    }
    std::fs::write(&path, original).unwrap();
    let log = LogStore::open(dir.path()).unwrap();
    assert_eq!(log.bounds().unwrap().1, Some(id(1, 2)));
}

#[test]
fn the_state_is_restored_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let (head, digest, applied) = {
        let state = StateStore::open(dir.path()).unwrap();
        state.apply(history()).unwrap();
        (
            state.head(),
            state.rows_digest().unwrap(),
            state.applied().unwrap(),
        )
    };
    let state = StateStore::open(dir.path()).unwrap();
    assert_eq!(state.head(), head);
    assert_eq!(state.rows_digest().unwrap(), digest);
    assert_eq!(state.applied().unwrap(), applied);
    let snapshot = state.build_snapshot().unwrap();
    drop(state);
    let state = StateStore::open(dir.path()).unwrap();
    assert_eq!(state.current_snapshot().unwrap(), Some(snapshot.clone()));
    // Nothing was applied since, so the snapshot is still valid.
    assert_eq!(state.build_snapshot().unwrap(), snapshot);
    drop(state);

    let reader = StateStore::open_read_only(dir.path()).unwrap();
    assert_eq!(reader.head(), head);
    assert_eq!(reader.rows_digest().unwrap(), digest);
    assert!(reader.apply(vec![suite::apply(9, 1, Vec::new())]).is_err());
    assert!(reader.build_snapshot().is_err());
    assert!(StateStore::open_read_only(&dir.path().join("none")).is_err());
}

/// Append 100 entries, each with its own flush. Returns the path of the WAL file.
fn write_wal(dir: &std::path::Path) -> std::path::PathBuf {
    let log = LogStore::open(dir).unwrap();
    for index in 0..100 {
        wait(|callback| log.append(vec![entry_of(1, index, 1_000)], callback));
    }
    drop(log);
    let files = std::fs::read_dir(dir.join("raft"))
        .unwrap()
        .map(|file| file.unwrap().path());
    let is_wal = |path: &std::path::PathBuf| path.extension().is_some_and(|end| end == "log");
    files
        .filter(is_wal)
        .max_by_key(|path| path.metadata().unwrap().len())
        .unwrap()
}

#[test]
fn an_incomplete_record_at_the_end_of_the_log_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let path = write_wal(dir.path());
    let length = path.metadata().unwrap().len();
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.set_len(length - 10).unwrap();
    let log = LogStore::open(dir.path()).unwrap();
    assert_eq!(log.bounds().unwrap(), (None, Some(id(1, 98))));
}

#[test]
fn damage_within_the_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = write_wal(dir.path());
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = LogStore::open(dir.path())
        .err()
        .expect("the log is damaged");
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
    assert!(error.to_string().contains("hint:"), "{error}");
}

#[test]
fn a_commit_mark_without_its_entry_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    for (mark, restored) in [
        (id(1, 9), None),
        (id(2, 1), None),
        (id(1, 1), Some(id(1, 1))),
    ] {
        let log = LogStore::open(dir.path()).unwrap();
        if log.bounds().unwrap().1.is_none() {
            wait(|callback| log.append(vec![entry(1, 0), entry(1, 1)], callback));
        }
        log.save_committed(Some(mark)).unwrap();
        drop(log);
        let log = LogStore::open(dir.path()).unwrap();
        assert_eq!(log.committed().unwrap(), restored, "{mark:?}");
    }
}
