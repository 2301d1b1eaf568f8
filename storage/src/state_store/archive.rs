//! Archives old events. They are written to a segment first, and deleted from the state once the log contains an
//! event for the segment. No other code deletes events.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use rocksdb::{Direction, IteratorMode};
use snakepit_machine::SegmentRow;
use snakepit_proto::files::sync;

use super::db::StateDb;
use super::{StateStore, columns, events};
use crate::codec::{keys, stored_event};
use crate::error::{damaged, invalid_input, rocksdb_error};
use crate::segment::{SegmentFile, SegmentId, SegmentWriter};
use crate::tree::{Frontier, Hash, leaf_hash, peaks};

/// Maximum number of events in a segment.
pub const SEGMENT_EVENTS_MAX: u64 = 1_000_000;

/// The range of a segment, and the hashes that prove its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchivedSegment {
    /// Position of its first event.
    pub first: u64,
    /// Position of its last event.
    pub last: u64,
    /// Root of the tree of all events up to its last event.
    pub root: Hash,
    /// Chain hash of its last event.
    pub hash: Hash,
}

/// Where a node stores the events of an archived segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentStanding {
    /// In the state, and possibly also in a segment file.
    Held,
    /// Only in a segment file.
    Moved,
    /// Not on this node; another node has them.
    Missing,
}

impl StateStore {
    /// Write a range of events to a segment and check it. If the segment exists and is not damaged, it is only checked.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if the range is empty, too long or not in the log; `InvalidData` if the segment is damaged.
    pub fn seal(&self, first: u64, last: u64) -> io::Result<ArchivedSegment> {
        let db = self.db();
        let position = self.head().position;
        if first == 0 || first > last || last > position || last - first >= SEGMENT_EVENTS_MAX {
            return Err(invalid_input(format_args!(
                "events {first} to {last} cannot be a segment: the log has {position} events, and a segment has 1 to {SEGMENT_EVENTS_MAX}"
            )));
        }
        // The events of this node decide what the file must contain, whatever its name promises.
        let hash = events::hash_at(&db, last)?;
        let id = SegmentId { first, last, hash };
        match hash_stored_segment(&db, id) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                tracing::error!(%error, first, last, "a segment is damaged; rewriting it");
            }
            result => return result,
        }
        write_segment(&db, first, last)?;
        hash_stored_segment(&db, id)
    }

    /// All archived segments, in the order of their events.
    pub fn segments(&self) -> io::Result<Vec<SegmentRow>> {
        self.with_view(|view| view.list_segments())
    }

    /// Where this node stores the events of a segment.
    pub fn standing(&self, segment: &SegmentRow) -> io::Result<SegmentStanding> {
        let db = self.db();
        if contains_any(&db, segment.first, segment.last)? {
            return Ok(SegmentStanding::Held);
        }
        Ok(if db.segments().find(segment.into()).is_some() {
            SegmentStanding::Moved
        } else {
            SegmentStanding::Missing
        })
    }

    /// Whether the file of a segment is here, and its index can be read.
    pub fn opens(&self, segment: &SegmentRow) -> bool {
        let file = self.db().segments().open_file(segment.into());
        file.is_ok_and(|file| file.is_some())
    }

    /// Whether the state still contains events of this range, so that their segment can be written.
    pub fn holds(&self, first: u64, last: u64) -> bool {
        contains_any(&self.db(), first, last).unwrap_or(false)
    }

    /// Delete the events of an archived segment from the state. First the segment file is compared with the log; if
    /// it is missing or damaged, it is written again.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the events in the state do not match the log. Then nothing is deleted.
    pub fn move_out(&self, segment: &SegmentRow) -> io::Result<()> {
        let (first, last) = (segment.first, segment.last);
        compare_with_log(&self.seal(first, last)?, segment)?;
        delete(&self.db(), first, last)
    }

    /// Check the segment files whose events are nowhere else on this node. Returns the damaged ones. They stay in use
    /// until a copy replaces them, because most of their events can still be read.
    ///
    /// # Errors
    ///
    /// If a file cannot be read for another reason than damage.
    pub fn damaged_segments(&self) -> io::Result<Vec<SegmentRow>> {
        self.damaged_among(self.segments()?)
    }

    /// Like [`Self::damaged_segments`], for some segments.
    pub fn damaged_among(&self, segments: Vec<SegmentRow>) -> io::Result<Vec<SegmentRow>> {
        let db = self.db();
        let mut damaged = Vec::new();
        for segment in segments {
            if self.standing(&segment)? != SegmentStanding::Moved {
                continue;
            }
            let result = hash_stored_segment(&db, (&segment).into())
                .and_then(|stored| compare_with_log(&stored, &segment));
            match result {
                Err(error)
                    if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound) =>
                {
                    let (first, last) = (segment.first, segment.last);
                    tracing::error!(%error, first, last, "a segment is damaged or missing");
                    damaged.push(segment);
                }
                result => result?,
            }
        }
        Ok(damaged)
    }

    /// The file of a segment, for sending it to another node. Returns `None` if this node does not have it.
    pub fn segment_file(&self, first: u64, last: u64) -> Option<PathBuf> {
        let db = self.db();
        let hash = match events::logged_segment(&db, first).ok()? {
            Some(row) => SegmentId::from(&row).hash,
            None => events::hash_at(&db, last).ok()?,
        };
        db.segments().find(SegmentId { first, last, hash })
    }

    /// Path of a new file for receiving a segment, in the folder of the segments.
    pub fn receive_segment(&self, first: u64, last: u64) -> io::Result<PathBuf> {
        let unique = uuid::Uuid::now_v7().simple();
        let name = format!("events-{first:020}-{last:020}.segment.{unique}.tmp");
        Ok(self.db().segments().dir()?.join(name))
    }

    /// Move a received file to its final path if it matches the log. Otherwise delete it.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the file does not match the log.
    pub fn adopt_segment(
        &self,
        received: &std::path::Path,
        segment: &SegmentRow,
    ) -> io::Result<()> {
        let db = self.db();
        let result = SegmentFile::open(received).and_then(|file| {
            compare_with_log(&hash_segment(&db, &file)?, segment)?;
            sync(received)
        });
        if let Err(error) = result {
            std::fs::remove_file(received)?;
            return Err(error);
        }
        db.segments().insert(received, segment.into())
    }
}

