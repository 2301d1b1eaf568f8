//! Selects the sessions and global programs that one sweep deletes.

use std::io;

use rocksdb::Range;
use snakepit_machine::RowPrefix;

use super::db::StateDb;
use super::view::StateView;
use crate::codec::keys::{self, RowColumn};

/// Maximum size of the sessions that are due at once, in bytes. They end in one log entry, and a node applies nothing
/// else meanwhile.
const SESSIONS_BYTES_MAX: u64 = 32 << 20;

/// See [`crate::StateStorage::due`].
pub(super) fn due(
    db: &StateDb,
    now_ms: u64,
    limit: usize,
) -> io::Result<(Vec<String>, Vec<String>)> {
    let view = StateView::new(db);
    let mut sessions = view.due(RowColumn::Deadlines, now_ms, limit)?;
    sessions.truncate(count_within(db, &sessions, SESSIONS_BYTES_MAX)?);
    let programs = view.due(RowColumn::ProgramDeadlines, now_ms, limit)?;
    Ok((sessions, programs))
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
    use snakepit_machine::RowKey;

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
