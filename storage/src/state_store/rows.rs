//! Reads rows of the latest state for the state machine.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use rocksdb::{ColumnFamily, ErrorKind, ReadOptions, ReadTier};
use snakepit_machine::{Chunks, Row, RowKey, Rows, RowsError};

use super::cache;
use super::commit::stored_key;
use super::db::StateDb;
use crate::codec;
use crate::error::rocksdb_error;

/// Rows of the latest state. Two reads may see different states; use a [`super::StateView`] if that matters.
#[derive(Clone)]
pub struct LatestRows {
    pub(super) db: Arc<StateDb>,
}

impl Rows for LatestRows {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        self.db.get(key)
    }
}

/// Rows of the latest state that are in memory. Reads never wait for the disk: if a row is not in memory, they fail and
/// [`Self::missed`] returns true.
///
/// Two reads may see different states, but a read never sees an earlier state than the one before it, and all entries
/// of one apply become visible at once.
pub struct CachedRows(UndecodedRows);

impl CachedRows {
    pub(super) fn new(db: Arc<StateDb>) -> Self {
        Self(UndecodedRows::new(db))
    }

    /// Whether a row was not in memory. Then read it in a way that may wait.
    pub fn missed(&self) -> bool {
        self.0.missed()
    }
}

impl Rows for CachedRows {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        cache::read_shared(self.0.db.cache(), key, || self.0.get(key))
    }

    fn list_chunks(&self, key: &RowKey, backwards: bool) -> Option<Chunks<'_>> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::BlockCache);
        let missed = Some(&self.0.missed);
        super::chunks::read((&self.0.db, options), key, backwards, missed)
    }
}

/// Like [`CachedRows`], but only what RocksDB has in memory.
pub(super) struct UndecodedRows {
    db: Arc<StateDb>,
    missed: Cell<bool>,
}

impl UndecodedRows {
    pub(super) fn new(db: Arc<StateDb>) -> Self {
        let missed = Cell::new(false);
        Self { db, missed }
    }

    pub(super) fn missed(&self) -> bool {
        self.missed.get()
    }
}

impl Rows for UndecodedRows {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        let db = &*self.db;
        read(db, key, |family, bytes| {
            let result = db.raw().get_pinned_cf_opt(family, bytes, db.only_memory());
            result.inspect_err(|error| {
                if error.kind() == ErrorKind::Incomplete {
                    self.missed.set(true);
                }
            })
        })
    }
}

impl Rows for StateDb {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        read(self, key, |family, bytes| {
            self.raw().get_pinned_cf(family, bytes)
        })
    }
}

/// Read a row with `get`, which receives the column family and the stored key.
pub(super) fn read<B: AsRef<[u8]>>(
    db: &StateDb,
    key: &RowKey,
    get: impl FnOnce(&ColumnFamily, &[u8]) -> Result<Option<B>, rocksdb::Error>,
) -> Result<Option<Row>, RowsError> {
    // An id that is too long for a key cannot have a row.
    let Ok((column, bytes)) = stored_key(key) else {
        return Ok(None);
    };
    let read = || -> io::Result<Option<Row>> {
        let family = db.column(column.family())?;
        match get(family, &bytes).map_err(rocksdb_error("read rows"))? {
            Some(value) => Ok(Some(codec::decode(value.as_ref())?)),
            None => Ok(None),
        }
    };
    read().map_err(|error| RowsError {
        key: format!("{key:?}"),
        reason: error.to_string(),
    })
}
