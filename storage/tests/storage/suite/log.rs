//! Tests that every Raft log must pass.

use std::sync::{Arc, Mutex};

use snakepit_storage::{LogEntry, LogStorage, VoteRecord};

use super::{entry, entry_of, id, wait};

/// Run all tests, each with a new log.
pub fn run<L: LogStorage>(mut new_log: impl FnMut() -> L) {
    empty(&new_log());
    append_and_read(&new_log());
    entries_can_be_read_before_they_are_flushed(&new_log());
    truncate_and_append(&new_log());
    truncate_everything(&new_log());
    purge_within(&new_log());
    purge_beyond_the_end(&new_log());
    reads_are_capped_by_bytes(&new_log());
    gaps_are_refused(&new_log());
    votes_and_marks(&new_log());
    callbacks_come_in_order(&new_log());
}

/// After a power failure, the log contains everything that was synced, in the right order.
pub fn survives_power_cuts<L: LogStorage>(log: L, sync: impl Fn(&L), power_cut: impl Fn(&L) -> L) {
    let ignore = || Box::new(|_| {});
    let vote = |term| VoteRecord {
        term,
        node_id: 1,
        committed: false,
    };
    log.append(range(1, 0..20), ignore()).unwrap();
    log.truncate_after(Some(id(1, 9)), ignore()).unwrap();
    log.append(range(2, 10..15), ignore()).unwrap();
    log.purge(id(1, 3), ignore()).unwrap();
    log.save_vote(vote(2), ignore()).unwrap();
    sync(&log);
    log.append(range(2, 15..25), ignore()).unwrap();

    let log = power_cut(&log);
    assert_eq!(log.vote().unwrap(), Some(vote(2)));
    let (purged, last) = log.bounds().unwrap();
    assert_eq!(purged, Some(id(1, 3)));
    assert!(last >= Some(id(2, 14)), "{last:?}");
    let entries = log.entries(0..=14, usize::MAX).unwrap();
    assert_eq!(entries, [range(1, 4..10), range(2, 10..15)].concat());

    // The log continues from there, and survives a second power failure.
    log.truncate_after(Some(id(2, 11)), ignore()).unwrap();
    log.append(range(3, 12..14), ignore()).unwrap();
    log.save_vote(vote(3), ignore()).unwrap();
    sync(&log);
    let log = power_cut(&log);
    assert_eq!(log.vote().unwrap(), Some(vote(3)));
    assert_eq!(log.bounds().unwrap().1, Some(id(3, 13)));
}

fn all(log: &impl LogStorage) -> Vec<LogEntry> {
    log.entries(0..=u64::MAX, usize::MAX).unwrap()
}

fn range(term: u64, indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
    indexes.map(|index| entry(term, index)).collect()
}

fn empty(log: &impl LogStorage) {
    assert_eq!(log.bounds().unwrap(), (None, None));
    assert_eq!(all(log), []);
    assert_eq!(log.vote().unwrap(), None);
    assert_eq!(log.committed().unwrap(), None);
    wait(|callback| log.append(Vec::new(), callback));
    wait(|callback| log.truncate_after(None, callback));
    assert_eq!(log.bounds().unwrap(), (None, None));
}

fn append_and_read(log: &impl LogStorage) {
    wait(|callback| log.append(range(1, 0..10), callback));
    assert_eq!(all(log), range(1, 0..10));
    assert_eq!(log.entries(3..=5, usize::MAX).unwrap(), range(1, 3..6));
    assert_eq!(log.entries(9..=20, usize::MAX).unwrap(), range(1, 9..10));
    assert_eq!(log.entries(10..=20, usize::MAX).unwrap(), []);
    #[allow(clippy::reversed_empty_ranges)]
    let reversed = log.entries(5..=4, usize::MAX).unwrap();
    assert_eq!(reversed, []);
    assert_eq!(log.bounds().unwrap(), (None, Some(id(1, 9))));
}

fn entries_can_be_read_before_they_are_flushed(log: &impl LogStorage) {
    for index in 0..50 {
        log.append(vec![entry(1, index)], Box::new(|_| {})).unwrap();
        assert_eq!(log.entries(index..=index, 1).unwrap(), [entry(1, index)]);
    }
}

