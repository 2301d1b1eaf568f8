//! Questions about one session or a short time must agree with a scan, and must not read other sessions' events.

use std::path::Path;

use rand::prelude::*;
use snakepit_client::Moment;
use snakepit_machine::{
    Body, CallRecord, Command, CreateSession, DeleteSession, Limits, Origin, Payload, Proposal,
    RecordCalls,
};
use snakepit_proto::cluster::{EventFilter, ReadEventsRequest};
use snakepit_storage::{
    ApplyEntry, EntryId, EntryPayload, StateStorage as _, StateStore, StoredEvent,
};

use crate::diff::states_to_compare;
use crate::log::{EventLog as _, decode};
use crate::newest;
use crate::selection::Selection;
use crate::source::LogSource;
use crate::state::changes;

fn create(id: &str) -> Body {
    Body::CreateSession(CreateSession {
        session_id: id.into(),
        metadata: Default::default(),
        ttl_ms: 1_000_000,
        config: Default::default(),
        subject: String::new(),
    })
}

fn delete(id: &str) -> Body {
    Body::DeleteSession(DeleteSession {
        session_id: id.into(),
        force: false,
    })
}

fn call(id: &str) -> Body {
    let calls = vec![CallRecord {
        call_id: "c".into(),
        tool: "echo".into(),
        outcome: "ok".into(),
        session_id: id.into(),
        ..CallRecord::default()
    }];
    Body::RecordCalls(RecordCalls { calls })
}

/// A log of these commands, a millisecond apart.
fn log(dir: &Path, bodies: impl IntoIterator<Item = Body>) -> StateStore {
    let state = StateStore::open(dir).unwrap();
    let entries = (1..).zip(bodies).map(|(index, body)| ApplyEntry {
        id: EntryId { term: 1, index },
        payload: EntryPayload::Proposal(Proposal {
            time_ms: index,
            version: 1,
            limits: Limits::default(),
            commands: vec![Command {
                origin: Origin::default(),
                body,
            }],
        }),
    });
    state.apply(entries.collect()).unwrap();
    state
}

fn with_calls(id: &str) -> ReadEventsRequest {
    ReadEventsRequest {
        session_id: id.into(),
        with_calls: true,
        ..ReadEventsRequest::default()
    }
}

fn positions(events: &[StoredEvent]) -> Vec<u64> {
    events.iter().map(|event| event.position).collect()
}

#[tokio::test]
async fn other_sessions_cost_nothing() {
    for others in [500, 5_000] {
        let dir = tempfile::tempdir().unwrap();
        let unrelated = (0..others).map(|number| create(&format!("other-{number}")));
        let bodies = [create("s")]
            .into_iter()
            .chain(unrelated)
            .chain([call("s"), delete("s")]);
        let (state, end) = (log(dir.path(), bodies), others + 3);

        let read = state.read_with_calls("s", 1, end).unwrap();
        assert_eq!(positions(&read), [1, end - 1, end]);
        let found = newest::search(&state, with_calls("s")).unwrap();
        assert_eq!(positions(&found.events), [end, end - 1, 1]);
        assert_eq!(found.next, None);

        let source = LogSource::Node(state, dir.path().into());
        let moments = [Moment::TimeMs(end - 2), Moment::Now];
        let [before, after] = states_to_compare(&source, moments, |_| {}).await.unwrap();
        assert_eq!(changes(&before, &after).count(), 1);
        assert_eq!(before.items().count(), 1, "only one session is replayed");
    }
}

#[test]
fn the_index_finds_what_a_scan_finds() {
    let seed = std::env::var("SNAKEPIT_SEED")
        .map_or_else(|_| rand::random(), |text| text.parse().unwrap());
    println!("SNAKEPIT_SEED={seed}");
    let (mut random, dir) = (StdRng::seed_from_u64(seed), tempfile::tempdir().unwrap());
    let generated = (0..3_000).map(|_| {
        let id = ["a", "a", "ab"][random.random_range(0..3)];
        [create, delete, call][random.random_range(0..3)](id)
    });
    let state = log(dir.path(), [create("a")].into_iter().chain(generated));
    let mut scanned = state.events(1, usize::MAX, usize::MAX).unwrap();
    scanned.retain(|stored| {
        let event = decode(stored).unwrap();
        match event.payload {
            Payload::CallsRecorded(batch) => batch.calls[0].session_id == "a",
            _ => event.session_id == "a",
        }
    });
    for _ in 0..20 {
        let mut request = with_calls("a");
        request.from_position = random.random_range(0..1_000);
        request.to_position = random.random_range(1..3_000);
        let mut expected = positions(&scanned);
        expected.retain(|at| (request.from_position..=request.to_position).contains(at));

        let (mut selection, mut forwards) = (Selection::new(request.clone()).unwrap(), Vec::new());
        while let Some(events) = selection.read(&state).unwrap() {
            forwards.extend(positions(&events));
        }
        assert_eq!(forwards, expected, "{request:?}");

        request.limit = random.random_range(0..400);
        let (mut next, mut backwards) = (Some(request.to_position), Vec::new());
        while let Some(to) = next {
            request.to_position = to;
            let found = newest::search(&state, request.clone()).unwrap();
            backwards.extend(positions(&found.events));
            next = found.next;
        }
        backwards.reverse();
        assert_eq!(backwards, expected, "{request:?}");
    }
}

#[test]
fn a_search_for_calls_finds_those_before_their_session() {
    let dir = tempfile::tempdir().unwrap();
    let state = log(dir.path(), [call("s"), create("s"), call("s")]);
    let mut request = with_calls("s");
    request.filter = Some(EventFilter {
        events: vec!["CallsRecorded".into()],
        ..EventFilter::default()
    });
    let found = newest::search(&state, request).unwrap();
    assert_eq!(positions(&found.events), [3, 1]);
}
