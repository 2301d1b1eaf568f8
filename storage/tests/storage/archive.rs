//! Archived events are deleted from the state only if a checked segment contains them, and can be read as before.

use std::io::ErrorKind;
use std::path::Path;

use crate::suite::{apply, command, create, register, set};
use snakepit_machine::{ArchiveEvents, Body, SegmentRow, Value};
use snakepit_storage::state_store::{
    ArchivedSegment, EventCheck, SEGMENT_BYTES_MAX, SEGMENT_EVENTS_MAX, SegmentStanding,
};
use snakepit_storage::{Replay, StateStorage, StateStore, StoredEvent};

const EVENTS: u64 = 3_004;

/// A state with two sessions that were written alternately.
fn filled(dir: &Path) -> StateStore {
    let state = StateStore::open(dir).unwrap();
    let mut commands = Vec::new();
    for session in ["a", "b"] {
        commands.push(command("", create(session, 1_000_000)));
        commands.push(command(
            "",
            register(session, "x", Value::Integer(0.into())),
        ));
    }
    for number in 0..1_500 {
        for session in ["a", "b"] {
            let text = format!("{session}{number}").repeat(20);
            let value = if number % 2 == 0 {
                Value::Integer(number.into())
            } else {
                Value::Integer(text.len().into())
            };
            let registered = if session == "a" { 2 } else { 4 };
            commands.push(command("", set(session, "x", value, 0, registered)));
        }
    }
    for (index, commands) in commands.chunks(100).enumerate() {
        let time_ms = 1_000 + index as u64;
        state
            .apply(vec![apply(index as u64, time_ms, commands.to_vec())])
            .unwrap();
    }
    assert_eq!(state.head().position, EVENTS);
    state
}

/// Add an event for an archived segment to the log.
fn log_segment(state: &StateStore, segment: ArchivedSegment) -> SegmentRow {
    let index = state.head().applied.unwrap().index + 1;
    let body = Body::ArchiveEvents(ArchiveEvents {
        first: segment.first,
        last: segment.last,
        root: segment.root.to_vec(),
        hash: segment.hash.to_vec(),
    });
    let outcomes = state.apply(vec![apply(index, 9_000, vec![command("", body)])]);
    outcomes.unwrap().remove(0).remove(0).unwrap();
    state.segments().unwrap().pop().unwrap()
}

fn archive(state: &StateStore, first: u64, last: u64) -> SegmentRow {
    let row = log_segment(state, state.seal(first, last).unwrap());
    assert_eq!(state.standing(&row).unwrap(), SegmentStanding::Held);
    state.move_out(&row).unwrap();
    assert_eq!(state.standing(&row).unwrap(), SegmentStanding::Moved);
    row
}

/// Read the first events in all possible ways.
fn read(state: &StateStore) -> Vec<String> {
    let mut events: Vec<StoredEvent> = Vec::new();
    while (events.len() as u64) < EVENTS {
        let batch = state.events(events.len() as u64 + 1, 700, 1 << 20).unwrap();
        assert!(!batch.is_empty());
        events.extend(batch);
    }
    events.truncate(EVENTS as usize);
    let mut results: Vec<_> = events.iter().map(|event| format!("{event:?}")).collect();
    let mut session_events: Vec<StoredEvent> = Vec::new();
    loop {
        let next = session_events.last().map_or(1, |last| last.position + 1);
        let batch = state.session_events("b", next, 400, 1 << 20).unwrap();
        if batch.is_empty() {
            break;
        }
        session_events.extend(batch);
    }
    assert_eq!(session_events.len(), 1_502);
    results.push(format!("{session_events:?}"));
    for position in [1, 2, 255, 256, 999, 1_000, 1_001, 1_700, 1_701, 3_000] {
        results.push(format!("{:?}", state.event(position).unwrap()));
        results.push(format!("{:?}", state.inclusion_proof(position, EVENTS)));
        results.push(format!("{:?}", state.consistency_proof(position, EVENTS)));
        results.push(format!("{:?}", state.tree_root(position)));
        results.push(format!("{:?}", state.session_at("a", position)));
    }
    for time_ms in 999..1_035 {
        results.push(format!("{:?}", state.position_at(time_ms)));
    }
    results
}

#[test]
fn archived_events_read_as_before() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    let before = read(&state);
    archive(&state, 1, 1_000);
    assert_eq!(read(&state), before);
    archive(&state, 1_001, 1_700);
    archive(&state, 1_701, 1_701);
    assert_eq!(read(&state), before);
    assert_eq!(state.head().archived, 1_701);

    // A replay of segments and state results in the current rows.
    let mut replay = Replay::new();
    while replay.position() < state.head().position {
        for event in state.events(replay.position() + 1, 500, 1 << 20).unwrap() {
            replay.feed(&event).unwrap();
        }
    }
    assert_eq!(replay.rows_digest().unwrap(), state.rows_digest().unwrap());
    assert_eq!(replay.tree_root(), state.tree_head().1);

    drop(state);
    let reopened = StateStore::open(dir.path()).unwrap();
    assert_eq!(read(&reopened), before);
    drop(reopened);
    let stopped = StateStore::open_read_only(dir.path()).unwrap();
    assert_eq!(read(&stopped), before);
}

