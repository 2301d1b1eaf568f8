//! The writer thread. It takes all writes that were queued during the last flush, writes them as one batch, syncs
//! once and calls the callbacks in order.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use rocksdb::{CompactOptions, DB, Range, WriteBatch, WriteOptions};

use super::mark::SyncMark;
use super::queue::{Batch, Change};
use super::{DELETE_ONE_BY_ONE_MAX, Shared, TAIL_BYTES_MAX, columns};
use crate::codec::{self, keys, log_entry, meta};
use crate::error::rocksdb_error;
use crate::sync::lock;

/// Size of purged entries in files and of entries in memory from which it is worth freeing their space, in bytes. While a
/// node catches up, entries are purged in small steps.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// Maximum capacity of the buffer that is reused for the next batch, in bytes.
const BUFFER_BYTES_MAX: usize = 1 << 20;

/// Run until the store is closed and all queued writes are on disk. If a write fails, abort the process: after a
/// failed fsync, the content of the disk is unknown, and a retry would only hide that.
pub(super) fn run(shared: &Arc<Shared>, mut mark: SyncMark) {
    let mut value = Vec::new();
    let mut cleaner = Cleaner::default();
    loop {
        let batch = {
            let mut state = lock(&shared.state);
            loop {
                if state.has_work() {
                    break state.take();
                }
                if state.closing {
                    drop(state);
                    return cleaner.stop(&shared.db);
                }
                state.is_writer_idle = true;
                state = match shared.work_available.wait(state) {
                    Ok(state) => state,
                    Err(_) => std::process::abort(),
                };
            }
        };
        if let Err(error) = write(shared, &batch, &mut value) {
            tracing::error!(%error, "cannot write the raft log; aborting, because a failed flush cannot be retried");
            std::process::abort();
        }
        mark.advance(shared.db.latest_sequence_number());
        lock(&shared.state)
            .tail
            .evict(batch.last_write, TAIL_BYTES_MAX);
        let mut purged = None;
        for write in batch.writes {
            if let Some(Change::Purge { through, .. }) = write.change {
                purged = Some(through.index);
            }
            (write.callback)(Ok(()));
        }
        if let Some(through) = purged {
            cleaner.start(shared, through);
        }
    }
}

/// Frees the disk space of purged entries in a thread of its own, because this can take seconds. RocksDB would do it much
/// later, when the WAL is full and enough files exist.
#[derive(Default)]
struct Cleaner(Option<JoinHandle<()>>);

impl Cleaner {
    /// Rewrite the files with entries up to `through`, if they are large and no earlier run is active. Otherwise a later
    /// purge includes them.
    fn start(&mut self, shared: &Arc<Shared>, through: u64) {
        let is_active = self.0.as_ref().is_some_and(|thread| !thread.is_finished());
        if is_active || unused_bytes(&shared.db, through) < FREE_BYTES_MIN {
            return;
        }
        let shared = Arc::clone(shared);
        let run = move || {
            if let Err(error) = free_space(&shared.db, through) {
                tracing::warn!(%error, "the space of purged log entries is freed later");
            }
        };
        let thread = std::thread::Builder::new().name("raft-log-cleaner".into());
        self.0 = thread.spawn(run).ok();
    }

    /// Cancel the run, and wait for its end.
    fn stop(self, db: &DB) {
        if let Some(thread) = self.0 {
            db.cancel_all_background_work(true);
            let _ = thread.join();
        }
    }
}

/// Estimated size of the purged entries up to `through` in files, and of all entries in memory, in bytes.
fn unused_bytes(db: &DB, through: u64) -> u64 {
    let Ok(log) = columns::handle(db, columns::LOG) else {
        return 0;
    };
    let (start, end) = (keys::number(0), keys::number(through));
    let in_files = db.get_approximate_sizes_cf(log, &[Range::new(&start, &end)]);
    let in_memory = db.property_int_value_cf(log, "rocksdb.cur-size-all-mem-tables");
    in_files.iter().sum::<u64>() + in_memory.ok().flatten().unwrap_or(0)
}

