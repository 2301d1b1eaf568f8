//! Keys can be decoded, have the order of their values, and separate sessions.

use super::*;
use proptest::prelude::*;
use snakepit_machine::{JobQueue, ReadyKey};

fn id() -> impl Strategy<Value = String> {
    prop_oneof!["[ab\u{0}\u{10ffff}]{0,4}", ".{0,12}", "x{250,256}"]
}

fn key() -> impl Strategy<Value = RowKey> {
    prop_oneof![
        Just(RowKey::Head),
        Just(RowKey::OutageEnd),
        id().prop_map(RowKey::SessionExtension),
        id().prop_map(RowKey::ProgramExtension),
        Just(RowKey::Users),
        Just(RowKey::TokenLifetimes),
        Just(RowKey::Nodes),
        Just(RowKey::Backup),
        Just(RowKey::Releases),
        any::<u64>().prop_map(RowKey::ReleasePart),
        id().prop_map(RowKey::Session),
        (id(), id()).prop_map(|(id, name)| RowKey::Variable(id, name)),
        (id(), any::<u64>(), id())
            .prop_map(|(id, epoch, request)| RowKey::Request(id, epoch, request)),
        (any::<u64>(), id()).prop_map(|(time, id)| RowKey::Deadline(time, id)),
        (id(), id()).prop_map(|(id, program)| RowKey::Program(id, program)),
        (any::<u64>(), id()).prop_map(|(time, id)| RowKey::ProgramDeadline(time, id)),
        (id(), id()).prop_map(|(id, name)| RowKey::Tool(id, name)),
        // The parts of releases share this column, under a byte that no pool name has.
        "[a-z0-9_-]{1,64}".prop_map(RowKey::Pool),
        any::<u64>().prop_map(RowKey::Segment),
        id().prop_map(RowKey::Subject),
        (id(), id(), any::<u64>()).prop_map(|(id, name, first)| RowKey::Chunk(id, name, first)),
        job_key(),
    ]
}

/// Few different texts, so that keys often have the same beginning.
fn short() -> impl Strategy<Value = String> {
    "[\u{0}\u{1}a\u{10ffff}]{0,2}"
}

fn job_key() -> impl Strategy<Value = RowKey> {
    let number = || prop_oneof![0u64..2, Just(u64::MAX), any::<u64>()];
    let queue = (short(), short(), short()).prop_map(|(tool, pool, principal)| JobQueue {
        tool,
        pool,
        principal,
    });
    prop_oneof![
        (short(), short()).prop_map(|(id, name)| RowKey::Job(id, name)),
        (short(), number(), short())
            .prop_map(|(id, epoch, name)| RowKey::EndedJob(id, epoch, name)),
        short().prop_map(RowKey::SessionJobs),
        (queue, number(), short(), short()).prop_map(|(queue, order, session_id, name)| {
            RowKey::Ready(Box::new(ReadyKey {
                queue,
                order,
                session_id,
                name,
            }))
        }),
        (number(), short(), short()).prop_map(|(time, id, name)| RowKey::JobTimer(time, id, name)),
        short().prop_map(RowKey::Attempt),
        short().prop_map(RowKey::ToolJobs),
        Just(RowKey::Pauses),
        short().prop_map(RowKey::ToolPace),
        (short(), short()).prop_map(|(id, name)| RowKey::JobWaiters(id, name)),
        any::<u64>().prop_map(RowKey::JobJoiners),
        (short(), short()).prop_map(|(id, name)| RowKey::AskingJob(id, name)),
        (short(), short()).prop_map(|(id, name)| RowKey::BlockedJob(id, name)),
        short().prop_map(RowKey::LastDeletion),
        (short(), short(), any::<u64>())
            .prop_map(|(id, name, write)| RowKey::ConsumedSignal(id, name, write)),
        any::<u64>().prop_map(RowKey::SafeRuns),
        (short(), 0u64..2, short()).prop_map(|(id, epoch, name)| RowKey::JobSteps(id, epoch, name)),
        (short(), short(), short(), short()).prop_map(|(tool, pool, session_id, name)| {
            RowKey::SerialGuess(Box::new(snakepit_machine::SerialGuess {
                tool,
                pool,
                session_id,
                name,
            }))
        }),
    ]
}

fn encode(key: RowKey) -> Vec<u8> {
    row_key(&key).unwrap().1
}

