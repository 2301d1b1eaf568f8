//! A store drops only what the archive verifiably has, and then answers like one that has kept everything.

mod bases;
mod faults;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use snakepit_machine::{ArchiveEvents, Body, Command, RowKey, VERSIONS, Value};
use snakepit_storage::backup::{
    BackupRun, Events, IndexName, Leader, Original, Points, Round, Uploader,
};
use snakepit_storage::file_store::local;
use snakepit_storage::state_store::{EventCheck, SegmentStanding, is_unreachable};
use snakepit_storage::{EntryPayload, StateStorage as _, StateStore};
use tempfile::TempDir;

use crate::suite::{apply, command, create, register, set, start_call};

const SEED: u64 = 61;
const SESSIONS: [&str; 6] = ["a", "ab", "b", "early", "missing", ""];
const ENTRIES: u64 = 60;

/// Ids with a time, as nodes make them, and others.
fn call_id(number: u64) -> String {
    match number % 2 {
        0 => format!("job:1:0190a000-{number:04x}-7000-8000-000000000000"),
        _ => format!("call-{number}"),
    }
}

fn log(state: &StateStore, version: u32, commands: Vec<Command>) {
    let index = state.head().applied.map_or(0, |last| last.index + 1);
    let mut entry = apply(index, 1_000 + index * 2, commands);
    if let EntryPayload::Proposal(proposal) = &mut entry.payload {
        proposal.version = version;
    }
    for outcome in state.apply(vec![entry]).unwrap().remove(0) {
        outcome.unwrap();
    }
}

/// A store and its archive.
struct Node {
    state: StateStore,
    dir: TempDir,
    version: u32,
}

impl Node {
    fn of_version(version: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(&dir.path().join("data")).unwrap();
        let node = Self {
            state,
            dir,
            version,
        };
        node.connect(&node.folder());
        let begin = |id| {
            [
                create(id, 1_000_000),
                register(id, "x", Value::String(String::new())),
            ]
        };
        let bodies = SESSIONS[..4].iter().copied().flat_map(begin);
        log(
            &node.state,
            version,
            bodies.map(|body| command("", body)).collect(),
        );
        node
    }

    fn filled(seed: u64) -> Self {
        let node = Self::of_version(*VERSIONS.end());
        node.write(seed, ENTRIES);
        node
    }

    fn write(&self, seed: u64, entries: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        for entry in 0..entries {
            let write = |_| {
                let session = random.random_range(0..3);
                let text = (0..100).map(|_| random.random_range('a'..='z')).collect();
                set(
                    SESSIONS[session],
                    "x",
                    Value::String(text),
                    0,
                    2 + 2 * session as u64,
                )
            };
            let bodies = (0..40)
                .map(write)
                .chain([start_call("a", &call_id(entry % 40))]);
            log(
                &self.state,
                self.version,
                bodies.map(|body| command("", body)).collect(),
            );
        }
    }

    fn folder(&self) -> PathBuf {
        self.dir.path().join("bucket")
    }

    fn connect(&self, folder: &Path) {
        let open = Arc::new(|path: &Path| Ok(local(path)));
        self.state.connect_archive(folder.to_str().unwrap(), open);
    }

    /// Upload all events, with this many bytes in a segment. Returns the last indexed event.
    fn upload(&self, folder: &Path, bytes: u64) -> u64 {
        let mut uploader = Uploader::new(16 * bytes);
        loop {
            let mut round = Round::default();
            let origin = BackupRun {
                history: self.state.history().unwrap().cloned(),
                ..BackupRun::default()
            };
            uploader
                .upload(&local(folder), self, origin, &mut round)
                .unwrap();
            if !round.is_behind {
                let indexes = IndexName::all(&local(folder).list().unwrap());
                return indexes.iter().map(|index| index.last).max().unwrap_or(0);
            }
        }
    }

