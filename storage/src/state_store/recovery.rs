//! Opens the database of a state whose files may be incomplete.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use snakepit_machine::wording::without_hint;

use super::db::StateDb;
use crate::error::damaged;
use crate::identity::DataDir;
use crate::segment::SegmentFolder;
use crate::wal;

/// Open the database as it was before the first gap in its WALs, or create it.
pub(super) fn open(
    path: &Path,
    segments: Arc<SegmentFolder>,
    cache_bytes: usize,
) -> io::Result<StateDb> {
    // RocksDB could continue after a gap in the WALs. The Raft log has all entries from there on.
    if wal::has_manifest(path)? {
        wal::IntactPrefix::read(path)?.drop_the_rest()?;
    } else if path.join("CURRENT").exists() || !wal::files(path)?.is_empty() {
        // RocksDB would start a new instance, and delete the tables.
        let path = path.display();
        return Err(damaged(format_args!(
            "the state in {path} lacks its file CURRENT or its MANIFEST"
        )));
    }
    StateDb::open_with_cache(path, segments, cache_bytes)
}

/// A node can rebuild its state by itself, which loses nothing, unlike a restore from a backup.
pub(super) fn with_remedy(error: io::Error, data: &DataDir) -> io::Error {
    if error.kind() != ErrorKind::InvalidData {
        return error;
    }
    let message = format!(
        "{}; hint: keep the data directory, and put back any files that were removed; if the other nodes are healthy, \
         replace this node with `snakepit cluster replace`; otherwise move {} aside and start the node, which then \
         rebuilds its state from its snapshot and Raft log; if that fails too, restore a backup, or after an upgrade, \
         run the release that worked before",
        without_hint(&error.to_string()),
        data.state().display()
    );
    io::Error::new(error.kind(), message)
}
