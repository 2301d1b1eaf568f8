//! Finds out which writes RocksDB's write-ahead logs (`NNNNNN.log`) still have. RocksDB itself opens without a deleted WAL,
//! accepts a truncated one, and skips the zeros that later writes leave in it.
//!
//! Each write has the next sequence number. Both instances flush all columns together, so their tables have all writes up to
//! some number, and the WALs must continue from there without a gap.

mod records;
mod torn_write;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use rocksdb::{DB, DEFAULT_COLUMN_FAMILY_NAME, Options};
use snakepit_proto::files::file_error;

use self::records::{BLOCK_BYTES, batches};
pub(crate) use self::torn_write::ends_with_torn_write;
use crate::error::rocksdb_error;

/// The WALs of an instance, oldest first. There are none if its folder is missing.
pub(crate) fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(file_error("list", folder))?,
    };
    let mut files = Vec::new();
    for entry in entries {
        files.push(entry?.path());
    }
    files.retain(|path| number(path).is_some());
    files.sort_by_key(|path| number(path));
    Ok(files)
}

/// The number of a WAL; `None` for any other file.
fn number(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    name.strip_suffix(".log")?.parse().ok()
}

/// Whether a folder has the two files from which RocksDB finds all others.
pub(crate) fn has_manifest(folder: &Path) -> io::Result<bool> {
    let path = folder.join("CURRENT");
    match fs::read(&path) {
        Ok(name) => Ok(folder.join(String::from_utf8_lossy(&name).trim()).is_file()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(file_error("read", &path)(error)),
    }
}

/// The writes of a closed instance up to its first gap.
pub(crate) struct IntactPrefix {
    /// The sequence number of the last one.
    pub last_write: u64,
    /// The WALs that contain more than that, and the length of their intact part.
    too_long: Vec<(PathBuf, u64)>,
}

impl IntactPrefix {
    /// Read an instance that has a manifest. Nothing in its folder changes.
    pub(crate) fn read(folder: &Path) -> io::Result<Self> {
        let mut next = last_flushed_write(folder)? + 1;
        let mut too_long = Vec::new();
        for path in files(folder)? {
            let log = fs::read(&path).map_err(file_error("read", &path))?;
            let mut end = 0;
            for batch in batches(&log, 0) {
                if batch.writes.start > next {
                    break;
                }
                (next, end) = (next.max(batch.writes.end), batch.bytes.end);
            }
            if end < log.len() {
                too_long.push((path, end as u64));
            }
        }
        Ok(Self {
            last_write: next - 1,
            too_long,
        })
    }

    /// Copy the WALs that have later writes, to files with another extension.
    pub(crate) fn copy_the_rest(&self, extension: &str) -> io::Result<()> {
        for (path, _) in &self.too_long {
            fs::copy(path, path.with_extension(extension)).map_err(file_error("copy", path))?;
        }
        Ok(())
    }

    /// Remove all later writes, so that the instance opens as it was before the gap.
    pub(crate) fn drop_the_rest(self) -> io::Result<()> {
        for (path, bytes) in self.too_long {
            let file = File::options().write(true).open(&path);
            file.and_then(|file| file.set_len(bytes).and_then(|()| file.sync_all()))
                .map_err(file_error("truncate", &path))?;
        }
        Ok(())
    }
}

/// Make RocksDB open only the tables of an instance. It has no such option, so it looks for WALs in a folder that always exists,
/// and in which nobody leaves any.
pub(crate) fn ignore(mut options: Options) -> Options {
    options.set_wal_dir("/dev");
    options
}

/// The last write in the tables.
fn last_flushed_write(folder: &Path) -> io::Result<u64> {
    let options = ignore(Options::default());
    let db = DB::open_cf_for_read_only(&options, folder, [DEFAULT_COLUMN_FAMILY_NAME], false);
    let action = format!("read the manifest in {}", folder.display());
    Ok(db.map_err(rocksdb_error(&action))?.latest_sequence_number())
}

/// Follows a WAL while RocksDB appends to it.
#[derive(Default)]
pub(crate) struct Cursor {
    path: PathBuf,
    /// Where the last batch that was read begins. It is read again, because any truncation before its end destroys it.
    offset: u64,
}

impl Cursor {
    /// The last write before the first damage; 0 if there is none, or the file is missing.
    pub(crate) fn last_write(&mut self, path: &Path) -> io::Result<u64> {
        if self.path != path {
            (self.path, self.offset) = (path.to_owned(), 0);
        }
        let mut file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
            file => file.map_err(file_error("open", path))?,
        };
        let in_block = self.offset % BLOCK_BYTES as u64;
        let (block, mut log) = (self.offset - in_block, Vec::new());
        file.seek(SeekFrom::Start(block))
            .and_then(|_| file.read_to_end(&mut log))
            .map_err(file_error("read", path))?;
        let Some(last) = batches(&log, in_block as usize).last() else {
            return Ok(0);
        };
        self.offset = block + last.bytes.start as u64;
        Ok(last.writes.end.saturating_sub(1))
    }
}
