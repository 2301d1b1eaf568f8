//! Selects the sessions and global programs that one sweep deletes.

use std::io;
use std::ops::RangeInclusive;

use rocksdb::{IteratorMode, Range, ReadOptions};
use snakepit_machine::{RowKey, RowPrefix};

use super::db::StateDb;
use crate::codec::keys::{self, RowColumn};
use crate::error::rocksdb_error;

/// Maximum size of the sessions that are due at once, in bytes. They end in one log entry, and a node applies nothing
/// else meanwhile.
const SESSIONS_BYTES_MAX: u64 = 32 << 20;

/// See [`crate::StateStorage::due`].
pub(super) fn due(
    db: &StateDb,
    now_ms: u64,
    limit: usize,
) -> io::Result<(Vec<String>, Vec<String>)> {
    if limit == 0 {
        return Ok(Default::default());
    }
    let mut sessions = db.hints().session_deadlines.search(now_ms, |from_ms| {
        deadlines(db, RowColumn::Deadlines, from_ms..=now_ms, limit)
    })?;
    sessions.truncate(count_within(db, &sessions, SESSIONS_BYTES_MAX)?);
    let programs = db.hints().program_deadlines.search(now_ms, |from_ms| {
        deadlines(db, RowColumn::ProgramDeadlines, from_ms..=now_ms, limit)
    })?;
    Ok((sessions, programs))
}

/// The earliest deadlines in a range, with the ids of their sessions or global programs.
fn deadlines(
    db: &StateDb,
    column: RowColumn,
    times_ms: RangeInclusive<u64>,
    limit: usize,
) -> io::Result<Vec<(u64, String)>> {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(keys::number(*times_ms.start()));
    if let Some(end_ms) = times_ms.end().checked_add(1) {
        options.set_iterate_upper_bound(keys::number(end_ms));
    }
    let family = db.column(column.family())?;
    let mut found = Vec::new();
    for item in db
        .raw()
        .iterator_cf_opt(family, options, IteratorMode::Start)
        .take(limit)
    {
        let (key, _) = item.map_err(rocksdb_error("read deadlines"))?;
        if let RowKey::Deadline(time_ms, id) | RowKey::ProgramDeadline(time_ms, id) =
            keys::decode_row_key(column, &key)?
        {
            found.push((time_ms, id));
        }
    }
    Ok(found)
}

/// Number of sessions, from the first one on, that have at most these bytes together; at least one.
fn count_within(db: &StateDb, sessions: &[String], bytes_max: u64) -> io::Result<usize> {
    let mut bytes = 0;
    for (index, id) in sessions.iter().enumerate() {
        bytes += size_on_disk(db, id)?;
        if bytes > bytes_max {
            return Ok(index.max(1));
        }
    }
    Ok(sessions.len())
}

/// Approximate size of a session's rows in files, in bytes. Rows that are only in memory do not count.
fn size_on_disk(db: &StateDb, session_id: &str) -> io::Result<u64> {
    let mut bytes = 0;
    for prefix in [
        RowPrefix::Variables(session_id.to_owned()),
        RowPrefix::Requests(session_id.to_owned()),
        RowPrefix::Programs(session_id.to_owned()),
        RowPrefix::Tools(session_id.to_owned()),
        RowPrefix::EndedJobs(session_id.to_owned()),
    ] {
        let (column, start) = keys::row_prefix(&prefix)?;
        let Some(end) = keys::prefix_end(&start) else {
            continue;
        };
        let family = db.column(column.family())?;
        let sizes = db
            .raw()
            .get_approximate_sizes_cf(family, &[Range::new(&start, &end)]);
        bytes += sizes.iter().sum::<u64>();
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;

    use super::*;
    use crate::segment::SegmentFolder;

    #[test]
    fn large_sessions_end_in_several_sweeps() {
        let dir = tempfile::tempdir().unwrap();
        let segments = SegmentFolder::open_read_only(&dir.path().join("archive"));
        let db = StateDb::open(&dir.path().join("db"), segments.into()).unwrap();
        let sessions = ["a", "b", "c"].map(String::from);
        let mut batch = WriteBatch::default();
        for id in &sessions {
            let (column, key) = keys::row_key(&RowKey::Variable(id.clone(), "v".into())).unwrap();
            let value: Vec<u8> = (0..1 << 20).map(|_| rand::random()).collect();
            batch.put_cf(db.column(column.family()).unwrap(), key, value);
        }
        db.write(batch, true).unwrap();
        db.flush().unwrap();
        let count = |bytes_max| count_within(&db, &sessions, bytes_max).unwrap();
        assert_eq!(count(1), 1, "one session always ends");
        assert_eq!(count(5 << 19), 2);
        assert_eq!(count(4 << 20), 3);
    }
}
