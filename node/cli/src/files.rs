//! Files that commands read and write. In all commands, `-` stands for standard input or standard output.

use std::fs::{self, File};
use std::io::ErrorKind::{PermissionDenied, ResourceBusy};
use std::io::{self, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, fstat, tell};
use serde_json::Value as Json;
use snakepit_evidence::format::without_byte_order_mark;
use snakepit_machine::json;

use crate::{CliError, Result, arguments, note};

/// The value of a command that creates or changes something.
#[derive(Debug, clap::Args)]
pub(crate) struct ValueArg {
    /// Value as JSON; anything else is text; - for standard input
    #[arg(
        allow_negative_numbers = true,
        required_unless_present = "file",
        conflicts_with = "file"
    )]
    value: Option<String>,
    /// Read the value from this file: JSON, otherwise text, otherwise bytes; - for standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl ValueArg {
    /// The value, for a variable of this type.
    pub fn read(&self, type_name: Option<&str>) -> Result<Json> {
        let given = self.value.as_deref().unwrap_or_default();
        let bytes = match &self.file {
            Some(path) => read(path)?,
            None => argument(given)?,
        };
        let value = arguments::value(&bytes, type_name);
        if (self.file.is_some() || given == "-")
            && matches!(type_name, None | Some("any"))
            && value.is_string()
            && let Some((text, error)) = json_error(&bytes)
            && text.trim_start().starts_with(['{', '['])
        {
            note!(
                "warning: the value begins like JSON, but is stored as text: {error}\nhint: correct the file; JSON has no NaN, comments or single quotes"
            );
        }
        Ok(value)
    }
}

/// The text of a file and its first error, if it is text but not JSON.
fn json_error(bytes: &[u8]) -> Option<(&str, String)> {
    let text = without_byte_order_mark(std::str::from_utf8(bytes).ok()?);
    Some((text, json::read(text).err()?.to_string()))
}

/// The bytes of a value on the command line. A dash stands for standard input.
pub(crate) fn argument(text: &str) -> Result<Vec<u8>> {
    // Without a file or a pipe, there is nothing to read. Earlier releases always stored the dash.
    if text != "-" || !has_input() {
        return Ok(text.into());
    }
    // In `while read name value; do … done < rows`, a dash gets the other rows. In a pipe, this looks like any other text.
    let is_rest = tell(io::stdin()).ok().map(|offset| offset > 0);
    let bytes = read(Path::new("-"))?;
    if is_rest.unwrap_or_else(|| json_error(&bytes).is_some()) {
        note!(
            "warning: the value - stands for standard input, from which {} bytes were read\nhint: to store a dash, write '\"-\"'; `var set` and `program put` read `--file -` without this warning",
            bytes.len()
        );
    }
    Ok(bytes)
}

/// Whether standard input is a file or a pipe.
fn has_input() -> bool {
    fstat(io::stdin()).is_ok_and(|stat| {
        matches!(
            FileType::from_raw_mode(stat.st_mode),
            FileType::RegularFile | FileType::Fifo | FileType::Socket
        )
    })
}

/// Whether a path stands for standard input or standard output.
pub(crate) fn is_standard(path: &Path) -> bool {
    path == Path::new("-")
}

/// Read a file.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let result = match is_standard(path) {
        true => io::stdin().lock().read_to_end(&mut bytes),
        false => File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)),
    };
    result.map_err(CliError::file("read", path))?;
    Ok(bytes)
}

/// Write a file. If this fails, the previous file stays as it was.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result {
    let write = || {
        let mut new = NewFile::create(path)?;
        new.write_all(bytes)?;
        new.finish()
    };
    write().map_err(CliError::file("write", path))
}

/// A file that takes the place of an existing one when it is complete.
pub(crate) struct NewFile {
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
        let mut temporary = path.clone().into_os_string();
        temporary.push(format!(".{}.new", std::process::id()));
        let temporary = PathBuf::from(temporary);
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