fn free_space(db: &DB, through: u64) -> io::Result<()> {
    let log = columns::handle(db, columns::LOG)?;
    if let Err(error) = delete_purged_files(db, log, through) {
        tracing::warn!(%error, "files with purged log entries are compacted instead of deleted");
    }
    // The WAL can be deleted once all columns are flushed.
    columns::flush(db)?;
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    db.compact_range_cf_opt(log, None::<&[u8]>, Some(keys::number(through)), &options);
    Ok(())
}

/// Delete the files that contain only purged entries. A compaction would read all of them.
///
/// Such a file may have tombstones for entries in a file that stays. So a new tombstone covers all purged entries first.
/// While compactions are paused, it cannot leave level 0, whose files this never deletes.
fn delete_purged_files(
    db: &DB,
    log: &rocksdb::ColumnFamily,
    through: u64,
) -> Result<(), rocksdb::Error> {
    let pause = |value: &str| db.set_options_cf(log, &[("disable_auto_compactions", value)]);
    let deleted = pause("true").and_then(|()| {
        let mut batch = WriteBatch::default();
        delete(&mut batch, log, 0, through);
        let mut options = WriteOptions::default();
        options.set_sync(true);
        db.write_opt(batch, &options)?;
        db.delete_file_in_range_cf(log, keys::number(0), keys::number(through))
    });
    pause("false").and(deleted)
}

/// `value` is a reusable buffer.
fn write(shared: &Shared, batch: &Batch, value: &mut Vec<u8>) -> io::Result<()> {
    let log = columns::handle(&shared.db, columns::LOG)?;
    let meta_column = columns::handle(&shared.db, columns::META)?;
    let mut rocks_batch = WriteBatch::default();
    for change in batch
        .writes
        .iter()
        .filter_map(|write| write.change.as_ref())
    {
        match change {
            Change::Append(entries) => {
                for entry in entries {
                    let key = keys::number(entry.id.index);
                    value.clear();
                    log_entry::encode_into(entry, value);
                    rocks_batch.put_cf(log, key, &*value);
                }
            }
            Change::Truncate { after, last } => {
                let first = after.map_or(Some(0), |after| after.checked_add(1));
                if let Some(first) = first {
                    delete(&mut rocks_batch, log, first, *last);
                }
            }
            Change::Purge { first, through } => {
                delete(&mut rocks_batch, log, *first, through.index);
                let mark = codec::encode(&Some(*through))?;
                rocks_batch.put_cf(meta_column, meta::PURGED_KEY, mark);
            }
            Change::Vote(vote) => {
                rocks_batch.put_cf(meta_column, meta::VOTE_KEY, codec::encode(vote)?);
            }
        }
    }
    value.shrink_to(BUFFER_BYTES_MAX);
    if let Some(committed) = &batch.committed {
        rocks_batch.put_cf(meta_column, meta::COMMITTED_KEY, codec::encode(committed)?);
    }
    let mut options = WriteOptions::default();
    options.set_sync(true);
    shared
        .db
        .write_opt(rocks_batch, &options)
        .map_err(rocksdb_error("write the raft log"))
}

/// Delete the entries `first..=last`.
fn delete(batch: &mut WriteBatch, log: &rocksdb::ColumnFamily, first: u64, last: u64) {
    if first > last {
        return;
    }
    if last - first < DELETE_ONE_BY_ONE_MAX {
        for index in first..=last {
            batch.delete_cf(log, keys::number(index));
        }
        return;
    }
    // The end of a RocksDB range is exclusive, so the last entry is deleted separately.
    batch.delete_range_cf(log, keys::number(first), keys::number(last));
    batch.delete_cf(log, keys::number(last));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purged_files_are_deleted_without_a_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let db = columns::open(dir.path()).unwrap();
        let log = columns::handle(&db, columns::LOG).unwrap();
        for first in [0, 10, 20] {
            for index in first..first + 10 {
                db.put_cf(log, keys::number(index), b"entry").unwrap();
            }
            db.compact_range_cf(log, Some(keys::number(first)), None::<&[u8]>);
        }
        assert_eq!(db.live_files().unwrap().len(), 3);
        delete_purged_files(&db, log, 24).unwrap();
        assert_eq!(db.live_files().unwrap().len(), 1);
        drop(db);
        let db = columns::open(dir.path()).unwrap();
        let log = columns::handle(&db, columns::LOG).unwrap();
        assert_eq!(db.iterator_cf(log, rocksdb::IteratorMode::Start).count(), 5);
    }
}
