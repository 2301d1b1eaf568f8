//! Reads stored events. They never change, so reads do not need a consistent view.

use std::io;
use std::sync::Arc;

use rocksdb::{Direction, IteratorMode, PrefixRange, ReadOptions};
use snakepit_machine::{Row, RowsExt as _, SegmentRow};

use super::db::StateDb;
use super::{StateStore, columns, dropped};
use crate::codec::keys::{self, RowColumn};
use crate::codec::meta::{CUT_KEY, ChainMeta};
use crate::codec::{self, StoredEvent, segment_index, stored_event};
use crate::error::{damaged, rocksdb_error, rows_error};
use crate::segment::SegmentFile;

/// Maximum number and size in bytes of the events that are read at once.
pub(crate) const READ_EVENTS: usize = 4_096;
pub(crate) const READ_BYTES: usize = 8 << 20;
/// To decode a larger event would hold up other requests.
const CACHED_BYTES_MAX: usize = 16 << 10;

impl StateStore {
    /// Read at most `limit` events from a position on, until they have `bytes_max` bytes, but at least one.
    pub fn events(
        &self,
        from_position: u64,
        limit: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEvent>> {
        read(&self.db(), from_position, limit, bytes_max)
    }

    /// Read the event at a position, which must exist.
    pub fn event(&self, position: u64) -> io::Result<StoredEvent> {
        read_one(&self.db(), position)
    }

    /// The chain hash of an event, which must exist.
    pub fn chain_hash(&self, position: u64) -> io::Result<[u8; 32]> {
        hash_at(&self.db(), position)
    }

    /// Like [`Self::event`], but `None` unless the event is small and in memory. This never waits for the disk.
    pub fn cached_event(&self, position: u64) -> Option<StoredEvent> {
        let (db, key) = (self.db(), keys::number(position));
        let family = db.column(columns::EVENTS).ok()?;
        let value = db
            .raw()
            .get_pinned_cf_opt(family, key, db.only_memory())
            .ok()??;
        (value.len() <= CACHED_BYTES_MAX).then(|| decode(position, &value).ok())?
    }

    /// Read the events of a session from a position on, also of earlier sessions with the same id.
    pub fn session_events(
        &self,
        session_id: &str,
        from_position: u64,
        limit: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEvent>> {
        let (db, index) = (self.db(), columns::EVENT_BY_SESSION);
        let start = (from_position, Direction::Forward);
        read_index(&db, index, session_id, start, limit, bytes_max)
    }

    /// Read the last event of a session, or of the last of several sessions with the same id.
    pub fn last_session_event(&self, session_id: &str) -> io::Result<Option<StoredEvent>> {
        Ok(self.session_events_back(session_id, u64::MAX, 1, 0)?.pop())
    }

    /// Read the events of a session from a position back, the newest first: at most `limit`, until they have `bytes_max`
    /// bytes.
    pub fn session_events_back(
        &self,
        session_id: &str,
        to_position: u64,
        limit: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEvent>> {
        let (db, index) = (self.db(), columns::EVENT_BY_SESSION);
        let start = (to_position, Direction::Reverse);
        read_index(&db, index, session_id, start, limit, bytes_max)
    }

    /// Read events from a position back, the newest first: at most `limit` with about `bytes_max` bytes, but at least one.
    /// The position must exist.
    pub fn events_back(
        &self,
        to_position: u64,
        limit: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEvent>> {
        // Segments can only be read forwards. A read ends early if the events are large, or at the end of a segment.
        let mut count = to_position.min(limit as u64);
        while count > 1 {
            let mut events = self.events(to_position - count + 1, count as usize, bytes_max)?;
            if events
                .last()
                .is_some_and(|last| last.position == to_position)
            {
                events.reverse();
                return Ok(events);
            }
            count = (count / 2).min(events.len() as u64);
        }
        Ok(vec![self.event(to_position)?])
    }

    /// Read the events of a call from a position on: its start, its end, its chunks or its record.
    pub fn call_events(
        &self,
        call_id: &str,
        from_position: u64,
        limit: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEvent>> {
        let (db, index) = (self.db(), columns::EVENT_BY_CALL);
        let start = (from_position, Direction::Forward);
        read_index(&db, index, call_id, start, limit, bytes_max)
    }
}

/// Read at most `limit` events from a position on, until they have `bytes_max` bytes, but at least one. If the first
/// event is archived, the result ends with its segment.
pub(crate) fn read(
    db: &StateDb,
    position: u64,
    limit: usize,
    bytes_max: usize,
) -> io::Result<Vec<StoredEvent>> {
    let position = position.max(1);
    let events = read_unarchived(db, position, limit, bytes_max)?;
    if limit == 0
        || events
            .first()
            .is_some_and(|event| event.position == position)
    {
        return Ok(events);
    }
    Ok(read_archived(db, position, limit, bytes_max)?.unwrap_or(events))
}

/// Read from a segment on this node or in the archive; `None` if the event is in none.
fn read_archived(
    db: &StateDb,
    position: u64,
    limit: usize,
    bytes_max: usize,
) -> io::Result<Option<Vec<StoredEvent>>> {
    let is_dropped = || (1..=db.dropped()).contains(&position);
    if !is_dropped() {
        match archived_at(db, position) {
            // Its file was deleted meanwhile.
            Err(_) if is_dropped() => {}
            file => {
                return file?
                    .map(|file| file.events(position, limit, bytes_max))
                    .transpose();
            }
        }
    }
    dropped::events(db, position, limit, bytes_max).map(Some)
}

/// Read consecutive events that are not archived.
fn read_unarchived(
    db: &StateDb,
    position: u64,
    limit: usize,
    bytes_max: usize,
) -> io::Result<Vec<StoredEvent>> {
    let mut options = ReadOptions::default();
    // Reading the whole log must not remove frequently used data from the cache.
    options.fill_cache(false);
    let family = db.column(columns::EVENTS)?;
    let mut items = db.raw().raw_iterator_cf_opt(family, options);
    items.seek(keys::number(position));
    let mut events: Vec<StoredEvent> = Vec::new();
    let mut bytes = 0;
    while events.len() < limit
        && bytes < bytes_max.max(1)
        && let Some((key, value)) = items.item()
    {
        let event = decode(keys::decode_number("event", key)?, value)?;
        if events
            .last()
            .is_some_and(|last| last.position + 1 != event.position)
        {
            break;
        }
        bytes += event.bytes.len();
        events.push(event);
        items.next();
    }
    items.status().map_err(rocksdb_error("read events"))?;
    Ok(events)
}

pub(super) fn read_index(
    db: &StateDb,
    index: &str,
    id: &str,
    (position, direction): (u64, Direction),
    limit: usize,
    bytes_max: usize,
) -> io::Result<Vec<StoredEvent>> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(PrefixRange(keys::id_prefix(id)?));
    let mut items = db.raw().raw_iterator_cf_opt(db.column(index)?, options);
    let dropped = db.dropped();
    let (mut events, mut bytes) = (Vec::new(), 0);
    let mut add = |position| {
        let event = read_one(db, position)?;
        bytes += event.bytes.len();
        events.push(event);
        Ok(events.len() < limit && bytes < bytes_max)
    };
    let key = || match index {
        columns::EVENT_BY_CALL => segment_index::key(segment_index::CALL, id),
        _ => segment_index::key(segment_index::SESSION, id),
    };
    let is_forward = matches!(direction, Direction::Forward);
    let mut wants_more = limit > 0;
    if wants_more && is_forward {
        let range = position.max(1)..=dropped;
        wants_more = dropped::visit_positions(db, &key(), range, direction, &mut add)?;
        items.seek(keys::indexed_event(id, position.max(dropped + 1))?);
    } else {
        items.seek_for_prev(keys::indexed_event(id, position)?);
    }
    while wants_more
        && let Some(next) = items.key().map(keys::decode_indexed_event).transpose()?
        && next > dropped
    {
        wants_more = add(next)?;
        match is_forward {
            true => items.next(),
            false => items.prev(),
        }
    }
    items
        .status()
        .map_err(rocksdb_error("read an index of events"))?;
    if wants_more && !is_forward {
        dropped::visit_positions(db, &key(), 1..=position.min(dropped), direction, add)?;
    }
    Ok(events)
}

pub(super) fn read_one(db: &StateDb, position: u64) -> io::Result<StoredEvent> {
    let key = keys::number(position);
    let value = db.raw().get_pinned_cf(db.column(columns::EVENTS)?, key);
    if let Some(value) = value.map_err(rocksdb_error("read events"))? {
        return decode(position, &value);
    }
    if let Some(event) = read_pinned(db, position)? {
        return Ok(event);
    }
    let archived = read_archived(db, position, 1, 0)?.and_then(|mut events| events.pop());
    archived.ok_or_else(|| damaged(format_args!("event {position} is missing")))
}

/// Like [`read_one`], but `None` if that would need the archive, or a segment that cannot be read.
pub(super) fn read_local(db: &StateDb, position: u64) -> io::Result<Option<StoredEvent>> {
    match read_pinned(db, position)? {
        None if position > db.dropped() => Ok(read_one(db, position).ok()),
        pinned => Ok(pinned),
    }
}

/// Position of the first event that has not left the state.
pub(super) fn first_held(db: &StateDb) -> io::Result<Option<u64>> {
    let mut items = db.raw().raw_iterator_cf(db.column(columns::EVENTS)?);
    items.seek_to_first();
    items.status().map_err(rocksdb_error("read events"))?;
    Ok(items
        .key()
        .map(|key| keys::decode_number("event", key))
        .transpose()?)
}

/// The first pinned event from a position on.
pub(super) fn next_pinned(db: &StateDb, position: u64) -> io::Result<Option<StoredEvent>> {
    let Ok(family) = db.column(columns::PINNED) else {
        return Ok(None);
    };
    let mut items = db.raw().raw_iterator_cf(family);
    items.seek(keys::number(position));
    items
        .status()
        .map_err(rocksdb_error("read pinned events"))?;
    items
        .item()
        .map(|(key, value)| decode(keys::decode_number("event", key)?, value))
        .transpose()
}

/// The pinned event at a position.
fn read_pinned(db: &StateDb, position: u64) -> io::Result<Option<StoredEvent>> {
    // A state of an earlier release lacks the column while it is only read.
    let Ok(family) = db.column(columns::PINNED) else {
        return Ok(None);
    };
    let value = db.raw().get_pinned_cf(family, keys::number(position));
    let value = value.map_err(rocksdb_error("read pinned events"))?;
    value.map(|value| decode(position, &value)).transpose()
}

/// The chain at the last event that has left the state, see `pins.rs`.
pub(super) fn cut(db: &StateDb) -> io::Result<Option<ChainMeta>> {
    let Some(bytes) = db.meta(CUT_KEY)? else {
        return Ok(None);
    };
    let cut: ChainMeta = codec::decode(&bytes)?;
    match cut.tree.is_consistent() {
        true => Ok(Some(cut)),
        false => Err(damaged("the tree of the archived events is inconsistent")),
    }
}

/// Hash of the event at a position, or the hash before the first event.
pub(super) fn hash_at(db: &StateDb, position: u64) -> io::Result<[u8; 32]> {
    match position {
        0 => Ok(stored_event::GENESIS),
        _ => match (cut(db)?, dropped::hash_at(db, position)?) {
            (Some(cut), _) if cut.position == position => Ok(cut.hash),
            (_, Some(hash)) => Ok(hash),
            _ => read_one(db, position)
                .map(|event| event.hash)
                .or_else(|error| {
                    let row = logged_segment(db, position)?.filter(|row| row.last == position);
                    row.and_then(|row| row.hash.try_into().ok()).ok_or(error)
                }),
        },
    }
}

/// Read the events `first..=last` in order.
///
/// # Errors
///
/// `InvalidData` if an event is missing, `NotFound` if it is in a missing segment.
pub(super) fn for_each(
    db: &StateDb,
    first: u64,
    last: u64,
    mut visit: impl FnMut(StoredEvent) -> io::Result<()>,
) -> io::Result<()> {
    let mut next = first;
    while next <= last {
        let remaining = usize::try_from(last - next + 1).unwrap_or(usize::MAX);
        let events = read(db, next, remaining.min(READ_EVENTS), READ_BYTES)?;
        if events.first().is_none_or(|event| event.position != next) {
            return Err(damaged(format_args!("event {next} is missing")));
        }
        next += events.len() as u64;
        events.into_iter().try_for_each(&mut visit)?;
    }
    Ok(())
}

/// The segment file that contains an event; `None` if the event is not archived. A missing file is reported as
/// `NotFound`, because its events are not lost.
fn archived_at(db: &StateDb, position: u64) -> io::Result<Option<Arc<SegmentFile>>> {
    if position > db.head().map_err(rows_error)?.archived {
        return Ok(None);
    }
    if let Some(row) = logged_segment(db, position)?
        && let Some(segment) = db.segments().get((&row).into())?
    {
        return Ok(Some(segment));
    }
    let message = format!(
        "event {position} is archived, but its segment is not on this node; \
         hint: use another node, or wait until this node has received the segment"
    );
    Err(io::Error::new(io::ErrorKind::NotFound, message))
}

/// The segment of the log that contains an event.
pub(super) fn logged_segment(db: &StateDb, position: u64) -> io::Result<Option<SegmentRow>> {
    let start = keys::number(position);
    let mode = IteratorMode::From(&start, Direction::Reverse);
    let family = db.column(RowColumn::Segments.family())?;
    let Some(item) = db.raw().iterator_cf(family, mode).next() else {
        return Ok(None);
    };
    let (_, value) = item.map_err(rocksdb_error("read rows"))?;
    match codec::decode(&value)? {
        Row::Segment(row) => Ok((position <= row.last).then_some(row)),
        _ => Err(damaged("a row of a segment has the wrong type")),
    }
}

pub(super) fn decode(position: u64, value: &[u8]) -> io::Result<StoredEvent> {
    let (hash, bytes) = stored_event::decode(position, value)?;
    Ok(StoredEvent {
        position,
        bytes: bytes.to_vec(),
        hash,
    })
}
