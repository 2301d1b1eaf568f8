//! Archives old events. They are written to a segment first, and deleted from the state once the log contains an
//! event for the segment. Only `dropping.rs` deletes events too.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rocksdb::{Direction, IteratorMode, Range};
use snakepit_machine::SegmentRow;
use snakepit_proto::files::sync;

use super::db::StateDb;
use super::{StateStore, columns, events};
use crate::codec::keys;
use crate::error::{damaged, invalid_input, rocksdb_error};
use crate::identity::DataDir;
use crate::segment::{SegmentFile, SegmentFolder, SegmentId, SegmentWriter};
use crate::sync::lock;
use crate::tree::{self, Hash};

/// Maximum number of events in a segment.
pub const SEGMENT_EVENTS_MAX: u64 = 1_000_000;
/// Size at which a new segment ends. Its events take space twice until they are deleted from the state.
pub const SEGMENT_BYTES_MAX: u64 = 64 << 20;
/// With less room, no new segment begins, because there would be very many small ones.
const ROOM_BYTES_MIN: u64 = 8 << 20;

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
    /// Only in `archive.url`.
    Dropped,
}

impl StateStore {
    /// Write a range of events to a segment and check it. If the segment exists and is not damaged, it is only checked.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if the range is empty, too long or not in the log; `InvalidData` if the segment is damaged;
    /// `StorageFull` if it does not fit.
    pub fn seal(&self, first: u64, last: u64) -> io::Result<ArchivedSegment> {
        self.describe(self.store_segment(first, last)?)
    }

    /// Like [`Self::seal`], but the segment ends before `through` when it has `bytes_max` bytes, or half of the room. So
    /// it also fits on nodes with somewhat less room.
    pub fn seal_next(
        &self,
        first: u64,
        through: u64,
        bytes_max: u64,
    ) -> io::Result<ArchivedSegment> {
        let last = through.min(first.saturating_add(SEGMENT_EVENTS_MAX - 1));
        self.check_range(first, last)?;
        let room = self.archive_room();
        if room < ROOM_BYTES_MIN {
            return Err(no_room());
        }
        self.describe(write_segment(
            &self.db(),
            first,
            last,
            bytes_max.min(room / 2),
            room,
        )?)
    }

    fn check_range(&self, first: u64, last: u64) -> io::Result<()> {
        let position = self.head().position;
        if first == 0 || first > last || last > position || last - first >= SEGMENT_EVENTS_MAX {
            return Err(invalid_input(format_args!(
                "events {first} to {last} cannot be a segment: the log has {position} events, and a segment has 1 to {SEGMENT_EVENTS_MAX}"
            )));
        }
        Ok(())
    }

