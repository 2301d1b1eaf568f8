//! Reads, receives, hashes and links the files of snapshots. Files are never loaded into memory as a whole.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::path::Path;

use snakepit_proto::files::{file_error, sync};

use super::manifest::{SnapshotManifest, check_name};
use crate::error::{damaged, invalid_input};

/// Open a file of a snapshot for reading, beginning at an offset.
pub fn open_at(folder: &Path, name: &str, offset: u64) -> io::Result<File> {
    check_name(name)?;
    let path = folder.join(name);
    let mut handle = File::open(&path).map_err(file_error("open", &path))?;
    handle
        .seek(SeekFrom::Start(offset))
        .map_err(file_error("seek in", &path))?;
    Ok(handle)
}

/// Number of bytes of a file that were already received. The transfer continues there.
pub fn bytes_received(staging: &Path, name: &str) -> io::Result<u64> {
    check_name(name)?;
    let path = staging.join(name);
    match fs::metadata(&path) {
        Ok(metadata) => Ok(metadata.len()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(file_error("read the size of", &path)(error)),
    }
}

/// Open a file in a staging folder for writing at an offset. Bytes after the offset are removed.
///
/// # Errors
///
/// `InvalidInput` if the file is shorter than the offset, because it would have a gap.
pub fn receive_at(staging: &Path, name: &str, offset: u64) -> io::Result<File> {
    let received = bytes_received(staging, name)?;
    let path = staging.join(name);
    if offset > received {
        return Err(invalid_input(format_args!(
            "{} has {received} bytes, so it cannot continue at byte {offset}",
            path.display()
        )));
    }
    let mut handle = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(file_error("open", &path))?;
    handle
        .set_len(offset)
        .map_err(file_error("truncate", &path))?;
    handle
        .seek(SeekFrom::Start(offset))
        .map_err(file_error("seek in", &path))?;
    Ok(handle)
}

/// BLAKE3 hash of a file's content, hexadecimal.
pub(crate) fn hash_file(path: &Path) -> io::Result<String> {
    let handle = File::open(path).map_err(file_error("open", path))?;
    let mut hasher = blake3::Hasher::new();
    hasher
        .update_reader(handle)
        .map_err(file_error("read", path))?;
    Ok(hasher.finalize().to_hex().to_string())
}

/// Check the files of a folder against its manifest. A damaged file is deleted, so that it is received again.
pub(crate) fn verify(folder: &Path, manifest: &SnapshotManifest) -> io::Result<()> {
    for entry in &manifest.files {
        let path = folder.join(&entry.name);
        let metadata = fs::metadata(&path).map_err(file_error("read the size of", &path))?;
        if metadata.len() < entry.bytes {
            return Err(damaged(format_args!(
                "snapshot {} is not complete: {} has {} of {} bytes",
                manifest.id,
                entry.name,
                metadata.len(),
                entry.bytes
            )));
        }
        if metadata.len() > entry.bytes || hash_file(&path)? != entry.blake3 {
            fs::remove_file(&path).map_err(file_error("remove", &path))?;
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "snapshot {} is damaged: {} does not match the manifest; \
                     hint: the file was deleted, receive it again",
                    manifest.id, entry.name
                ),
            ));
        }
    }
    Ok(())
}

/// Put a file into another folder: as a hard link if it is immutable, otherwise as a copy.
pub(crate) fn link_or_copy(source: &Path, target: &Path, name: &str) -> io::Result<()> {
    let (source_path, target_path) = (source.join(name), target.join(name));
    let immutable = is_immutable(name);
    if immutable && fs::hard_link(&source_path, &target_path).is_ok() {
        return Ok(());
    }
    fs::copy(&source_path, &target_path).map_err(file_error("copy", &source_path))?;
    sync(&target_path)
}

/// RocksDB never changes these files after writing them, and never reuses their names.
pub(super) fn is_immutable(name: &str) -> bool {
    Path::new(name)
        .extension()
        .is_some_and(|extension| extension == "sst" || extension == "blob")
}
