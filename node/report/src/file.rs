//! Atomic file writes: if one fails, the previous file is left intact.

use std::fs::{self, File};
use std::io::ErrorKind::{PermissionDenied, ResourceBusy};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use crate::{Error, Result};

/// Write a whole file atomically.
pub fn write(path: &Path, bytes: &[u8]) -> Result {
    let write = || {
        let mut new = AtomicFile::create(path)?;
        new.write_all(bytes)?;
        new.finish()
    };
    write().map_err(Error::file("write", path))
}

/// A temporary file that replaces its target once it is complete.
pub struct AtomicFile {
    path: PathBuf,
    /// `None` if `path` is written directly.
    temporary: Option<PathBuf>,
    out: BufWriter<File>,
}

impl AtomicFile {
    /// Start writing. Devices and pipes such as `/dev/stdout` cannot be replaced, so they are written directly, as are
    /// files in a directory in which the user may not create files.
    pub fn create(path: &Path) -> io::Result<Self> {
        // Replace the target of a symlink, not the link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let existing = fs::metadata(&path).ok();
        if existing.as_ref().is_some_and(|file| !file.is_file()) {
            return Self::direct(path);
        }
        if existing.is_some() {
            // Fail on a read-only file instead of replacing it.
            File::options().write(true).open(&path)?;
        }
        let temporary = path.with_added_extension(format!("{}.new", std::process::id()));
        let file = match File::create(&temporary) {
            Err(error) if error.kind() == PermissionDenied => {
                return Self::direct(path);
            }
            file => file?,
        };
        let new = Self {
            path,
            temporary: Some(temporary),
            out: BufWriter::new(file),
        };
        if let Some(existing) = existing {
            new.out.get_ref().set_permissions(existing.permissions())?;
        }
        Ok(new)
    }

    fn direct(path: PathBuf) -> io::Result<Self> {
        let out = BufWriter::new(File::create(&path)?);
        Ok(Self {
            path,
            temporary: None,
            out,
        })
    }

    /// Sync the file to disk, and rename it into place.
    pub fn finish(mut self) -> io::Result<()> {
        self.out.flush()?;
        let Some(temporary) = &self.temporary else {
            return Ok(());
        };
        self.out.get_ref().sync_all()?;
        match fs::rename(temporary, &self.path) {
            Ok(()) => self.temporary = None,
            // The file is a mount point, or belongs to someone else in a shared directory.
            Err(error) if matches!(error.kind(), ResourceBusy | PermissionDenied) => {
                io::copy(&mut File::open(temporary)?, &mut File::create(&self.path)?)?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl io::Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            let _ = fs::remove_file(temporary);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_file_is_replaced_only_when_the_new_one_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.json");
        write(&path, b"old").unwrap();
        let private = fs::Permissions::from_mode(0o600);
        fs::set_permissions(&path, private.clone()).unwrap();
        let mut new = AtomicFile::create(&path).unwrap();
        new.write_all(&[b'x'; 100_000]).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        // The disk is full, or the user presses Ctrl-C.
        drop(new);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);

        let link = dir.path().join("link");
        symlink(&path, &link).unwrap();
        write(&link, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o600);
    }

    #[test]
    fn devices_and_missing_folders_are_not_replaced() {
        write(Path::new("/dev/null"), b"x").unwrap();
        assert!(!fs::metadata("/dev/null").unwrap().is_file());
        let error = write(Path::new("/nowhere/x"), b"x").unwrap_err();
        assert!(error.message.contains("cannot write /nowhere/x"), "{error}");
    }
}
