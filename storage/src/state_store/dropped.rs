//! Reads the events, index keys and session points that this node has dropped.
//!
//! The store names the files of each segment in the archive. Two leaders may have written segments that overlap, so each
//! one only counts from the end of the one before. The last one may go on beyond the dropped events.

use std::io;
use std::ops::RangeInclusive;

use rocksdb::{DBRawIterator, Direction};

use super::columns;
use super::db::StateDb;
use crate::codec::segment_index::{
    self as format, FILES, MENTION, POINTS, RemoteFiles, SESSION, SHORT_HASH_BYTES, URL,
};
use crate::codec::{self, StoredEvent, keys};
use crate::error::{damaged, rocksdb_error};
use crate::file_store::Store;
use crate::segment::{IndexFile, IndexName, Points, Remote, SegmentId};

/// In place of the hash of a key, this mentions all keys.
pub(super) const ANY_KEY: [u8; SHORT_HASH_BYTES] = [0; SHORT_HASH_BYTES];

/// The dropped events that one segment is read for.
pub(super) struct Span {
    pub positions: RangeInclusive<u64>,
    pub files: RemoteFiles,
}

impl Span {
    pub(super) fn name(&self) -> io::Result<IndexName> {
        IndexName::parse(&self.files.index).ok_or_else(|| damaged("an index file has a wrong name"))
    }

    fn read<T: Send + 'static>(
        &self,
        db: &StateDb,
        read: impl Fn(&Remote, &Store, &IndexName) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (name, remote) = (self.name()?, db.segments().remote());
        let is_lost = self.files.segment_bytes == 0;
        let read = move |remote: &Remote, store: &Store| match is_lost {
            true => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "the events {} to {} are lost; hint: read only later events",
                    name.first, name.last
                ),
            )),
            false => read(remote, store, &name),
        };
        remote.read(&self.files.index, recorded_url(db)?, read)
    }

    fn entry(&self, db: &StateDb, key: Vec<u8>) -> io::Result<Vec<u8>> {
        self.read(db, move |_, store, name| {
            IndexFile::open(store, name)?.get(&key)
        })
    }

    /// The positions of an entry that are in this span.
    fn positions(&self, db: &StateDb, key: &[u8]) -> io::Result<Vec<u64>> {
        let entry = self.entry(db, key.to_vec())?;
        let mut positions = format::decode_positions(self.files.outline.first, &entry);
        positions.retain(|position| self.positions.contains(position));
        Ok(positions)
    }
}

/// The keys about dropped events, as of one moment.
pub(super) struct Directory<'a> {
    items: DBRawIterator<'a>,
}

impl<'a> Directory<'a> {
    pub(super) fn of(db: &'a StateDb) -> io::Result<Self> {
        let items = db.raw().raw_iterator_cf(db.column(columns::TREE)?);
        Ok(Self { items })
    }

    /// The position at the end of the current key, if that has this prefix.
    fn position(&self, prefix: &[u8]) -> io::Result<Option<u64>> {
        let status = self.items.status();
        status.map_err(rocksdb_error("read the directory of dropped events"))?;
        let rest = self.items.key().and_then(|key| key.strip_prefix(prefix));
        let position = rest.map(|rest| keys::decode_number("directory", rest));
        Ok(position.transpose()?)
    }

    /// The segment that is read for a position, with all positions that it counts for.
    pub(super) fn span_at(&mut self, position: u64) -> io::Result<Option<Span>> {
        self.items.seek(files_key(position));
        let Some(last) = self.position(&[FILES])? else {
            return Ok(None);
        };
        let files = codec::decode(self.items.value().unwrap_or_default())?;
        self.items.prev();
        let positions = self.position(&[FILES])?.unwrap_or(0) + 1..=last;
        Ok(Some(Span { positions, files }))
    }

    /// Like [`Self::span_at`], for a dropped event.
    fn dropped_span(&mut self, position: u64) -> io::Result<Span> {
        let missing = || damaged(format_args!("the segment of event {position} is unknown"));
        self.span_at(position)?.ok_or_else(missing)
    }

    /// The segments with the events up to a position, which must be dropped.
    pub(super) fn spans(&mut self, through: u64) -> io::Result<Vec<Span>> {
        let (mut spans, mut next) = (Vec::new(), 1);
        while next <= through {
            let span = self.dropped_span(next)?;
            next = span.positions.end() + 1;
            spans.push(span);
        }
        Ok(spans)
    }

    /// The short hashes of all keys that a span mentions. This reads the whole directory.
    pub(super) fn hashes_in(&mut self, span: &Span) -> io::Result<Vec<u8>> {
        let (last, mut hashes) = (keys::number(*span.positions.end()), Vec::new());
        self.items.seek([MENTION]);
        while let Some([MENTION, rest @ ..]) = self.items.key() {
            hashes.extend(rest.strip_suffix(&last[..]).unwrap_or_default());
            self.items.next();
        }
        self.position(&[MENTION]).map(|_| hashes)
    }

