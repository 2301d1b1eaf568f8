//! Drops old events, with their index keys and session points, once this node has read them back from the archive.
//!
//! Each node decides this by itself, and logs nothing. What it has dropped is part of its snapshots.

use std::io::{self, ErrorKind};
use std::{panic, thread};

use rocksdb::{WriteBatch, properties};

use super::coverage::{Checked, Listed};
use super::db::StateDb;
use super::dropped::{Directory, recorded_url};
use super::{SegmentStanding, StateStore, columns, commit, events};
use crate::codec::segment_index::{DROPPED, URL};
use crate::codec::{StoredEvent, keys};
use crate::error::rocksdb_error;
use crate::file_store::{Opener, Store};
use crate::fold::NewEvent;
use crate::segment::{IndexFile, IndexName, Loss};

/// Maximum number of index files that are read at the same time.
const READERS_MAX: usize = 16;

impl StateStore {
    /// Set `archive.url`, which may be empty, and how to open a URL. Dropped events are read from there, or else from the last
    /// archive that had them all. Without this call, that must be a folder.
    pub fn connect_archive(&self, url: &str, open: Opener) {
        self.db().segments().remote().connect(url, open);
    }

    /// Position of the last event that this node has dropped; 0 if there is none.
    pub fn dropped(&self) -> u64 {
        self.db().dropped()
    }

    /// The dropped events that the last [`Self::drop_through`] could not find in any archive.
    pub fn lost_events(&self) -> Vec<Loss> {
        self.db().segments().remote().lost()
    }

    /// The archive that has the dropped events, until this node has read them all from `archive.url`.
    pub fn earlier_archive(&self) -> io::Result<Option<String>> {
        let db = self.db();
        let url = recorded_url(&db)?;
        Ok((db.dropped() > 0 && url != db.segments().remote().url()).then_some(url))
    }

    /// The last event up to `to` that this node cannot read, after a read from `from` on has failed.
    pub fn end_of_loss(&self, from: u64, to: u64) -> io::Result<u64> {
        let (db, missing) = (self.db(), self.last_missing()?.min(to));
        let through = db.dropped().min(to);
        for span in Directory::of(&db)?.spans(through)?.iter().rev() {
            let last = through.min(*span.positions.end());
            if *span.positions.start() <= from || events::read(&db, last, 2, 0).is_err() {
                return Ok(last.max(missing));
            }
        }
        Ok(missing)
    }

    /// Whether a read has found a file of `archive.url` missing or damaged. [`Self::drop_through`] checks it.
    pub fn doubts_archive(&self) -> bool {
        !self.db().segments().remote().suspects().is_empty()
    }

    /// Let [`Self::drop_through`] read the dropped segment after a position again. The first one follows the last one.
    /// Returns where it ends.
    pub fn doubt_segment_after(&self, position: u64) -> io::Result<u64> {
        let db = self.db();
        let next = if position < db.dropped() {
            position + 1
        } else {
            1
        };
        let span = Directory::of(&db)?.span_at(next)?;
        let Some(span) = span.filter(|_| next <= db.dropped()) else {
            return Ok(0);
        };
        db.segments().remote().add_suspect(span.files.index);
        Ok(*span.positions.end())
    }

    /// The last event to drop next, so that events, indexes and own segment files take less than `bytes_max`. It aims at
    /// seven eighths of that, because each drop rewrites the indexes. The result is 0 if nothing has to be dropped.
    pub fn drop_target(&self, bytes_max: u64) -> io::Result<u64> {
        let db = self.db();
        let segments = own_segments(&db)?;
        let segment_bytes: u64 = segments.iter().map(|(_, bytes)| bytes).sum();
        if segment_bytes + bytes_in(&db, &columns::HISTORY)? <= bytes_max {
            return Ok(0);
        }
        // Events take much more memory than disk space.
        db.flush()?;
        let (stored, head) = (bytes_in(&db, &columns::HISTORY)?, self.head());
        let mut excess = (segment_bytes + stored).saturating_sub(bytes_max - bytes_max / 8);
        let mut target = 0;
        for (last, bytes) in segments {
            if excess > 0 {
                (target, excess) = (last, excess.saturating_sub(bytes));
            }
        }
        if excess > 0 {
            let before = head.archived.max(db.dropped());
            let count = head.position.saturating_sub(before) as f64;
            target = before + (count * excess as f64 / stored.max(1) as f64).ceil() as u64;
        }
        // The first part of a long history is freed before the rest is read back.
        Ok(target.min((db.dropped() + head.position).div_ceil(2)))
    }

