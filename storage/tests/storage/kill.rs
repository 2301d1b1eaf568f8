//! Kills a process while it writes. All acknowledged data must still exist.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::suite::{apply, command, create, entry_of, wait};
use snakepit_storage::{Identity, LogStorage, LogStore, StateStorage, StateStore, loss};

const CHILD: &str = "SNAKEPIT_STORAGE_KILL_CHILD";
const ENTRIES: u64 = 300;

/// Not a test: the process that is killed runs this function.
#[test]
fn child() {
    let Some(dir) = std::env::var_os(CHILD) else {
        return;
    };
    let log = LogStore::open(Path::new(&dir)).unwrap();
    let state = StateStore::open(Path::new(&dir)).unwrap();
    for index in 0..=u64::MAX {
        wait(|callback| log.append(vec![entry_of(1, index, 2_000)], callback));
        let create = create(&format!("s{index}"), 60_000);
        state
            .apply(vec![apply(index, 1_000, vec![command("", create)])])
            .unwrap();
        let mut out = std::io::stdout();
        writeln!(out, "\nacknowledged {index}").unwrap();
        out.flush().unwrap();
    }
}

#[test]
fn acknowledged_writes_survive_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    Identity::open_or_create(dir.path(), 1, Some("test")).unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "kill::child", "--nocapture", "--test-threads=1"])
        .env(CHILD, dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut acknowledged = 0;
    for line in lines {
        let line = line.unwrap();
        if let Some(index) = line.strip_prefix("acknowledged ") {
            acknowledged = index.parse().unwrap();
        }
        if acknowledged >= ENTRIES {
            break;
        }
    }
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(acknowledged >= ENTRIES, "the child ended by itself");

    loss::check(dir.path()).unwrap();
    let log = LogStore::open(dir.path()).unwrap();
    let last = log.bounds().unwrap().1.unwrap().index;
    assert!(last >= acknowledged, "{last} < {acknowledged}");
    let entries = log.entries(0..=last, usize::MAX).unwrap();
    assert_eq!(entries.len() as u64, last + 1);
    assert!(
        entries
            .iter()
            .zip(0..)
            .all(|(entry, index)| *entry == entry_of(1, index, 2_000))
    );
    // The page cache survives a kill. So the applied entries exist too, and each of them is complete.
    let state = StateStore::open(dir.path()).unwrap();
    let applied = state.applied().unwrap().last.unwrap().index;
    assert!(applied >= acknowledged && applied <= last);
    assert_eq!(state.head().sessions, applied + 1);
}
