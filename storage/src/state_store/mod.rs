//! The state in RocksDB: events and rows. Each apply is one atomic write.

mod apply;
mod archive;
mod base;
mod cache;
mod columns;
mod commit;
mod configs;
mod coverage;
pub(crate) mod db;
mod dropped;
mod dropping;
mod due;
pub(crate) mod events;
pub(crate) mod generation;
mod hints;
mod job_index;
mod jobs;
pub(crate) mod lineage;
mod lists;
pub(crate) mod past;
mod pins;
mod positions;
mod recovery;
mod rows;
mod scrub;
mod snapshots;
mod space;
mod tree;
mod view;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use rocksdb::ReadOptions;
use snakepit_machine::{JobOutcome, NodesRow, Outcome, Row, RowKey, Rows as _};
use snakepit_proto::lineage::HistoryRank;

use self::apply::ApplyContext;
pub use self::archive::{ArchivedSegment, SEGMENT_BYTES_MAX, SEGMENT_EVENTS_MAX, SegmentStanding};
pub(crate) use self::base::ScratchRows;
use self::configs::SessionConfigs;
use self::db::StateDb;
use self::generation::Generation;
pub use self::job_index::JobIndex;
pub use self::lists::{EarlierList, ListCursor};
pub use self::past::PastSession;
pub use self::pins::is_unavailable;
pub use self::rows::{CachedRows, LatestRows};
pub use self::scrub::EventCheck;
pub(crate) use self::snapshots::OlderSnapshot;
pub use self::space::DiskUsage;
pub use self::tree::LogHead;
pub use self::view::StateView;
pub use crate::codec::RowBytes;
use crate::codec::RowsDigest;
pub use crate::codec::keys::job_index::{JobGroup, JobTime};
use crate::error::rows_error;
use crate::head::{Head, StateSummary};
use crate::identity::{DataDir, DataLock};
use crate::job_changes::{JobEnds, ListenerSlot};
use crate::lineage::History;
use crate::records::{AppliedState, ApplyEntry, SnapshotRef};
use crate::segment::SegmentFolder;
pub use crate::segment::{is_lost, is_unreachable};
use crate::snapshot::{OtherSnapshots, SnapshotFolder, SnapshotManifest};
use crate::sync::{lock, read};
pub use crate::temporary::free_bytes;
use crate::traits::{JobListener, StateStorage};
use crate::{fold, rocks};

/// The state of one node. Clones share the same state.
#[derive(Clone)]
pub struct StateStore {
    shared: Arc<Shared>,
}

pub(crate) struct Shared {
    data: DataDir,
    /// The current generation. Readers clone the `Arc` and release the lock.
    db: RwLock<Arc<StateDb>>,
    summary: RwLock<Arc<StateSummary>>,
    configs: SessionConfigs,
    history: OnceLock<History>,
    job_listener: ListenerSlot,
    job_ends: JobEnds,
    /// See [`StateStore::keep_free`].
    kept_free: AtomicU64,
    /// Locked while entries are applied or a generation is replaced.
    apply: Mutex<ApplyContext>,
    /// Locked while a snapshot is built or installed, and before `apply` if both are needed; `None` if the store is
    /// read-only.
    snapshots: Mutex<Option<Snapshots>>,
    /// Raft reads this between applies, so it must not need the lock of `snapshots`.
    current_snapshot: Option<Arc<Mutex<Option<SnapshotRef>>>>,
    /// Lock of the data directory, if the store is read-only. Otherwise the node has this lock.
    read_only_lock: Option<DataLock>,
}

pub(crate) struct Snapshots {
    pub folder: SnapshotFolder,
    pub generation: Generation,
    /// Size of the block cache of each generation.
    pub cache_bytes: usize,
}

impl StateStore {
    /// Open the state in a data directory, or create it. Cleans up after a crash.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the state is damaged, `Unsupported` if this build does not support its format.
    pub fn open(data: &Path) -> io::Result<Self> {
        Self::open_with_cache(data, columns::BLOCK_CACHE_BYTES)
    }

