//! Reads the events of a backup, and checks them.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use snakepit_proto::files::parent;

use super::file::{event_ms, open_checked};
use super::folder::Folder;
use super::manifest::{Manifest, chain_after, log_head};
use crate::history::History;
use crate::segment::SegmentFile;
use crate::state_store::LogHead;
use crate::state_store::events::{READ_BYTES, READ_EVENTS};
use crate::stored_event::StoredEvent;
use crate::sync::lock;

/// A backup: all events of a cluster up to a moment.
#[derive(Clone, Debug)]
pub struct Backup {
    pub(super) folder: Arc<Folder>,
    manifest: Arc<Manifest>,
    /// Each continues the one before. The first one begins with the first event, the last one ends with this backup.
    pub(super) manifests: Vec<Manifest>,
    /// The file that was read last.
    open_file: Arc<Mutex<Option<OpenFile>>>,
}

/// A file of events, and the index of its manifest.
type OpenFile = (usize, Arc<SegmentFile>);

impl Backup {
    /// Open the latest backup in a folder, or the one with this manifest.
    ///
    /// # Errors
    ///
    /// `NotFound` if there is none, `InvalidData` if one of its files is missing or damaged.
    pub fn open(path: &Path) -> io::Result<Self> {
        if !path.exists() {
            let message = format!(
                "{} does not exist; hint: check the path, and that its disk or share is mounted",
                path.display()
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        }
        let (folder, manifest) = match path.is_dir() {
            true => {
                let folder = Folder::read(path)?;
                let latest = folder.latest().cloned();
                (folder, latest)
            }
            false => {
                let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
                let dir = parent(path);
                let manifest = Manifest::read(dir, name)?;
                (Folder::read(dir)?, manifest)
            }
        };
        let manifest = manifest.ok_or_else(|| {
            let mut message = format!("{} has no complete backup", path.display());
            if let Some(name) = folder.damaged.first().filter(|_| path.is_dir()) {
                message += &format!(": {name} is damaged");
            }
            io::Error::new(io::ErrorKind::NotFound, message)
        })?;
        Self::with(Arc::new(folder), manifest)
    }

    /// Open the backup with this manifest. All its files must be there and have the right size. Their content is checked
    /// when it is read.
    ///
    /// # Errors
    ///
    /// `InvalidData` if a file is missing or damaged.
    pub fn with(folder: Arc<Folder>, manifest: Manifest) -> io::Result<Self> {
        let chain = folder.chain(&manifest).map_err(|defect| defect.error)?;
        Ok(Self {
            manifests: chain.into_iter().cloned().collect(),
            folder,
            manifest: Arc::new(manifest),
            open_file: Arc::default(),
        })
    }

    /// The manifest of this backup, which describes its end.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The folder, which may have other backups too.
    pub fn folder(&self) -> &Folder {
        &self.folder
    }

    /// The history of its cluster.
    ///
    /// # Errors
    ///
    /// If the manifest does not name it, and an event cannot be read.
    pub fn history(&self) -> io::Result<History> {
        let history = match &self.manifest.history {
            None => History::of(self.manifest.position, |position| self.peek(position))?,
            known => known.clone(),
        };
        Ok(history.unwrap_or_default())
    }

    /// Read one event, without reading its whole file.
    pub(super) fn peek(&self, position: u64) -> io::Result<StoredEvent> {
        let earlier = |manifest: &Manifest| manifest.position < position;
        let manifest = self.manifests.get(self.manifests.partition_point(earlier));
        let missing = || io::Error::other(format!("the backup has no event {position}"));
        self.folder.peek(manifest.ok_or_else(missing)?, position)
    }

    /// Read at most `limit` events from a position on, until they have `bytes_max` bytes, but at least one. The result is
    /// empty only after the last event of the backup.
    ///
    /// # Errors
    ///
    /// `InvalidData` if a file does not match its manifest or the hash chain.
    pub fn events(
        &self,
        from_position: u64,
        limit: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEvent>> {
        let earlier = |manifest: &Manifest| manifest.position < from_position;
        let index = self.manifests.partition_point(earlier);
        if index == self.manifests.len() {
            return Ok(Vec::new());
        }
        self.file(index)?.events(from_position, limit, bytes_max)
    }

    /// Position of the last event at or before a time, in milliseconds since 1970; 0 if there is none.
    ///
    /// # Errors
    ///
    /// If an event cannot be read.
    pub fn position_at(&self, time_ms: u64) -> io::Result<u64> {
        // Event times never decrease, so a binary search is possible. Only one file is read.
        let earlier = |manifest: &Manifest| manifest.last_event_ms <= time_ms;
        let index = self.manifests.partition_point(earlier);
        let Some(manifest) = self.manifests.get(index) else {
            return Ok(self.manifest().position);
        };
        let (mut low, mut high) = (manifest.first - 1, manifest.position);
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            let event = self.events(middle, 1, 0)?;
            match event.first().map(event_ms).transpose()? {
                Some(ms) if ms <= time_ms => low = middle,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// The tree and the hash chain of the first `size` events, or of all events if `size` is 0.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if there are fewer events.
    pub fn log_head(&self, size: u64) -> io::Result<LogHead> {
        let end = self.manifest().position;
        if size == 0 || size == end {
            return self.manifest().head();
        }
        if size > end {
            let message = format!("the backup has {end} events, not {size}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let index = self.manifests.partition_point(|m| m.position <= size);
        let before = index.checked_sub(1).map(|index| &self.manifests[index]);
        let mut chain = chain_after(before)?;
        while chain.position < size {
            let missing = usize::try_from(size - chain.position).unwrap_or(usize::MAX);
            let limit = missing.min(READ_EVENTS);
            for event in self.events(chain.position + 1, limit, READ_BYTES)? {
                chain.push(&event, |_, _| {});
            }
        }
        Ok(log_head(&chain))
    }

    /// The file of a manifest.
    fn file(&self, index: usize) -> io::Result<Arc<SegmentFile>> {
        let mut open_file = lock(&self.open_file);
        if let Some((open_index, file)) = &*open_file
            && *open_index == index
        {
            return Ok(file.clone());
        }
        let open = |copy: &Manifest| open_checked(&self.folder.dir, copy);
        let file = Arc::new(self.folder.any_copy(&self.manifests[index], open)?);
        *open_file = Some((index, file.clone()));
        Ok(file)
    }
}
