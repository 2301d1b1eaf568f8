//! Restores earlier states of a session: events are replayed from the nearest session point, a stored copy of its rows.

use std::io;

use rocksdb::{Direction, ErrorKind, IteratorMode, PrefixRange, ReadOptions, ReadTier, WriteBatch};
use snakepit_machine::{
    Answer, Event, MemoryRows, Row, RowKey, RowPrefix, Rows, RowsError, RowsExt as _, RowsMut,
};

use super::db::StateDb;
use super::dropped::{self, Directory};
use super::{StateStore, columns, events};
use crate::codec::keys::{self, RowColumn};
use crate::codec::session_point::{self, POINT_EVENTS};
use crate::codec::{self, StoredEvent};
use crate::error::{damaged, rocksdb_error, rows_error};
use crate::fold::Effects;
use crate::segment::{Points, is_unreachable};

/// Maximum size of a point, in bytes per event since the previous one. So points are small compared with the events,
/// and large sessions have few of them.
const POINT_BYTES_PER_EVENT: u64 = 64;

/// Maximum size of a point, in bytes: nothing is applied while a point is written. A larger session gets no new points,
/// so reading its past replays more events.
const POINT_BYTES_MAX: u64 = 4 << 20;

/// Maximum number of events that are read at once. Few are needed after a point.
const READ_EVENTS: usize = 1_024;

/// The rows of a session after one of its events.
#[derive(Clone, Debug, Default)]
pub struct PastSession {
    /// Its rows, without the items of lists, whose rows have only a valid length. [`StateStore::list_items_back`] reads the
    /// items. There are no rows of jobs. If the session did not exist, there is no session row.
    pub rows: MemoryRows,
    /// Position of its last event at that time; 0 if there is none.
    pub position: u64,
    /// Time of that event, milliseconds since 1970.
    pub time_ms: u64,
}

impl PastSession {
    fn apply(&mut self, event: &Event) -> io::Result<()> {
        snakepit_machine::replay(&mut WithoutItems(&mut self.rows), event).map_err(rows_error)?;
        self.position = event.position;
        self.time_ms = event.time_ms;
        Ok(())
    }
}

/// Rows in which lists have no items, because lists have no limit in bytes. Jobs have no rows either.
struct WithoutItems<'a>(&'a mut MemoryRows);

impl Rows for WithoutItems<'_> {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        self.0.get(key)
    }
}

impl RowsMut for WithoutItems<'_> {
    fn put(&mut self, key: RowKey, row: Row) {
        self.0.put(key, row);
    }

    fn delete(&mut self, key: RowKey) {
        self.0.delete(key);
    }

    fn clear(&mut self, prefix: RowPrefix) {
        self.0.clear(prefix);
    }

    fn keeps_items(&self) -> bool {
        false
    }

    fn keeps_jobs(&self) -> bool {
        false
    }
}

impl StateStore {
    /// Restore a session as it was after the event at a position of the log. A position inside a commit means its end.
    pub fn session_at(&self, session_id: &str, position: u64) -> io::Result<PastSession> {
        let db = self.db();
        let mut session = nearest_point(&db, session_id, position)?;
        let mut last = None;
        // Events after the position that may belong to the same commit.
        let mut rest = Vec::new();
        let mut next = session.position + 1;
        loop {
            let stored_events = events::read_index(
                &db,
                columns::EVENT_BY_SESSION,
                session_id,
                (next, Direction::Forward),
                READ_EVENTS,
                events::READ_BYTES,
            )?;
            if stored_events.is_empty() {
                return Ok(session);
            }
            for stored in stored_events {
                next = stored.position + 1;
                let event = decode(&stored)?;
                if stored.position <= position {
                    session.apply(&event)?;
                    last = Some(event);
                    continue;
                }
                if !last.as_ref().is_some_and(|last| continues(last, &event)) {
                    return Ok(session);
                }
                rest.push(event);
                match rest.last().and_then(|event| event.answer.as_ref()) {
                    None => {}
                    Some(Answer::Committed { .. }) => {
                        rest.iter().try_for_each(|event| session.apply(event))?;
                        return Ok(session);
                    }
                    Some(_) => return Ok(session),
                }
            }
        }
    }

    /// Position of the last event at or before a time, in milliseconds since 1970; 0 if there is none.
    pub fn position_at(&self, time_ms: u64) -> io::Result<u64> {
        self.position_after(0, time_ms)
    }

    /// Like [`Self::position_at`], but reads only the events after `position`, which is the lowest result.
    pub fn position_after(&self, position: u64, time_ms: u64) -> io::Result<u64> {
        self.last_where(position, |event_ms, _| event_ms <= time_ms)
    }

