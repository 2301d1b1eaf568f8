//! A log that has lost a synced write is refused, and no other log is. `SNAKEPIT_SEED` sets the first seed.

#![allow(clippy::print_stdout, reason = "a failed test shows its seed")]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use snakepit_storage::{
    EntryId, Identity, LogEntry, LogStorage as _, LogStore, StateStorage as _, StateStore,
    VoteRecord, loss,
};
use tempfile::TempDir;

use crate::suite::{apply, command, create, entry_of, history, id, wait};

type Files = BTreeMap<PathBuf, Vec<u8>>;
type Content = (Option<VoteRecord>, Option<EntryId>, Vec<LogEntry>);

const MARK: &str = "raft.synced";

fn new_dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    Identity::open_or_create(dir.path(), 1, Some("test")).unwrap();
    dir
}

fn vote(term: u64) -> VoteRecord {
    VoteRecord {
        term,
        node_id: 1,
        committed: true,
    }
}

/// All files below a folder, by their relative paths.
fn files(root: &Path) -> Files {
    let (mut files, mut folders) = (Files::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
            } else {
                let name = path.strip_prefix(root).unwrap().to_owned();
                files.insert(name, fs::read(path).unwrap());
            }
        }
    }
    files
}

fn dir_with(files: &Files) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    dir
}

fn is_wal(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "log")
}

/// The newest WAL in a folder.
pub fn wal(folder: &Path) -> PathBuf {
    let paths = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    paths.filter(|path| is_wal(path)).max().unwrap()
}

pub fn shorten(path: &Path, to: impl Fn(u64) -> u64) {
    let file = File::options().write(true).open(path).unwrap();
    file.set_len(to(file.metadata().unwrap().len())).unwrap();
}

fn append(log: &LogStore, count: u64, bytes: usize) {
    for _ in 0..count {
        let last = log.bounds().unwrap().1;
        let term = log.vote().unwrap().map_or(1, |vote| vote.term);
        let entry = entry_of(term, last.map_or(0, |id| id.index + 1), bytes);
        wait(|done| log.append(vec![entry], done));
    }
}

fn content(log: &LogStore) -> Content {
    let entries = log.entries(0..=u64::MAX, usize::MAX).unwrap();
    (log.vote().unwrap(), log.bounds().unwrap().0, entries)
}

/// Start as a node does.
fn start(dir: &Path) -> Result<Content, String> {
    loss::check_before_start(dir).map_err(|error| error.to_string())?;
    Ok(content(&LogStore::open(dir).unwrap()))
}

/// Random writes, flushes and restarts. Dropping a log doesn't flush it, so that is like a kill.
fn random_log(dir: &Path, random: &mut StdRng) -> Content {
    let mut log = LogStore::open(dir).unwrap();
    wait(|done| log.save_vote(vote(1), done));
    for _ in 0..random.random_range(1..30) {
        let (vote_now, _, entries) = content(&log);
        let some = entries.get(random.random_range(0..=entries.len()));
        match (random.random_range(0..9), some.map(|entry| entry.id)) {
            (0, _) => wait(|done| log.save_vote(vote(vote_now.unwrap().term + 1), done)),
            (1, Some(id)) => wait(|done| log.truncate_after(Some(id), done)),
            (2, Some(id)) => wait(|done| log.purge(id, done)),
            (3, _) => log.flush().unwrap(),
            (4, _) => {
                drop(log);
                loss::check(dir).unwrap();
                log = LogStore::open(dir).unwrap();
            }
            (5, _) => assert_eq!(log.wal_damage().unwrap(), None),
            (6, _) => append(&log, 70, 10),
            _ => append(&log, 2, random.random_range(1..50_000)),
        }
    }
    content(&log)
}

