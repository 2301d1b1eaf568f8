//! Writes files so that they survive a crash. Errors keep their kind, and name the action and the path.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;
use std::time::UNIX_EPOCH;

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

/// Create or replace a file in a folder of the user. At any time it has the old or the new content, also after a crash,
/// and if several processes replace it.
pub fn replace(path: &Path, bytes: &[u8], readers: Readers<'_>) -> io::Result<()> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let temporary = path.with_added_extension(format!("{}-{now}.tmp", std::process::id()));
    replace_through(&temporary, path, bytes, readers)?;
    match sync_if_supported(parent(path)) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => {
            Err(io::Error::other(format!(
                "{} is written, but a crash may undo this: {error}",
                path.display()
            )))
        }
        _ => Ok(()),
    }
}

/// Create the file `temporary`, and rename it to `path`. The name is durable only after [`sync`] of its folder.
pub fn replace_through(
    temporary: &Path,
    path: &Path,
    bytes: &[u8],
    readers: Readers<'_>,
) -> io::Result<()> {
    create(temporary, bytes, readers)?;
    fs::rename(temporary, path).map_err(|error| {
        let _ = fs::remove_file(temporary);
        file_error("replace", path)(error)
    })
}

/// Make the content of a file, or the names in a folder, durable.
pub fn sync(path: &Path) -> io::Result<()> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(file_error("sync", path))
}

/// Like [`sync`], for a folder on any file system. Some network file systems cannot sync one. Not for a node's data.
pub fn sync_if_supported(folder: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};
    match sync(folder) {
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        result => result,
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
        let other = dir.path().join("a.json.tmp");
        fs::write(&other, "of somebody else").unwrap();
        replace(&path, b"1", Readers::Owner).unwrap();
        let old = fs::metadata(&path).unwrap();
        assert_eq!(old.mode() & 0o777, 0o600);
        replace(&path, b"2", Readers::Like(&old)).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode(), old.mode());

        let error = create(&path, b"3", Readers::Usual).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"2");
        fs::remove_file(other).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn only_some_folders_may_be_unable_to_sync() {
        let unable = Path::new("/proc");
        assert!(sync(unable).is_err() && sync_if_supported(unable).is_ok());
    }
}
