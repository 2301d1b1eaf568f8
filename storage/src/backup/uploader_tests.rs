//! Rounds of uploads to a store that fails, or is used by somebody else, between any two requests.

use std::cell::Cell;
use std::io::{self, ErrorKind, Write};
use std::sync::{Arc, Mutex};

use snakepit_machine::stored::ClusterRestored;

use super::tests::event;
use super::uploader::Merging;
use super::*;
use crate::codec::StoredEvent;
use crate::codec::meta::ChainMeta;
use crate::file_store::{FileInfo, FileStore, Listing, NewFile, ReadAt, Store};
use crate::lineage::{Beginning, History};

type Files = Arc<Mutex<std::collections::BTreeMap<String, Vec<u8>>>>;
type Action = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// A bucket in memory. After a number of steps, it runs an action. If this fails, so do all later requests.
#[derive(Clone, Default)]
struct Memory {
    files: Files,
    plan: Arc<Mutex<(usize, Option<Action>, bool)>>,
}

impl std::fmt::Debug for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("memory")
    }
}

impl Memory {
    fn store(&self) -> Store {
        Arc::new(self.clone())
    }

    /// The same files, with an action.
    fn after(
        &self,
        steps: usize,
        action: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self {
            files: self.files.clone(),
            plan: Arc::new(Mutex::new((steps, Some(Box::new(action)), false))),
        }
    }

    fn has_acted(&self) -> bool {
        self.plan.lock().unwrap().1.is_none()
    }

    fn step(&self) -> io::Result<()> {
        let (steps, action, is_down) = &mut *self.plan.lock().unwrap();
        if let Some(action) = action.take_if(|_| *steps == 0) {
            *is_down = action().is_err();
        }
        *steps = steps.saturating_sub(1);
        match is_down {
            true => Err(ErrorKind::NotConnected.into()),
            false => Ok(()),
        }
    }

    fn names(&self) -> Vec<String> {
        self.files.lock().unwrap().keys().cloned().collect()
    }
}

impl FileStore for Memory {
    fn locate(&self, name: &str) -> String {
        name.to_owned()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Object(self.clone(), name.into(), Vec::new())))
    }

    fn open(&self, name: &str, _: u64) -> io::Result<Box<dyn ReadAt>> {
        self.step()?;
        let bytes = self.files.lock().unwrap().get(name).cloned();
        let bytes = bytes.ok_or(ErrorKind::NotFound)?;
        Ok(Box::new(Object(self.clone(), name.into(), bytes)))
    }

    fn list(&self) -> io::Result<Listing> {
        self.step()?;
        let info = |file: &Vec<u8>| FileInfo {
            bytes: file.len() as u64,
            modified: None,
        };
        let files = self.files.lock().unwrap().clone();
        self.step()?;
        Ok(files
            .iter()
            .map(|(name, file)| (name.clone(), info(file)))
            .collect())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.step()?;
        self.files.lock().unwrap().remove(name);
        Ok(())
    }
}

#[derive(Debug)]
struct Object(Memory, String, Vec<u8>);

impl Write for Object {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.2.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for Object {
    fn finish(self: Box<Self>) -> io::Result<()> {
        let Self(memory, name, bytes) = *self;
        memory.step()?;
        memory.files.lock().unwrap().insert(name, bytes);
        // The response may be lost.
        memory.step()
    }
}

impl ReadAt for Object {
    fn read_range(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        buffer.copy_from_slice(&self.2[offset as usize..][..buffer.len()]);
        Ok(())
    }
}

/// A leader with some events. It leads until the action of `store` has run.
struct Node {
    events: Vec<StoredEvent>,
    store: Option<Memory>,
    origin: BackupRun,
    merges: bool,
    source_end: Option<u64>,
}

impl Node {
    fn with(count: u64) -> Self {
        let hash = Cell::new([0; 32]);
        let events = (1..=count).map(|position| event(position, &hash.get()));
        let origin = BackupRun {
            cluster_id: "c".into(),
            interval_s: 1,
            ..BackupRun::default()
        };
        let node = Self {
            events: events.inspect(|event| hash.set(event.hash)).collect(),
            store: None,
            origin,
            merges: false,
            source_end: None,
        };
        node.of("first", "first", 0)
    }

