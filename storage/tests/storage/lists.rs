//! What reading and extending a list costs, in operations of RocksDB.

use crate::suite::{apply, command, create};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use snakepit_machine::{
    Body, ChangeAction, Commit, ListChange, ListItems, ListKey, ListSpan, Rows, RowsExt as _,
    SeenVariable, VariableChange,
};
use snakepit_storage::{StateStorage as _, StateStore};

const CHAT: ListKey<'_> = ListKey {
    session_id: "s",
    name: "chat",
};

fn messages(numbers: std::ops::Range<u64>) -> ListItems {
    ListItems {
        json: numbers.map(|number| format!("\"{number:04}\"")).collect(),
        sealed: Vec::new(),
    }
}

/// Commits a turn that has read the list.
fn append(state: &StateStore, name: &str, first: u64) {
    let row = state.rows().variable_named("s", name).unwrap();
    let seen = row.iter().map(|row| SeenVariable {
        name: row.name.clone(),
        id: row.id.clone(),
        version: row.version,
    });
    let list = ListChange {
        remove_last: 0,
        items: Ok(messages(first..first + 2)),
        expected_length: None,
        return_removed: false,
        opened: None,
    };
    let commit = Body::Commit(Commit {
        session_id: "s".into(),
        seen: seen.collect(),
        changes: vec![VariableChange {
            name: name.into(),
            action: ChangeAction::List(list),
            rules_position: row.as_ref().map_or(0, |row| row.rules_position),
            written_at: String::new(),
        }],
        ..Commit::default()
    });
    let entry = apply(state.head().position + 1, 1_000, vec![command("", commit)]);
    let outcomes = state.apply(vec![entry]).unwrap();
    assert!(outcomes[0][0].is_ok(), "{outcomes:?}");
}

/// A chat between two other lists. One of these has `others` items.
fn chat(dir: &std::path::Path, length: u64, others: u64) -> (StateStore, ListSpan) {
    let state = StateStore::open(dir).unwrap();
    let session = command("", create("s", 3_600_000));
    state.apply(vec![apply(1, 1_000, vec![session])]).unwrap();
    for (name, length) in [("chas", 2), ("chau", others), ("chat", length)] {
        (0..length / 2).for_each(|turn| append(&state, name, turn * 2));
    }
    let row = state.rows().variable_named("s", "chat").unwrap().unwrap();
    (state, row.value.list_span().unwrap())
}

/// The numbers of lookups and of seeks, and the bytes that iterators have read.
fn cost(work: impl FnOnce()) -> [u64; 3] {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut perf = PerfContext::default();
    perf.reset();
    work();
    let metrics = [
        PerfMetric::GetFromMemtableCount,
        PerfMetric::SeekOnMemtableCount,
        PerfMetric::IterReadBytes,
    ];
    let counts = metrics.map(|metric| perf.metric(metric));
    set_perf_stats(PerfStatsLevel::Disable);
    counts
}

fn read_last_twenty(rows: &impl Rows, span: ListSpan) {
    let expected = messages(span.length() - 20..span.length());
    let mut last = CHAT.last_items(rows, span, 0, 20, u64::MAX).unwrap();
    last.reverse();
    assert_eq!(last, expected);
    // This is how a node reads what it sends with the call of an atomic tool.
    let sent = CHAT.items(rows, span, span.length() - 20, 20, u64::MAX);
    assert_eq!(sent.unwrap(), expected);
}

#[test]
fn a_turn_costs_the_same_in_a_chat_ten_times_as_long() {
    let [short, long] = [300, 3_000].map(|length| {
        let dir = tempfile::tempdir().unwrap();
        let (state, span) = chat(dir.path(), length, 3_002 - length);
        [
            cost(|| state.with_view(|view| read_last_twenty(view, span))),
            cost(|| read_last_twenty(&state.cached_rows(), span)),
            cost(|| append(&state, "chat", length)),
        ]
    });
    assert_eq!(short, long);
    for [lookups, seeks, _] in &short[..2] {
        assert!(*lookups == 0 && *seeks <= 4, "{short:?}");
    }
}

#[test]
fn an_iterator_finds_the_same_items_as_lookups() {
    let dir = tempfile::tempdir().unwrap();
    let (state, span) = chat(dir.path(), 8, 2);
    for (skip, limit) in (0..10).flat_map(|skip| (0..10).map(move |limit| (skip, limit))) {
        let read = |rows: &dyn Rows| {
            let first = CHAT.items(rows, span, skip, limit, 30).unwrap();
            (first, CHAT.last_items(rows, span, skip, limit, 30).unwrap())
        };
        assert_eq!(state.with_view(|view| read(view)), read(&state.rows()));
    }

    state.compact().unwrap();
    drop(state);
    let state = StateStore::open(dir.path()).unwrap();
    let rows = state.cached_rows();
    assert!(CHAT.items(&rows, span, 0, 8, u64::MAX).is_err() && rows.missed());
}
