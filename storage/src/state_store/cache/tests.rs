use std::cell::Cell;
use std::sync::Arc;

use snakepit_machine::{Answer, JobRow};

use super::*;

fn count(cache: &RowCache) -> usize {
    let groups = cache.partitions.iter().flat_map(|it| it.groups.values());
    groups.map(Group::len).sum()
}

/// A job whose encoding has about this size.
fn job(bytes: usize) -> Option<Row> {
    Some(Row::Job(Arc::new(JobRow {
        key: "x".repeat(bytes),
        ..JobRow::default()
    })))
}

fn open_job(number: usize) -> RowKey {
    RowKey::Job("s".into(), format!("{number:05}"))
}

fn variable(session: usize, name: &str) -> RowKey {
    RowKey::Variable(format!("s{session}"), name.into())
}

fn write(cache: &mut RowCache, key: RowKey, row: Option<Row>) {
    cache.write(Changes {
        rows: [(key, row)].into(),
        ..Changes::default()
    });
}

#[test]
fn a_large_row_is_read_once_per_apply() {
    struct Large(Cell<u32>);
    impl Rows for Large {
        fn get(&self, _key: &RowKey) -> Result<Option<Row>, RowsError> {
            self.0.set(self.0.get() + 1);
            Ok(job(100_000))
        }
    }
    let (mut cache, source) = (RowCache::default(), Large(Cell::new(0)));
    for applies in 1..=2 {
        let rows = ReadThrough::new(&mut cache, &source);
        for _ in 0..3 {
            assert_eq!(rows.get(&open_job(1)).unwrap(), job(100_000));
        }
        assert_eq!(source.0.get(), applies);
    }
}

#[test]
fn a_backlog_is_limited_and_displaces_no_variables() {
    let mut cache = RowCache::default();
    write(&mut cache, variable(1, "v"), None);
    let bytes = cached_bytes(&open_job(0), job(20_000).as_ref()).unwrap();
    for number in 0..1_000 {
        write(&mut cache, open_job(number), job(20_000));
        let jobs = &cache.partitions[1];
        assert!(jobs.bytes <= jobs.bytes_max);
        assert_eq!(jobs.bytes, (count(&cache) - 1) * bytes);
        let do_most_stay = jobs.bytes > jobs.bytes_max / 4 * 3;
        assert!(number < 400 || do_most_stay);
    }
    assert_eq!(cache.get(&variable(1, "v")), Some(None));
}

#[test]
fn what_jobs_leave_behind_displaces_no_live_rows() {
    let mut cache = RowCache::default();
    (0..5_000).for_each(|number| write(&mut cache, open_job(number), job(300)));
    for number in 5_000..15_000 {
        let (id, name) = (|| "s".to_owned(), || number.to_string());
        let answer = Some(Row::Request(Answer::VariableDeleted));
        let steps = Some(Row::Workflow(Arc::default()));
        write(&mut cache, open_job(number), None);
        write(&mut cache, RowKey::EndedJob(id(), 0, name()), job(300));
        write(&mut cache, RowKey::JobSteps(id(), 0, name()), steps);
        write(&mut cache, RowKey::Request(id(), 0, name()), answer);
    }
    assert!((0..5_000).all(|number| cache.get(&open_job(number)).is_some()));
}

#[test]
fn ten_thousand_busy_sessions_fit() {
    let cache = RwLock::default();
    for session in 0..10_000 {
        for name in ["a", "b", "c", "d"] {
            read_shared(&cache, &variable(session, name), || Ok(None)).unwrap();
        }
    }
    assert_eq!(count(&cache.read().unwrap()), 40_000);
}

#[test]
fn names_of_missing_rows_count() {
    let cache = RwLock::<RowCache>::default();
    let name = "x".repeat(200_000);
    for session in 0..400 {
        read_shared(&cache, &variable(session, &name), || Ok(None)).unwrap();
    }
    assert!(count(&cache.read().unwrap()) <= BYTES_MAX[0] / name.len());
}

#[test]
fn a_cleared_prefix_frees_its_rows() {
    let mut cache = RowCache::default();
    write(&mut cache, variable(1, "v"), None);
    write(&mut cache, RowKey::Tool("s1".into(), "t".into()), None);
    let prefixes = [RowPrefix::Variables, RowPrefix::Tools];
    cache.write(Changes {
        cleared: prefixes.map(|prefix| prefix("s1".into())).into(),
        ..Changes::default()
    });
    for partition in &cache.partitions {
        assert_eq!((partition.groups.len(), partition.bytes), (0, 0));
    }
}

#[test]
fn a_row_that_was_read_before_a_write_is_not_cached() {
    let cache = RwLock::<RowCache>::default();
    let key = RowKey::OutageEnd;
    let [old, new] = [1, 2].map(|time_ms| Some(Row::OutageEnd(time_ms)));
    let overtaken = || {
        write(&mut cache.write().unwrap(), key.clone(), new.clone());
        Ok(old.clone())
    };
    assert_eq!(read_shared(&cache, &key, overtaken).unwrap(), old);
    let cached = read_shared(&cache, &key, || unreachable!());
    assert_eq!(cached.unwrap(), new);
}

#[test]
fn readers_get_stored_rows_while_entries_are_applied() {
    let cache = RwLock::default();
    let key = RowKey::OutageEnd;
    let [old, new] = [1, 2].map(|time_ms| Some(Row::OutageEnd(time_ms)));
    read_shared(&cache, &key, || Ok(old)).unwrap();
    let _applying = cache.write().unwrap();
    assert_eq!(read_shared(&cache, &key, || Ok(new.clone())).unwrap(), new);
}
