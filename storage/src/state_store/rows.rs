//! Reads rows of the latest state for the state machine.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use rocksdb::{ColumnFamily, DBRawIterator, ErrorKind, PrefixRange, ReadOptions, ReadTier};
use snakepit_machine::{ChunkRow, Chunks, Row, RowKey, Rows, RowsError};

use super::cache;
use super::commit::stored_key;
use super::db::StateDb;
use crate::codec::{self, keys};
use crate::error::{damaged, rocksdb_error};

/// Rows of the latest state. Two reads may see different states; use a [`super::StateView`] if that matters.
#[derive(Clone)]
pub struct LatestRows {
    pub(super) db: Arc<StateDb>,
}

impl Rows for LatestRows {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        cache::read_shared(self.db.cache(), key, || self.db.get(key))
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
        read_chunks((&self.0.db, options), key, backwards, missed)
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

/// Implements [`snakepit_machine::Rows::list_chunks`] with one iterator instead of a lookup per chunk.
/// `missed` is set if `options` forbid a necessary read from the disk.
pub(super) fn read_chunks<'a>(
    (db, mut options): (&'a StateDb, ReadOptions),
    key: &RowKey,
    backwards: bool,
    missed: Option<&'a Cell<bool>>,
) -> Option<Chunks<'a>> {
    let key = key.clone();
    let (column, start) = keys::row_key(&key).ok()?;
    // The key of a chunk ends with the index of its first item.
    options.set_iterate_range(PrefixRange(&start[..start.len() - size_of::<u64>()]));
    let family = db.column(column.family()).ok()?;
    let mut rows = db.raw().raw_iterator_cf_opt(family, options);
    let mut start = Some(start);
    Some(Box::new(std::iter::from_fn(move || {
        // It moves only when a chunk is needed, because many deleted rows may lie beyond the ends of the list.
        match start.take() {
            Some(start) => rows.seek_for_prev(start),
            None if !rows.valid() => return None,
            None if backwards => rows.prev(),
            None => rows.next(),
        }
        let chunk = current_chunk(&rows, missed).map_err(|error| RowsError {
            key: format!("{key:?}"),
            reason: error.to_string(),
        });
        chunk.transpose()
    })))
}

fn current_chunk(
    rows: &DBRawIterator<'_>,
    missed: Option<&Cell<bool>>,
) -> io::Result<Option<(u64, ChunkRow)>> {
    let Some((key, value)) = rows.item() else {
        let status = rows.status().inspect_err(|error| {
            if let (ErrorKind::Incomplete, Some(missed)) = (error.kind(), missed) {
                missed.set(true);
            }
        });
        return status.map(|()| None).map_err(rocksdb_error("read rows"));
    };
    match (key.last_chunk(), codec::decode(value)?) {
        (Some(first), Row::Chunk(chunk)) => Ok(Some((u64::from_be_bytes(*first), chunk))),
        _ => Err(damaged("a row of a list is not a chunk")),
    }
}