/// Each segment ends directly before the event that records the previous one.
#[test]
fn archiving_everything_again_and_again_loses_no_event() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = filled(dir.path());
    let mut first = 1;
    for round in 0..6 {
        if round % 2 == 0 {
            drop(state);
            state = StateStore::open(dir.path()).unwrap();
        }
        let last = match round {
            0 => 1_000,
            _ => state.head().position,
        };
        archive(&state, first, last);
        first = last + 1;
        let end = state.head().position;
        let events = (1..=end).map(|position| state.event(position).unwrap().position);
        assert!(events.eq(1..=end));
    }
}

#[test]
fn events_are_kept_if_the_log_has_a_different_segment() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    let before = read(&state);
    let mut segment = state.seal(1, 500).unwrap();
    // A segment without an event in the log has no effect.
    assert_eq!(state.segments().unwrap(), []);
    segment.root[0] ^= 1;
    let row = log_segment(&state, segment);
    let error = state.move_out(&row).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData);
    assert!(
        error
            .to_string()
            .contains("events 1 to 500 of this node do not match"),
        "{error}"
    );
    assert_eq!(state.standing(&row).unwrap(), SegmentStanding::Held);
    assert_eq!(read(&state), before);

    for (first, last) in [(0, 5), (6, 5), (1, 4_000), (1, SEGMENT_EVENTS_MAX + 1)] {
        let error = state.seal(first, last).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    }
}

#[test]
fn damage_anywhere_in_a_segment_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    let row = archive(&state, 1, 1_000);
    let path = state.segment_file(1, 1_000).unwrap();
    let events = state.events(1, 1_000, usize::MAX).unwrap();
    drop(state);
    let original = std::fs::read(&path).unwrap();
    let step = original.len() / 150;
    for position in (0..original.len()).step_by(step.max(1)) {
        let mut damaged = original.clone();
        damaged[position] ^= 1 << (position % 8);
        std::fs::write(&path, &damaged).unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        // Some bits have no meaning for zstd. If the events can be read, they must be correct.
        if let Ok(actual) = state.events(1, 1_000, usize::MAX) {
            assert_eq!(actual, events, "byte {position}");
        }
    }
    for length in [0, 7, 8, 27, 28, original.len() / 2, original.len() - 1] {
        std::fs::write(&path, &original[..length]).unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        assert!(
            state.events(1, 1_000, usize::MAX).is_err(),
            "{length} bytes"
        );
        assert!(state.event(5).is_err(), "{length} bytes");
    }
    // As long as the state contains the events, the segment is written again.
    std::fs::write(&path, &original[..original.len() / 2]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    let new_row = log_segment(&state, state.seal(1, 1_000).unwrap());
    assert_eq!(new_row.root, row.root);
    std::fs::copy(&path, state.segment_file(1, 1_000).unwrap()).unwrap();
    drop(state);
    let state = StateStore::open(dir.path()).unwrap();
    state.move_out(&new_row).unwrap();
    assert_eq!(state.events(1, 1_000, usize::MAX).unwrap(), events);
    let renamed = state
        .segment_file(1, 1_000)
        .unwrap()
        .with_extension("damaged");
    assert!(renamed.exists());
}

/// An interrupted archiving leaves a file that the log does not name. Then more events are archived.
#[test]
fn only_segments_that_the_log_names_are_used() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    let before = read(&state);
    for last in 500..520 {
        state.seal(1, last).unwrap();
    }
    archive(&state, 1, 1_700);
    state.seal(1_701, 1_800).unwrap();
    drop(state);
    let state = StateStore::open_read_only(dir.path()).unwrap();
    assert_eq!(read(&state), before);
    drop(state);
    let state = StateStore::open(dir.path()).unwrap();
    assert_eq!(read(&state), before);
    // The log can still name the last file.
    assert_eq!(state.segment_file(1, 500), None);
    assert_eq!(
        std::fs::read_dir(dir.path().join("archive"))
            .unwrap()
            .count(),
        2
    );
    archive(&state, 1_701, 1_800);
    assert_eq!(read(&state), before);
}