    /// The last positions of the segments that may have a key, beginning with that of the event `from`.
    fn mentions(&mut self, key: &[u8], from: u64) -> io::Result<Vec<u64>> {
        let call_ms = format::call_ms(key);
        let prefix = match call_ms {
            Some(_) => vec![FILES],
            None => [&[MENTION], &format::short_hash(key)[..]].concat(),
        };
        // Lost events may lack their directory.
        let (any, mut ends) = ([&[MENTION], &ANY_KEY[..]].concat(), Vec::new());
        self.items.seek([&any[..], &keys::number(from)].concat());
        while let Some(last) = self.position(&any)?.filter(|_| call_ms.is_none()) {
            ends.push(last);
            self.items.next();
        }
        self.items.seek([&prefix[..], &keys::number(from)].concat());
        while let Some(last) = self.position(&prefix)? {
            if let Some(ms) = call_ms {
                let files: RemoteFiles = codec::decode(self.items.value().unwrap_or_default())?;
                let range = files.outline.calls_ms;
                ends.extend(range.and_then(|(from, to)| (from..=to).contains(&ms).then_some(last)));
            } else {
                ends.push(last);
            }
            self.items.next();
        }
        ends.sort_unstable();
        ends.dedup();
        Ok(ends)
    }
}

pub(super) fn files_key(last: u64) -> Vec<u8> {
    [&[FILES], &keys::number(last)[..]].concat()
}

/// The last archive that had all dropped events; empty if there is none.
pub(super) fn recorded_url(db: &StateDb) -> io::Result<String> {
    let url = db.raw().get_cf(db.column(columns::TREE)?, [URL]);
    let url = url.map_err(rocksdb_error("read the URL of the archive"))?;
    Ok(String::from_utf8_lossy(&url.unwrap_or_default()).into_owned())
}

/// Read dropped events, like [`super::events::read`].
pub(super) fn events(
    db: &StateDb,
    position: u64,
    limit: usize,
    bytes_max: usize,
) -> io::Result<Vec<StoredEvent>> {
    let span = Directory::of(db)?.dropped_span(position)?;
    let (outline, bytes) = (&span.files.outline, span.files.segment_bytes);
    let (first, last, hash) = (outline.first, outline.last, outline.hash);
    let id = SegmentId { first, last, hash };
    if limit == 1
        && let Some(event) = db.segments().remote().cached_event(id, position)
    {
        return Ok(vec![event]);
    }
    span.read(db, move |remote, store, name| {
        let file = remote.segment(store, &name.segment, bytes)?;
        if file.id() != id {
            return Err(damaged(format_args!("{} has other events", name.segment)));
        }
        file.events(position, limit, bytes_max)
    })
}

/// The chain hash of a dropped event, if it ends a segment.
pub(super) fn hash_at(db: &StateDb, position: u64) -> io::Result<Option<[u8; 32]>> {
    if position > db.dropped() {
        return Ok(None);
    }
    let outline = Directory::of(db)?.dropped_span(position)?.files.outline;
    Ok((outline.last == position).then_some(outline.hash))
}

/// Visit the segments that may have a key in a range of dropped events, while `visit` returns true. Returns whether it
/// always has.
fn visit_spans(
    db: &StateDb,
    key: &[u8],
    range: RangeInclusive<u64>,
    direction: Direction,
    mut visit: impl FnMut(Span) -> io::Result<bool>,
) -> io::Result<bool> {
    if range.is_empty() {
        return Ok(true);
    }
    let mut directory = Directory::of(db)?;
    let mut ends = directory.mentions(key, *range.start())?;
    if matches!(direction, Direction::Reverse) {
        ends.reverse();
    }
    for end in ends {
        // A segment that was replaced is still mentioned.
        let span = directory.span_at(end)?;
        let Some(mut span) = span.filter(|span| *span.positions.end() == end) else {
            continue;
        };
        span.positions = *span.positions.start().max(range.start())..=end.min(*range.end());
        if !span.positions.is_empty() && !visit(span)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Like [`visit_spans`], for the positions that the index files have for the key.
pub(super) fn visit_positions(
    db: &StateDb,
    key: &[u8],
    range: RangeInclusive<u64>,
    direction: Direction,
    mut visit: impl FnMut(u64) -> io::Result<bool>,
) -> io::Result<bool> {
    visit_spans(db, key, range, direction, |span| {
        let mut positions = span.positions(db, key)?;
        if matches!(direction, Direction::Reverse) {
            positions.reverse();
        }
        for position in positions {
            if !visit(position)? {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

/// The points of a session in a range of dropped events.
pub(super) fn points(db: &StateDb, id: &str, range: RangeInclusive<u64>) -> io::Result<Points> {
    let (key, mut points) = (format::key(SESSION, id), Points::new());
    visit_spans(db, &key, range, Direction::Forward, |span| {
        for at in span.positions(db, &format::key(POINTS, id))? {
            points.insert(at, span.entry(db, format::point_key(id, at))?);
        }
        Ok(true)
    })?;
    Ok(points)
}

/// The last point of a session at or before a dropped event, with its position.
pub(super) fn nearest_point(
    db: &StateDb,
    session_id: &str,
    position: u64,
) -> io::Result<Option<(u64, Vec<u8>)>> {
    let (key, mut point) = (format::key(SESSION, session_id), None);
    visit_spans(db, &key, 1..=position, Direction::Reverse, |span| {
        if let Some(at) = span.positions(db, &format::key(POINTS, session_id))?.pop() {
            point = Some((at, span.entry(db, format::point_key(session_id, at))?));
        }
        Ok(point.is_none())
    })?;
    Ok(point)
}
