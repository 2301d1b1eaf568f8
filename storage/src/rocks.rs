//! What both RocksDB instances share: options for little memory, background threads, and flushing on request.

use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::thread::available_parallelism;

use rocksdb::{BlockBasedOptions, ColumnFamily, DB, Env, FlushOptions, LogLevel, Options};

use crate::error::rocksdb_error;
use crate::priority::Priority;

/// Bounds the memory and disk bandwidth that flushes and compactions take from requests.
const BACKGROUND_JOBS_MAX: usize = 8;
/// Flushes and compactions start writeback after this many bytes. Otherwise, a whole table reaches the disk at once, and
/// the Raft log's syncs queue behind it.
const WRITEBACK_BYTES: u64 = 1 << 20;
const INFO_LOGS_KEPT: usize = 2;
const INFO_LOG_BYTES_MAX: usize = 4 << 20;
/// The MANIFEST is rewritten once it exceeds this size, and six times its live content. Each flush adds to it, and each
/// snapshot has a copy, so the default of 1 GiB would let them grow with the history.
const MANIFEST_BYTES_MIN: usize = 64 << 10;
/// Format of table files. A newer RocksDB may have a newer default, which the previous release could not read. So raise
/// this one release after the update of RocksDB.
const TABLE_FORMAT: i32 = 7;

/// Options of an instance. `wal_bytes_max` is the size of its WAL at which it flushes columns.
pub(crate) fn instance_options(wal_bytes_max: u64) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_max_background_jobs(start_background_threads());
    options.set_bytes_per_sync(WRITEBACK_BYTES);
    options.set_max_total_wal_size(wal_bytes_max);
    options.set_max_manifest_file_size(MANIFEST_BYTES_MIN);
    options.set_paranoid_checks(true);
    options.set_keep_log_file_num(INFO_LOGS_KEPT);
    options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

/// How many flushes and compactions may run at once.
fn background_jobs(cores: usize) -> i32 {
    (cores / 2 + 1).clamp(2, BACKGROUND_JOBS_MAX) as i32
}

/// RocksDB reserves a quarter of the jobs for flushes. It would start any missing thread itself, at the normal priority.
fn compaction_threads(jobs: i32) -> i32 {
    jobs - (jobs / 4).max(1)
}

/// Returns the number of background jobs. All instances of a process share the threads for compactions, which inherit the
/// priority of the thread that starts them. Those for flushes keep the normal priority, because writes wait for them.
fn start_background_threads() -> i32 {
    static JOBS: OnceLock<i32> = OnceLock::new();
    *JOBS.get_or_init(|| {
        // This respects CPU affinity and a container's quota.
        let jobs = background_jobs(available_parallelism().map_or(1, usize::from));
        Priority::Compaction.run(|| {
            if let Ok(mut env) = Env::new() {
                env.set_low_priority_background_threads(compaction_threads(jobs));
            }
        });
        jobs
    })
}

/// Options of tables. Every column must use them.
pub(crate) fn table_options() -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_format_version(TABLE_FORMAT);
    table
}

/// Columns of an existing instance that this release does not know. A newer release has created them. RocksDB opens an
/// instance only with all its columns.
pub(crate) fn unknown_columns(path: &Path, known: &[&str]) -> Vec<String> {
    let mut names = DB::list_cf(&Options::default(), path).unwrap_or_default();
    names.retain(|name| !known.contains(&name.as_str()));
    names
}

/// Smaller buffers are not worth new files.
const FLUSH_BYTES_MIN: u64 = 4 << 20;

/// Start flushing these columns if their write buffers are large, and return whether they were. By itself, RocksDB keeps
/// a buffer in memory until it is full.
pub(crate) fn flush_write_buffers(db: &DB, columns: &[&ColumnFamily]) -> io::Result<bool> {
    let bytes = |column| db.property_int_value_cf(column, "rocksdb.cur-size-active-mem-table");
    if columns.iter().flat_map(bytes).flatten().sum::<u64>() < FLUSH_BYTES_MIN {
        return Ok(false);
    }
    let mut options = FlushOptions::default();
    options.set_wait(false);
    db.flush_cfs_opt(columns, &options)
        .map_err(rocksdb_error("flush the write buffers"))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::process::{Pid, getpriority_process};

    use super::*;

    #[test]
    fn half_of_the_cores_compact() {
        let threads = [1, 2, 4, 8, 12, 128].map(|cores| compaction_threads(background_jobs(cores)));
        assert_eq!(threads, [1, 1, 2, 4, 6, 6]);
    }

    #[test]
    fn compactions_are_lowered_but_flushes_are_not() {
        let nice = getpriority_process(None).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let _db = DB::open(&instance_options(1 << 20), dir.path()).unwrap();
        let nice_of = |name: &str| {
            let mut tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
            let task = tasks.find(|task| {
                fs::read_to_string(task.path().join("comm")).is_ok_and(|it| it.trim() == name)
            });
            let id: i32 = task.unwrap().file_name().to_str().unwrap().parse().unwrap();
            getpriority_process(Pid::from_raw(id)).unwrap()
        };
        assert_eq!(nice_of("rocksdb:low"), (nice + 3).min(19));
        assert_eq!(nice_of("rocksdb:high"), nice);
    }
}
