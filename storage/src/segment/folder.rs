//! The folder that contains a node's segment files. Other nodes may use it too, also those of other histories.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use snakepit_proto::files::{file_error, sync};

use super::{Remote, SegmentFile, SegmentId};
use crate::error::damaged;
use crate::identity::make_dir;
use crate::lineage::History;
use crate::sync::lock;

const OPEN_MAX: usize = 32;

/// Age after which an unfinished file in a shared folder is deleted at startup.
const UNFINISHED_AGE_MAX: Duration = Duration::from_secs(3_600);

const SUFFIX: &str = ".segment";

/// The segment files of a node. The log names most of them. An interrupted archiving may leave others, with events that
/// are in another segment too.
#[derive(Debug)]
pub(crate) struct SegmentFolder {
    dir: PathBuf,
    /// The files that had these events when they were last opened.
    found: Mutex<BTreeMap<SegmentId, PathBuf>>,
    /// The size and the time of the last change of each file, when its index was last read.
    opened: Mutex<BTreeMap<SegmentId, (u64, SystemTime)>>,
    /// The most recently used segments, the latest last.
    open_files: Mutex<VecDeque<Arc<SegmentFile>>>,
    remote: Arc<Remote>,
}

impl SegmentFolder {
    /// Open the folder, which may not exist yet, and delete the unfinished files that no other node may be writing.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let folder = Self::open_read_only(dir);
        folder.delete_unfinished(|path| !folder.may_be_shared() || is_old(path))?;
        Ok(folder)
    }

    /// Delete some of the unfinished files.
    pub(crate) fn delete_unfinished(&self, which: impl Fn(&Path) -> bool) -> io::Result<()> {
        for path in files(&self.dir)? {
            if path.extension().is_some_and(|extension| extension == "tmp") && which(&path) {
                fs::remove_file(&path).map_err(file_error("remove", &path))?;
            }
        }
        Ok(())
    }

    /// Open the folder without changing anything in it.
    pub(crate) fn open_read_only(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            found: Mutex::default(),
            opened: Mutex::default(),
            open_files: Mutex::default(),
            remote: Arc::default(),
        }
    }

    /// The archive with the segments of dropped events.
    pub(crate) fn remote(&self) -> &Arc<Remote> {
        &self.remote
    }

    /// Delete the file of a segment. Returns whether there was one.
    pub(crate) fn remove(&self, id: SegmentId) -> io::Result<bool> {
        let Some(path) = self.find(id) else {
            return Ok(false);
        };
        fs::remove_file(&path).map_err(file_error("remove", &path))?;
        // An open file keeps its space.
        lock(&self.open_files).retain(|segment| segment.id() != id);
        Ok(true)
    }

    /// Path of the folder, which is created if necessary.
    pub(crate) fn dir(&self) -> io::Result<&Path> {
        make_dir(&self.dir)?;
        Ok(&self.dir)
    }

    /// The usual path of a segment, which all releases know, and the one for the case that another history has taken it.
    fn paths(&self, id: SegmentId) -> [PathBuf; 2] {
        let stem = format!("events-{:020}-{:020}", id.first, id.last);
        let own = format!("{stem}-{}{SUFFIX}", History::id_of(&id.hash));
        [self.dir.join(stem + SUFFIX), self.dir.join(own)]
    }

    /// The file of a segment. If none has its events, this is a file that may have had them before it was damaged.
    pub(crate) fn find(&self, id: SegmentId) -> Option<PathBuf> {
        let known = lock(&self.found).get(&id).cloned();
        if let Some(path) = known.filter(|path| path.exists()) {
            return Some(path);
        }
        let [usual, own] = self.paths(id);
        if own.exists() {
            return Some(own);
        }
        match SegmentFile::open(&usual) {
            Ok(file) if file.id() == id => {
                lock(&self.found).insert(id, usual.clone());
                Some(usual)
            }
            Ok(_) => None,
            Err(error) => (error.kind() != ErrorKind::NotFound).then_some(usual),
        }
    }

    /// Whether the folder is a link, so that other nodes may use the same files.
    pub(crate) fn may_be_shared(&self) -> bool {
        self.dir.is_symlink()
    }

    /// The file with exactly these events, if it exists.
    pub(crate) fn get(&self, id: SegmentId) -> io::Result<Option<Arc<SegmentFile>>> {
        let mut open_files = lock(&self.open_files);
        let index = open_files.iter().position(|segment| segment.id() == id);
        let segment = match index.and_then(|index| open_files.remove(index)) {
            Some(segment) => segment,
            None => match self.open_file(id)? {
                Some(segment) => Arc::new(segment),
                None => return Ok(None),
            },
        };
        if open_files.len() >= OPEN_MAX {
            open_files.pop_front();
        }
        open_files.push_back(segment.clone());
        Ok(Some(segment))
    }

    /// Whether a segment's file is here, and its index can be read. The index is read only if the file has changed.
    pub(crate) fn opens(&self, id: SegmentId) -> bool {
        let metadata = self.find(id).and_then(|path| fs::metadata(path).ok());
        let Some(stamp) = metadata.and_then(|file| Some((file.len(), file.modified().ok()?)))
        else {
            return false;
        };
        if lock(&self.opened).get(&id) == Some(&stamp) {
            return true;
        }
        let opens = self.open_file(id).is_ok_and(|file| file.is_some());
        if opens {
            lock(&self.opened).insert(id, stamp);
        }
        opens
    }

    /// Open a file again, so that its index is checked too.
    pub(crate) fn open_file(&self, id: SegmentId) -> io::Result<Option<SegmentFile>> {
        lock(&self.found).remove(&id);
        let Some(path) = self.find(id) else {
            return Ok(None);
        };
        let segment = SegmentFile::open(&path)?;
        if segment.id() != id {
            return Err(damaged(format_args!(
                "{} does not contain the events that its name indicates",
                path.display()
            )));
        }
        Ok(Some(segment))
    }

    /// Give a complete file its name. It replaces a damaged file of the same segment, but never one of another history.
    pub(crate) fn insert(&self, complete: &Path, id: SegmentId) -> io::Result<()> {
        let [usual, own] = self.paths(id);
        let is_ours = || match SegmentFile::open(&usual) {
            Ok(file) => file.id() == id,
            Err(_) => !self.may_be_shared(),
        };
        if own.exists() || !rename_if_free(complete, &usual)? {
            let path = if !own.exists() && is_ours() {
                &usual
            } else {
                &own
            };
            keep_damaged(path, complete);
            fs::rename(complete, path).map_err(file_error("rename", complete))?;
        }
        lock(&self.found).remove(&id);
        lock(&self.open_files).retain(|segment| segment.id() != id);
        sync(&self.dir)
    }

    /// The complete files, with their first and last positions.
    pub(crate) fn list(&self) -> io::Result<Vec<(PathBuf, (u64, u64))>> {
        let with_range = |path: PathBuf| parse_range(&path).map(|range| (path, range));
        let files = files(&self.dir)?.into_iter();
        Ok(files.filter_map(with_range).collect())
    }
}

