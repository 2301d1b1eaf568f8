//! Restores the state of the log at startup.

use std::io;

use rocksdb::{DB, IteratorMode};

use super::columns;
use super::queue::LogState;
use crate::codec::{self, Framed, keys, log_entry, meta};
use crate::error::{damaged, rocksdb_error};
use crate::records::EntryId;

/// Read the vote, the marks and the bounds of the log.
pub(super) fn recover(db: &DB) -> io::Result<LogState> {
    has_format(db)?;
    let mut state = LogState::default();
    state.vote = read(db, meta::VOTE_KEY)?;
    state.committed = read(db, meta::COMMITTED_KEY)?.flatten();
    state.purged = read(db, meta::PURGED_KEY)?.flatten();
    let first = read_edge(db, IteratorMode::Start)?;
    let last = read_edge(db, IteratorMode::End)?;
    if let (Some(first), Some(purged)) = (first, state.purged)
        && first.index != purged.index.saturating_add(1)
    {
        return Err(damaged(format_args!(
            "the raft log begins with entry {}, but it was purged up to entry {}",
            first.index, purged.index
        )));
    }
    state.first = first.map_or(0, |first| first.index);
    state.last = last.or(state.purged);
    if !contains(db, &state, state.committed)? {
        // The commit mark only saves time at startup. Without it, the leader sends the commit index again.
        tracing::warn!(mark = ?state.committed, "the raft log does not contain the entry of its commit mark; ignoring the mark");
        state.committed = None;
    }
    Ok(state)
}

/// Whether the log contains an entry, or contained it before a purge.
fn contains(db: &DB, state: &LogState, entry: Option<EntryId>) -> io::Result<bool> {
    let Some(id) = entry else { return Ok(true) };
    if state.purged.is_some_and(|purged| purged.index >= id.index) {
        return Ok(true);
    }
    let column = columns::handle(db, columns::LOG)?;
    let stored = db
        .get_pinned_cf(column, keys::number(id.index))
        .map_err(rocksdb_error("read the raft log"))?;
    match stored {
        Some(bytes) => Ok(log_entry::decode_id(id.index, &bytes)? == id),
        None => Ok(false),
    }
}

/// A log without a format version is new, and [`LogStore::open`](super::LogStore::open) writes it.
pub(super) fn has_format(db: &DB) -> io::Result<bool> {
    let Some(bytes) = get(db, meta::FORMAT_KEY)? else {
        return Ok(false);
    };
    meta::check_format("the raft log", &bytes)?;
    Ok(true)
}

pub(super) fn write_format(db: &DB) -> io::Result<()> {
    let column = columns::handle(db, columns::META)?;
    let mut options = rocksdb::WriteOptions::default();
    options.set_sync(true);
    db.put_cf_opt(column, meta::FORMAT_KEY, [meta::FORMAT], &options)
        .map_err(rocksdb_error("write the format of the raft log"))
}

fn read<T: Framed>(db: &DB, key: &[u8]) -> io::Result<Option<T>> {
    let bytes = get(db, key)?;
    Ok(bytes.map(|bytes| codec::decode(&bytes)).transpose()?)
}

fn get(db: &DB, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
    db.get_cf(columns::handle(db, columns::META)?, key)
        .map_err(rocksdb_error("read the marks of the raft log"))
}

fn read_edge(db: &DB, mode: IteratorMode<'_>) -> io::Result<Option<EntryId>> {
    let column = columns::handle(db, columns::LOG)?;
    let Some(item) = db.iterator_cf(column, mode).next() else {
        return Ok(None);
    };
    let (key, value) = item.map_err(rocksdb_error("read the raft log"))?;
    let index = keys::decode_number("log entry", &key)?;
    Ok(Some(log_entry::decode(index, &value)?.id))
}
