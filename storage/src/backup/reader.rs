//! Reads the events of a backup, and checks them.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use snakepit_proto::files::parent;

use super::file::{covers, event_ms, open_checked};
use super::folder::Folder;
use super::manifest::{Manifest, chain_after, log_head};
use crate::base::Base;
use crate::codec::StoredEvent;
use crate::error::invalid_input;
use crate::file_store::{Store, is_outage, local};
use crate::lineage::History;
use crate::segment::{Gap, IndexName, SegmentFile};
use crate::state_store::LogHead;
use crate::state_store::events::{READ_BYTES, READ_EVENTS};
use crate::sync::lock;

/// A backup: all events of a cluster up to a moment.
#[derive(Clone, Debug)]
pub struct Backup {
    pub(super) folder: Arc<Folder>,
    manifest: Arc<Manifest>,
    /// Each continues the one before. The first one is the first that was read, the last one ends with this backup.
    pub(super) manifests: Vec<Manifest>,
    /// The file that was read last.
    open_file: Arc<Mutex<Option<OpenFile>>>,
    /// The same backup with more manifests, once skipped ones were needed.
    earlier: Arc<Mutex<Option<Arc<Self>>>>,
}

/// A file of events, and the index of its manifest.
type OpenFile = (usize, Arc<SegmentFile>);

