//! Writes files so that they survive a crash. Errors keep their kind, and name the action and the path.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

/// Who may read a file.
#[derive(Clone, Copy, Debug)]
pub enum Readers<'a> {
    /// Those whom the umask allows.
    Usual,
    /// Only its owner.
    Owner,
    /// It gets the owner and the permissions of another file.
    Like(&'a fs::Metadata),
}

/// Add action and path to a file error.
pub fn file_error(action: &str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| {
        let message = format!("cannot {action} {}: {error}", path.display());
        io::Error::new(error.kind(), message)
    }
}

/// Write a file that does not exist yet, or leave none. Its name is durable only after [`sync`] of its folder.
pub fn create(path: &Path, bytes: &[u8], readers: Readers<'_>) -> io::Result<()> {
    let mode = match readers {
        Readers::Usual => 0o666,
        Readers::Owner | Readers::Like(_) => 0o600,
    };
    let mut options = File::options();
    let file = options.write(true).create_new(true).mode(mode).open(path);
    let mut file = file.map_err(file_error("create", path))?;
    let mut write = || {
        if let Readers::Like(other) = readers {
            fchown(&file, Some(other.uid()), Some(other.gid()))?;
            file.set_permissions(other.permissions())?;
        }
        file.write_all(bytes)?;
        file.sync_all()
    };
    write().map_err(|error| {
        let _ = fs::remove_file(path);
        file_error("write", path)(error)
    })
}

/// Create or replace a file, by way of `PATH.tmp`. At any time, also after a crash, it has the old or the new content.
pub fn replace(path: &Path, bytes: &[u8], readers: Readers<'_>) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    // The file of an interrupted attempt may have other permissions.
    let _ = fs::remove_file(&temporary);
    create(&temporary, bytes, readers)?;
    fs::rename(&temporary, path).map_err(|error| {
        let _ = fs::remove_file(&temporary);
        file_error("replace", path)(error)
    })?;
    sync_parent(path)
}

/// Make the content of a file, or the names in a folder, durable.
pub fn sync(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};
    match File::open(path).and_then(|file| file.sync_all()) {
        // Some network file systems cannot sync a folder, and do not need it.
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) && path.is_dir() => Ok(()),
        result => result.map_err(file_error("sync", path)),
    }
}

/// Make the name of a file or folder durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync(parent(path))
}

/// The folder that contains a path, also if the path is only a name.
pub fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_has_the_wanted_readers_and_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.json");
        fs::write(dir.path().join("a.json.tmp"), "interrupted").unwrap();
        replace(&path, b"1", Readers::Owner).unwrap();
        let old = fs::metadata(&path).unwrap();
        assert_eq!(old.mode() & 0o777, 0o600);
        replace(&path, b"2", Readers::Like(&old)).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode(), old.mode());

        let error = create(&path, b"3", Readers::Usual).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"2");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
