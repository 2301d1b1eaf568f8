//! Options of the RocksDB instance with the Raft log. Entries are written once, rarely read and soon deleted: no
//! compression and no cache.

use std::io;
use std::path::Path;

use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, ErrorKind,
    FlushOptions, Options,
};

use crate::error::{damaged, rocksdb_error};
use crate::rocks;
use crate::wal::ends_with_torn_write;

pub(super) const LOG: &str = "log";
pub(super) const META: &str = "meta";

const WRITE_BUFFER_BYTES: usize = 16 << 20;
const WAL_BYTES_MAX: u64 = 128 << 20;

pub(super) fn open(path: &Path) -> io::Result<DB> {
    open_as(path, Access::ReadWrite)
}

/// Open the log of a stopped node. Nothing in its folder changes.
pub(super) fn open_read_only(path: &Path) -> io::Result<DB> {
    open_as(path, Access::ReadOnly)
}

/// Like [`open_read_only`], for a log that is known to be damaged. It ends before the first damage that RocksDB finds.
pub(super) fn salvage(path: &Path) -> io::Result<DB> {
    open_with(path, Access::ReadOnly, DBRecoveryMode::PointInTime)
        .map_err(rocksdb_error("read the rest of the raft log"))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    ReadWrite,
    ReadOnly,
}

fn open_as(path: &Path, access: Access) -> io::Result<DB> {
    // An incomplete record at the end of the WAL belongs to a write that was never acknowledged. Damage before the
    // end means that an acknowledged write is lost, so the node must not start. This excludes recycled WAL files,
    // whose old content looks like damage.
    let mut result = open_with(path, access, DBRecoveryMode::TolerateCorruptedTailRecords);
    if let Err(error) = &result
        && error.kind() == ErrorKind::Corruption
        && ends_with_torn_write(path)?
    {
        tracing::warn!(%error, "a power failure interrupted the last write to the raft log, which was never acknowledged; the log now ends before it");
        result = open_with(path, access, DBRecoveryMode::PointInTime);
    }
    result.map_err(rocksdb_error(&format!(
        "open the raft log in {}",
        path.display()
    )))
}

fn open_with(
    path: &Path,
    access: Access,
    recovery_mode: DBRecoveryMode,
) -> Result<DB, rocksdb::Error> {
    let known = [(LOG, column(WRITE_BUFFER_BYTES)), (META, column(1 << 20))]
        .map(|(name, options)| ColumnFamilyDescriptor::new(name, options));
    let unknown = rocks::unknown_columns(path, &[LOG, META]);
    let unknown = unknown
        .into_iter()
        .map(|name| ColumnFamilyDescriptor::new(name, column(1 << 20)));
    let mut options = rocks::instance_options(WAL_BYTES_MAX);
    options.set_wal_recovery_mode(recovery_mode);
    options.set_use_fsync(false);
    // Otherwise an old WAL could have the only copy of the vote, and its loss would leave no gap in the sequence numbers.
    options.set_atomic_flush(true);
    // After a failed sync, the process ends, and the kernel may show data that is not on the disk. At the next start,
    // RocksDB must therefore write the log again to new files, and sync them.
    let mut options = options.get_options_from_string("avoid_flush_during_recovery=false")?;
    let columns = known.into_iter().chain(unknown);
    // Otherwise even a read-only open would create a missing folder.
    options.create_if_missing(access == Access::ReadWrite);
    match access {
        Access::ReadWrite => DB::open_cf_descriptors(&options, path, columns),
        Access::ReadOnly => DB::open_cf_descriptors_read_only(&options, path, columns, false),
    }
}

fn column(write_buffer_bytes: usize) -> Options {
    let mut table = rocks::table_options();
    table.disable_cache();
    let mut options = Options::default();
    options.set_write_buffer_size(write_buffer_bytes);
    options.set_max_write_buffer_number(3);
    options.set_compression_type(DBCompressionType::None);
    options.set_block_based_table_factory(&table);
    options
}

pub(super) fn handle<'a>(db: &'a DB, name: &str) -> io::Result<&'a ColumnFamily> {
    db.cf_handle(name)
        .ok_or_else(|| damaged(format_args!("the raft log has no column {name}")))
}

/// Write all columns to tables, and wait for that.
pub(super) fn flush(db: &DB) -> io::Result<()> {
    let columns = [handle(db, LOG)?, handle(db, META)?];
    db.flush_cfs_opt(&columns, &FlushOptions::default())
        .map_err(rocksdb_error("flush the raft log"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_of_a_newer_release_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut db = open(dir.path()).unwrap();
        db.create_cf("newer", &Options::default()).unwrap();
        drop(db);
        let db = open(dir.path()).unwrap();
        assert!(db.cf_handle("newer").is_some());
    }
}