    fn of(mut self, id: &str, line: &str, rank: u64) -> Self {
        let beginning = |id: &str| Beginning {
            id: id.into(),
            ..Beginning::default()
        };
        self.origin.history = Some(History {
            beginnings: vec![beginning("first"), beginning(id)],
            line: line.into(),
            rank,
            is_copy: id == "copy",
            removals: Vec::new(),
        });
        self
    }

    fn merging(mut self, merges: bool) -> Self {
        self.merges = merges;
        self
    }

    fn upload(&self, memory: &Memory) -> io::Result<Round> {
        let (mut uploader, mut round) = (Uploader::default(), Round::default());
        uploader.merging.age_ms = if self.merges { 0 } else { u64::MAX };
        uploader.upload(&memory.store(), self, self.origin.clone(), &mut round)?;
        Ok(round)
    }
}

impl Original for Node {
    fn hash_at(&self, position: u64) -> io::Result<Vec<u8>> {
        Ok(self.events[position as usize - 1].hash.to_vec())
    }

    fn checkpoint(&self, size: u64) -> io::Result<(Vec<u8>, String)> {
        let mut chain = ChainMeta::default();
        for event in &self.events[..size as usize] {
            chain.push(event, |_, _| {});
        }
        Ok((chain.tree.root().to_vec(), String::new()))
    }

    fn events(&self, from: u64, to: u64) -> Events<'_> {
        Box::new(
            self.events[from as usize - 1..to as usize]
                .iter()
                .cloned()
                .map(Ok),
        )
    }

    fn time(&self, _: u64) -> String {
        "2026-12-22T02:00:07.120Z".into()
    }

    fn peaks(&self, _: u64) -> io::Result<Vec<[u8; 32]>> {
        unreachable!("no event is lost")
    }

    fn last_restore(&self, _: u64) -> io::Result<Option<ClusterRestored>> {
        let history = self.origin.history.as_ref();
        let restore = ClusterRestored {
            left_out: self.source_end.unwrap_or(8),
            ..ClusterRestored::default()
        };
        Ok(history
            .is_some_and(|it| it.id() != "first")
            .then_some(restore))
    }
}

impl Leader for Node {
    fn confirmed_end(&self) -> io::Result<u64> {
        match self.store.as_ref().is_some_and(Memory::has_acted) {
            true => Err(io::Error::other("another node leads")),
            false => Ok(self.events.len() as u64),
        }
    }

    fn has_news(&self, _: u64) -> io::Result<bool> {
        Ok(true)
    }
}

/// A segment up to event 4, and tails up to 6 and 8.
fn with_tails() -> Memory {
    let memory = Memory::default();
    for count in [2, 4, 6, 8] {
        Node::with(count)
            .merging(count == 4)
            .upload(&memory)
            .unwrap();
    }
    assert_eq!(files(&memory), [(1, 4, false), (5, 6, true), (7, 8, true)]);
    memory
}

/// The first and the last event of each file, and whether it is a tail.
fn files(memory: &Memory) -> Vec<(u64, u64, bool)> {
    let folder = Folder::read(&memory.store()).unwrap();
    let files = folder.manifests().map(|m| (m.first, m.position, m.is_tail));
    files.collect()
}

/// Read all events of a backup, and return their number.
fn read_all(backup: &Backup) -> u64 {
    let mut events: Vec<StoredEvent> = Vec::new();
    loop {
        let next = backup.events(events.len() as u64 + 1, usize::MAX, usize::MAX);
        match next.unwrap() {
            next if next.is_empty() => break,
            next => events.extend(next),
        }
    }
    assert_eq!(events, Node::with(backup.manifest().position).events);
    events.len() as u64
}

/// The positions that a restore up to event 5 finds afterwards, and why it misses some.
fn search_after_5(backup: &Backup) -> io::Result<(Vec<u64>, Vec<String>)> {
    let hash = Node::with(5).events[4].hash;
    let (later, unread) =
        backup.search_later(5, &hash, &Vec::new(), |later: &mut Vec<u64>, _, event| {
            later.push(event.position);
            Ok(())
        })?;
    Ok((
        later,
        unread.into_iter().map(|(_, reason)| reason).collect(),
    ))
}