    fn drop_through(&self, target: u64) -> io::Result<u64> {
        self.state.drop_through(target, &|| false)?;
        Ok(self.state.dropped())
    }

    fn indexes(&self) -> Vec<IndexName> {
        IndexName::all(&local(&self.folder()).list().unwrap())
    }

    fn archive(&self, first: u64, last: u64) {
        let segment = self.state.seal(first, last).unwrap();
        let (root, hash) = (segment.root.to_vec(), segment.hash.to_vec());
        let body = Body::ArchiveEvents(ArchiveEvents {
            first,
            last,
            root,
            hash,
        });
        log(&self.state, self.version, vec![command("", body)]);
        let row = self.state.segments().unwrap().pop().unwrap();
        self.state.move_out(&row).unwrap();
    }
}

impl Original for Node {
    fn hash_at(&self, position: u64) -> io::Result<Vec<u8>> {
        Ok(self.state.chain_hash(position)?.to_vec())
    }

    fn checkpoint(&self, size: u64) -> io::Result<(Vec<u8>, String)> {
        Ok((self.state.tree_root(size)?.to_vec(), String::new()))
    }

    fn events(&self, from: u64, to: u64) -> Events<'_> {
        Box::new((from..=to).map(|position| self.state.event(position)))
    }

    fn time(&self, _: u64) -> String {
        "2026-12-22T02:00:07.120Z".into()
    }

    fn peaks(&self, size: u64) -> io::Result<Vec<[u8; 32]>> {
        Ok(self.state.log_head(size)?.peaks)
    }
}

impl Leader for Node {
    fn confirmed_end(&self) -> io::Result<u64> {
        Ok(self.state.head().position)
    }

    fn has_news(&self, _: u64) -> io::Result<bool> {
        Ok(true)
    }

    fn dropped(&self) -> u64 {
        self.state.dropped()
    }

    fn points(&self, session_id: &str, first: u64, last: u64) -> io::Result<Points> {
        self.state.points(session_id, first, last)
    }
}

/// Ask both stores the same random questions, many of them around the last dropped event.
fn compare(state: &StateStore, whole: &StateStore) {
    let mut random = StdRng::seed_from_u64(SEED + state.dropped());
    let (end, cut) = (whole.head().position, state.dropped());
    for _ in 0..20 {
        let position = match random.random() {
            true => random.random_range(1..=end),
            false => random.random_range(cut.max(3) - 2..=end.min(cut + 3)),
        };
        let size = random.random_range(position..=end);
        let (id, call) = (
            SESSIONS[random.random_range(0..6)],
            call_id(random.random_range(0..44)),
        );
        let (limit, bytes) = (random.random_range(0..200), random.random_range(0..40_000));
        let time_ms = random.random_range(998..1_004 + 2 * ENTRIES);
        let ask = |state: &StateStore| -> io::Result<_> {
            let past = state.session_at(id, position)?;
            // These depend on the point at which the replay begins.
            let is_own = |key: &RowKey| !matches!(key, RowKey::Head | RowKey::Deadline(..));
            let rows = Vec::from_iter(past.rows.iter().filter(|(key, _)| is_own(key)));
            let past = (rows, past.position, past.time_ms);
            let events = [
                state.session_events(id, position, limit, bytes)?,
                state.session_events_back(id, position, limit, bytes)?,
                state.call_events(&call, position / 4, limit, bytes)?,
                Vec::from_iter(state.last_session_event(id)?),
                state.events(position, 1, 0)?,
            ];
            let listed = state.session_events(id, position, usize::MAX, usize::MAX)?;
            let mut expected = Vec::from_iter(listed.iter().map(|event| event.position));
            expected.retain(|at| *at <= size);
            for newest_first in [false, true] {
                let found = state.session_positions(id, position..=size, newest_first, limit)?;
                assert_eq!(found, expected[..limit.min(expected.len())]);
                expected.reverse();
            }
            let proofs = [
                state.inclusion_proof(position, size)?,
                state.consistency_proof(position, size)?,
            ];
            let found = [
                state.position_at(time_ms)?,
                state.position_after(position, time_ms)?,
            ];
            Ok((
                format!("{past:?}"),
                events,
                proofs,
                state.log_head(position)?,
                found,
            ))
        };
        assert!(
            ask(state).unwrap() == ask(whole).unwrap(),
            "seed {SEED}: {id:?} {call} {position} {time_ms}"
        );
    }
}

