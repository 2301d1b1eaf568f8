//! Gives what root has restored to the user of the node.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;
use std::{fs, io};

use snakepit_report::{Notes, tell};

/// A user and a group.
#[derive(Clone, Copy, Debug)]
pub struct FileOwner(u32, u32);

impl FileOwner {
    /// The owner of a data directory, or of the directory in which it will be created. `None` unless root runs this
    /// command and the owner is somebody else.
    pub fn of(data_dir: &Path) -> Option<Self> {
        let path = std::path::absolute(data_dir).ok()?;
        let mut existing = path.ancestors().filter_map(|dir| fs::metadata(dir).ok());
        // The directory itself may be left from an interrupted restore.
        let nearest = existing
            .by_ref()
            .take(if path.exists() { 2 } else { 1 })
            .find(|dir| dir.uid() != 0)?;
        rustix::process::geteuid()
            .is_root()
            .then(|| Self(nearest.uid(), nearest.gid()))
    }

    /// Give a file or a directory with its content to this owner.
    pub fn give(self, path: &Path, notes: Notes) {
        if let Err(error) = self.give_all(path) {
            let path = path.display();
            tell!(
                notes,
                "warning: {path} still belongs to root: {error}\nhint: run `chown -R {}:{} {path}`",
                self.0,
                self.1
            );
        }
    }

    fn give_all(self, path: &Path) -> io::Result<()> {
        let file = fs::symlink_metadata(path)?;
        if file.is_dir() {
            for entry in fs::read_dir(path)? {
                self.give_all(&entry?.path())?;
            }
        }
        lchown(path, Some(self.0), Some(self.1))
    }
}
