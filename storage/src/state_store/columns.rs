//! Options of the RocksDB instance with the state. Events are compressed more than rows.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::{
    BlockBasedIndexType, Cache, ColumnFamilyDescriptor, CompactionDecision, DB, DBCompressionType,
    LruCacheOptions, Options,
};
use rustix::process::{Resource, getrlimit};

use crate::codec::keys::RowColumn;
use crate::error::rocksdb_error;
use crate::rocks;
use crate::wal::{self, IntactPrefix};

pub(super) const EVENTS: &str = "events";
pub(super) const EVENT_BY_SESSION: &str = "event_by_session";
pub(super) const TREE: &str = "tree";
pub(super) const EVENT_BY_CALL: &str = "event_by_call";
pub(super) const SESSION_POINTS: &str = "session_points";
pub(super) const PINNED: &str = "pinned_events";
pub(super) const META: &str = "meta";
/// Every RocksDB instance has this column, so all earlier releases open a state with the index. They store nothing in it.
pub(super) const JOB_INDEX: &str = rocksdb::DEFAULT_COLUMN_FAMILY_NAME;
/// The columns whose keys end with the position of an event.
pub(super) const INDEXES: [&str; 3] = [EVENT_BY_SESSION, EVENT_BY_CALL, SESSION_POINTS];
/// The columns that shrink when events are dropped.
pub(super) const HISTORY: [&str; 4] = [EVENTS, EVENT_BY_SESSION, EVENT_BY_CALL, SESSION_POINTS];

/// Position of the last dropped event. Compactions leave out the index keys up to there.
pub(super) type Dropped = Arc<AtomicU64>;

/// The default size of the block cache.
pub(super) const BLOCK_CACHE_BYTES: usize = 32 << 20;
/// A block that is larger than one shard of the cache is read again for each key. Tables of earlier releases have their
/// whole filter in one block, so the shards must be large.
const BLOCK_CACHE_SHARD_BITS: i32 = 4;
const WRITE_BUFFER_BYTES: usize = 16 << 20;
const WRITE_BUFFERS_BYTES_MAX: usize = 64 << 20;
const WAL_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of tables that stay open. If the process may only open a few files, it is a quarter of them.
const OPEN_FILES_MAX: u64 = 1_000;
const BLOOM_BITS: f64 = 10.0;
/// Size of the filter for rows in memory, as a fraction of the write buffer.
const MEMTABLE_BLOOM_RATIO: f64 = 0.05;
/// The same for the rows of jobs, which are larger and often rewritten.
const JOBS_MEMTABLE_BLOOM_RATIO: f64 = 0.01;

/// Names of all column families. Those of the rows include `meta`.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let rows = RowColumn::ALL.iter().map(|column| column.family());
    let others = [
        EVENTS,
        EVENT_BY_SESSION,
        TREE,
        EVENT_BY_CALL,
        SESSION_POINTS,
        PINNED,
        JOB_INDEX,
    ];
    rows.chain(others)
}

pub(super) fn open(path: &Path, dropped: &Dropped, cache_bytes: usize) -> io::Result<DB> {
    let known: Vec<_> = names().collect();
    let unknown = rocks::unknown_columns(path, &known);
    let all = known.into_iter().chain(unknown.iter().map(String::as_str));
    DB::open_cf_descriptors(&instance(), path, columns(all, dropped, cache_bytes)?).map_err(
        rocksdb_error(&format!("open the state in {}", path.display())),
    )
}

pub(super) fn open_read_only(path: &Path) -> io::Result<DB> {
    let db = open_read_only_with(&instance(), path)?;
    let is_past_gap = |prefix: IntactPrefix| prefix.last_write < db.latest_sequence_number();
    match IntactPrefix::read(path).is_ok_and(is_past_gap) {
        // RocksDB has continued after a gap in the WALs. The Raft log has all entries since the last flush.
        true => open_read_only_with(&wal::ignore(instance()), path),
        false => Ok(db),
    }
}

fn open_read_only_with(options: &Options, path: &Path) -> io::Result<DB> {
    // The state of another release may lack columns. It is opened without them, so that its format version can be
    // reported.
    let mut columns = columns(names(), &Dropped::default(), BLOCK_CACHE_BYTES)?;
    if let Ok(existing) = DB::list_cf(&Options::default(), path) {
        columns.retain(|column| existing.iter().any(|name| name == column.name()));
    }
    DB::open_cf_descriptors_read_only(options, path, columns, false).map_err(rocksdb_error(
        &format!("open the state in {} for reading", path.display()),
    ))
}

fn columns<'a>(
    names: impl Iterator<Item = &'a str>,
    dropped: &Dropped,
    cache_bytes: usize,
) -> io::Result<Vec<ColumnFamilyDescriptor>> {
    let mut options = LruCacheOptions::default();
    options.set_capacity(cache_bytes);
    options.set_num_shard_bits(BLOCK_CACHE_SHARD_BITS);
    let cache = Cache::new_lru_cache_opts(&options);
    names
        .map(|name| {
            Ok(ColumnFamilyDescriptor::new(
                name,
                column(name, &cache, dropped.clone())?,
            ))
        })
        .collect()
}

/// Block size of events. It is large because events are mostly read in order, and each new block has a cost.
const EVENT_BLOCK_BYTES: usize = 16 << 10;

fn instance() -> Options {
    let mut options = rocks::instance_options(WAL_BYTES_MAX);
    // Flush all columns together, so that they have the same state after a crash.
    options.set_atomic_flush(true);
    options.set_db_write_buffer_size(WRITE_BUFFERS_BYTES_MAX);
    let process_files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    options.set_max_open_files(OPEN_FILES_MAX.min(process_files_max / 4) as i32);
    options
}