    /// The last event of the segments of `log archive` that this node lacks; 0 if there are none.
    pub fn last_missing(&self) -> io::Result<u64> {
        for row in self.segments()?.iter().rev() {
            if self.standing(row)? == SegmentStanding::Missing {
                return Ok(row.last);
            }
        }
        Ok(0)
    }

    /// Check that `archive.url` has all dropped events. Then drop those up to `target` that it has too, but never the last
    /// event. [`Self::free_space`] then deletes the old files.
    ///
    /// # Errors
    ///
    /// If the archive cannot be read, or lacks dropped events; `InvalidData` if one of its files is damaged. The events
    /// before such a file are still dropped.
    pub fn drop_through(&self, target: u64, is_stopped: &dyn Fn() -> bool) -> io::Result<()> {
        let (db, head) = (self.db(), self.head());
        let (remote, dropped) = (db.segments().remote(), db.dropped());
        let (url, target) = (remote.url(), target.min(head.position.saturating_sub(1)));
        // A crash may have come between the mark and the deletion, and a snapshot may have brought a later mark.
        self.delete_dropped(&db)?;
        if dropped == 0 && target == 0 {
            return Ok(());
        }
        if url.is_empty() {
            let old = recorded_url(&db)?;
            return Err(io::Error::other(format!(
                "archive.url is not set, but the events up to {dropped} are only in {old}; hint: set it again, and keep that archive"
            )));
        }
        let listed = Listed::read(&db, &url, head.position, is_stopped)?;
        let (covered, result) = listed.cover(listed.check_dropped(target)?, target);
        listed.report_losses();
        let through = covered.min(target);
        if through > dropped {
            // It is computed from events that are about to go.
            self.history()?;
            self.pin_events(&db, dropped + 1, through)?;
            mark(&db, &url, through)?;
            self.delete_dropped(&db)?;
        } else if dropped > 0 && recorded_url(&db)? != url {
            mark(&db, &url, dropped)?;
        }
        result
    }

    /// Delete what is left of dropped events.
    fn delete_dropped(&self, db: &StateDb) -> io::Result<()> {
        let (dropped, segments) = (db.dropped(), db.segments());
        if dropped == 0 {
            return Ok(());
        }
        let mut has_deleted = self.holds(1, dropped);
        if has_deleted {
            self.delete_events(db, 1, dropped)?;
        }
        for (last, _) in own_segments(db)?.into_iter().filter(|own| own.0 <= dropped) {
            let row = events::logged_segment(db, last)?;
            has_deleted |= row.map_or(Ok(false), |row| segments.remove((&row).into()))?;
        }
        for name in columns::INDEXES.into_iter().filter(|_| has_deleted) {
            // The filter of these columns leaves out the keys of dropped events.
            if bytes_in(db, &[name])? <= self.room() {
                db.raw()
                    .compact_range_cf(db.column(name)?, None::<&[u8]>, None::<&[u8]>);
            }
        }
        Ok(())
    }