proptest! {
    #[test]
    fn row_keys_can_be_decoded(key in key()) {
        let (column, bytes) = row_key(&key).unwrap();
        prop_assert_eq!(decode_row_key(column, &bytes).unwrap(), key);
    }

    #[test]
    fn keys_are_sorted_by_number(a: u64, b: u64, id in id()) {
        let order = a.cmp(&b);
        prop_assert_eq!(number(a).cmp(&number(b)), order);
        let deadlines = [a, b].map(|time| encode(RowKey::Deadline(time, id.clone())));
        prop_assert_eq!(deadlines[0].cmp(&deadlines[1]), order);
        let requests = [a, b].map(|epoch| request(&id, epoch, "x").unwrap());
        prop_assert_eq!(requests[0].cmp(&requests[1]), order);
        let events = [a, b].map(|position| indexed_event(&id, position).unwrap());
        prop_assert_eq!(events[0].cmp(&events[1]), order);
        prop_assert_eq!(decode_number("x", &number(a)).unwrap(), a);
        prop_assert_eq!(decode_indexed_event(&events[0]).unwrap(), a);
    }

    #[test]
    fn prefixes_cover_the_same_keys_in_memory_and_on_disk(key in key(), a in id(), b in id()) {
        let (column, bytes) = row_key(&key).unwrap();
        for prefix in [
            RowPrefix::Variables(a.clone()),
            RowPrefix::Lists(a.clone()),
            RowPrefix::List(a, b),
        ] {
            let (prefix_column, start) = row_prefix(&prefix).unwrap();
            let is_covered = column == prefix_column && bytes.starts_with(&start);
            prop_assert_eq!(is_covered, prefix.covers(&key));
        }
    }

    #[test]
    fn keys_of_jobs_have_the_same_order_in_memory_and_on_disk(
        mut keys in proptest::collection::vec(job_key(), 40),
    ) {
        let mut stored: Vec<_> = keys.iter().map(|key| row_key(key).unwrap()).collect();
        stored.sort();
        keys.sort_by_key(|key| (row_key(key).unwrap().0, key.clone()));
        let decoded = stored.iter().map(|(column, bytes)| decode_row_key(*column, bytes).unwrap());
        prop_assert_eq!(decoded.collect::<Vec<_>>(), keys);
    }

    #[test]
    fn jobs_are_only_under_their_own_prefixes(
        keys in proptest::collection::vec(job_key(), 40),
        id in short(),
        epoch in 0u64..2,
    ) {
        for prefix in [
            RowPrefix::EndedJobs(id.clone()),
            RowPrefix::ConsumedSignals(id.clone()),
            RowPrefix::VariableSignals(id.clone(), id.clone()),
            RowPrefix::EndedJobEpoch(id.clone(), epoch),
            RowPrefix::JobSteps(id.clone(), epoch),
            RowPrefix::Programs(id.clone()),
            RowPrefix::Tools(id),
        ] {
            let (prefix_column, start, end) = row_range(&prefix).unwrap();
            for key in &keys {
                let (column, bytes) = row_key(key).unwrap();
                let is_covered = column == prefix_column && start <= bytes && bytes < end;
                prop_assert_eq!(is_covered, prefix.covers(key));
            }
        }
    }

    #[test]
    fn damaged_keys_of_jobs_are_refused_or_exact(
        kind in 0u8..10,
        rest in proptest::collection::vec(prop_oneof![0u8..3, any::<u8>()], 0..16),
    ) {
        let bytes = [&jobs::PREFIX[..], &[kind], &rest].concat();
        for column in [RowColumn::Programs, RowColumn::Tools] {
            if let Ok(key) = decode_row_key(column, &bytes) {
                prop_assert_eq!(row_key(&key).unwrap(), (column, bytes.clone()));
            }
        }
    }

    #[test]
    fn keys_are_sorted_by_name(a in id(), b in id()) {
        let order = a.cmp(&b);
        for key in [RowKey::Session, RowKey::Pool, |name| RowKey::Variable("s".into(), name)] {
            prop_assert_eq!(encode(key(a.clone())).cmp(&encode(key(b.clone()))), order);
        }
    }

    /// The range of a prefix contains only the rows of its session.
    #[test]
    fn prefixes_separate_sessions(a in id(), b in id(), name in id()) {
        let (column, start) = row_prefix(&RowPrefix::Variables(a.clone())).unwrap();
        prop_assert_eq!(column, RowColumn::Variables);
        let end = prefix_end(&start).unwrap();
        let key = encode(RowKey::Variable(b.clone(), name));
        prop_assert_eq!(key >= start && key < end, a == b);
    }

    /// The range of an epoch's prefix contains only the answers of that epoch.
    #[test]
    fn prefixes_separate_epochs(a in 0u64..3, b in 0u64..3, session in id(), name in id()) {
        let (_, start) = row_prefix(&RowPrefix::RequestEpoch(session.clone(), a)).unwrap();
        let end = prefix_end(&start).unwrap();
        let key = request(&session, b, &name).unwrap();
        prop_assert_eq!(key >= start && key < end, a == b);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
        for column in RowColumn::ALL {
            if let Ok(key) = decode_row_key(*column, &bytes) {
                prop_assert_eq!(row_key(&key).unwrap(), (*column, bytes.clone()));
            }
        }
        let _ = decode_indexed_event(&bytes);
        let _ = decode_number("x", &bytes);
    }
}

#[test]
fn too_long_ids_are_refused() {
    let long = "x".repeat(ID_BYTES_MAX + 1);
    assert!(row_key(&RowKey::Variable(long.clone(), "x".into())).is_err());
    assert!(row_prefix(&RowPrefix::Requests(long)).is_err());
    assert_eq!(prefix_end(&[1, 0xff, 0xff]), Some(vec![2]));
    assert_eq!(prefix_end(&[0xff]), None);
}
