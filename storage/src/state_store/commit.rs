//! Builds the single atomic write of an apply: events, rows, last applied entry and chain head.

use std::io;

use rocksdb::{Range, ReadOptions, WriteBatch};
use snakepit_machine::{Changes, RowKey, RowPrefix};

use super::columns;
use super::db::{DeletedRange, LARGE_BYTES_MIN, StateDb};
use crate::codec::keys::{self, RowColumn};
use crate::codec::{self, StoredEvent, meta, stored_event};
use crate::error::rocksdb_error;
use crate::fold::{Effects, NewEvent};

/// Maximum number of keys under a cleared prefix that are deleted one by one. More are deleted with a range
/// tombstone, which slows down later reads of the column.
const DELETE_ONE_BY_ONE_MAX: usize = 1_024;

/// Maximum size of the rows in files that are deleted one by one, in bytes. To find their keys, RocksDB reads the rows.
const READ_TO_DELETE_BYTES_MAX: u64 = 64 << 10;

/// Estimated size of a row besides the content of its event, in bytes.
const BATCH_ROW_BYTES: usize = 160;

pub(super) fn batch(db: &StateDb, effects: &Effects) -> io::Result<WriteBatch> {
    let mut batch = WriteBatch::with_capacity_bytes(size_hint(effects));
    let mut value = Vec::new();
    put_rows(db, &mut batch, &effects.changes, &mut value)?;
    put_events(db, &mut batch, &effects.events, &mut value)?;
    let tree = db.column(columns::TREE)?;
    for (subtree, hash) in &effects.nodes {
        batch.put_cf(tree, keys::subtree(*subtree), hash);
    }
    let marks = db.column(columns::META)?;
    batch.put_cf(marks, meta::APPLIED_KEY, codec::encode(&effects.applied)?);
    if !effects.events.is_empty() {
        batch.put_cf(marks, meta::CHAIN_KEY, codec::encode(&effects.chain)?);
    }
    Ok(batch)
}

/// Add events and their index keys. `value` is a buffer.
pub(super) fn put_events(
    db: &StateDb,
    batch: &mut WriteBatch,
    new: &[NewEvent],
    value: &mut Vec<u8>,
) -> io::Result<()> {
    let events = db.column(columns::EVENTS)?;
    let by_session = db.column(columns::EVENT_BY_SESSION)?;
    let by_call = db.column(columns::EVENT_BY_CALL)?;
    for event in new {
        let StoredEvent {
            position,
            bytes,
            hash,
        } = &event.stored;
        value.clear();
        stored_event::encode_into(hash, bytes, value);
        batch.put_cf(events, keys::number(*position), &*value);
        for call_id in &event.calls {
            batch.put_cf(by_call, keys::indexed_event(call_id, *position)?, []);
        }
        let key = keys::indexed_event(&event.session_id, *position)?;
        batch.put_cf(by_session, key, keys::number(event.revision));
    }
    Ok(())
}

/// Estimated size of the batch in bytes. Events count twice, because their values are also in rows.
fn size_hint(effects: &Effects) -> usize {
    let events = effects.events.iter().map(|event| event.stored.bytes.len());
    2 * events.sum::<usize>() + BATCH_ROW_BYTES * effects.changes.rows.len()
}

pub(super) fn put_rows(
    db: &StateDb,
    batch: &mut WriteBatch,
    changes: &Changes,
    value: &mut Vec<u8>,
) -> io::Result<()> {
    for prefix in &changes.cleared {
        clear(db, batch, prefix)?;
    }
    for (key, new) in &changes.rows {
        let (column, key) = stored_key(key)?;
        let family = db.column(column.family())?;
        match new {
            Some(new) => {
                value.clear();
                codec::encode_into(new, value)?;
                batch.put_cf(family, key, &*value);
            }
            None => batch.delete_cf(family, key),
        }
    }
    Ok(())
}

fn clear(db: &StateDb, batch: &mut WriteBatch, prefix: &RowPrefix) -> io::Result<()> {
    let (column, start, end) = keys::row_range(prefix)?;
    let family = db.column(column.family())?;
    let sizes = db
        .raw()
        .get_approximate_sizes_cf(family, &[Range::new(&start, &end)]);
    let bytes: u64 = sizes.iter().sum();
    if bytes > READ_TO_DELETE_BYTES_MAX {
        batch.delete_range_cf(family, &start, &end);
        if bytes >= LARGE_BYTES_MIN {
            db.deleted_ranges().add(DeletedRange { column, start, end });
        }
        return Ok(());
    }
    let mut options = ReadOptions::default();
    options.set_iterate_range(start.clone()..end.clone());
    let mut items = db.raw().raw_iterator_cf_opt(family, options);
    items.seek(&start);
    let mut count = 0;
    while let Some(key) = items.key() {
        if count == DELETE_ONE_BY_ONE_MAX {
            batch.delete_range_cf(family, key, &end);
            break;
        }
        batch.delete_cf(family, key);
        count += 1;
        items.next();
    }
    items.status().map_err(rocksdb_error("read rows"))
}

/// Column and key of a stored row. The rows of the cluster are records in `meta`.
pub(super) fn stored_key(key: &RowKey) -> Result<(RowColumn, Vec<u8>), crate::CodecError> {
    let (column, bytes) = keys::row_key(key)?;
    Ok(match column {
        RowColumn::Head => (column, [meta::HEAD_KEY, &bytes].concat()),
        _ => (column, bytes),
    })
}