#[test]
fn a_damaged_log_is_complete_or_refused() {
    let first = std::env::var("SNAKEPIT_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut refusals = 0;
    for seed in first..first + 6 {
        println!("seed {seed}");
        let dir = new_dir();
        let expected = random_log(dir.path(), &mut StdRng::seed_from_u64(seed));
        let intact = files(dir.path());
        for name in intact
            .keys()
            .filter(|name| **name != Path::new("identity.json"))
        {
            for kept in [None, Some(0), Some(intact[name].len() / 2)] {
                let mut damaged = intact.clone();
                match kept {
                    None => drop(damaged.remove(name)),
                    Some(kept) => damaged.get_mut(name).unwrap().truncate(kept),
                }
                let dir = dir_with(&damaged);
                match start(dir.path()) {
                    Ok(found) => assert!(found == expected, "{name:?}, {kept:?} bytes kept"),
                    Err(error) => {
                        refusals += 1;
                        assert!(error.contains("has lost synced writes"), "{error}");
                        assert!(files(dir.path()) == damaged, "{name:?}: files have changed");
                    }
                }
            }
        }
        assert!(start(dir.path()) == Ok(expected));
    }
    assert!(refusals > 0);
}

#[test]
fn a_refused_start_does_not_create_the_missing_folder() {
    let dir = new_dir();
    append(&LogStore::open(dir.path()).unwrap(), 3, 10);
    let (raft, moved) = (dir.path().join("raft"), dir.path().join("moved"));
    fs::rename(&raft, &moved).unwrap();
    let error = start(dir.path()).unwrap_err();
    for words in ["is missing", "cluster replace 1", "snakepit restore"] {
        assert!(error.contains(words), "{error}");
    }
    assert!(!raft.exists());
    fs::rename(&moved, &raft).unwrap();
    assert_eq!(start(dir.path()).unwrap().2.len(), 3);
}

#[test]
fn a_wal_in_the_wrong_folder_does_not_count() {
    let dir = new_dir();
    append(&LogStore::open(dir.path()).unwrap(), 3, 10);
    let path = wal(&dir.path().join("raft"));
    fs::rename(&path, dir.path().join(path.file_name().unwrap())).unwrap();
    assert!(start(dir.path()).is_err());
}

/// A node that is killed during a flush leaves two WALs. The newer one alone has the right sequence number.
#[test]
fn the_loss_of_an_older_wal_is_refused() {
    let dir = new_dir();
    let log = LogStore::open(dir.path()).unwrap();
    wait(|done| log.save_vote(vote(4), done));
    append(&log, 5, 100);
    let mut killed = files(dir.path());
    let older = killed.keys().find(|name| is_wal(name)).unwrap().clone();
    log.flush().unwrap();
    append(&log, 5, 100);
    let expected = content(&log);
    drop(log);
    let later = files(dir.path()).into_iter();
    killed.extend(later.filter(|(name, _)| is_wal(name) || name == Path::new(MARK)));
    assert!(start(dir_with(&killed).path()) == Ok(expected));
    killed.get_mut(&older).unwrap().truncate(300);
    assert!(start(dir_with(&killed).path()).is_err());
    killed.remove(&older);
    let error = start(dir_with(&killed).path()).unwrap_err();
    assert!(error.contains("intact only up to write 0 of 12"), "{error}");
}

#[test]
fn a_flushed_log_needs_no_wal() {
    let dir = new_dir();
    let log = LogStore::open(dir.path()).unwrap();
    append(&log, 3, 10);
    log.save_committed(Some(id(1, 2))).unwrap();
    log.flush().unwrap();
    drop(log);
    fs::remove_file(wal(&dir.path().join("raft"))).unwrap();
    assert_eq!(start(dir.path()).unwrap().2.len(), 3);
    let committed = LogStore::open(dir.path()).unwrap().committed().unwrap();
    assert_eq!(committed, Some(id(1, 2)));
}

#[test]
fn an_open_log_notices_damage_to_its_wal_and_saves_its_writes() {
    let damages: [fn(&Path); 5] = [
        |wal| fs::remove_file(wal).unwrap(),
        |wal| shorten(wal, |_| 0),
        |wal| shorten(wal, |bytes| bytes / 2),
        |wal| shorten(wal, |bytes| bytes.saturating_sub(100)),
        |wal| {
            fs::rename(wal, wal.with_extension("log.1")).unwrap();
            fs::write(wal, "").unwrap();
        },
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        // Writes after a truncation restore the file's length.
        for (was_checked, later_writes) in [(false, 0), (false, 40), (true, 0), (true, 40)] {
            let case = format!("damage {number}, {was_checked}, {later_writes}");
            let dir = new_dir();
            let log = LogStore::open(dir.path()).unwrap();
            append(&log, 20, 3_000);
            if was_checked {
                assert_eq!(log.wal_damage().unwrap(), None);
            }
            damage(&wal(&dir.path().join("raft")));
            append(&log, later_writes, 3_000);
            let killed = dir_with(&files(dir.path()));
            assert!(start(killed.path()).is_err(), "{case}");

            assert!(log.wal_damage().unwrap().is_some(), "{case}");
            log.flush().unwrap();
            assert_eq!(log.wal_damage().unwrap(), None, "{case}");
            append(&log, 1, 10);
            let expected = content(&log);
            drop(log);
            assert!(start(dir.path()) == Ok(expected), "{case}");
        }
    }
}

#[test]
fn the_deletion_of_an_empty_wal_is_noticed() {
    let dir = new_dir();
    drop(LogStore::open(dir.path()).unwrap());
    let log = LogStore::open(dir.path()).unwrap();
    fs::remove_file(wal(&dir.path().join("raft"))).unwrap();
    assert!(log.wal_damage().unwrap().unwrap().contains("was deleted"));
    log.flush().unwrap();
    assert_eq!(log.wal_damage().unwrap(), None);
}

#[test]
fn writes_and_flushes_during_a_check_are_no_damage() {
    let dir = new_dir();
    let (log, is_done) = (LogStore::open(dir.path()).unwrap(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in 0..40 {
                append(&log, 3, 10 << (round % 18));
                log.flush().unwrap();
            }
            is_done.store(true, Ordering::Relaxed);
        });
        while !is_done.load(Ordering::Relaxed) {
            assert_eq!(log.wal_damage().unwrap(), None);
        }
    });
}