fn flip_a_byte(path: &Path, offset: impl Fn(usize) -> usize) {
    let mut bytes = fs::read(path).unwrap();
    let offset = offset(bytes.len());
    bytes[offset] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn dropped_events_give_the_same_answers() {
    let [node, whole] = [SEED; 2].map(Node::filled);
    for node in [&node, &whole] {
        node.archive(1, 300);
        node.archive(301, 900);
    }
    let indexed = node.upload(&node.folder(), 20_000);
    assert!(node.indexes().len() > 2, "{:?}", node.indexes());
    for target in [1, 500, node.indexes()[1].last, u64::MAX] {
        assert_eq!(node.drop_through(target).unwrap(), target.min(indexed));
        compare(&node.state, &whole.state);
    }
    for row in node.state.segments().unwrap() {
        assert_eq!(node.state.standing(&row).unwrap(), SegmentStanding::Dropped);
    }
    let data = node.dir.path().join("data");
    assert_eq!(fs::read_dir(data.join("archive")).unwrap().count(), 0);
    assert!(!node.state.holds(1, indexed));
    let points = |node: &Node| node.state.points("a", 1, indexed).unwrap();
    assert!(points(&node) == points(&whole) && !points(&node).is_empty());
    // What is left of the indexes is that of the last events.
    let indexes = |node: &Node| {
        node.state.compact().unwrap();
        node.state.disk_usage().unwrap().indexes
    };
    assert!(
        indexes(&node) < indexes(&whole) / 2,
        "{} {}",
        indexes(&node),
        indexes(&whole)
    );

    // A stopped node knows where its events are, and so does a store that is only told of the archive.
    let Node { state, dir, .. } = node;
    drop(state);
    compare(&StateStore::open_read_only(&data).unwrap(), &whole.state);
    let (restored, folder) = (
        StateStore::open(&dir.path().join("new")).unwrap(),
        dir.path().join("bucket"),
    );
    let adopt = |hash| {
        restored.adopt_archive(
            (folder.to_str().unwrap(), &local(&folder)),
            (indexed, hash),
            1_000,
            None,
            &mut |_| {},
        )
    };
    assert_eq!(adopt([1; 32]).unwrap_err().kind(), ErrorKind::NotFound);
    adopt(whole.state.chain_hash(indexed).unwrap()).unwrap();
    restored
        .keep_events(&whole.state.events(1_001, 9_999, usize::MAX).unwrap())
        .unwrap();
    let history = |state: &StateStore| state.session_events("b", 1, 9_999, usize::MAX).unwrap();
    assert!(history(&restored) == history(&whole.state));
}

#[test]
fn the_disk_space_comes_back() {
    let node = Node::filled(SEED);
    let bytes_max = 400 << 10;
    let used = || {
        node.upload(&node.folder(), bytes_max / 16);
        let mut before = None;
        while before.replace(node.state.dropped()) != Some(node.state.dropped()) {
            node.drop_through(node.state.drop_target(bytes_max).unwrap())
                .unwrap();
        }
        node.state.free_space().unwrap();
        let usage = node.state.disk_usage().unwrap();
        usage.events + usage.indexes
    };
    let first = used();
    node.write(SEED + 1, 4 * ENTRIES);
    let second = used();
    assert!(
        first.max(second) < bytes_max + bytes_max / 10,
        "{first} {second}"
    );
    assert!(second > bytes_max / 2, "{second}");
}

#[test]
fn nothing_is_dropped_without_an_intact_copy() {
    let node = Node::filled(SEED);
    // Neither an empty archive counts, nor the events of another history.
    assert_eq!(node.drop_through(u64::MAX).unwrap(), 0);
    Node::filled(SEED + 1).upload(&node.folder(), 20_000);
    assert_eq!(node.drop_through(u64::MAX).unwrap(), 0);
    fs::remove_dir_all(node.folder()).unwrap();

    let indexed = node.upload(&node.folder(), 20_000);
    let [first, second, ..] = &node.indexes()[..] else {
        panic!("too few segments");
    };
    for name in [&second.segment, &second.name] {
        let path = node.folder().join(name);
        let intact = fs::read(&path).unwrap();
        for eighths in [0, 1, 4, 8] {
            flip_a_byte(&path, |bytes| (bytes - 1) * eighths / 8);
            let error = node.drop_through(u64::MAX).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
            assert!(error.to_string().contains(name), "{error}");
            assert!(second.check(&local(&node.folder())).is_err());
            fs::write(&path, &intact).unwrap();
        }
        fs::remove_file(&path).unwrap();
        assert_eq!(node.drop_through(u64::MAX).unwrap(), first.last);
        fs::write(&path, &intact[..9]).unwrap();
        // The leader writes the file again.
        node.upload(&node.folder(), 20_000);
        fs::write(&path, &intact).unwrap();
        for other in node.indexes() {
            if other.first == second.first && other != *second {
                fs::remove_file(node.folder().join(other.name)).unwrap();
            }
        }
    }
    assert_eq!(node.drop_through(u64::MAX).unwrap(), indexed);
}

#[test]
fn a_new_archive_stops_the_dropping_until_it_has_all_events() {
    let [node, whole] = [SEED; 2].map(Node::filled);
    node.upload(&node.folder(), 20_000);
    let dropped = node.drop_through(1_200).unwrap();
    let other = node.dir.path().join("other");
    for (url, problem) in [
        (Path::new(""), "is not set"),
        (&other, "lacks dropped events from 1 on"),
    ] {
        node.connect(url);
        let error = node.drop_through(u64::MAX).unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");
        assert_eq!(node.state.dropped(), dropped);
    }
    // Its segments end at other events.
    let indexed = node.upload(&other, 80_000);
    assert_eq!(node.drop_through(0).unwrap(), dropped);
    fs::remove_dir_all(node.folder()).unwrap();
    compare(&node.state, &whole.state);
    assert_eq!(node.drop_through(u64::MAX).unwrap(), indexed);
    compare(&node.state, &whole.state);
    // These are too few events for a segment, but a tail would not do.
    node.connect(&node.folder());
    node.upload(&node.folder(), 64 << 20);
    assert_eq!(node.drop_through(0).unwrap(), indexed);
}

#[test]
fn the_only_copy_is_read_again_and_its_index_can_be_replaced() {
    let [node, whole] = [SEED; 2].map(Node::filled);
    let indexed = node.upload(&node.folder(), 20_000);
    let names = node.indexes();
    let last = names.last().unwrap();
    let dropped = node.drop_through(last.first).unwrap();
    let flip = |path: PathBuf| flip_a_byte(&path, |bytes| bytes / 2);
    let finds_damage = |target| {
        let error = node.drop_through(target).unwrap_err();
        assert!(error.to_string().contains(&last.segment), "{error}");
        assert_eq!(node.state.dropped(), dropped);
    };

    // Before the rest of a segment is dropped, and when it is its turn.
    flip(node.folder().join(&last.segment));
    finds_damage(u64::MAX);
    let mut position = indexed;
    for name in &names {
        node.drop_through(0).unwrap();
        position = node.state.doubt_segment_after(position).unwrap();
        assert_eq!(position, name.last);
    }
    finds_damage(0);
    flip(node.folder().join(&last.segment));
    node.drop_through(0).unwrap();

    // A damaged copy does not replace the archive.
    let copy = node.dir.path().join("copy");
    fs::create_dir(&copy).unwrap();
    for name in local(&node.folder()).list().unwrap().keys() {
        fs::copy(node.folder().join(name), copy.join(name)).unwrap();
    }
    flip(copy.join(&last.segment));
    node.connect(&copy);
    finds_damage(0);
    node.connect(&node.folder());

    // An error of the file system says nothing about the file.
    let index = node.folder().join(&last.name);
    fs::remove_file(&index).unwrap();
    fs::create_dir(&index).unwrap();
    let error = last.check(&local(&node.folder())).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::IsADirectory, "{error}");
    fs::remove_dir(&index).unwrap();

    assert_eq!(node.upload(&node.folder(), 20_000), indexed);
    assert_eq!(node.drop_through(u64::MAX).unwrap(), indexed);
    compare(&node.state, &whole.state);
}