#[test]
fn a_damaged_segment_stays_in_use_until_a_copy_replaces_it() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (state, source) = (filled(dir.path()), filled(other.path()));
    let row = archive(&state, 1, EVENTS);
    archive(&source, 1, EVENTS);
    assert_eq!(state.damaged_segments().unwrap(), []);
    let (file, source_file) = (
        state.segment_file(1, EVENTS).unwrap(),
        source.segment_file(1, EVENTS).unwrap(),
    );
    // It is unknown whether a file is damaged if it cannot be read.
    let moved = file.with_extension("moved");
    std::fs::rename(&file, &moved).unwrap();
    std::fs::create_dir(&file).unwrap();
    assert_ne!(
        state.damaged_segments().unwrap_err().kind(),
        ErrorKind::InvalidData
    );
    std::fs::remove_dir(&file).unwrap();

    let mut bytes = std::fs::read(&moved).unwrap();
    bytes[100] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    assert_eq!(
        state.damaged_segments().unwrap(),
        std::slice::from_ref(&row)
    );
    drop(state);
    let state = StateStore::open(dir.path()).unwrap();
    assert!(state.event(1).is_err());
    assert_eq!(state.event(EVENTS).unwrap(), source.event(EVENTS).unwrap());

    let received = state.receive_segment(1, EVENTS).unwrap();
    std::fs::copy(source_file, &received).unwrap();
    state.adopt_segment(&received, &row).unwrap();
    assert_eq!(state.damaged_segments().unwrap(), []);
    assert_eq!(state.event(1).unwrap(), source.event(1).unwrap());
    assert_eq!(
        std::fs::read(file.with_extension("damaged")).unwrap(),
        bytes
    );
}

#[test]
fn a_missing_segment_is_reported_and_can_be_received_from_another_node() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (state, source) = (filled(dir.path()), filled(other.path()));
    let before = read(&state);
    let row = archive(&state, 1, 1_000);
    archive(&source, 1, 1_000);
    drop(state);
    std::fs::remove_dir_all(dir.path().join("archive")).unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    assert_eq!(state.standing(&row).unwrap(), SegmentStanding::Missing);
    for error in [
        state.event(5).unwrap_err(),
        state.events(5, 10, 1_000).unwrap_err(),
        state.session_events("a", 1, 10, 1_000).unwrap_err(),
        state
            .check_events(&mut EventCheck::default(), 1)
            .unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
        assert!(
            error
                .to_string()
                .contains("is archived, but its segment is not"),
            "{error}"
        );
    }
    assert_eq!(state.events(1_001, 1, 0).unwrap()[0].position, 1_001);
    let mut check = EventCheck::after(1_000);
    assert_eq!(check.next_position(), 1_025);
    assert!(state.check_events(&mut check, usize::MAX).unwrap());

    // A file with different events is refused and deleted.
    let source_file = source.segment_file(1, 1_000).unwrap();
    let received = state.receive_segment(1, 1_000).unwrap();
    let mut bytes = std::fs::read(&source_file).unwrap();
    bytes[5_000] ^= 1;
    std::fs::write(&received, &bytes).unwrap();
    assert!(state.adopt_segment(&received, &row).is_err());
    assert!(!received.exists());
    assert_eq!(state.standing(&row).unwrap(), SegmentStanding::Missing);

    let received = state.receive_segment(1, 1_000).unwrap();
    std::fs::copy(&source_file, &received).unwrap();
    state.adopt_segment(&received, &row).unwrap();
    assert_eq!(state.standing(&row).unwrap(), SegmentStanding::Moved);
    assert_eq!(read(&state), before);
}

#[test]
fn a_lost_segment_does_not_affect_later_ones() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (state, source) = (filled(dir.path()), filled(other.path()));
    // The later segments are shorter than a block of the tree, so their roots depend on the lost events.
    let [_, copied] = [(1, 1_000), (1_001, 1_010)].map(|(first, last)| {
        archive(&source, first, last);
        archive(&state, first, last)
    });
    let held = log_segment(&state, source.seal(1_011, 1_020).unwrap());
    drop(state);
    std::fs::remove_dir_all(dir.path().join("archive")).unwrap();
    let state = StateStore::open(dir.path()).unwrap();

    state.move_out(&held).unwrap();
    let received = state.receive_segment(1_001, 1_010).unwrap();
    std::fs::copy(source.segment_file(1_001, 1_010).unwrap(), &received).unwrap();
    state.adopt_segment(&received, &copied).unwrap();
    assert_eq!(state.damaged_segments().unwrap(), []);
    let through = state.position_after(1_020, 1_019).unwrap();
    assert_eq!(through, source.position_at(1_019).unwrap());
    archive(&state, 1_021, through);
    for position in [1_001, 1_011, through] {
        assert_eq!(
            state.event(position).unwrap(),
            source.event(position).unwrap()
        );
    }
}

