//! Writes files so that a failure leaves the previous one as it was.

use std::fs::{self, File};
use std::io::ErrorKind::{PermissionDenied, ResourceBusy};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use crate::{Error, Result};

/// Write a file. If this fails, the previous file stays as it was.
pub fn write(path: &Path, bytes: &[u8]) -> Result {
    let write = || {
        let mut new = NewFile::create(path)?;
        new.write_all(bytes)?;
        new.finish()
    };
    write().map_err(Error::file("write", path))
}

/// A file that takes the place of an existing one when it is complete.
pub struct NewFile {
    path: PathBuf,
    /// `None` if `path` is written directly.
    temporary: Option<PathBuf>,
    out: BufWriter<File>,
}

impl NewFile {
    /// Begin a file. Devices and pipes such as `/dev/stdout` cannot be replaced, and are written directly. So are files
    /// in a folder in which the user may not create files.
    pub fn create(path: &Path) -> io::Result<Self> {
        // A link stays a link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let existing = fs::metadata(&path).ok();
        if existing.as_ref().is_some_and(|file| !file.is_file()) {
            return Self::direct(path);
        }
        if existing.is_some() {
            // A file that the user may not write is refused, not replaced.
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

    /// Write everything to the disk, and put the file in its place.
    pub fn finish(mut self) -> io::Result<()> {
        self.out.flush()?;
        let Some(temporary) = &self.temporary else {
            return Ok(());
        };
        self.out.get_ref().sync_all()?;
        match fs::rename(temporary, &self.path) {
            Ok(()) => self.temporary = None,
            // A file that is mounted by itself, or belongs to somebody else in a shared folder.
            Err(error) if matches!(error.kind(), ResourceBusy | PermissionDenied) => {
                io::copy(&mut File::open(temporary)?, &mut File::create(&self.path)?)?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl io::Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Drop for NewFile {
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
        let mut new = NewFile::create(&path).unwrap();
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