/// After a power failure, the mark may lag. A restore that is repeated, or made by 0.8.0, leaves that of another directory.
#[test]
fn a_lagging_or_foreign_mark_refuses_nothing() {
    let (dir, other) = (new_dir(), new_dir());
    append(&LogStore::open(other.path()).unwrap(), 50, 10);
    let log = LogStore::open(dir.path()).unwrap();
    let lagging = fs::read(dir.path().join(MARK)).unwrap();
    append(&log, 3, 10);
    drop(log);
    for mark in [lagging, fs::read(other.path().join(MARK)).unwrap()] {
        fs::write(dir.path().join(MARK), mark).unwrap();
        assert_eq!(start(dir.path()).unwrap().2.len(), 3);
    }
}

/// As `cp -al` makes it.
#[test]
fn a_copy_of_hard_links_starts_after_the_original_has_run() {
    let (dir, copy) = (new_dir(), tempfile::tempdir().unwrap());
    append(&LogStore::open(dir.path()).unwrap(), 3, 10);
    for name in files(dir.path()).keys() {
        let link = copy.path().join(name);
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        fs::hard_link(dir.path().join(name), link).unwrap();
    }
    append(&LogStore::open(dir.path()).unwrap(), 5, 10);
    assert_eq!(start(copy.path()).unwrap().2.len(), 3);
    assert_eq!(start(dir.path()).unwrap().2.len(), 8);
}

#[test]
fn the_format_of_the_mark_is_stable() {
    let dir = tempfile::tempdir().unwrap();
    let mut identity = Identity::new(1, "test").unwrap();
    identity.incarnation = "0".repeat(32);
    identity.create(dir.path()).unwrap();
    drop(LogStore::open(dir.path()).unwrap());
    let checked = [&[b'0'; 32][..], &1_u64.to_le_bytes()].concat();
    let expected = [&checked[32..], &crc32c::crc32c(&checked).to_le_bytes()].concat();
    assert_eq!(fs::read(dir.path().join(MARK)).unwrap(), expected);
}

#[test]
fn without_a_mark_only_applied_entries_without_a_vote_are_refused() {
    for (has_log, has_vote, has_applied) in [
        (false, false, false),
        (false, false, true),
        (true, false, false),
        (true, false, true),
        (true, true, true),
    ] {
        let dir = new_dir();
        if has_log {
            let log = LogStore::open(dir.path()).unwrap();
            has_vote.then(|| wait(|done| log.save_vote(vote(1), done)));
            fs::remove_file(dir.path().join(MARK)).unwrap();
        }
        let state = StateStore::open(dir.path()).unwrap();
        has_applied.then(|| state.apply(history()).unwrap());
        drop(state);
        let error = start(dir.path()).err();
        assert_eq!(error.is_some(), has_applied && !has_vote, "{error:?}");
    }
}