fn restorable(memory: &Memory) -> u64 {
    read_all(&Backup::open_in(&memory.store(), None).unwrap())
}

#[test]
fn tails_are_merged_and_deleted_and_a_round_without_events_writes_nothing() {
    let memory = with_tails();
    let round = Node::with(9).merging(true).upload(&memory).unwrap();
    assert_eq!((round.position, round.has_final_segment), (Some(9), true));
    assert_eq!(files(&memory), [(1, 4, false), (5, 9, false)]);
    let names = memory.names();
    Node::with(9).merging(true).upload(&memory).unwrap();
    assert_eq!((names.len(), &names), (6, &memory.names()));
}

#[test]
fn a_long_history_is_uploaded_in_several_segments() {
    let (memory, node) = (Memory::default(), Node::with(9_000));
    let (mut uploader, mut round) = (Uploader::default(), Round::default());
    uploader.merging = Merging {
        bytes: 1_000,
        age_ms: u64::MAX,
        files: 9,
    };
    while round.position.is_none() || round.is_behind {
        round = Round::default();
        let origin = node.origin.clone();
        uploader
            .upload(&memory.store(), &node, origin, &mut round)
            .unwrap();
        assert!(!round.has_final_segment);
    }
    assert!(files(&memory).len() > 1);
    assert_eq!(restorable(&memory), 9_000);
}

#[test]
fn a_round_may_end_after_any_request() {
    for steps in 0.. {
        let memory = with_tails();
        let failing = memory.after(steps, || Err(io::Error::other("killed")));
        let result = Node::with(10).merging(true).upload(&failing);
        assert!([8, 10].contains(&restorable(&memory)), "{steps}");
        Node::with(12).merging(true).upload(&memory).unwrap();
        let backup = Backup::open_in(&memory.store(), None).unwrap();
        assert_eq!((read_all(&backup), backup.left_out()), (12, vec![]));
        assert!(
            files(&memory).iter().all(|file| !file.2 || file.0 > 10),
            "{steps}"
        );
        match result {
            Ok(_) => return assert!(steps > 10),
            // An outage must not pass for damage.
            Err(error) => assert_eq!(error.kind(), ErrorKind::NotConnected, "{error}"),
        }
    }
}

#[test]
fn a_leader_may_be_replaced_before_any_request() {
    for (old_merges, new_merges) in [(false, true), (true, false), (true, true), (false, false)] {
        for steps in 0.. {
            let memory = with_tails();
            let shared = memory.clone();
            let new = move || Node::with(11).merging(new_merges).upload(&shared).map(drop);
            let frozen = memory.after(steps, new);
            let mut old = Node::with(10).merging(old_merges);
            old.store = Some(frozen.clone());
            let _ = old.upload(&frozen);
            if !frozen.has_acted() {
                break;
            }
            assert_eq!(restorable(&memory), 11, "{old_merges} {new_merges} {steps}");
            Node::with(12).merging(true).upload(&memory).unwrap();
            Node::with(13).upload(&memory).unwrap();
            assert_eq!(restorable(&memory), 13);
        }
    }
}

#[test]
fn a_reader_survives_a_merge_before_any_request() {
    for steps in 0.. {
        let memory = with_tails();
        let shared = memory.clone();
        let changing = memory.after(steps, move || {
            Node::with(10).merging(true).upload(&shared).map(drop)
        });
        let backup = Backup::open_in(&changing.store(), None).unwrap();
        assert!([8, 10].contains(&read_all(&backup)), "{steps}");
        if !changing.has_acted() {
            break;
        }
        // A restore up to event 5 must see the later ones, which may erase subjects.
        let (later, unread) = search_after_5(&backup).unwrap();
        assert_eq!((later, unread.len()), (vec![6, 7, 8, 9, 10], 0), "{steps}");
    }
}

#[test]
fn files_from_a_nightly_backup_do_not_become_the_latest() {
    let (memory, second) = (with_tails(), Memory::default());
    for size in 1..8 {
        let node = Node::with(size);
        let mut run = Run {
            original: &node,
            folder: &mut Folder::read(&second.store()).unwrap(),
            origin: node.origin.clone(),
            bytes: 0,
        };
        let request = BackupRequest {
            size,
            time: node.time(0),
            ..BackupRequest::default()
        };
        run.back_up(&request, |_| {}).unwrap();
    }
    let files = second.files.lock().unwrap().clone();
    memory.files.lock().unwrap().extend(files);
    assert_eq!(restorable(&memory), 8);
}