fn column(name: &str, cache: &Cache, dropped: Dropped) -> io::Result<Options> {
    let mut table = rocks::table_options();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // Indexes and filters have small parts. So a search reads a few KiB, also if they do not fit into the cache.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    if name == EVENTS {
        table.set_block_size(EVENT_BLOCK_BYTES);
    }
    let is = |column: RowColumn| name == column.family();
    // Names of new jobs and ids of new attempts are searched too.
    let has_jobs = is(RowColumn::Programs) || is(RowColumn::Tools);
    if is(RowColumn::Sessions) || is(RowColumn::Variables) || is(RowColumn::Requests) || has_jobs {
        table.set_bloom_filter(BLOOM_BITS, false);
    }
    let mut options = Options::default();
    // RocksDB remembers where in memory it has last inserted a key with the same prefix, and begins its search there.
    let hint_prefix = if is(RowColumn::Head) || is(RowColumn::Sessions) || is(RowColumn::Variables)
    {
        // The same keys are written again and again.
        Some("Noop")
    } else if name == JOB_INDEX {
        // Each list by time changes at its start.
        Some("CappedPrefix.2")
    } else {
        None
    };
    if let Some(prefix) = hint_prefix {
        let option = format!("memtable_insert_with_hint_prefix_extractor=rocksdb.{prefix}");
        options = options
            .get_options_from_string(option)
            .map_err(rocksdb_error("set the options of the state"))?;
    }
    if is(RowColumn::Requests) || has_jobs {
        // Nearly every request id, job name and attempt id is searched once and does not exist. The filter detects this
        // without a search in memory.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(match has_jobs {
            true => JOBS_MEMTABLE_BLOOM_RATIO,
            false => MEMTABLE_BLOOM_RATIO,
        });
    }
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_compression_type(DBCompressionType::Lz4);
    if matches!(name, EVENTS | SESSION_POINTS) {
        options.set_bottommost_compression_type(DBCompressionType::Zstd);
    }
    if INDEXES.contains(&name) {
        options.set_compaction_filter("dropped events", move |_, key: &[u8], _: &[u8]| {
            match key.last_chunk().map(|end| u64::from_be_bytes(*end)) {
                Some(position) if position <= dropped.load(Ordering::Acquire) => {
                    CompactionDecision::Remove
                }
                _ => CompactionDecision::Keep,
            }
        });
    }
    options.set_block_based_table_factory(&table);
    Ok(options)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::super::db::StateDb;
    use super::*;
    use crate::codec::meta;
    use crate::segment::SegmentFolder;

    #[test]
    fn a_search_in_a_large_table_reads_only_small_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(dir.path(), &Dropped::default(), BLOCK_CACHE_BYTES).unwrap();
        let column = db.cf_handle(RowColumn::Requests.family()).unwrap();
        // The filter of these keys is larger than a shard of the cache.
        let count = (BLOCK_CACHE_BYTES >> BLOCK_CACHE_SHARD_BITS) as u32;
        for first in (0..count).step_by(1 << 16) {
            let mut batch = rocksdb::WriteBatch::default();
            for number in first..first + (1 << 16) {
                batch.put_cf(column, (2 * number).to_be_bytes(), []);
            }
            db.write_without_wal(batch).unwrap();
        }
        let mut options = rocksdb::CompactOptions::default();
        options.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
        db.compact_range_cf_opt(column, None::<&[u8]>, None::<&[u8]>, &options);

        rocksdb::perf::set_perf_stats(rocksdb::PerfStatsLevel::EnableCount);
        let mut counters = rocksdb::PerfContext::default();
        for key in [count, count + 1] {
            counters.reset();
            let found = db.get_cf(column, key.to_be_bytes()).unwrap();
            assert_eq!(found.is_some(), key == count);
            let bytes = counters.metric(rocksdb::PerfMetric::BlockReadByte);
            assert!(
                bytes < 32 << 10 && (bytes > 0 || found.is_none()),
                "{bytes} bytes"
            );
        }
    }

    #[test]
    fn a_column_of_a_newer_release_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut db = open(dir.path(), &Dropped::default(), BLOCK_CACHE_BYTES).unwrap();
        db.create_cf("newer", &Options::default()).unwrap();
        db.put_cf(db.cf_handle("newer").unwrap(), "key", "value")
            .unwrap();
        drop(db);
        for _ in 0..2 {
            let db = open(dir.path(), &Dropped::default(), BLOCK_CACHE_BYTES).unwrap();
            let value = db.get_cf(db.cf_handle("newer").unwrap(), "key").unwrap();
            assert_eq!(value.unwrap(), b"value");
        }
        assert!(open_read_only(dir.path()).is_ok());
    }

    #[test]
    fn an_older_state_without_all_columns_is_refused_by_its_format() {
        let dir = tempfile::tempdir().unwrap();
        let db = DB::open_cf(&instance(), dir.path(), [META, "sessions"]).unwrap();
        let column = db.cf_handle(META).unwrap();
        db.put_cf(column, meta::FORMAT_KEY, [meta::FORMAT - 1])
            .unwrap();
        drop(db);
        let segments = SegmentFolder::open_read_only(&dir.path().join("archive"));
        let error = StateDb::open_read_only(dir.path(), segments.into())
            .err()
            .unwrap();
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        let message = "the state has format version 4, but this build supports 5; hint: run the release that wrote it";
        assert!(error.to_string().contains(message), "{error}");
    }
}