    /// Position of the last event whose time and Raft index are early, but at least `after`. Both never decrease. This
    /// reads from the archive only if the result is a dropped event, and then from one segment.
    pub fn last_where(&self, after: u64, is_early: impl Fn(u64, u64) -> bool) -> io::Result<u64> {
        let db = self.db();
        let is_early_at = |position| {
            let event = decode(&events::read_one(&db, position)?)?;
            Ok(is_early(event.time_ms, event.raft_index))
        };
        let (mut low, mut high, dropped) = (after, self.head().position + 1, db.dropped());
        let held = events::first_held(&db)?.unwrap_or(high);
        if low + 1 < held {
            if held < high && is_early_at(held)? {
                low = held;
            } else {
                (low, high) = narrow_by_pins(&db, low, high.min(held), |event| {
                    is_early(event.time_ms, event.raft_index)
                })?;
            }
        }
        if low + 1 >= high {
            return Ok(low);
        }
        if low < dropped && dropped + 1 < high && is_early_at(dropped + 1)? {
            low = dropped + 1;
        } else if low < dropped {
            high = high.min(dropped + 1);
            for span in Directory::of(&db)?.spans(dropped)? {
                let end = span.files.outline;
                match is_early(end.time_ms, end.raft_index) {
                    true => low = low.max(end.last.min(dropped)),
                    false => high = high.min(end.last),
                }
            }
        }
        last_between(low, high, is_early_at)
    }

    /// The points of a session, from one position to another. They only save time, so unreachable ones are left out.
    pub fn points(&self, session_id: &str, first: u64, last: u64) -> io::Result<Points> {
        let (db, mut options) = (self.db(), ReadOptions::default());
        let key = |position| keys::indexed_event(session_id, position);
        options.set_iterate_range(key(first)?..key(last + 1)?);
        let family = db.column(columns::SESSION_POINTS)?;
        let items = db
            .raw()
            .iterator_cf_opt(family, options, IteratorMode::Start);
        let mut points = match dropped::points(&db, session_id, first..=last.min(db.dropped())) {
            // Their index may be the one that is being written again.
            Err(error) if is_unreachable(&error) => Points::new(),
            points => points?,
        };
        for item in items {
            let (key, value) = item.map_err(rocksdb_error("read a session's points"))?;
            points.insert(keys::decode_indexed_event(&key)?, value.into_vec());
        }
        Ok(points)
    }
}

/// Position of the last of `count` events at or before a time, in milliseconds since 1970; 0 if there is none.
pub(crate) fn last_at(
    count: u64,
    time_ms: u64,
    event: impl Fn(u64) -> io::Result<Event>,
) -> io::Result<u64> {
    // Event times never decrease, so a binary search is possible.
    last_between(0, count + 1, |at| Ok(event(at)?.time_ms <= time_ms))
}

/// The last early position. `low` counts as early, and `high` does not.
pub(super) fn last_between(
    mut low: u64,
    mut high: u64,
    is_early: impl Fn(u64) -> io::Result<bool>,
) -> io::Result<u64> {
    while low + 1 < high {
        let middle = low + (high - low) / 2;
        if is_early(middle)? {
            low = middle;
        } else {
            high = middle;
        }
    }
    Ok(low)
}

/// Move the bounds of a search to the last early pin and the first late pin between them.
pub(super) fn narrow_by_pins(
    db: &StateDb,
    mut low: u64,
    mut high: u64,
    is_early: impl Fn(&Event) -> bool,
) -> io::Result<(u64, u64)> {
    // There are no pins from here up to `high`.
    let mut end = high;
    while low + 1 < end {
        let middle = low + (end - low) / 2;
        match events::next_pinned(db, middle)?.filter(|pin| pin.position < end) {
            Some(pin) if is_early(&decode(&pin)?) => low = pin.position,
            Some(pin) => (end, high) = (middle, pin.position),
            None => end = middle,
        }
    }
    Ok((low, high))
}

/// Whether an event belongs to the same request as an earlier one. The last event of a request has its answer.
pub(crate) fn continues(earlier: &Event, event: &Event) -> bool {
    earlier.answer.is_none()
        && !earlier.cause.request_id.is_empty()
        && (earlier.raft_index, &earlier.cause) == (event.raft_index, &event.cause)
}

pub(super) fn decode(stored: &StoredEvent) -> io::Result<Event> {
    snakepit_proto::events::decode(&stored.bytes)
        .map_err(|error| damaged(format_args!("event {}: {error}", stored.position)))
}

/// Read the last point at or before a position, if there is one.
fn nearest_point(db: &StateDb, session_id: &str, position: u64) -> io::Result<PastSession> {
    let start = keys::indexed_event(session_id, position)?;
    let mut options = ReadOptions::default();
    options.set_iterate_range(PrefixRange(keys::id_prefix(session_id)?));
    let mode = IteratorMode::From(&start, Direction::Reverse);
    let family = db.column(columns::SESSION_POINTS)?;
    let item = db.raw().iterator_cf_opt(family, options, mode).next();
    let item = item.transpose();
    let point = match item.map_err(rocksdb_error("read a session's points"))? {
        Some((key, value)) => Some((keys::decode_indexed_event(&key)?, value.into_vec())),
        None => dropped::nearest_point(db, session_id, position.min(db.dropped()))?,
    };
    let Some((position, value)) = point else {
        return Ok(PastSession::default());
    };
    let mut session = PastSession {
        position,
        ..Default::default()
    };
    for (column, key, value) in session_point::decode(&value)? {
        let key = keys::decode_row_key(column, key)?;
        if !matches!(key, RowKey::Chunk(..)) {
            session.rows.put(key, codec::decode(value)?);
        }
    }
    session.time_ms = session.rows.head().map_err(rows_error)?.time_ms;
    Ok(session)
}

