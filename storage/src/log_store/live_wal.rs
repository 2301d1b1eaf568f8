//! Notices that the WAL of an open log was deleted or truncated, while its writes are still in memory. Only the newest WAL
//! matters, because RocksDB is already flushing the writes of all others.

use std::io;
use std::path::{Path, PathBuf};

use rocksdb::DB;

use super::recover::write_format;
use crate::wal::{self, Cursor};

/// The newest WAL.
pub(super) struct LiveWal {
    folder: PathBuf,
    cursor: Cursor,
}

impl LiveWal {
    pub(super) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            cursor: Cursor::default(),
        }
    }

    /// What has happened to the WAL, if it lacks a synced write. The write buffer then isn't empty, so a flush starts a new WAL.
    pub(super) fn damage(&mut self, db: &DB) -> io::Result<Option<String>> {
        let newest = wal::files(&self.folder)?.pop();
        if self.is_complete(newest.as_deref(), db)? {
            return Ok(None);
        }
        // A new WAL is rightly empty. But the next write must arrive in it, unless RocksDB starts yet another one.
        write_format(db)?;
        if self.is_complete(newest.as_deref(), db)? || wal::files(&self.folder)?.pop() != newest {
            return Ok(None);
        }
        Ok(Some(match newest {
            Some(path) => format!("{} was truncated or replaced", path.display()),
            None => format!("the WAL in {} was deleted", self.folder.display()),
        }))
    }

    fn is_complete(&mut self, path: Option<&Path>, db: &DB) -> io::Result<bool> {
        let synced = db.latest_sequence_number();
        path.map_or(
            Ok(false),
            |path| Ok(self.cursor.last_write(path)? >= synced),
        )
    }
}
