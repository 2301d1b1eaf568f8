//! Reads the chunks of a list with one iterator, instead of searching for each of them.

use std::cell::Cell;
use std::io;

use rocksdb::{DBRawIterator, ErrorKind, PrefixRange, ReadOptions};
use snakepit_machine::{ChunkRow, Chunks, Row, RowKey, RowsError};

use super::db::StateDb;
use crate::codec::{self, keys};
use crate::error::{damaged, rocksdb_error};

/// See [`snakepit_machine::Rows::list_chunks`]. `missed` is set if `options` forbid a necessary read from the disk.
pub(super) fn read<'a>(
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
        let chunk = current(&rows, missed).map_err(|error| RowsError {
            key: format!("{key:?}"),
            reason: error.to_string(),
        });
        chunk.transpose()
    })))
}

fn current(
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