impl Backup {
    /// Open the latest backup in a folder, or the one with this manifest.
    ///
    /// # Errors
    ///
    /// `NotFound` if there is none, `InvalidData` if one of its files is missing or damaged, and no base follows it.
    pub fn open(path: &Path) -> io::Result<Self> {
        if !path.exists() {
            let message = format!(
                "{} does not exist; hint: check the path, and that its disk or share is mounted",
                path.display()
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        }
        let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
        match path.is_dir() {
            true => Self::open_in(&local(path), None),
            false => Self::open_in(&local(parent(path)), Some(name)),
        }
    }

    /// Like [`Self::open`], in any store. `name` is that of a manifest.
    ///
    /// # Errors
    ///
    /// The same, and those of the store.
    pub fn open_in(store: &Store, name: Option<&str>) -> io::Result<Self> {
        let mut folder = Folder::read_from(store, None, name.map_or(u64::MAX, |_| 0))?;
        if folder.floor > 0 && folder.latest().is_none() {
            folder = Folder::read(store)?;
        }
        let manifest = match name.map(|name| (name, folder.files.get(name))) {
            None => folder.latest().cloned(),
            Some((name, Some(file))) => Manifest::read(store, name, file.bytes)?,
            Some((_, None)) => None,
        };
        let manifest = manifest.ok_or_else(|| {
            let path = store.locate(name.unwrap_or_default());
            let mut message = format!("{path} has no complete backup");
            if let Some(damaged) = folder.damaged.first().filter(|_| name.is_none()) {
                message += &format!(": {damaged} is damaged");
            }
            io::Error::new(io::ErrorKind::NotFound, message)
        })?;
        folder.skip_defects(&manifest);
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
            earlier: Arc::default(),
        })
    }

    /// If the manifest of an event was skipped: the same backup with that manifest.
    pub(super) fn reaching(&self, position: u64) -> io::Result<Option<Arc<Self>>> {
        let lacks = |backup: &Self| position.max(1) <= backup.folder.floor;
        if !lacks(self) {
            return Ok(None);
        }
        let mut earlier = lock(&self.earlier);
        let known = earlier.as_deref().unwrap_or(self);
        if lacks(known) {
            let known = &*known.folder;
            let folder = Folder::of(&known.store, known.files.clone(), Some(known), position)?;
            *earlier = Some(Arc::new(Self::with(
                Arc::new(folder),
                self.manifest().clone(),
            )?));
        }
        Ok(earlier.clone())
    }

    /// Position of its first event: 1, unless it begins with a base because earlier events were lost.
    pub fn first(&self) -> u64 {
        let first = self.manifests.first().map(|manifest| manifest.first);
        first.filter(|it| *it > self.folder.floor + 1).unwrap_or(1)
    }

    /// The position and the chain hash of the last event whose manifest was skipped, if there is one.
    pub(crate) fn last_skipped(&self) -> Option<(u64, [u8; 32])> {
        let first = self.manifests.first().filter(|first| first.first > 1)?;
        let hash = blake3::Hash::from_hex(&first.previous_hash).ok()?;
        Some((first.first - 1, hash.into()))
    }

    /// The manifest of the file with an event; `None` if the backup lacks it.
    pub(crate) fn manifest_at(&self, position: u64) -> io::Result<Option<Manifest>> {
        if let Some(earlier) = self.reaching(position)? {
            return earlier.manifest_at(position);
        }
        let earlier = |manifest: &Manifest| manifest.position < position;
        let manifest = self.manifests.get(self.manifests.partition_point(earlier));
        Ok(manifest
            .filter(|manifest| manifest.first <= position)
            .cloned())
    }

    /// The gaps whose loss an operator has accepted, in order.
    pub fn accepted_gaps(&self) -> Vec<Gap> {
        let hash_at = |position| match self.peek(position) {
            Ok(event) => Ok(event.hash.to_vec()),
            Err(_) => Err(io::ErrorKind::NotFound.into()),
        };
        let gaps = Gap::accepted(&self.folder.files, self.manifest.position, hash_at);
        let mut gaps = gaps.unwrap_or_default();
        gaps.sort_by_key(|gap| gap.last);
        gaps
    }

    /// Whether a base belongs to its events.
    ///
    /// # Errors
    ///
    /// If the event of the base cannot be read.
    pub fn has_base(&self, base: &Base) -> io::Result<bool> {
        let is_inside = (self.first()..=self.manifest.position).contains(&base.position);
        Ok(is_inside && base.follows(&self.peek(base.position)?.hash))
    }

    /// The same backup, with the present files of its folder if a leader changes them.
    pub(crate) fn listed_again(&self) -> io::Result<Self> {
        let mut this = self.clone();
        if self.folder.manifests().any(|manifest| manifest.is_tail) {
            this.folder = Arc::new(Folder::read_again(&self.folder.store, Some(&self.folder))?);
        }
        Ok(this)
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
        if let Some(earlier) = self.reaching(position)? {
            return earlier.peek(position);
        }
        let missing = || io::Error::other(format!("the backup has no event {position}"));
        match self.manifest_at(position)?.ok_or_else(missing)? {
            tail if tail.is_tail => self.events(position, 1, 0)?.pop().ok_or_else(missing),
            manifest => self.folder.peek(&manifest, position),
        }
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
        if let Some(earlier) = self.reaching(from_position)? {
            return earlier.events(from_position, limit, bytes_max);
        }
        if from_position.max(1) < self.first() {
            return Err(invalid_input(format_args!(
                "the backup begins with event {}, because earlier ones were lost; hint: choose a later position or time",
                self.first()
            )));
        }
        let earlier = |manifest: &Manifest| manifest.position < from_position;
        let index = self.manifests.partition_point(earlier);
        if index == self.manifests.len() {
            return Ok(Vec::new());
        }
        // A file that has replaced a tail may go on beyond this backup.
        let left = self.manifests[index].position + 1 - from_position;
        let limit = limit.min(usize::try_from(left).unwrap_or(usize::MAX));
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
        let floor = self.folder.floor;
        if low > floor {
            return Ok(low);
        }
        let mut bases = Base::all(&self.folder.files).into_iter();
        let base = bases.rfind(|base| base.position <= floor && base.time_ms <= time_ms);
        match self.reaching(base.map_or(1, |base| base.position))? {
            Some(earlier) => earlier.position_at(time_ms),
            None => Ok(low),
        }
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
        if index == 0
            && let Some(earlier) = self.reaching(size.min(self.folder.floor))?
        {
            return earlier.log_head(size);
        }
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

    /// Check the index files of its segments after a position. `on_checked` gets the end of each. Returns the name of the
    /// last one if it is incomplete, because the leader may be writing it.
    ///
    /// # Errors
    ///
    /// `InvalidData` if one is damaged, or differs from its segment.
    pub fn check_indexes(
        &self,
        after: u64,
        mut on_checked: impl FnMut(u64),
    ) -> io::Result<Option<String>> {
        let (store, files) = (&self.folder.store, &self.folder.files);
        let mut indexes: Vec<_> = files
            .keys()
            .filter_map(|name| IndexName::parse(name))
            .collect();
        indexes.retain(|index| index.last > after);
        indexes.sort_by_key(|index| index.last);
        let mut indexes = indexes.into_iter().peekable();
        while let Some(index) = indexes.next() {
            let Some(manifest) = self
                .manifest_at(index.last)?
                .filter(|own| own.file == index.segment)
            else {
                continue;
            };
            let bytes = files[&index.name].bytes;
            if bytes < index.bytes && indexes.peek().is_none() {
                return Ok(Some(index.name));
            }
            let checked = match bytes == index.bytes {
                true => index.check(store),
                false => Err(io::Error::other(format!(
                    "{} has the wrong size",
                    store.locate(&index.name)
                ))),
            };
            // A damaged segment is harmless once it is repaired. Otherwise its events report it.
            if checked
                .as_ref()
                .is_err_and(|error| is_outage(error) || open_checked(store, &manifest).is_ok())
            {
                checked?;
            }
            on_checked(index.last);
        }
        Ok(None)
    }

    /// The file of a manifest.
    fn file(&self, index: usize) -> io::Result<Arc<SegmentFile>> {
        let mut open_file = lock(&self.open_file);
        let manifest = &self.manifests[index];
        if let Some((open_index, file)) = &mut *open_file
            && (*open_index == index || covers(file, manifest))
        {
            *open_index = index;
            return Ok(file.clone());
        }
        let open = |copy: &Manifest| open_checked(&self.folder.store, copy);
        let file = Arc::new(match self.folder.any_copy(manifest, open) {
            Err(error) if manifest.is_tail && !is_outage(&error) => {
                self.merged(manifest)?.ok_or(error)?
            }
            file => file?,
        });
        *open_file = Some((index, file.clone()));
        Ok(file)
    }

    /// The file into which the leader has merged a tail since the folder was listed.
    fn merged(&self, tail: &Manifest) -> io::Result<Option<SegmentFile>> {
        let folder = self.listed_again()?.folder;
        let spans = |other: &&Manifest| {
            !other.is_tail && other.first <= tail.first && tail.position <= other.position
        };
        for other in folder.manifests().filter(spans) {
            match open_checked(&folder.store, other) {
                Ok(file) if covers(&file, tail) => return Ok(Some(file)),
                Err(error) if is_outage(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }
}