/// Write the events of a range, which the state contains, to a segment file.
fn write_segment(db: &StateDb, first: u64, last: u64) -> io::Result<()> {
    let segments = db.segments();
    let previous = events::hash_at(db, first - 1)?;
    let mut writer = SegmentWriter::begin(segments.dir()?, first, previous)?;
    events::for_each(db, first, last, |event| writer.push(&event.bytes))?;
    if writer.hash() != events::hash_at(db, last)? {
        return Err(damaged(format_args!(
            "events {first} to {last} do not match the hash chain"
        )));
    }
    writer.finish(segments)
}

/// Delete the segment files that an interrupted archiving left, if the log has a segment with the same events. The log
/// may still name the others. Files in a shared folder may belong to another node.
pub(super) fn delete_leftovers(db: &StateDb) -> io::Result<()> {
    let segments = db.segments();
    if segments.may_be_shared() {
        return Ok(());
    }
    for (path, (first, last)) in segments.list()? {
        if let Some(row) = events::logged_segment(db, first)?
            && (row.first, row.last) != (first, last)
            && is_of_this_history(db, &path)
        {
            match std::fs::remove_file(&path) {
                Ok(()) => tracing::info!(first, last, "deleted an unfinished segment"),
                Err(error) => tracing::warn!(%error, "an unfinished segment cannot be deleted"),
            }
        }
    }
    Ok(())
}

/// Whether the log has the events of a file. A restore into the directory of an old node may have left others.
fn is_of_this_history(db: &StateDb, path: &std::path::Path) -> bool {
    SegmentFile::open(path).is_ok_and(|file| {
        let id = file.id();
        events::hash_at(db, id.last).is_ok_and(|hash| hash == id.hash)
    })
}

fn compare_with_log(actual: &ArchivedSegment, logged: &SegmentRow) -> io::Result<()> {
    if actual.root.as_slice() == logged.root
        && actual.hash.as_slice() == logged.hash
        && (actual.first, actual.last) == (logged.first, logged.last)
    {
        return Ok(());
    }
    Err(damaged(format_args!(
        "events {} to {} of this node do not match the archived segment in the log",
        logged.first, logged.last
    )))
}

/// Read the file of a segment and compute its hashes.
fn hash_stored_segment(db: &StateDb, id: SegmentId) -> io::Result<ArchivedSegment> {
    let SegmentId { first, last, .. } = id;
    let missing = || format!("the segment of events {first} to {last} is missing");
    match db.segments().open_file(id)? {
        Some(file) => hash_segment(db, &file),
        None => Err(io::Error::new(ErrorKind::NotFound, missing())),
    }
}

fn hash_segment(db: &StateDb, file: &SegmentFile) -> io::Result<ArchivedSegment> {
    let (first, last) = file.range();
    let (previous, _) = file.hashes();
    if previous != events::hash_at(db, first - 1)? {
        return Err(damaged(format_args!(
            "the segment that begins with event {first} does not follow the previous event"
        )));
    }
    let mut tree = Frontier::of(first - 1, peaks(db, first - 1)?)
        .ok_or_else(|| damaged("the tree and the chain have different sizes"))?;
    let mut hash = previous;
    while tree.size() < last {
        let batch = file.events(tree.size() + 1, events::READ_EVENTS, events::READ_BYTES)?;
        if batch.is_empty() {
            return Err(damaged(format_args!(
                "event {} is missing",
                tree.size() + 1
            )));
        }
        for event in batch {
            hash = stored_event::chain(&hash, &event.bytes);
            tree.push(leaf_hash(&event.bytes), |_, _| {});
        }
    }
    Ok(ArchivedSegment {
        first,
        last,
        root: tree.root(),
        hash,
    })
}

fn contains_any(db: &StateDb, first: u64, last: u64) -> io::Result<bool> {
    let start = keys::number(first);
    let mode = IteratorMode::From(&start, Direction::Forward);
    let family = db.column(columns::EVENTS)?;
    let Some(item) = db.raw().iterator_cf(family, mode).next() else {
        return Ok(false);
    };
    let (key, _) = item.map_err(rocksdb_error("read events"))?;
    Ok(keys::decode_number("event", &key)? <= last)
}

/// Delete a range of events, and free their disk space.
fn delete(db: &StateDb, first: u64, last: u64) -> io::Result<()> {
    let family = db.column(columns::EVENTS)?;
    let (start, end) = (keys::number(first), keys::number(last + 1));
    // The end is inclusive for files, but exclusive for keys.
    db.raw()
        .delete_file_in_range_cf(family, start, keys::number(last))
        .and_then(|()| db.raw().delete_range_cf(family, start, end))
        .map_err(rocksdb_error("delete archived events"))?;
    db.raw().compact_range_cf(family, Some(start), Some(end));
    Ok(())
}