    /// Record in a new store that its events up to `through` are in an archive. `end` is the position and the chain hash at
    /// the end of a segment there, at or after `through`. Only the index files are read, and `on_read` gets their number.
    /// Returns the ranges of events whose segments are missing or have the wrong size. Reads of these will fail.
    ///
    /// With `later`, the time and the log index of an event after `through`, a segment may lack its index. Its events and
    /// all earlier ones then count as missing.
    ///
    /// # Errors
    ///
    /// `NotFound` if a segment has no intact index.
    pub fn adopt_archive(
        &self,
        (url, store): (&str, &Store),
        mut end: (u64, [u8; 32]),
        through: u64,
        mut later: Option<(u64, u64)>,
        on_read: &mut dyn FnMut(u64),
    ) -> io::Result<Vec<(u64, u64)>> {
        let (db, files) = (self.db(), store.list()?);
        let mut names = Vec::from_iter(files.keys().filter_map(|name| IndexName::parse(name)));
        names.retain(|name| name.last <= end.0 && through <= end.0);
        names.sort_by_key(|name| name.last);
        let read = |name| Checked::of(name, IndexFile::open(store, name)?);
        let (mut gaps, mut count) = (Vec::new(), 0);
        let copies = Vec::from_iter(names.chunk_by(|one, other| one.last == other.last));
        for copies in copies.rchunks(READERS_MAX) {
            let names = copies.iter().copied().flatten();
            let results: Vec<_> = thread::scope(|scope| {
                let readers = names.clone().map(|name| scope.spawn(move || read(name)));
                let results = Vec::from_iter(readers).into_iter().map(|one| one.join());
                let resume = |payload| panic::resume_unwind(payload);
                results.map(|one| one.unwrap_or_else(resume)).collect()
            });
            let mut found = Vec::new();
            for (name, result) in names.zip(results) {
                match result {
                    Ok(checked) => {
                        let bytes = files.get(&name.segment).map(|file| file.bytes);
                        found.push((bytes == Some(checked.0.segment_bytes), checked));
                    }
                    Err(error)
                        if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound) => {
                    }
                    Err(error) => return Err(error),
                }
                count += 1;
            }
            // A segment that was repaired has an intact copy.
            found.sort_by_key(|(is_whole, checked)| (checked.0.outline.last, *is_whole));
            for (is_whole, checked) in found.into_iter().rev() {
                let outline = &checked.0.outline;
                if (outline.last, outline.hash) == end {
                    end = (outline.first - 1, outline.previous);
                    later = later.map(|_| (outline.time_ms, outline.raft_index));
                    gaps.extend((!is_whole).then_some((outline.first, outline.last)));
                    checked.record(&db, end.0)?;
                }
            }
            on_read(count);
        }
        if end.0 > 0 {
            let message = format!(
                "{url} has no intact index of the segment up to event {}",
                end.0
            );
            let later = later.ok_or_else(|| io::Error::new(ErrorKind::NotFound, message))?;
            Checked::unknown(1, end, later).record(&db, 0)?;
            gaps.push((1, end.0));
        }
        mark(&db, url, through)?;
        Ok(gaps)
    }

    /// Store events with their index keys, without applying them, because the rows already include them.
    pub fn keep_events(&self, events: &[StoredEvent]) -> io::Result<()> {
        let (db, mut batch) = (self.db(), WriteBatch::default());
        let new = |stored: &StoredEvent| {
            let event = super::past::decode(stored)?;
            Ok(NewEvent::of(stored.clone(), event))
        };
        let events = events.iter().map(new).collect::<io::Result<Vec<_>>>()?;
        commit::put_events(&db, &mut batch, &events, &mut Vec::new())?;
        db.write(batch, true).map(drop)
    }
}

/// Record that events are dropped. This is durable before anything is deleted.
fn mark(db: &StateDb, url: &str, through: u64) -> io::Result<()> {
    let (tree, mut batch) = (db.column(columns::TREE)?, WriteBatch::default());
    batch.put_cf(tree, [URL], url);
    batch.put_cf(tree, [DROPPED], keys::number(through));
    db.write(batch, true)?;
    db.flush()?;
    db.load_dropped()
}

/// The size of some columns, on disk and in memory.
fn bytes_in(db: &StateDb, names: &[&str]) -> io::Result<u64> {
    let mut bytes = 0;
    for name in names {
        for property in [
            properties::LIVE_SST_FILES_SIZE,
            properties::CUR_SIZE_ALL_MEM_TABLES,
        ] {
            let value = db.raw().property_int_value_cf(db.column(name)?, property);
            bytes += value
                .map_err(rocksdb_error("measure the events"))?
                .unwrap_or(0);
        }
    }
    Ok(bytes)
}

/// The last position and the size of each file of `log archive`, in order. Files in a shared folder do not count, and
/// stay, because other nodes may need them.
fn own_segments(db: &StateDb) -> io::Result<Vec<(u64, u64)>> {
    let mut own = Vec::new();
    if !db.segments().may_be_shared() {
        for (path, (first, last)) in db.segments().list()? {
            let row = events::logged_segment(db, first)?;
            if row.is_some_and(|row| (row.first, row.last) == (first, last)) {
                own.push((last, path.metadata().map_or(0, |file| file.len())));
            }
        }
    }
    own.sort_unstable();
    Ok(own)
}