#[test]
fn a_node_drops_a_segment_that_it_lacks() {
    let node = Node::filled(SEED);
    node.archive(1, 1_500);
    let before = node.state.event(7).unwrap();
    node.upload(&node.folder(), 20_000);
    let Node {
        state,
        dir,
        version,
    } = node;
    drop(state);
    fs::remove_dir_all(dir.path().join("data/archive")).unwrap();
    let state = StateStore::open(&dir.path().join("data")).unwrap();
    let node = Node {
        state,
        dir,
        version,
    };
    node.connect(&node.folder());
    assert_eq!(
        node.drop_through(node.state.last_missing().unwrap())
            .unwrap(),
        1_500
    );
    assert_eq!(node.state.event(7).unwrap(), before);
}

#[test]
fn recent_events_need_no_archive_and_waiting_reads_are_limited() {
    let node = Node::filled(SEED);
    node.upload(&node.folder(), 20_000);
    node.drop_through(1_000).unwrap();
    let (gate, waiting) = (Arc::new(RwLock::new(())), Arc::new(AtomicUsize::new(0)));
    let (frozen, count) = (gate.clone(), waiting.clone());
    let open = move |_: &Path| {
        count.fetch_add(1, Ordering::SeqCst);
        drop(frozen.read());
        Err(io::Error::new(ErrorKind::NotConnected, "it is down"))
    };
    let (state, end) = (&node.state, node.state.head().position);
    state.connect_archive(node.folder().to_str().unwrap(), Arc::new(open));

    assert_eq!(state.position_at(u64::MAX).unwrap(), end);
    assert!(state.position_at(1_000 + ENTRIES).unwrap() > 1_000);
    assert_eq!(state.session_events("missing", 1, 9, 999).unwrap(), []);
    assert_eq!(state.call_events(&call_id(400), 1, 9, 999).unwrap(), []);
    assert_eq!(state.session_events("a", 1_001, 1, 0).unwrap().len(), 1);
    assert_eq!(state.session_events_back("a", end, 1, 0).unwrap().len(), 1);
    state.session_at("a", end).unwrap();
    state.log_head(end - 1).unwrap();
    assert!(
        state
            .check_events(&mut EventCheck::default(), usize::MAX)
            .unwrap()
    );
    assert_eq!(waiting.load(Ordering::SeqCst), 0);

    let closed = gate.write().unwrap();
    std::thread::scope(|scope| {
        let reads = Vec::from_iter((0..70).map(|_| scope.spawn(|| state.event(5).unwrap_err())));
        while reads.iter().filter(|read| read.is_finished()).count() < 6 {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        assert!(waiting.load(Ordering::SeqCst) <= 64);
        drop(closed);
        for error in reads.into_iter().map(|read| read.join().unwrap()) {
            assert!(is_unreachable(&error) && error.kind() == ErrorKind::NotFound);
            assert!(error.to_string().contains("bucket"), "{error}");
        }
    });
    assert!(!state.doubts_archive());
}
