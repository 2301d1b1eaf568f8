//! What uses the disk, and how much of it the store may take to archive events and to free space. Both write new files
//! before they delete old ones.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::Ordering;

use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions, ReadOptions};

use super::db::StateDb;
use super::{StateStore, columns};
use crate::codec::keys::RowColumn;
use crate::error::rocksdb_error;
use crate::temporary::free_bytes;

/// The disk space of a node's data, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// The current state.
    pub rows: u64,
    /// The events that are not archived.
    pub events: u64,
    /// The indexes of all events, the session points and the Merkle tree.
    pub indexes: u64,
    /// The folder of the segments, which may be on another disk.
    pub segments: u64,
    /// The Raft log.
    pub raft_log: u64,
    /// The write-ahead log of the state, and files that only a snapshot or a replaced state still has.
    pub other: u64,
}

impl StateStore {
    /// Leave this many bytes free on the disk of the data directory when writing segments or rewriting rows.
    pub fn keep_free(&self, bytes: u64) {
        self.shared.kept_free.store(bytes, Ordering::Relaxed);
    }

    /// The bytes that new segments may take.
    pub fn archive_room(&self) -> u64 {
        let data = &self.shared.data;
        let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
        match device(&data.archive()) {
            Some(other) if Some(other) != device(data.root()) => free_bytes(&data.archive()),
            _ => self.room(),
        }
    }

    pub(super) fn room(&self) -> u64 {
        let kept_free = self.shared.kept_free.load(Ordering::Relaxed);
        free_bytes(self.shared.data.root()).saturating_sub(kept_free)
    }

    /// Rewrite the columns that have deleted rows, if their remaining rows fit on the disk a second time. RocksDB does
    /// this only after many writes, which a full cluster refuses. [`Self::free_space`] then deletes the old files.
    pub fn rewrite_rows(&self) -> io::Result<()> {
        let db = self.db();
        db.flush()?;
        let files = db.raw().live_files().map_err(rocksdb_error("list files"))?;
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        for name in RowColumn::ALL.iter().map(|column| column.family()) {
            let column = db.column(name)?;
            let mut own = files.iter().filter(|file| file.column_family_name == name);
            if own.any(|file| file.num_deletions > 0) && fits(&db, column, self.room())? {
                db.raw()
                    .compact_range_cf_opt(column, None::<&[u8]>, None::<&[u8]>, &options);
            }
        }
        Ok(())
    }

    /// Measure what uses the disk. The latest writes count as `other` until RocksDB has flushed them.
    pub fn disk_usage(&self) -> io::Result<DiskUsage> {
        let files = self.db().raw().live_files();
        let mut usage = DiskUsage::default();
        for file in files.map_err(rocksdb_error("list files"))? {
            let name = file.column_family_name;
            let part = match name.as_str() {
                columns::EVENTS | columns::PINNED => &mut usage.events,
                _ if RowColumn::ALL.iter().any(|rows| rows.family() == name) => &mut usage.rows,
                _ => &mut usage.indexes,
            };
            *part += file.size as u64;
        }
        let (data, mut counted) = (&self.shared.data, BTreeSet::new());
        let mut bytes = |folder: &Path| folder_bytes(folder, &mut counted);
        usage.segments = bytes(&data.archive());
        usage.raft_log = bytes(&data.raft());
        usage.other = (bytes(&data.state()) + bytes(&data.snapshots()))
            .saturating_sub(usage.rows + usage.events + usage.indexes);
        Ok(usage)
    }
}

/// Whether the rows of a column have at most `room` bytes without compression.
fn fits(db: &StateDb, column: &ColumnFamily, room: u64) -> io::Result<bool> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let mut items = db.raw().raw_iterator_cf_opt(column, options);
    items.seek_to_first();
    let mut bytes = 0;
    while bytes <= room
        && let Some((key, value)) = items.item()
    {
        bytes += (key.len() + value.len()) as u64;
        items.next();
    }
    items.status().map_err(rocksdb_error("read rows"))?;
    Ok(bytes <= room)
}

/// The space that the files of a folder take. Snapshots are hard links, so each file counts only once.
fn folder_bytes(folder: &Path, counted: &mut BTreeSet<(u64, u64)>) -> u64 {
    // Files come and go meanwhile.
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(folder) if folder.is_dir() => folder_bytes(&entry.path(), counted),
        Ok(file) if counted.insert((file.dev(), file.ino())) => file.blocks() * 512,
        _ => 0,
    });
    sizes.sum()
}
