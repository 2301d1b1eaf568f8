//! The format of a bundle: a tar archive of regular files, compressed with zstd. It has no links, times or owners.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use snakepit_report::{Error, Result, failed};

use crate::{BYTES_MAX, Contents};

/// Maximum size of all source files.
pub(crate) const SOURCE_BYTES_MAX: u64 = 128 << 20;
/// Maximum number of files or packages that a message names.
pub(crate) const NAMES_SHOWN: usize = 10;
/// Maximum number of source files.
pub(crate) const FILES_MAX: usize = 20_000;
/// Leaves room for the headers, the lock and the settings.
const TAR_BYTES_MAX: u64 = SOURCE_BYTES_MAX + (64 << 20);
const PATH_BYTES_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 255;
const COMPRESSION_LEVEL: i32 = 9;

/// Source files are never in this folder.
pub(crate) const OWN_FOLDER: &str = ".snakepit-release";
pub(crate) const LOCK: &str = ".snakepit-release/requirements.txt";
const SETTINGS: &str = ".snakepit-release/settings.json";
pub(crate) const MANIFEST: &str = "pyproject.toml";

/// Files by their relative paths.
pub(crate) type Files = BTreeMap<String, File>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct File {
    pub bytes: Vec<u8>,
    pub is_executable: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Archive {
    pub source: Files,
    pub contents: Contents,
}

impl File {
    fn mode(&self) -> u32 {
        if self.is_executable { 0o755 } else { 0o644 }
    }

    /// Empty if the file is not text.
    pub fn text(&self) -> Cow<'_, str> {
        snakepit_proto::text::decode(&self.bytes).unwrap_or_default()
    }

    /// Write it to `path` in `dir`, in place of whatever is there.
    pub fn write(&self, dir: &Path, path: &str) -> Result {
        let target = dir.join(path);
        let write = || {
            for (end, _) in path.match_indices('/') {
                let folder = dir.join(&path[..end]);
                if folder.symlink_metadata().is_ok_and(|it| !it.is_dir()) {
                    fs::remove_file(folder)?;
                }
            }
            fs::create_dir_all(target.parent().unwrap_or(dir))?;
            let _ = fs::remove_file(&target).or_else(|_| fs::remove_dir_all(&target));
            let mut options = fs::File::options();
            options.write(true).create_new(true).mode(self.mode());
            options.open(&target)?.write_all(&self.bytes)
        };
        write().map_err(Error::file("write", &target))
    }
}

impl Archive {
    pub fn into_files(self) -> Files {
        let (mut files, contents) = (self.source, self.contents);
        for (path, text) in [(LOCK, contents.lock), (SETTINGS, contents.settings_json)] {
            let file = File {
                bytes: text.into(),
                is_executable: false,
            };
            files.insert(path.into(), file);
        }
        files
    }

    pub fn encode(self) -> Result<Vec<u8>> {
        let encode = || {
            let mut tar = tar::Builder::new(Vec::new());
            for (path, file) in self.into_files() {
                check_path(&path)?;
                let mut header = tar::Header::new_gnu();
                header.set_entry_type(tar::EntryType::Regular);
                header.set_size(file.bytes.len() as u64);
                header.set_mode(file.mode());
                tar.append_data(&mut header, path, &*file.bytes)?;
            }
            zstd::bulk::compress(&tar.into_inner()?, COMPRESSION_LEVEL)
        };
        encode().map_err(|error| failed!("cannot pack the project: {error}"))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let decode = || {
            let mut source = entries(bytes)?;
            let mut text = |path: &str| {
                let text = source.remove(path).map(|it| String::from_utf8(it.bytes));
                let text = text.and_then(Result::ok);
                text.ok_or_else(|| io::Error::other(format!("{path} is missing or invalid")))
            };
            let contents = Contents {
                lock: text(LOCK)?,
                settings_json: text(SETTINGS)?,
            };
            io::Result::Ok(Self { source, contents })
        };
        decode().map_err(|error| failed!("invalid release: {error}"))
    }
}

fn entries(bytes: &[u8]) -> io::Result<Files> {
    require(bytes.len() <= BYTES_MAX, "it is too large")?;
    let mut tar = Vec::new();
    let decoder = zstd::Decoder::with_buffer(bytes)?;
    let size = decoder.take(TAR_BYTES_MAX + 1).read_to_end(&mut tar)?;
    require(size as u64 <= TAR_BYTES_MAX, "it is too large unpacked")?;
    let (mut files, mut tar) = (Files::new(), tar::Archive::new(&*tar));
    for entry in tar.entries()? {
        let (mut entry, mut bytes) = (entry?, Vec::new());
        let path = String::from_utf8(entry.path_bytes().into()).map_err(io::Error::other)?;
        check_path(&path)?;
        let is_file = entry.header().entry_type() == tar::EntryType::Regular;
        require(is_file, &format!("{path:?} is not a regular file"))?;
        let size = entry.read_to_end(&mut bytes)?;
        require(size as u64 == entry.size(), "it is truncated")?;
        let file = File {
            bytes,
            is_executable: entry.header().mode()? & 0o100 != 0,
        };
        require(files.insert(path, file).is_none(), "it has a path twice")?;
        require(files.len() <= FILES_MAX + 2, "it has too many files")?;
    }
    for path in files.keys() {
        let mut folders = path.match_indices('/').map(|(end, _)| &path[..end]);
        let is_in_file = folders.any(|folder| files.contains_key(folder));
        require(!is_in_file, "it has a file and a folder with the same path")?;
    }
    Ok(files)
}

fn check_path(path: &str) -> io::Result<()> {
    require(path.len() <= PATH_BYTES_MAX, "a path is too long")?;
    // Git runs commands that its folder names.
    let is_name = |name: &str| {
        !["", ".", "..", ".git"].contains(&&*name.to_ascii_lowercase())
            && name.len() <= NAME_BYTES_MAX
            && !name.contains('\0')
    };
    let problem = format!("the path {path:?} is not allowed");
    require(path.split('/').all(is_name), &problem)
}

fn require(condition: bool, problem: &str) -> io::Result<()> {
    match condition {
        true => Ok(()),
        false => Err(io::Error::other(problem)),
    }
}
