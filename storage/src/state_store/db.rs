//! One generation of the state: a RocksDB instance in its own folder.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::{fs, io};

use rocksdb::{ColumnFamily, DB, ErrorKind, ReadOptions, ReadTier, WriteBatch, WriteOptions};
use snakepit_machine::RowsExt as _;

use super::cache::RowCache;
use super::columns::{self, Dropped};
use super::hints::Hints;
use crate::codec::keys::RowColumn;
use crate::codec::meta::{self, ChainMeta};
use crate::codec::segment_index::DROPPED;
use crate::codec::{self, Framed, keys};
use crate::error::{damaged, rocksdb_error, rows_error};
use crate::head::StateSummary;
use crate::records::AppliedState;
use crate::segment::SegmentFolder;
use crate::sync::lock;

/// An open generation. Readers can use it after it was replaced. The last one to be dropped deletes its folder.
pub(crate) struct StateDb {
    // Fields are dropped in this order: the instance must be closed before its folder is deleted.
    db: DB,
    folder: Folder,
    segments: Arc<SegmentFolder>,
    deleted_ranges: DeletedRanges,
    cache: RwLock<RowCache>,
    hints: Hints,
    only_memory: ReadOptions,
    dropped: Dropped,
}

struct Folder {
    path: PathBuf,
    replaced: AtomicBool,
}

impl Drop for Folder {
    fn drop(&mut self) {
        if self.replaced.load(Ordering::Acquire)
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            // It is not the current generation any more, so the next start deletes it.
            tracing::warn!(%error, path = %self.path.display(), "cannot delete the folder of a replaced state");
        }
    }
}

impl StateDb {
    /// Open the instance in a folder, or create it. Archived events are read from `segments`.
    pub(crate) fn open(path: &Path, segments: Arc<SegmentFolder>) -> io::Result<Self> {
        Self::open_with_cache(path, segments, columns::BLOCK_CACHE_BYTES)
    }

    pub(super) fn open_with_cache(
        path: &Path,
        segments: Arc<SegmentFolder>,
        cache_bytes: usize,
    ) -> io::Result<Self> {
        let dropped = Dropped::default();
        let db = columns::open(path, &dropped, cache_bytes)?;
        let this = Self::new(db, path, segments, dropped);
        match this.meta(meta::FORMAT_KEY)? {
            Some(version) => meta::check_format("the state", &version)?,
            None => {
                let mut batch = WriteBatch::default();
                batch.put_cf(
                    this.column(columns::META)?,
                    meta::FORMAT_KEY,
                    [meta::FORMAT],
                );
                this.write(batch, true)?;
            }
        }
        this.load_dropped()?;
        Ok(this)
    }

    pub(crate) fn open_read_only(path: &Path, segments: Arc<SegmentFolder>) -> io::Result<Self> {
        let db = columns::open_read_only(path)?;
        let this = Self::new(db, path, segments, Dropped::default());
        // The version is the first write. A state that has lost even that one is empty.
        if this.db.latest_sequence_number() > 0 {
            let version = this.meta(meta::FORMAT_KEY)?;
            meta::check_format("the state", version.as_deref().unwrap_or_default())?;
        }
        this.load_dropped()?;
        Ok(this)
    }

    fn new(db: DB, path: &Path, segments: Arc<SegmentFolder>, dropped: Dropped) -> Self {
        let mut only_memory = ReadOptions::default();
        only_memory.set_read_tier(ReadTier::BlockCache);
        Self {
            db,
            segments,
            cache: RwLock::default(),
            hints: Hints::default(),
            only_memory,
            dropped,
            deleted_ranges: DeletedRanges::default(),
            folder: Folder {
                path: path.to_owned(),
                replaced: AtomicBool::new(false),
            },
        }
    }

    /// Mark this generation as replaced, so that its folder is deleted after the last reader.
    pub(crate) fn mark_replaced(&self) {
        self.folder.replaced.store(true, Ordering::Release);
    }

    pub(crate) fn segments(&self) -> &Arc<SegmentFolder> {
        &self.segments
    }