fn truncate_and_append(log: &impl LogStorage) {
    log.append(range(1, 0..200), Box::new(|_| {})).unwrap();
    log.truncate_after(Some(id(1, 99)), Box::new(|_| {}))
        .unwrap();
    assert_eq!(log.bounds().unwrap(), (None, Some(id(1, 99))));
    assert_eq!(
        log.entries(98..=101, usize::MAX).unwrap(),
        range(1, 98..100)
    );
    wait(|callback| log.append(range(2, 100..120), callback));
    let expected: Vec<_> = range(1, 0..100)
        .into_iter()
        .chain(range(2, 100..120))
        .collect();
    assert_eq!(all(log), expected);
    wait(|callback| log.truncate_after(Some(id(2, 118)), callback));
    assert_eq!(log.bounds().unwrap(), (None, Some(id(2, 118))));
    wait(|callback| log.truncate_after(Some(id(2, 500)), callback));
    assert_eq!(log.bounds().unwrap(), (None, Some(id(2, 118))));
}

fn truncate_everything(log: &impl LogStorage) {
    wait(|callback| log.append(range(1, 0..10), callback));
    wait(|callback| log.truncate_after(None, callback));
    assert_eq!(log.bounds().unwrap(), (None, None));
    assert_eq!(all(log), []);
    wait(|callback| log.append(range(2, 0..3), callback));
    assert_eq!(all(log), range(2, 0..3));
}

fn purge_within(log: &impl LogStorage) {
    wait(|callback| log.append(range(1, 0..300), callback));
    wait(|callback| log.purge(id(1, 199), callback));
    assert_eq!(log.bounds().unwrap(), (Some(id(1, 199)), Some(id(1, 299))));
    assert_eq!(all(log), range(1, 200..300));
    wait(|callback| log.purge(id(1, 100), callback));
    assert_eq!(log.bounds().unwrap(), (Some(id(1, 199)), Some(id(1, 299))));
    wait(|callback| log.purge(id(1, 299), callback));
    assert_eq!(log.bounds().unwrap(), (Some(id(1, 299)), Some(id(1, 299))));
    assert_eq!(all(log), []);
    wait(|callback| log.append(range(1, 300..301), callback));
    assert_eq!(all(log), range(1, 300..301));
}

fn purge_beyond_the_end(log: &impl LogStorage) {
    wait(|callback| log.append(range(1, 0..10), callback));
    wait(|callback| log.purge(id(3, 1_000), callback));
    assert_eq!(
        log.bounds().unwrap(),
        (Some(id(3, 1_000)), Some(id(3, 1_000)))
    );
    assert_eq!(all(log), []);
    wait(|callback| log.append(range(3, 1_001..1_003), callback));
    assert_eq!(all(log), range(3, 1_001..1_003));
}

fn reads_are_capped_by_bytes(log: &impl LogStorage) {
    let entries: Vec<_> = (0..10).map(|index| entry_of(1, index, 1_000)).collect();
    wait(|callback| log.append(entries.clone(), callback));
    assert_eq!(log.entries(0..=9, 0).unwrap(), entries[..1]);
    assert_eq!(log.entries(0..=9, 1).unwrap(), entries[..1]);
    assert_eq!(log.entries(4..=9, 2_500).unwrap(), entries[4..7]);
}

fn gaps_are_refused(log: &impl LogStorage) {
    wait(|callback| log.append(range(1, 0..2), callback));
    let refused = |entries| {
        let error = log
            .append(entries, Box::new(|_| panic!("refused")))
            .unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidInput);
    };
    refused(vec![entry(1, 3)]);
    refused(vec![entry(1, 1)]);
    refused(vec![entry(0, 2)]);
    refused(vec![entry(1, 2), entry(1, 4)]);
    assert_eq!(log.bounds().unwrap(), (None, Some(id(1, 1))));
}

fn votes_and_marks(log: &impl LogStorage) {
    let vote = VoteRecord {
        term: 4,
        node_id: 2,
        committed: false,
    };
    wait(|callback| log.save_vote(vote, callback));
    assert_eq!(log.vote().unwrap(), Some(vote));
    log.save_committed(Some(id(4, 7))).unwrap();
    assert_eq!(log.committed().unwrap(), Some(id(4, 7)));
    log.save_committed(None).unwrap();
    assert_eq!(log.committed().unwrap(), None);
}

fn callbacks_come_in_order(log: &impl LogStorage) {
    let order = Arc::new(Mutex::new(Vec::new()));
    for index in 0..100 {
        let order = Arc::clone(&order);
        let callback = Box::new(move |result: std::io::Result<()>| {
            result.unwrap();
            order.lock().unwrap().push(index);
        });
        log.append(vec![entry(1, index)], callback).unwrap();
    }
    wait(|callback| log.append(Vec::new(), callback));
    assert_eq!(*order.lock().unwrap(), (0..100).collect::<Vec<_>>());
}
