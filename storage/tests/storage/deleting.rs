//! Deleting sessions removes exactly their rows, and does not read large ones.

use crate::suite::{apply, command, create, delete, register};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use snakepit_machine::Value;
use snakepit_storage::{StateStorage, StateStore};

const SESSIONS: u64 = 20;
const VALUE_BYTES: usize = 512 << 10;

/// A text that cannot be compressed much.
fn random_text(seed: u64) -> String {
    let mut bytes = vec![0; VALUE_BYTES / 2];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn deleting_small_sessions_frees_their_rows_but_not_their_events() {
    let dir = tempfile::tempdir().unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    let text = random_text(0);
    let parts = || (0..100).map(|number| (format!("s{number}"), &text[number * 5_000..][..5_000]));
    let commands = parts().flat_map(|(session, part)| {
        let value = Value::String(part.into());
        [create(&session, 60_000), register(&session, "x", value)].map(|body| command("", body))
    });
    state
        .apply(vec![apply(1, 1_000, commands.collect())])
        .unwrap();
    state.free_space().unwrap();
    let before = state.disk_usage().unwrap();
    assert!(
        before.rows > 250_000 && before.events > 250_000 && before.indexes > 0,
        "{before:?}"
    );

    let deletions = parts()
        .skip(1)
        .map(|(session, _)| command("", delete(&session)));
    state
        .apply(vec![apply(2, 2_000, deletions.collect())])
        .unwrap();
    // The remaining rows must fit on the disk a second time.
    state.keep_free(u64::MAX);
    state.rewrite_rows().unwrap();
    assert!(state.disk_usage().unwrap().rows > 250_000);
    state.keep_free(0);
    state.rewrite_rows().unwrap();
    let after = state.disk_usage().unwrap();
    assert!(
        after.rows < before.rows / 5 && after.events >= before.events,
        "{after:?}"
    );
}

#[test]
fn large_values_are_deleted_without_reading_them() {
    let dir = tempfile::tempdir().unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    for number in 0..SESSIONS {
        let session = format!("s{number:02}");
        let value = Value::String(random_text(number));
        let commands = vec![
            command("", create(&session, 60_000)),
            command("", register(&session, "large", value)),
            command("", register(&session, "small", Value::Boolean(true))),
        ];
        state
            .apply(vec![apply(number + 1, 1_000, commands)])
            .unwrap();
    }
    state.compact().unwrap();
    drop(state);
    let state = StateStore::open(dir.path()).unwrap();

    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut perf = PerfContext::default();
    perf.reset();
    // Delete all sessions except one.
    let deletions = (0..SESSIONS).filter(|number| *number != 7);
    let commands = deletions.map(|number| command("", delete(&format!("s{number:02}"))));
    let outcomes = state
        .apply(vec![apply(100, 2_000, commands.collect())])
        .unwrap();
    let read_bytes = perf.metric(PerfMetric::BlockReadByte);
    set_perf_stats(PerfStatsLevel::Disable);
    assert!(outcomes[0].iter().all(Result::is_ok), "{outcomes:?}");
    assert!(
        read_bytes < VALUE_BYTES as u64,
        "{read_bytes} bytes were read"
    );

    let variables = |session: &str| {
        state.with_view(|view| {
            view.find_variables(session, "*", "")?
                .collect::<Result<Vec<_>, _>>()
        })
    };
    for number in 0..SESSIONS {
        let expected = if number == 7 { 2 } else { 0 };
        assert_eq!(variables(&format!("s{number:02}")).unwrap().len(), expected);
    }
}