    /// Make sure that an intact file has exactly these events.
    fn store_segment(&self, first: u64, last: u64) -> io::Result<SegmentId> {
        self.check_range(first, last)?;
        let db = self.db();
        // The events of this node decide what the file must contain, whatever its name promises.
        let hash = events::hash_at(&db, last)?;
        let id = SegmentId { first, last, hash };
        match check_file(&db, id) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                tracing::error!(%error, first, last, "a segment is damaged; rewriting it");
            }
            result => return result.map(|()| id),
        }
        write_segment(&db, first, last, u64::MAX, self.archive_room())
    }

    fn describe(&self, id: SegmentId) -> io::Result<ArchivedSegment> {
        let SegmentId { first, last, hash } = id;
        let root = tree::root(&*self.db(), last)?;
        Ok(ArchivedSegment {
            first,
            last,
            root,
            hash,
        })
    }

    /// All archived segments, in the order of their events.
    pub fn segments(&self) -> io::Result<Vec<SegmentRow>> {
        self.with_view(|view| view.list_segments())
    }

    /// Where this node stores the events of a segment.
    pub fn standing(&self, segment: &SegmentRow) -> io::Result<SegmentStanding> {
        let db = self.db();
        if segment.last <= db.dropped() {
            return Ok(SegmentStanding::Dropped);
        }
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
        self.db().segments().opens(segment.into())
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
    /// `InvalidData` if the events in the state do not match the log. `StorageFull` if the file does not fit. Then
    /// nothing is deleted.
    pub fn move_out(&self, segment: &SegmentRow) -> io::Result<()> {
        let (first, last) = (segment.first, segment.last);
        let id = self.store_segment(first, last)?;
        let db = self.db();
        let has_root = match tree::root(&*db, last) {
            // The last leaves are in an earlier segment, which this node lacks. The chain hash proves the events too.
            Err(error) if error.kind() == ErrorKind::NotFound => true,
            root => root?.as_slice() == segment.root,
        };
        if id != SegmentId::from(segment) || !has_root {
            return Err(differs_from_log(segment));
        }
        match self.pin_events(&db, first, last) {
            // Archiving must free a full disk, and the segment stays on this node.
            Err(error) if error.kind() == ErrorKind::StorageFull => {}
            result => result?,
        }
        self.delete_events(&db, first, last)?;
        delete_leftovers(&db)
    }

    /// Delete a range of events, and free their disk space.
    pub(super) fn delete_events(&self, db: &StateDb, first: u64, last: u64) -> io::Result<()> {
        // Include the files that an earlier deletion had no room to rewrite.
        let first = if contains_any(db, 0, first - 1)? {
            first
        } else {
            0
        };
        let family = db.column(columns::EVENTS)?;
        let (start, end) = (keys::number(first), keys::number(last + 1));
        // The end is inclusive for files, but exclusive for keys.
        let deleted = db
            .raw()
            .delete_file_in_range_cf(family, start, keys::number(last));
        deleted.map_err(rocksdb_error("delete archived events"))?;
        db.flush()?;
        {
            // The deletion gets a file of its own. One that also had new events would overlap all other files, and
            // compacting it would write all events again.
            let _apply_lock = lock(&self.shared.apply);
            db.flush()?;
            let deleted = db.raw().delete_range_cf(family, start, end);
            deleted.map_err(rocksdb_error("delete archived events"))?;
            db.flush()?;
        }
        if bytes_to_rewrite(db, last)? <= self.room() {
            db.raw()
                .compact_range_cf(family, Some(start), Some(keys::number(last)));
        }
        Ok(())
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
            match check_file(&db, (&segment).into()) {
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
    ///
    /// # Errors
    ///
    /// `StorageFull` if there is no room.
    pub fn receive_segment(&self, first: u64, last: u64) -> io::Result<PathBuf> {
        if self.archive_room() == 0 {
            return Err(no_room());
        }
        let unique = uuid::Uuid::now_v7().simple();
        let name = format!("events-{first:020}-{last:020}.segment.{unique}.tmp");
        Ok(self.db().segments().dir()?.join(name))
    }

    /// Move a received file to its final path if it matches the log. Otherwise delete it.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the file does not match the log.
    pub fn adopt_segment(&self, received: &Path, segment: &SegmentRow) -> io::Result<()> {
        let db = self.db();
        let result = SegmentFile::open(received).and_then(|file| {
            if file.id() != SegmentId::from(segment) {
                return Err(differs_from_log(segment));
            }
            file.check()?;
            sync(received)
        });
        if let Err(error) = result {
            std::fs::remove_file(received)?;
            return Err(error);
        }
        db.segments().insert(received, segment.into())
    }

    /// Delete all unfinished segment files of a data directory that is not open, to make room. A node that shares the
    /// folder begins its file again.
    pub fn delete_unfinished_segments(data: &Path) -> io::Result<()> {
        SegmentFolder::open_read_only(&DataDir::new(data).archive()).delete_unfinished(|_| true)
    }
}

/// Write events of the state to a segment file, and read it back. It ends with `through`, or when it has `end_bytes`.
fn write_segment(
    db: &StateDb,
    first: u64,
    through: u64,
    end_bytes: u64,
    room: u64,
) -> io::Result<SegmentId> {
    let segments = db.segments();
    // The log has the hash at the end of the previous segment, whose file may be lost.
    let previous = match events::logged_segment(db, first - 1)? {
        Some(row) if row.last == first - 1 => SegmentId::from(&row).hash,
        _ => events::hash_at(db, first - 1)?,
    };
    let mut writer = SegmentWriter::begin(segments.dir()?, first, previous)?;
    let mut last = first - 1;
    'segment: while last < through {
        let count = (through - last).min(events::READ_EVENTS as u64) as usize;
        let batch = events::read(db, last + 1, count, events::READ_BYTES)?;
        if batch.first().is_none_or(|event| event.position != last + 1) {
            return Err(damaged(format_args!("event {} is missing", last + 1)));
        }
        for event in batch {
            writer.push(&event.bytes)?;
            last = event.position;
            if writer.bytes() > room {
                return Err(no_room());
            }
            if writer.bytes() >= end_bytes {
                break 'segment;
            }
        }
    }
    let hash = events::hash_at(db, last)?;
    if writer.hash() != hash {
        return Err(damaged(format_args!(
            "events {first} to {last} do not match the hash chain"
        )));
    }
    writer.finish(segments)?;
    let id = SegmentId { first, last, hash };
    check_file(db, id).map(|()| id)
}

fn no_room() -> io::Error {
    io::Error::new(ErrorKind::StorageFull, "the disk has no room for a segment")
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
fn is_of_this_history(db: &StateDb, path: &Path) -> bool {
    SegmentFile::open(path).is_ok_and(|file| {
        let id = file.id();
        events::hash_at(db, id.last).is_ok_and(|hash| hash == id.hash)
    })
}

fn differs_from_log(logged: &SegmentRow) -> io::Error {
    damaged(format_args!(
        "events {} to {} of this node do not match the archived segment in the log",
        logged.first, logged.last
    ))
}

/// Check that the file of a segment has its events. This needs no other segment.
fn check_file(db: &StateDb, id: SegmentId) -> io::Result<()> {
    let SegmentId { first, last, .. } = id;
    let missing = || format!("the segment of events {first} to {last} is missing");
    match db.segments().open_file(id)? {
        Some(file) => file.check().map(drop),
        None => Err(io::Error::new(ErrorKind::NotFound, missing())),
    }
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

/// The size of the events after `last` that share a file with earlier ones. Compacting these writes them again.
fn bytes_to_rewrite(db: &StateDb, last: u64) -> io::Result<u64> {
    let next = keys::number(last + 1).to_vec();
    let files = db.raw().live_files().map_err(rocksdb_error("list files"))?;
    let files = files.into_iter().filter(|file| {
        file.column_family_name == columns::EVENTS
            && file.start_key.as_ref().is_some_and(|start| *start < next)
    });
    let Some(end) = files
        .filter_map(|file| file.end_key)
        .max()
        .filter(|end| *end > next)
    else {
        return Ok(0);
    };
    let family = db.column(columns::EVENTS)?;
    let sizes = db
        .raw()
        .get_approximate_sizes_cf(family, &[Range::new(&next, &end)]);
    Ok(sizes.iter().sum())
}