#[test]
fn a_reinstated_log_keeps_its_intact_part_and_a_vote() {
    type Damage = fn(&Path);
    let damages: [(Damage, usize); 4] = [
        (|raft| shorten(&wal(raft), |bytes| bytes / 2), 4),
        (|raft| fs::remove_file(wal(raft)).unwrap(), 0),
        (|raft| fs::remove_file(raft.join("CURRENT")).unwrap(), 0),
        (|raft| fs::remove_dir_all(raft).unwrap(), 0),
    ];
    for (damage, entries_left) in damages {
        let dir = new_dir();
        let log = LogStore::open(dir.path()).unwrap();
        append(&log, 9, 1_000);
        wait(|done| log.save_vote(vote(1), done));
        drop(log);
        let state = StateStore::open(dir.path()).unwrap();
        state.apply(history()).unwrap();
        drop(state);
        let identity = Identity::read(dir.path()).unwrap().unwrap();
        assert_eq!(loss::reinstate(dir.path(), &identity).unwrap(), None);
        damage(&dir.path().join("raft"));
        assert!(loss::reinstate(dir.path(), &identity).unwrap().is_some());
        assert!(loss::check(dir.path()).is_err(), "only a start accepts it");
        let (vote, _, entries) = start(dir.path()).unwrap();
        assert_eq!((vote.unwrap().term, entries.len()), (1, entries_left));
        fs::remove_dir_all(dir.path().join("raft")).unwrap();
        assert!(start(dir.path()).is_err(), "it accepts no later loss");
    }
}

#[test]
fn a_diverged_directory_cannot_be_reinstated() {
    let dir = new_dir();
    Identity::retire_diverged(dir.path(), "a conflict").unwrap();
    let identity = Identity::read(dir.path()).unwrap().unwrap();
    for error in [
        loss::reinstate(dir.path(), &identity).unwrap_err(),
        loss::check(dir.path()).unwrap_err(),
    ] {
        let error = error.to_string();
        assert!(error.contains("snakepit restore") && error.contains("cluster replace 1"));
    }
}

/// RocksDB skips a block of zeros, and would continue with the first batch that begins a block.
#[test]
fn a_state_ends_at_a_gap_in_its_wal() {
    let session = |index: u64| {
        apply(
            index,
            1_000,
            vec![command("", create(&format!("s{index}"), 60_000))],
        )
    };
    let dir = new_dir();
    let state = StateStore::open(dir.path()).unwrap();
    let path = wal(&dir.path().join("state/00000001"));
    let ends = (0..3).map(|index| {
        state.apply(vec![session(index)]).unwrap();
        path.metadata().unwrap().len() as usize
    });
    let ends: Vec<_> = ends.collect();
    drop(state);
    let intact = fs::read(&path).unwrap();
    let mut damaged = intact[..ends[0]].to_vec();
    damaged.resize(32 << 10, 0);
    damaged.extend(&intact[ends[1]..]);
    fs::write(&path, damaged).unwrap();
    let read_only = StateStore::open_read_only(dir.path()).unwrap();
    assert!(read_only.applied().unwrap().last <= Some(id(1, 0)));
    drop(read_only);
    let state = StateStore::open(dir.path()).unwrap();
    assert_eq!(state.applied().unwrap().last, Some(id(1, 0)));
}

/// Each entry is its term, and how many events it causes.
#[test]
fn a_snapshot_conflicts_only_if_it_lacks_the_entry_of_the_last_event() {
    let state_of = |dir: &TempDir, entries: &[(u64, u64)]| {
        let state = StateStore::open(dir.path()).unwrap();
        for (index, (term, events)) in (0..).zip(entries) {
            let session = |number| command("", create(&format!("s{index}-{number}"), 60_000));
            let mut entry = apply(index, 1_000, (0..*events).map(session).collect());
            entry.id = id(*term, index);
            state.apply(vec![entry]).unwrap();
        }
        state
    };
    let theirs = [(1, 2), (2, 2), (3, 3)];
    for (own, is_conflict) in [
        (&[(1, 2), (2, 2)][..], false),
        // A wrong state has more or fewer events from the same entries.
        (&[(1, 2), (2, 3)], false),
        (&[(1, 2), (2, 9)], false),
        (&[(1, 1), (2, 1)], false),
        (&[(1, 2), (1, 1)], true),
        (&[(1, 2), (1, 9)], true),
    ] {
        let dirs = [new_dir(), new_dir()];
        let (follower, leader) = (state_of(&dirs[0], own), state_of(&dirs[1], &theirs));
        let snapshot = leader.build_snapshot().unwrap();
        let missing = follower.event_missing_from(&snapshot.path);
        assert_eq!(missing.is_some(), is_conflict, "{own:?}");
    }
}
