//! Empties the write buffers of a RocksDB instance. By itself, RocksDB keeps them until further writes have filled them.

use std::io;

use rocksdb::{ColumnFamily, DB, FlushOptions};

use crate::error::rocksdb_error;

/// Smaller buffers are not worth new files.
const BYTES_MIN: u64 = 4 << 20;

/// Begin to flush these columns together, if their buffers are large. Returns whether they were.
pub(crate) fn release(db: &DB, columns: &[&ColumnFamily]) -> io::Result<bool> {
    let bytes = |column| db.property_int_value_cf(column, "rocksdb.cur-size-active-mem-table");
    if columns.iter().flat_map(bytes).flatten().sum::<u64>() < BYTES_MIN {
        return Ok(false);
    }
    let mut options = FlushOptions::default();
    options.set_wait(false);
    db.flush_cfs_opt(columns, &options)
        .map_err(rocksdb_error("flush the write buffers"))?;
    Ok(true)
}