#[test]
fn segments_end_at_their_size() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    let before = read(&state);
    // An interrupted request had more room.
    state.seal(1, EVENTS).unwrap();
    let mut first = 1;
    while first <= EVENTS {
        let row = log_segment(&state, state.seal_next(first, EVENTS, 100).unwrap());
        state.move_out(&row).unwrap();
        first = row.last + 1;
    }
    let count = state.segments().unwrap().len();
    assert!(count > 1 && state.head().archived == EVENTS);
    let files = std::fs::read_dir(dir.path().join("archive")).unwrap();
    assert_eq!(files.count(), count);
    assert_eq!(read(&state), before);
}

/// Otherwise archiving a few events would need room for a copy of all others.
#[test]
fn moving_events_out_leaves_the_files_of_later_events_alone() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    state.free_space().unwrap();
    let tables = || {
        let files = std::fs::read_dir(dir.path().join("state"))
            .unwrap()
            .flatten();
        let files = files
            .flat_map(|folder| std::fs::read_dir(folder.path()))
            .flatten()
            .flatten();
        let large = files.filter(|file| file.metadata().is_ok_and(|file| file.len() > 100_000));
        let paths = large.map(|file| file.path());
        paths
            .filter(|path| path.extension().is_some_and(|end| end == "sst"))
            .collect::<Vec<_>>()
    };
    let earlier = tables();
    // Each event has a hash, which cannot be compressed.
    let commands = (0..4_000).map(|_| command("", set("a", "x", Value::Integer(1.into()), 0, 2)));
    state
        .apply(vec![apply(100, 2_000, commands.collect())])
        .unwrap();
    state.free_space().unwrap();
    let mut later = tables();
    later.retain(|path| !earlier.contains(path));
    assert!(!later.is_empty());
    archive(&state, 1, 1_000);
    assert!(later.iter().all(|path| path.exists()), "{later:?}");
}

#[test]
fn without_room_no_segment_is_written_and_the_events_stay() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    let row = log_segment(&state, state.seal(1, 1_000).unwrap());
    std::fs::remove_file(state.segment_file(1, 1_000).unwrap()).unwrap();
    state.keep_free(u64::MAX);
    for error in [
        state
            .seal_next(1_001, EVENTS, SEGMENT_BYTES_MAX)
            .unwrap_err(),
        state.move_out(&row).unwrap_err(),
        state.receive_segment(1, 1_000).unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
    }
    let files = std::fs::read_dir(dir.path().join("archive")).unwrap();
    assert_eq!(files.count(), 0);
    assert_eq!(state.standing(&row).unwrap(), SegmentStanding::Held);
    state.keep_free(0);
    state.move_out(&row).unwrap();
}

#[test]
fn a_segment_is_opened_again_when_its_file_changes() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    let row = archive(&state, 1, 1_000);
    assert!(state.opens(&row) && state.opens(&row));
    std::fs::write(state.segment_file(1, 1_000).unwrap(), "damaged").unwrap();
    assert!(!state.opens(&row));
}

#[test]
fn the_root_of_the_newest_tree_is_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    archive(&state, 1, EVENTS);
    drop(state);
    std::fs::remove_dir_all(dir.path().join("archive")).unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    let (size, root) = state.tree_head();
    assert_eq!(state.tree_root(size).unwrap(), root);
    let error = state.tree_root(EVENTS - 1).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
}

#[test]
fn the_archive_can_be_in_another_folder() {
    use snakepit_storage::identity::link_archive;
    let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let target = elsewhere.path().join("cold");
    link_archive(dir.path(), &target).unwrap();
    link_archive(dir.path(), &target).unwrap();
    let state = filled(dir.path());
    let before = read(&state);
    archive(&state, 1, 1_000);
    assert_eq!(std::fs::read_dir(&target).unwrap().count(), 1);
    drop(state);
    // Reading does not need the setting.
    let state = StateStore::open_read_only(dir.path()).unwrap();
    assert_eq!(read(&state), before);
    drop(state);
    let error = link_archive(dir.path(), &elsewhere.path().join("other")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyExists);
    assert!(
        error.to_string().contains("hint: stop the node, move"),
        "{error}"
    );
}

#[test]
fn stored_events_can_be_checked() {
    let dir = tempfile::tempdir().unwrap();
    let state = filled(dir.path());
    archive(&state, 1, 700);
    let mut check = EventCheck::default();
    let mut parts = 1;
    while !state.check_events(&mut check, 10_000).unwrap() {
        parts += 1;
    }
    let end = state.head().position;
    assert_eq!(check.next_position(), end + 1);
    let events = state.events(1, usize::MAX, usize::MAX).unwrap();
    let archived_bytes: usize = events.iter().map(|event| event.bytes.len()).sum();
    assert!(parts > archived_bytes / 20_000, "{parts} parts");

    state.check_block(300).unwrap();
    state.check_block(end).unwrap();
    for outside in [0, end + 1] {
        let error = state.check_block(outside).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
    }
}
