//! The identity of a data directory that is being restored. It has another name until the restore is complete, so that no
//! node can start with the directory.

use std::fs;
use std::io;
use std::path::Path;

use snakepit_proto::files::{file_error, sync_parent};

use super::{DataDir, Identity, IdentityError, write_json};

impl Identity {
    /// Begin to restore into a data directory, and remove what an interrupted restore has left there. Take a
    /// [`DataLock`](super::DataLock) first.
    ///
    /// # Errors
    ///
    /// [`IdentityError::NotEmpty`] if the directory has other data.
    pub(crate) fn begin_restore(
        dir: &Path,
        node_id: u64,
        cluster_id: &str,
    ) -> Result<Self, IdentityError> {
        let data = DataDir::new(dir);
        let parts = [data.raft(), data.state(), data.snapshots(), data.keys()];
        let parts: Vec<_> = parts.iter().filter(|part| part.exists()).collect();
        if data.identity().exists() || (!data.unfinished().exists() && !parts.is_empty()) {
            let dir = dir.display().to_string();
            return Err(IdentityError::NotEmpty { dir });
        }
        for part in parts {
            fs::remove_dir_all(part).map_err(file_error("remove", part))?;
        }
        let identity = Self::new(node_id, cluster_id)?;
        write_json(&data.unfinished(), &identity)?;
        Ok(identity)
    }

    /// Let nodes start with a restored data directory, whose files must be on the disk.
    pub(crate) fn finish_restore(dir: &Path) -> io::Result<()> {
        let data = DataDir::new(dir);
        let (from, to) = (data.unfinished(), data.identity());
        fs::rename(&from, &to).map_err(file_error("rename", &from))?;
        sync_parent(&to)
    }
}