/// A session point that has to be written. If one is missing, more events are replayed.
#[derive(Debug)]
pub(super) struct PendingPoint {
    session_id: String,
    /// Position of the session's last event.
    position: u64,
    bytes_max: u64,
}

pub(super) fn pending_points(effects: &Effects) -> Vec<PendingPoint> {
    let mut points = Vec::new();
    for event in &effects.events {
        if event.session_id.is_empty() || event.revision % POINT_EVENTS != 0 {
            continue;
        }
        let last = effects
            .events
            .iter()
            .rfind(|later| later.session_id == event.session_id);
        let position = last.unwrap_or(event).stored.position;
        points.push(PendingPoint {
            session_id: event.session_id.clone(),
            position,
            bytes_max: point_bytes_max(event.revision),
        });
    }
    points
}

/// Maximum size of the point at a revision of its session, in bytes. Every second point may be twice as large, every
/// fourth point four times, and so on.
fn point_bytes_max(revision: u64) -> u64 {
    let multiple = revision / POINT_EVENTS;
    let bytes_max = (POINT_EVENTS * POINT_BYTES_PER_EVENT) << multiple.trailing_zeros().min(20);
    bytes_max.min(POINT_BYTES_MAX)
}

impl PendingPoint {
    /// Write the point. Nothing may have been applied since it became due. Returns false if this would have to wait and
    /// `may_wait` is false.
    pub(super) fn write(&self, db: &StateDb, may_wait: bool) -> io::Result<bool> {
        let tier = match may_wait {
            true => ReadTier::All,
            false => ReadTier::BlockCache,
        };
        let point = match encode_point(db, self, tier) {
            Ok(Some(point)) => point,
            Ok(None) => return Ok(true),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        };
        let mut batch = WriteBatch::default();
        let key = keys::indexed_event(&self.session_id, self.position)?;
        batch.put_cf(db.column(columns::SESSION_POINTS)?, key, point);
        db.write(batch, may_wait)
    }
}

/// Encode the rows of a session. Returns `None` if they exceed `bytes_max` or the session does not exist. Fails with
/// `WouldBlock` if a row is not in `tier`.
fn encode_point(db: &StateDb, point: &PendingPoint, tier: ReadTier) -> io::Result<Option<Vec<u8>>> {
    let (session_id, bytes_max) = (point.session_id.as_str(), point.bytes_max);
    let read_error = |error: rocksdb::Error| match error.kind() {
        ErrorKind::Incomplete => io::ErrorKind::WouldBlock.into(),
        _ => rocksdb_error("read rows")(error),
    };
    let options = || {
        let mut options = ReadOptions::default();
        options.set_read_tier(tier);
        options
    };
    let mut bytes = session_point::begin();
    let mut push_row = |column: RowColumn, key: &RowKey| {
        let (_, stored) = super::commit::stored_key(key)?;
        let family = db.column(column.family())?;
        let value = db.raw().get_pinned_cf_opt(family, stored, &options());
        let value = value.map_err(read_error)?;
        if let Some(value) = &value {
            let (_, key) = keys::row_key(key)?;
            session_point::push(&mut bytes, column, &key, value);
        }
        Ok::<_, io::Error>(value.is_some())
    };
    push_row(RowColumn::Head, &RowKey::Head)?;
    if !push_row(RowColumn::Sessions, &RowKey::Session(session_id.into()))? {
        return Ok(None);
    }
    let prefixes = [
        RowPrefix::Variables(session_id.into()),
        RowPrefix::Programs(session_id.into()),
        RowPrefix::Tools(session_id.into()),
    ];
    for prefix in prefixes {
        let (column, start) = keys::row_prefix(&prefix)?;
        let mut options = options();
        options.set_iterate_range(PrefixRange(start.clone()));
        let family = db.column(column.family())?;
        let mode = IteratorMode::From(&start, Direction::Forward);
        for item in db.raw().iterator_cf_opt(family, options, mode) {
            let (key, value) = item.map_err(read_error)?;
            session_point::push(&mut bytes, column, &key, &value);
            if bytes.len() as u64 > bytes_max {
                return Ok(None);
            }
        }
    }
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_points_is_limited() {
        let sizes =
            [1, 2, 3, 4, 1 << 8, 1 << 20].map(|point| point_bytes_max(point * POINT_EVENTS));
        let kib = sizes.map(|bytes| bytes >> 10);
        assert_eq!(kib, [16, 32, 16, 64, 4_096, 4_096]);
    }
}
