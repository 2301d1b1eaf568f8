//! A temporary database for the rows of a large replay.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rocksdb::{
    BlockBasedIndexType, Cache, DB, DBCompressionType, IngestExternalFileOptions, Options,
    SstFileWriter,
};

use super::packed::PackedMap;
use crate::rocks::{instance_options, table_options};

const NAME_PREFIX: &str = "snakepit-replay-";
const CACHE_BYTES: usize = 32 << 20;
const FILTER_BITS_PER_KEY: f64 = 10.0;
const OPEN_FILES_MAX: i32 = 256;

/// The directories in which to try to create one. `/tmp` comes last, because it is often in memory.
pub(super) fn default_parents() -> Vec<PathBuf> {
    match std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()) {
        Some(dir) => vec![dir.into()],
        None => vec!["/var/tmp".into(), "/tmp".into()],
    }
}

/// A database that is deleted when it is dropped.
#[derive(Debug)]
pub(super) struct Scratch {
    // Fields are dropped in this order.
    pub db: DB,
    dir: LockedDir,
}

impl Scratch {
    pub(super) fn create(parent: &Path) -> io::Result<Self> {
        remove_abandoned(parent);
        let dir = LockedDir::create(parent)?;
        let db = DB::open(&options(), &dir.path).map_err(io::Error::other)?;
        Ok(Self { db, dir })
    }

    pub(super) fn path(&self) -> &Path {
        &self.dir.path
    }

    /// The size of its files.
    pub(super) fn bytes(&self) -> u64 {
        let files = fs::read_dir(self.path()).into_iter().flatten().flatten();
        files
            .map(|file| file.metadata().map_or(0, |metadata| metadata.len()))
            .sum()
    }

    /// Write entries, and delete those without a value. They are sorted, so they can bypass the write buffer.
    pub(super) fn ingest(&self, changes: &PackedMap) -> Result<(), rocksdb::Error> {
        let path = self.path().join("incoming");
        let result = self.ingest_through(&path, changes);
        if result.is_err() {
            // It may have taken the last bytes of the disk.
            let _ = fs::remove_file(&path);
        }
        result
    }

    fn ingest_through(&self, path: &Path, changes: &PackedMap) -> Result<(), rocksdb::Error> {
        let options = options();
        let mut table = SstFileWriter::create(&options);
        table.open(path)?;
        for (key, value) in changes.starting_at(&[]) {
            match value {
                Some(value) => table.put(key, value)?,
                None => table.delete(key)?,
            }
        }
        table.finish()?;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        self.db.ingest_external_file_opts(&options, vec![path])
    }
}

fn options() -> Options {
    let mut table = table_options();
    table.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
    table.set_bloom_filter(FILTER_BITS_PER_KEY, false);
    // Indexes and filters grow with the data, so they are paged through the cache too.
    table.set_cache_index_and_filter_blocks(true);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    let mut options = instance_options(0);
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_open_files(OPEN_FILES_MAX);
    options
}

/// A private directory. Its lock shows that its process is still running.
#[derive(Debug)]
struct LockedDir {
    path: PathBuf,
    handle: File,
}

impl LockedDir {
    fn create(parent: &Path) -> io::Result<Self> {
        let path = parent.join(format!("{NAME_PREFIX}{}", uuid::Uuid::new_v4().simple()));
        DirBuilder::new().mode(0o700).create(&path)?;
        let handle = File::open(&path)?;
        let dir = Self { path, handle };
        dir.handle.lock()?;
        Ok(dir)
    }
}

impl Drop for LockedDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Delete the databases of interrupted replays.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let (name, path) = (entry.file_name(), entry.path());
        let id = name
            .to_str()
            .and_then(|name| name.strip_prefix(NAME_PREFIX));
        // A directory without a database may be about to be locked.
        if id.is_some_and(|id| uuid::Uuid::try_parse(id).is_ok())
            && path.join("CURRENT").exists()
            && File::open(&path).is_ok_and(|handle| handle.try_lock().is_ok())
        {
            let _ = fs::remove_dir_all(&path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_databases_that_are_no_longer_used_are_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let count = || fs::read_dir(parent.path()).unwrap().count();
        let [abandoned, unrelated] = ["0".repeat(32), "notes".to_owned()].map(|id| {
            let path = parent.path().join(format!("{NAME_PREFIX}{id}"));
            fs::create_dir(&path).unwrap();
            fs::write(path.join("CURRENT"), "").unwrap();
            path
        });
        let in_use = [(); 2].map(|()| Scratch::create(parent.path()).unwrap());
        assert!(!abandoned.exists() && unrelated.exists());
        assert_eq!(count(), 3);
        drop(in_use);
        assert_eq!(count(), 1);
    }

    #[test]
    fn a_failed_write_leaves_no_file() {
        let parent = tempfile::tempdir().unwrap();
        let scratch = Scratch::create(parent.path()).unwrap();
        // RocksDB refuses to finish a table without entries.
        assert!(scratch.ingest(&PackedMap::default()).is_err());
        assert!(!scratch.path().join("incoming").exists());
    }
}