    /// Like [`Self::open`], with a block cache of this size.
    pub fn open_with_cache(data: &Path, cache_bytes: usize) -> io::Result<Self> {
        let data = DataDir::new(data);
        // A crash may have left it. It only takes space.
        let _ = std::fs::remove_dir_all(data.scratch());
        let generation = Generation::open(&data.state())?;
        let folder = SnapshotFolder::open(&data.snapshots(), generation.snapshot.as_deref())?;
        let segments = Arc::new(SegmentFolder::open(&data.archive())?);
        let path = generation.path(&data.state());
        let db = recovery::open(&path, segments, cache_bytes)
            .map_err(|error| recovery::with_remedy(error, &data))?;
        if let Err(error) = archive::delete_leftovers(&db) {
            // A damaged row must not prevent the start, because only a running node can heal.
            tracing::warn!(%error, "unfinished segments cannot be deleted");
        }
        let snapshots = Snapshots {
            folder,
            generation,
            cache_bytes,
        };
        Self::from_parts(data, db, Some(snapshots), None)
    }

    /// Open the state of a stopped node for reading. No data changes, and no node can start with it meanwhile.
    ///
    /// # Errors
    ///
    /// `ResourceBusy` if a node is running, `NotFound` if there is no state.
    pub fn open_read_only(data: &Path) -> io::Result<Self> {
        let data = DataDir::new(data);
        let Some(generation) = Generation::read(&data.state())? else {
            let message = format!(
                "{} does not contain the state of a node",
                data.root().display()
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        };
        let data_lock = DataLock::acquire(data.root())?;
        let segments = Arc::new(SegmentFolder::open_read_only(&data.archive()));
        segments.remote().disable_timeout();
        let db = StateDb::open_read_only(&generation.path(&data.state()), segments)?;
        Self::from_parts(data, db, None, Some(data_lock))
    }

    fn from_parts(
        data: DataDir,
        db: StateDb,
        snapshots: Option<Snapshots>,
        data_lock: Option<DataLock>,
    ) -> io::Result<Self> {
        let summary = db.summary()?;
        fold::check_version(summary.applied.machine_version)?;
        Ok(Self {
            shared: Arc::new(Shared {
                data,
                db: RwLock::new(Arc::new(db)),
                summary: RwLock::new(Arc::new(summary)),
                configs: SessionConfigs::default(),
                history: OnceLock::new(),
                job_listener: ListenerSlot::default(),
                job_ends: JobEnds::default(),
                kept_free: AtomicU64::new(0),
                apply: Mutex::default(),
                current_snapshot: snapshots.as_ref().map(|it| it.folder.share_current()),
                snapshots: Mutex::new(snapshots),
                read_only_lock: data_lock,
            }),
        })
    }

    /// Summary of the latest state, without disk access.
    pub fn head(&self) -> Head {
        read(&self.shared.summary).head()
    }

    /// The rows of the latest state.
    pub fn rows(&self) -> LatestRows {
        LatestRows { db: self.db() }
    }

    /// The rows of the latest state that are in memory.
    pub fn cached_rows(&self) -> CachedRows {
        CachedRows::new(self.db())
    }

    /// Read from a consistent view of the latest state.
    pub fn with_view<T>(&self, read: impl FnOnce(&StateView<'_>) -> T) -> T {
        read(&StateView::new(&self.db()))
    }

    /// The numbers of jobs that applied entries have ended since the last call, by tool and outcome. Each run of a cron job
    /// counts.
    pub fn take_job_ends(&self) -> BTreeMap<(String, JobOutcome), u64> {
        self.shared.job_ends.take()
    }

    /// Digest of all current rows. Reads all of them.
    pub fn rows_digest(&self) -> io::Result<RowsDigest> {
        self.with_view(|view| view.rows_digest())
    }

    /// Flush and compact all columns, which removes overwritten and deleted data from the disk. This takes long.
    pub fn compact(&self) -> io::Result<()> {
        let db = self.db();
        db.flush()?;
        db.compact()
    }

    /// Free the memory that many writes have filled. Caches for reads stay. Returns whether there was much.
    pub fn release_memory(&self) -> io::Result<bool> {
        let db = self.db();
        rocks::flush_write_buffers(db.raw(), &db.columns()?)
    }

    pub(crate) fn db(&self) -> Arc<StateDb> {
        Arc::clone(&read(&self.shared.db))
    }

    fn summary(&self) -> Arc<StateSummary> {
        Arc::clone(&read(&self.shared.summary))
    }

    fn with_snapshots<T>(
        &self,
        run: impl FnOnce(&SnapshotFolder) -> io::Result<T>,
    ) -> io::Result<T> {
        let snapshots = lock(&self.shared.snapshots);
        run(&snapshots.as_ref().ok_or_else(read_only)?.folder)
    }
}

fn read_only() -> io::Error {
    io::Error::new(
        io::ErrorKind::ReadOnlyFilesystem,
        "the state is open for reading only",
    )
}

impl StateStorage for StateStore {
    fn applied(&self) -> io::Result<AppliedState> {
        Ok(self.summary().applied.clone())
    }

    fn time_ms(&self) -> u64 {
        self.head().time_ms
    }

    fn nodes(&self) -> Option<Arc<NodesRow>> {
        self.summary().nodes.clone()
    }

    fn is_newly_restored(&self) -> io::Result<bool> {
        self.ends_with_restore()
    }

    fn history_rank(&self) -> Option<HistoryRank> {
        self.history().ok()?.map(History::ranked)
    }

    fn due(&self, now_ms: u64, limit: usize) -> io::Result<(Vec<String>, Vec<String>)> {
        due::due(&self.db(), now_ms, limit)
    }

    fn row(&self, key: &RowKey) -> io::Result<Option<Row>> {
        self.rows().get(key).map_err(rows_error)
    }

    fn job_index(&self, range: Range<RowKey>, limit: usize) -> io::Result<Vec<(RowKey, Row)>> {
        let db = self.db();
        let rows = jobs::read_range(&db, ReadOptions::default(), range)?;
        rows.take(limit).collect()
    }

    fn on_job_rows(&self, listener: JobListener) {
        self.shared.job_listener.set(listener);
    }

    fn apply(&self, entries: Vec<ApplyEntry>) -> io::Result<Vec<Vec<Outcome>>> {
        self.apply_blocking(&entries)
    }

    fn try_apply(&self, entries: &[ApplyEntry]) -> io::Result<Option<Vec<Vec<Outcome>>>> {
        self.apply_nonblocking(entries)
    }

    fn build_snapshot(&self) -> io::Result<SnapshotRef> {
        self.take_snapshot(OtherSnapshots::KeepLast)
    }

    fn current_snapshot(&self) -> io::Result<Option<SnapshotRef>> {
        let current = self.shared.current_snapshot.as_deref();
        Ok(lock(current.ok_or_else(read_only)?).clone())
    }

    fn reuse_received(&self, manifest: &SnapshotManifest) -> io::Result<()> {
        self.with_snapshots(|folder| folder.reuse_received(manifest))
    }

    fn staging(&self, snapshot_id: &str) -> io::Result<PathBuf> {
        self.with_snapshots(|folder| folder.staging(snapshot_id))
    }

    fn event_missing_from(&self, staged: &Path) -> Option<u64> {
        // Refusing it would keep a damaged or lagging node from ever catching up.
        self.compare_with_snapshot(staged).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot check that the received snapshot contains this node's last event; accepting it");
            None
        })
    }

    fn install_snapshot(&self, staged: &Path) -> io::Result<SnapshotRef> {
        self.install(staged, OlderSnapshot::Refuse, &mut |_| Ok(()))
    }
}