    /// Position of the last dropped event. An iterator has all index keys after it, if it was created before this call.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Acquire)
    }

    pub(super) fn load_dropped(&self) -> io::Result<()> {
        let value = self.db.get_cf(self.column(columns::TREE)?, [DROPPED]);
        if let Some(value) = value.map_err(rocksdb_error("read the state's marks"))? {
            let position = keys::decode_number("dropped events", &value)?;
            self.dropped.store(position, Ordering::Release);
        }
        Ok(())
    }

    pub(super) fn deleted_ranges(&self) -> &DeletedRanges {
        &self.deleted_ranges
    }

    /// The decoded rows. Whoever changes rows must hold this lock, and change them here too.
    pub(super) fn cache(&self) -> &RwLock<RowCache> {
        &self.cache
    }

    pub(super) fn hints(&self) -> &Hints {
        &self.hints
    }

    /// Options for reads that fail instead of waiting for the disk.
    pub(super) fn only_memory(&self) -> &ReadOptions {
        &self.only_memory
    }

    pub(crate) fn raw(&self) -> &DB {
        &self.db
    }

    pub(crate) fn column(&self, name: &str) -> io::Result<&ColumnFamily> {
        self.db
            .cf_handle(name)
            .ok_or_else(|| damaged(format_args!("the state has no column {name}")))
    }

    pub(super) fn columns(&self) -> io::Result<Vec<&ColumnFamily>> {
        columns::names().map(|name| self.column(name)).collect()
    }

    /// Write a batch to the WAL without a sync. After a power failure, lost entries are applied again from the Raft
    /// log. If RocksDB delays writes and `may_wait` is false, this writes nothing and returns false.
    pub(crate) fn write(&self, batch: WriteBatch, may_wait: bool) -> io::Result<bool> {
        let mut options = WriteOptions::default();
        options.set_no_slowdown(!may_wait);
        match self.db.write_opt(batch, &options) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(rocksdb_error("write the state")(error)),
        }
    }

    /// Flush all columns to disk, together.
    pub(crate) fn flush(&self) -> io::Result<()> {
        self.db
            .flush_cfs_opt(&self.columns()?, &rocksdb::FlushOptions::default())
            .map_err(rocksdb_error("flush the state"))
    }

    pub(crate) fn compact(&self) -> io::Result<()> {
        for name in columns::names() {
            self.db
                .compact_range_cf(self.column(name)?, None::<&[u8]>, None::<&[u8]>);
        }
        Ok(())
    }

    /// Rewrite the files of large ranges of deleted rows, which frees their space.
    pub(super) fn rewrite_deleted(&self) -> io::Result<()> {
        for DeletedRange { column, start, end } in self.deleted_ranges.take() {
            let family = self.column(column.family())?;
            self.db.compact_range_cf(family, Some(start), Some(end));
        }
        Ok(())
    }

    pub(crate) fn meta(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.db
            .get_cf(self.column(columns::META)?, key)
            .map_err(rocksdb_error("read the state's marks"))
    }

    /// Read the summary of this generation.
    pub(crate) fn summary(&self) -> io::Result<StateSummary> {
        let applied = decode_or_default(self.meta(meta::APPLIED_KEY)?)?;
        self.summary_with(applied)
    }

    /// The summary of this generation, with an applied state that the caller has read.
    pub(crate) fn summary_with(&self, applied: AppliedState) -> io::Result<StateSummary> {
        let row = self.head().map_err(rows_error)?;
        let nodes = self.nodes().map_err(rows_error)?;
        let chain: ChainMeta = decode_or_default(self.meta(meta::CHAIN_KEY)?)?;
        if !chain.tree.is_consistent() || chain.tree.size() != chain.position {
            return Err(damaged("the tree does not match the chain"));
        }
        if row.position != chain.position {
            return Err(damaged(format_args!(
                "the rows are at event {}, but the chain is at event {}",
                row.position, chain.position
            )));
        }
        Ok(StateSummary {
            applied,
            chain,
            row,
            nodes,
        })
    }
}

/// Decode a record, or return the default value if there is none yet.
pub(super) fn decode_or_default<T: Framed + Default>(bytes: Option<Vec<u8>>) -> io::Result<T> {
    match bytes {
        Some(bytes) => Ok(codec::decode(&bytes)?),
        None => Ok(T::default()),
    }
}

/// Size from which the files of deleted rows are worth rewriting, in bytes.
pub(super) const LARGE_BYTES_MIN: u64 = 1 << 20;
/// Maximum number of ranges to remember. RocksDB frees the space of the others later.
const RANGES_MAX: usize = 64;

/// A range of deleted rows.
pub(super) struct DeletedRange {
    pub column: RowColumn,
    pub start: Vec<u8>,
    /// The first key after the range.
    pub end: Vec<u8>,
}

/// Large ranges of deleted rows that still take space. RocksDB frees it only when it compacts their files, so the node
/// compacts them itself when the disk is nearly full.
#[derive(Default)]
pub(super) struct DeletedRanges(Mutex<Vec<DeletedRange>>);

impl DeletedRanges {
    pub(super) fn add(&self, range: DeletedRange) {
        let mut ranges = lock(&self.0);
        if ranges.len() < RANGES_MAX {
            ranges.push(range);
        }
    }

    pub(super) fn take(&self) -> Vec<DeletedRange> {
        std::mem::take(&mut *lock(&self.0))
    }
}
