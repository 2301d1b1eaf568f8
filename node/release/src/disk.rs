//! Operations on files and whole folders. All of them block.

use std::path::{Path, PathBuf};
use std::{fs, io};

use snakepit_proto::{files, text};
use snakepit_report::{Error, Result, failed};

/// For more entries, syncing the whole file system is faster than syncing each.
const SINGLE_SYNCS_MAX: usize = 200;

/// Read a project's file that must be text. `None` if it cannot be opened.
pub(crate) fn read_text(path: &Path) -> Result<Option<String>> {
    match text::read(path) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Err(Error::file("read", path)(error))
        }
        text => Ok(text.ok()),
    }
}

/// A folder and everything in it. Doesn't follow links.
pub(crate) fn tree(dir: &Path) -> impl Iterator<Item = ignore::DirEntry> {
    let mut walk = ignore::WalkBuilder::new(dir);
    walk.standard_filters(false).build().flatten()
}

/// The names and paths of a folder's entries.
pub(crate) fn entries(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name().to_string_lossy().into(), entry.path()))
}

pub(crate) fn sync_tree(dir: &Path) -> io::Result<()> {
    let entries = tree(dir).filter(|entry| !entry.path_is_symlink());
    let entries: Vec<_> = entries.take(SINGLE_SYNCS_MAX + 1).collect();
    if entries.len() > SINGLE_SYNCS_MAX {
        return Ok(rustix::fs::syncfs(fs::File::open(dir)?)?);
    }
    entries.iter().try_for_each(|it| files::sync(it.path()))
}

/// Delete a folder or a link, if it exists.
pub(crate) fn remove(path: &Path) -> Result {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(Error::file("delete", path)),
    }
}

pub(crate) fn require_space(dir: &Path, bytes: u64) -> Result {
    let disk = rustix::fs::statvfs(dir).map_err(io::Error::from);
    let disk = disk.map_err(Error::file("check the free space in", dir))?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) >= bytes {
        return Ok(());
    }
    Err(failed!(
        "not enough disk space in {}: installing the release would use the node's reserve",
        dir.display()
    )
    .hint("free some space, or use fewer or smaller dependencies"))
}
