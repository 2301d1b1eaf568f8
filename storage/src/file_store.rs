//! A place for files that are written once: a folder, or a bucket. The crate `snakepit-bucket` implements the latter.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Write};
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use sha2::{Digest as _, Sha256};
use snakepit_proto::files::{file_error, parent, sync_if_supported};

/// A shared [`FileStore`].
pub type Store = Arc<dyn FileStore>;

/// Opens the store that a path or a URL names.
pub type Opener = Arc<dyn Fn(&Path) -> io::Result<Store> + Send + Sync>;

/// The files of a store, by name.
pub type Listing = BTreeMap<String, FileInfo>;

/// Files that are never renamed, extended or locked. All methods may block. A store that fails to respond, or refuses a
/// request, returns an error for which [`is_outage`] holds.
pub trait FileStore: Debug + Send + Sync {
    /// The path or URL of a file, or of the store itself if the name is empty. It contains no secret.
    fn locate(&self, name: &str) -> String;
    /// Begin a file, whose name must be new.
    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>>;
    /// Open a file to read ranges of it. The caller knows its size, so that this needs no request.
    fn open(&self, name: &str, bytes: u64) -> io::Result<Box<dyn ReadAt>>;
    /// All files. Those that are created or deleted meanwhile may be missing, or included.
    fn list(&self) -> io::Result<Listing>;
    /// Delete a file, if it exists.
    fn delete(&self, name: &str) -> io::Result<()>;
}

/// A file that is being written. It is discarded if it is dropped before it is finished.
pub trait NewFile: Write + Send {
    /// Make the file durable. After an outage, it may exist although this has failed.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

/// An open file.
pub trait ReadAt: Debug + Send + Sync {
    /// Fill the buffer with the bytes from an offset on.
    fn read_range(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}

/// What a listing says about a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileInfo {
    /// Its size.
    pub bytes: u64,
    /// When it was last written.
    pub modified: Option<SystemTime>,
}

/// Whether an error is one of the store. It says nothing about the file, so it must start no repair.
pub fn is_outage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotConnected | ErrorKind::TimedOut)
}

/// The files in a folder, which is created with the first of them. Only their owner may read them.
pub fn local(dir: &Path) -> Store {
    Arc::new(LocalFolder(dir.to_owned()))
}

#[derive(Debug)]
struct LocalFolder(PathBuf);

impl FileStore for LocalFolder {
    fn locate(&self, name: &str) -> String {
        match name {
            "" => self.0.display().to_string(),
            _ => self.0.join(name).display().to_string(),
        }
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        let mut folder = DirBuilder::new();
        let created = folder.recursive(true).mode(0o700).create(&self.0);
        created.map_err(file_error("create folder", &self.0))?;
        let (path, mut options) = (self.0.join(name), File::options());
        let file = options.write(true).create_new(true).mode(0o600).open(&path);
        let file = file.map_err(file_error("create", &path))?;
        // Some shares cannot change owners. A node that then cannot read the file says what to do.
        let _ = give_to_owner(&file, &self.0);
        Ok(Box::new(LocalFile {
            out: BufWriter::new(file),
            path,
            is_finished: false,
        }))
    }

    fn open(&self, name: &str, _: u64) -> io::Result<Box<dyn ReadAt>> {
        Ok(Box::new(File::open(self.0.join(name))?))
    }

    fn list(&self) -> io::Result<Listing> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Listing::new()),
            entries => entries.map_err(file_error("list", &self.0))?,
        };
        let mut files = Listing::new();
        for entry in entries {
            let entry = entry?;
            let info = match fs::metadata(entry.path()) {
                Ok(file) => FileInfo {
                    bytes: file.len(),
                    modified: file.modified().ok(),
                },
                Err(error) if is_outage(&error) => return Err(file_error("list", &self.0)(error)),
                // Whoever needs the file learns the reason when opening it.
                Err(_) => FileInfo::default(),
            };
            files.extend(entry.file_name().into_string().map(|name| (name, info)));
        }
        Ok(files)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.map_err(file_error("delete", &path)),
        }
    }
}

/// Give a file of root to the owner of its folder, if that user has events there too, and so needs to read it. Otherwise
/// root's backups stay private.
fn give_to_owner(file: &File, dir: &Path) -> io::Result<()> {
    let folder = fs::metadata(dir)?;
    if file.metadata()?.uid() != 0 || folder.uid() == 0 {
        return Ok(());
    }
    let mut events = fs::read_dir(dir)?
        .flatten()
        .filter(|entry| entry.path().extension().is_some_and(|end| end == "segment"));
    match events.any(|entry| {
        entry
            .metadata()
            .is_ok_and(|other| other.uid() == folder.uid())
    }) {
        true => fchown(file, Some(folder.uid()), Some(folder.gid())),
        false => Ok(()),
    }
}

impl ReadAt for File {
    fn read_range(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }
}

struct LocalFile {
    path: PathBuf,
    out: BufWriter<File>,
    is_finished: bool,
}

impl Write for LocalFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes);
        written.map_err(file_error("write", &self.path))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush().map_err(file_error("write", &self.path))
    }
}

impl NewFile for LocalFile {
    fn finish(mut self: Box<Self>) -> io::Result<()> {
        self.flush()?;
        let synced = self.out.get_ref().sync_all();
        synced.map_err(file_error("write", &self.path))?;
        sync_if_supported(parent(&self.path))?;
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for LocalFile {
    fn drop(&mut self) {
        if !self.is_finished {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// The size of a local file in bytes, and the SHA-256 by which manifests identify it.
pub fn file_digest(path: &Path) -> io::Result<(u64, [u8; 32])> {
    let mut file = BufReader::with_capacity(64 << 10, File::open(path)?);
    let (mut bytes, mut sha256) = (0, Sha256::new());
    loop {
        let part = file.fill_buf()?;
        if part.is_empty() {
            return Ok((bytes, sha256.finalize().into()));
        }
        sha256.update(part);
        let read = part.len();
        file.consume(read);
        bytes += read as u64;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::chown;

    use super::*;

    #[test]
    fn root_gives_new_files_to_an_owner_who_has_events_in_the_folder() {
        let dir = tempfile::tempdir().unwrap();
        // Only root can run this test.
        if fs::metadata(dir.path()).unwrap().uid() != 0 || chown(dir.path(), Some(7), None).is_err()
        {
            return;
        }
        let owner_of_new = |name: &str| {
            local(dir.path()).create(name).unwrap().finish().unwrap();
            fs::metadata(dir.path().join(name)).unwrap().uid()
        };
        assert_eq!(owner_of_new("a.segment"), 0);
        chown(dir.path().join("a.segment"), Some(7), None).unwrap();
        assert_eq!(owner_of_new("b.json"), 7);
    }
}