/// Rename a file unless the new name exists. Returns whether it did.
fn rename_if_free(from: &Path, to: &Path) -> io::Result<bool> {
    let renamed = match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Err(Errno::EXIST) => return Ok(false),
        // Network file systems lack this flag.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) if to.exists() => return Ok(false),
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => fs::rename(from, to),
        result => result.map_err(Into::into),
    };
    renamed.map(|()| true).map_err(file_error("rename", from))
}

/// Give a file a second name for analysis, if it differs from the intact one that replaces it.
fn keep_damaged(path: &Path, intact: &Path) {
    let digest = |path| crate::file_digest(path).ok();
    if !path.exists() || digest(path) == digest(intact) {
        return;
    }
    let kept = path.with_extension("damaged");
    let _ = fs::remove_file(&kept);
    if let Err(error) = fs::hard_link(path, &kept) {
        tracing::warn!(%error, path = %path.display(), "a damaged segment cannot be kept for analysis");
    }
}

fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(file_error("list", dir)(error)),
    };
    entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect()
}

/// Whether a file is too old to be still written by a node. Nodes may share the folder.
fn is_old(path: &Path) -> bool {
    let written = fs::metadata(path).and_then(|metadata| metadata.modified());
    written.is_ok_and(|written| written.elapsed().is_ok_and(|age| age > UNFINISHED_AGE_MAX))
}

/// First and last position in the name of a segment file.
fn parse_range(path: &Path) -> Option<(u64, u64)> {
    let name = path.file_name()?.to_str()?;
    let mut parts = name
        .strip_prefix("events-")?
        .strip_suffix(SUFFIX)?
        .split('-');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}
