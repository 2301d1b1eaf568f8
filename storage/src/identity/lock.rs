//! The lock of a data directory.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use snakepit_proto::files::file_error;

use super::{DataDir, IdentityError, make_dir, make_private};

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
