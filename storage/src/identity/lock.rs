//! Exclusive use of a data directory. A lock keeps other processes out. During a restore, the identity file also has another
//! name, so that no node can start from a half-restored directory.

use std::fs::File;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{FlockOperation, flock};
use snakepit_proto::files::{file_error, sync_parent};

use super::{DataDir, Identity, IdentityError, make_dir, make_private, write_json};

/// An exclusive lock on a data directory, so that only one process uses it. The kernel releases the lock when the
/// process ends, even after a crash.
#[derive(Debug)]
pub struct DataLock {
    _file: File,
}

impl DataLock {
    /// Lock a data directory. Creates the directory if it does not exist.
    ///
    /// # Errors
    ///
    /// [`IdentityError::InUse`] if another process holds the lock.
    pub fn acquire(dir: &Path) -> Result<Self, IdentityError> {
        make_dir(dir)?;
        make_private(dir)?;
        let path = DataDir::new(dir).lock();
        let handle = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            // A restore must be able to read a failing disk, or a mounted snapshot.
            .or_else(|error| match error.kind() {
                io::ErrorKind::ReadOnlyFilesystem => File::open(&path).or(Err(error)),
                _ => Err(error),
            })
            .map_err(file_error("open", &path))
            .map_err(|source| match source.kind() {
                io::ErrorKind::PermissionDenied => IdentityError::NotOwn {
                    dir: dir.display().to_string(),
                    source,
                },
                _ => source.into(),
            })?;
        match flock(&handle, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { _file: handle }),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(IdentityError::InUse {
                dir: dir.display().to_string(),
            }),
            Err(error) => Err(file_error("lock", &path)(io::Error::from(error)).into()),
        }
    }
}

impl Identity {
    /// Begin to restore into a data directory, and remove what an interrupted restore has left there. Take a
    /// [`DataLock`] first.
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