#[test]
fn lost_files_are_uploaded_again() {
    for index in 0..7 {
        let memory = with_tails();
        memory.delete(&memory.names()[index]).unwrap();
        Node::with(8).upload(&memory).unwrap();
        assert_eq!(restorable(&memory), 8, "{index}");
    }
}

#[test]
fn only_the_owner_or_its_replacement_uploads() {
    let memory = with_tails();
    let refusal = |node: Node| {
        let names = memory.names();
        let error = node.merging(true).upload(&memory).unwrap_err();
        assert_eq!(names, memory.names());
        error.to_string()
    };
    let mut other = Node::with(9);
    other.origin.cluster_id = "other".into();
    assert!(refusal(other).contains("backups of cluster c, not of other"));
    assert!(refusal(Node::with(9).of("copy", "copy", 0)).contains("a test copy"));
    assert!(refusal(Node::with(9).of("beside", "beside", 0)).contains("has not replaced"));

    // It was restored to event 6. The later events of the old history need the tails before them.
    let old = Backup::open_in(&memory.store(), None).unwrap();
    for count in [7, 9] {
        let restored = Node::with(count).of("restored", "first", 1);
        restored.merging(true).upload(&memory).unwrap();
    }
    let old = Backup::open_in(&memory.store(), Some(&old.manifest().name)).unwrap();
    assert_eq!((read_all(&old), restorable(&memory)), (8, 9));
    assert!(refusal(Node::with(12)).contains("has replaced this one"));
}

#[test]
fn the_search_for_later_events_survives_a_merge_and_fails_on_an_outage() {
    for is_outage in [false, true] {
        for steps in 0.. {
            let memory = with_tails();
            let shared = memory.clone();
            let reader = memory.after(usize::MAX, move || match is_outage {
                true => Err(io::Error::other("down")),
                false => Node::with(10).merging(true).upload(&shared).map(drop),
            });
            let backup = Backup::open_in(&reader.store(), None).unwrap();
            reader.plan.lock().unwrap().0 = steps;
            let result = search_after_5(&backup);
            if !reader.has_acted() {
                break;
            }
            if is_outage {
                assert_eq!(result.unwrap_err().kind(), ErrorKind::NotConnected);
            } else {
                let (later, unread) = result.unwrap();
                assert!(later.starts_with(&[6, 7, 8]), "{steps} {later:?}");
                assert!(unread.is_empty(), "{steps} {unread:?}");
            }
        }
    }
}

#[test]
fn a_round_has_wasted_a_file_only_if_it_fails_between_the_listing_and_the_manifest() {
    let mut wasted = Vec::new();
    for steps in 0.. {
        let failing = with_tails().after(steps, || Err(io::Error::other("down")));
        let (node, mut uploader, mut round) =
            (Node::with(10), Uploader::default(), Round::default());
        uploader.merging.age_ms = 0;
        let result = uploader.upload(&failing.store(), &node, node.origin.clone(), &mut round);
        wasted.push(round.has_wasted_file);
        if result.is_ok() {
            break;
        }
        // A key that may not delete must not slow down the uploads.
        assert!(!(round.has_wasted_file && round.position == Some(10)));
    }
    wasted.dedup();
    assert_eq!(wasted, [false, true, false]);
}

#[test]
fn a_restored_cluster_leaves_the_archive_to_a_source_that_has_uploaded_since() {
    let memory = with_tails();
    let restored = |count, source_end| Node {
        source_end: Some(source_end),
        ..Node::with(count).of("restored", "first", 1)
    };
    let error = restored(7, 6).upload(&memory).unwrap_err().to_string();
    assert!(error.contains("may still be running"), "{error}");
    Node::with(9).upload(&memory).unwrap();
    // Only the first upload is checked.
    for count in [10, 11, 12] {
        restored(count, 9).upload(&memory).unwrap();
    }
    assert_eq!(restorable(&memory), 12);
}
