//! What a folder with backups holds: which backup is the latest, which files it needs, and which of them are damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::{panic, thread};

use snakepit_proto::hex;

use super::file::{open, open_checked};
use super::manifest::{self, End, Manifest, position_in_name};
use super::{unreadable, unusable};
use crate::base::Base;
use crate::codec::StoredEvent;
use crate::codec::stored_event::GENESIS;
use crate::file_store::{FileInfo, Listing, Store, local};
use crate::lineage::History;
use crate::segment::{Gap, Loss, SegmentFile};

/// Maximum number of manifests that are read at the same time.
const READERS_MAX: usize = 16;
/// Maximum number of further listings while the leader is changing the folder.
const RELISTINGS_MAX: usize = 3;
/// The name of an empty file that records a backup of keys. A time follows it.
const KEYS_COPIED: &str = "keys-copied-";

/// The files of a folder with backups.
#[derive(Debug)]
pub struct Folder {
    pub(super) store: Store,
    pub(super) files: Listing,
    /// The manifests, by their ends. Several have the same end if a file was repaired, or if two runs met.
    pub(super) by_end: BTreeMap<End, Vec<Manifest>>,
    /// Names of manifests that are incomplete or damaged.
    pub(super) damaged: Vec<String>,
    /// The manifests of the events up to this position were not read, or their files are not all there.
    pub(super) floor: u64,
    /// The events that a writer could not repair, by their end, with the end before them. Chains skip these.
    pub(super) gaps: BTreeMap<End, End>,
    /// Whether chains also need the events before the base with which a backup begins.
    pub(super) is_repairing: bool,
}

/// Events that a backup needs, and that no intact file has.
#[derive(Debug)]
pub struct Defect {
    /// The manifest before them, if only their file is at fault. `None` if they begin the log or `is_gap`.
    pub before: Option<Manifest>,
    /// Whether no manifest describes them. Then their first position is unknown.
    pub is_gap: bool,
    /// Position of the last of them.
    pub last: u64,
    /// Its chain hash.
    pub(super) hash: String,
    /// Names the file.
    pub error: io::Error,
}

/// Selects the old files that a run reads again.
#[derive(Debug, Default)]
pub struct Rereading {
    /// The ends of the files that are still to be read.
    due: BTreeSet<End>,
    /// The next run continues after this position.
    pub next: u64,
    /// Number of files that were selected.
    pub files: usize,
}

impl Rereading {
    /// Add the files whose events a node has failed to read.
    pub(super) fn add_lost(&mut self, folder: &Folder, lost: &[Loss]) {
        let overlaps =
            |file: &Manifest, it: &Loss| file.first <= it.last && it.first <= file.position;
        let files = folder.manifests();
        let files = files.filter(|file| lost.iter().any(|loss| overlaps(file, loss)));
        self.due.extend(files.map(Manifest::end));
    }
}

impl Folder {
    /// Read all manifests. A folder that does not exist has none.
    ///
    /// # Errors
    ///
    /// If the folder or a manifest belongs to another user, or a later release has written a manifest.
    pub fn read(store: &Store) -> io::Result<Self> {
        Self::read_again(store, None)
    }

    /// Like [`Self::read`]. The manifests that `known` has are read only if they have changed.
    pub(super) fn read_again(store: &Store, known: Option<&Self>) -> io::Result<Self> {
        Self::read_from(store, known, known.map_or(0, |known| known.floor + 1))
    }

    /// Like [`Self::read_again`], but may skip the manifests before both a position and the last base.
    pub(super) fn read_from(store: &Store, known: Option<&Self>, from: u64) -> io::Result<Self> {
        let mut this = Self::of(store, list(store)?, known, from)?;
        // Files seem to be missing or damaged if the leader writes or deletes them during a listing.
        for _ in 0..RELISTINGS_MAX {
            let is_whole = |latest: &Manifest| this.whole().contains_key(&latest.end());
            if this.damaged.is_empty() && this.latest().is_none_or(is_whole) {
                break;
            }
            let files = list(store)?;
            if files == this.files {
                break;
            }
            this = Self::of(store, files, Some(&this), from)?;
        }
        Ok(this)
    }

    pub(super) fn of(
        store: &Store,
        files: Listing,
        known: Option<&Self>,
        from: u64,
    ) -> io::Result<Self> {
        let floor = floor(&files, from);
        let mut unread: BTreeMap<_, _> = files.iter().collect();
        unread.retain(|name, file| name.ends_with(".json") && file.bytes <= manifest::BYTES_MAX);
        unread
            .retain(|name, _| floor == 0 || position_in_name(name).is_none_or(|last| last > floor));
        let mut manifests = Vec::new();
        if let Some(known) = known {
            for manifest in known.manifests() {
                let name = &manifest.name;
                if known.files.get(name) == files.get(name) && unread.remove(name).is_some() {
                    manifests.push(manifest.clone());
                }
            }
        }
        let mut damaged = Vec::new();
        for (name, manifest) in read_manifests(store, &Vec::from_iter(unread))? {
            match manifest {
                Some(manifest) => manifests.push(manifest),
                None if is_manifest(name) => damaged.push(name.clone()),
                None => {}
            }
        }
        let mut this = Self {
            store: store.clone(),
            files,
            by_end: BTreeMap::new(),
            damaged,
            floor,
            gaps: BTreeMap::new(),
            is_repairing: false,
        };
        // Of a manifest and its copies, the one with the shortest name counts.
        manifests.sort_by_key(|manifest| (manifest.name.len(), manifest.name.clone()));
        let ends = manifests
            .iter()
            .map(|manifest| (manifest.name.clone(), manifest.end()));
        let ends: BTreeMap<_, _> = ends.collect();
        for mut manifest in manifests {
            if manifest.previous_hash.is_empty() {
                manifest.previous_hash = previous_hash(&this, &manifest, &ends).unwrap_or_default();
            }
            this.add(manifest);
        }
        Ok(this)
    }

    /// Add a manifest that was written to the folder, and its file.
    pub(super) fn add_written(&mut self, manifest: &Manifest) {
        let (bytes, modified) = (manifest.bytes, None);
        let file = FileInfo { bytes, modified };
        self.files.insert(manifest.file.clone(), file);
        self.add(manifest.clone());
    }

    fn add(&mut self, manifest: Manifest) {
        let same_end = self.by_end.entry(manifest.end()).or_default();
        let is_copy = |other: &Manifest| {
            let name = manifest.name.clone();
            manifest
                == Manifest {
                    name,
                    ..other.clone()
                }
        };
        if !same_end.iter().any(is_copy) {
            same_end.push(manifest);
            // Readers take the first one, so they avoid files that are about to be deleted.
            same_end.sort_by_key(|manifest| manifest.is_tail);
        }
    }

    /// The place of its files.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The names of all files with events.
    pub(super) fn segments(&self) -> impl Iterator<Item = &String> {
        let is_skipped = |name| first_in_name(name).is_some_and(|first| first <= self.floor);
        self.files
            .keys()
            .filter(move |name| is_segment(name) && !is_skipped(name))
    }

    /// All its files.
    pub fn files(&self) -> &Listing {
        &self.files
    }

    /// The events that a writer could not repair, in order.
    pub(super) fn gaps(&self) -> Vec<Gap> {
        let hash = |end: &End| blake3::Hash::from_hex(&end.1).map_or(GENESIS, Into::into);
        let mut gaps: Vec<Gap> = Vec::new();
        for (end, start) in &self.gaps {
            let before = gaps.pop_if(|before| before.last == start.0);
            gaps.push(Gap {
                first: before.map_or(start.0 + 1, |before| before.first),
                last: end.0,
                previous: before.map_or(hash(start), |before| before.previous),
                hash: hash(end),
            });
        }
        gaps
    }

    /// A manifest of the events before those of a file.
    pub(super) fn before(&self, file: &Manifest) -> Option<&Manifest> {
        self.by_end.get(&file.start())?.first()
    }

    /// Whether no file before this one is needed, or was read.
    fn begins_with(&self, manifest: &Manifest) -> bool {
        manifest.first <= self.floor + 1 || manifest.previous.is_none()
    }

    /// Open a file with events, which needs no manifest.
    pub(super) fn segment(&self, name: &str) -> io::Result<SegmentFile> {
        let (path, bytes) = (self.store.locate(name), self.size(name)?);
        let handle = self.store.open(name, bytes).map_err(unreadable(&path))?;
        SegmentFile::new(path, handle, bytes)
    }

    fn size(&self, name: &str) -> io::Result<u64> {
        let missing = || unusable(&self.store.locate(name), "it does not exist");
        Ok(self.files.get(name).ok_or_else(missing)?.bytes)
    }

    pub(super) fn check_size(&self, manifest: &Manifest) -> io::Result<()> {
        let (bytes, expected) = (self.size(&manifest.file)?, manifest.bytes);
        if bytes != expected {
            let reason = format_args!("it has {bytes} bytes instead of {expected}");
            return Err(unusable(&self.store.locate(&manifest.file), reason));
        }
        Ok(())
    }

    /// The keys of the subjects that were created up to this time have copies elsewhere. Milliseconds since 1970.
    pub fn keys_copied_ms(&self) -> u64 {
        let time = |name: &String| name.strip_prefix(KEYS_COPIED)?.parse().ok();
        self.files.keys().filter_map(time).max().unwrap_or(0)
    }

    /// Raise [`Self::keys_copied_ms`] for those who read the folder later.
    ///
    /// # Errors
    ///
    /// If the record cannot be written.
    pub fn record_keys_copied(store: &Store, time_ms: u64) -> io::Result<()> {
        if time_ms == 0 {
            return Ok(());
        }
        match store.create(&format!("{KEYS_COPIED}{time_ms}")) {
            // Another run has copied the same keys.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            file => file?.finish(),
        }
    }

    /// All manifests, by their positions.
    pub fn manifests(&self) -> impl DoubleEndedIterator<Item = &Manifest> {
        self.by_end.values().flatten()
    }

    /// The histories that the manifests name.
    pub fn histories(&self) -> impl Iterator<Item = &History> {
        self.manifests()
            .filter_map(|manifest| manifest.history.as_ref())
    }

    /// The number of the next run.
    pub fn next_sequence(&self) -> u64 {
        let sequences = self.manifests().map(|manifest| manifest.sequence);
        sequences.max().unwrap_or(0).saturating_add(1)
    }

    /// The manifests in the order of their runs, the latest last. One without a number belongs to the run that it
    /// continues. Times count only among the manifests of earlier releases, which have no numbers.
    pub fn in_order(&self) -> Vec<&Manifest> {
        let mut sequences: BTreeMap<End, u64> = BTreeMap::new();
        let mut ordered = Vec::new();
        for manifest in self.manifests() {
            let sequence = match manifest.sequence {
                0 => sequences.get(&manifest.start()).copied().unwrap_or(0),
                own => own,
            };
            let highest = sequences.entry(manifest.end()).or_default();
            *highest = sequence.max(*highest);
            let time = if sequence == 0 { &*manifest.time } else { "" };
            ordered.push(((sequence, time, manifest.position), manifest));
        }
        ordered.sort_by_key(|(order, _)| *order);
        ordered.into_iter().map(|(_, manifest)| manifest).collect()
    }

    /// The manifest of the latest backup.
    pub fn latest(&self) -> Option<&Manifest> {
        self.in_order().pop()
    }

    /// The ids of the foundings of all clusters that have written to the folder.
    pub fn foundings(&self) -> BTreeSet<String> {
        let named = self
            .histories()
            .map(|history| history.founding().to_owned());
        let firsts = self.segments().filter(|name| name.starts_with("events-1-"));
        let read = firsts.filter_map(|name| {
            let event = self.segment(name).ok()?.events(1, 1, 0);
            Some(History::id_of(&event.ok()?.pop()?.hash))
        });
        named.chain(read).collect()
    }

    /// For each end whose events are all in files of the right size: the last of these files.
    pub(super) fn whole(&self) -> BTreeMap<End, &Manifest> {
        let mut whole = BTreeMap::new();
        for manifest in self.manifests() {
            let start = manifest.start();
            let follows = whole.contains_key(&start) || self.gaps.contains_key(&start);
            if (follows || self.begins_with(manifest)) && self.check_size(manifest).is_ok() {
                whole.entry(manifest.end()).or_insert(manifest);
            }
        }
        whole
    }

    /// The manifests whose backups have all their files, with the right sizes.
    pub fn complete(&self) -> BTreeSet<&str> {
        let whole = self.whole();
        let manifests = self
            .manifests()
            .filter(|manifest| whole.contains_key(&manifest.end()));
        manifests.map(|manifest| &*manifest.name).collect()
    }

    /// The files of a backup, from its first event on. Only their sizes are checked.
    pub(super) fn chain(&self, last: &Manifest) -> Result<Vec<&Manifest>, Box<Defect>> {
        let whole = self.whole();
        let mut chain: Vec<&Manifest> = Vec::new();
        let mut end = last.end();
        loop {
            while let Some(before) = self.gaps.get(&end) {
                end = before.clone();
            }
            if end.0 == 0 {
                break;
            }
            let copies = self.by_end.get(&end).into_iter().flatten();
            let linked = copies.filter(|manifest| !manifest.previous_hash.is_empty());
            let any = || linked.min_by_key(|manifest| self.check_size(manifest).is_err());
            let Some(manifest) = whole.get(&end).copied().or_else(any) else {
                let name = match self.by_end.get(&end).and_then(|unlinked| unlinked.first()) {
                    Some(unlinked) => Some(&unlinked.file),
                    None => chain.last().and_then(|next| next.previous.as_ref()),
                };
                let reason = format!("no manifest leads to event {}", end.0);
                return Err(Box::new(Defect {
                    before: None,
                    is_gap: true,
                    last: end.0,
                    hash: end.1,
                    error: unusable(&self.store.locate(name.unwrap_or(&last.name)), reason),
                }));
            };
            chain.push(manifest);
            end = manifest.start();
            // A backup that began with a base goes on with the events before it, once they are back.
            let is_known = self.is_repairing || whole.contains_key(&end);
            if end.0 <= self.floor || (manifest.previous.is_none() && !is_known) {
                break;
            }
        }
        for manifest in &chain {
            if !whole.contains_key(&manifest.end()) {
                let size = self.any_copy(manifest, |copy| self.check_size(copy));
                size.map_err(|error| self.defect_of(manifest, error))?;
            }
        }
        chain.reverse();
        Ok(chain)
    }

    /// Select the files of a backup to read again: the next ones in turn with about `bytes` bytes or `1 / runs` of all
    /// bytes, whichever is more, and all that were changed after their manifests. No file may be missing.
    pub fn plan_rereading(&self, last: &Manifest, bytes: u64, runs: u64) -> Rereading {
        let mut chain = self.chain(last).unwrap_or_default();
        let total: u64 = chain.iter().map(|manifest| manifest.bytes).sum();
        let mut left = bytes.max(total.div_ceil(runs));
        let done = chain.partition_point(|manifest| manifest.position <= last.reread);
        chain.rotate_left(done);
        let mut plan = Rereading::default();
        for manifest in chain {
            let changed = |name: &String| self.files.get(name).and_then(|file| file.modified);
            if left > 0 {
                left = left.saturating_sub(manifest.bytes);
                plan.next = manifest.position;
            } else if changed(&manifest.file) <= changed(&manifest.name) {
                continue;
            }
            plan.due.insert(manifest.end());
        }
        plan.files = plan.due.len();
        plan
    }

    /// The next defect of a backup: a missing file, or a damaged one among those that are due.
    pub fn defect(&self, last: &Manifest, rereading: &mut Rereading) -> Option<Box<Defect>> {
        let chain = match self.chain(last) {
            Ok(chain) => chain,
            Err(defect) => return Some(defect),
        };
        chain.iter().find_map(|manifest| {
            rereading.due.take(&manifest.end())?;
            let opened = self.any_copy(manifest, |copy| open_checked(&self.store, copy));
            opened.err().map(|error| self.defect_of(manifest, error))
        })
    }

    fn defect_of(&self, file: &Manifest, error: io::Error) -> Box<Defect> {
        let before = self.before(file).cloned();
        Box::new(Defect {
            is_gap: before.is_none() && file.first > 1,
            before,
            last: file.position,
            hash: file.chain_hash.clone(),
            error,
        })
    }

    /// Use the file of a manifest, or another one with the same events.
    pub(super) fn any_copy<T>(
        &self,
        manifest: &Manifest,
        mut read: impl FnMut(&Manifest) -> io::Result<T>,
    ) -> io::Result<T> {
        read(manifest).or_else(|error| {
            let same_end = self.by_end.get(&manifest.end()).into_iter().flatten();
            let mut copies =
                same_end.filter(|copy| copy.first == manifest.first && *copy != manifest);
            copies.find_map(|copy| read(copy).ok()).ok_or(error)
        })
    }

    /// Read one event of a manifest, without reading its whole file.
    pub(super) fn peek(&self, manifest: &Manifest, position: u64) -> io::Result<StoredEvent> {
        self.any_copy(manifest, |copy| {
            let path = self.store.locate(&copy.file);
            let events = open(&self.store, copy)?.events(position, 1, 0);
            let event = events.map_err(unreadable(&path))?.pop();
            event.ok_or_else(|| unusable(&path, format_args!("it lacks event {position}")))
        })
    }
}

/// The hash before the events of a manifest of an earlier release. `ends` are those of all manifests, by name.
fn previous_hash(
    folder: &Folder,
    manifest: &Manifest,
    ends: &BTreeMap<String, End>,
) -> Option<String> {
    if manifest.first == 1 {
        return Some(hex(&GENESIS));
    }
    if let Ok(file) = folder.segment(&manifest.file) {
        return Some(hex(&file.hashes().0));
    }
    let (position, hash) = ends.get(manifest.previous.as_ref()?)?;
    (*position == manifest.first - 1).then(|| hash.clone())
}

/// Whether a path leads to a backup: to a folder with its files, or to a manifest.
pub fn is_backup(path: &Path) -> bool {
    let is_ours = |name: &String| is_segment(name) || position_in_name(name).is_some();
    match path.is_dir() {
        true => local(path)
            .list()
            .is_ok_and(|files| files.keys().any(is_ours)),
        false => path.extension() == Some(OsStr::new("json")),
    }
}

/// Whether this is the name of a file with events. Those of an archive end with a longer number.
fn is_segment(name: &str) -> bool {
    let middle = name
        .strip_prefix("events-")
        .and_then(|rest| rest.strip_suffix(".segment"));
    let parts = middle.and_then(|middle| middle.split_once('-'));
    parts.is_some_and(|(_, id)| id.len() == 8)
}

/// The position of the first event in a file.
fn first_in_name(name: &str) -> Option<u64> {
    name.strip_prefix("events-")?
        .split_once('-')?
        .0
        .parse()
        .ok()
}

/// The end of the manifests that a reader of the events from `from` on can skip. These are before the last base, and their
/// names must show that each event is in one file, which a manifest continues. Otherwise they may hide another history.
fn floor(files: &Listing, from: u64) -> u64 {
    let from = from.min(Base::all(files).last().map_or(0, |base| base.position));
    let id = |name: &str| Some(name.rsplit_once('-')?.1.split_once('.')?.0.to_owned());
    let sorted = |position: fn(&str) -> Option<u64>| {
        let mut all: Vec<_> = files
            .keys()
            .filter_map(|name| Some((position(name)?, id(name))))
            .collect();
        all.sort();
        all
    };
    let firsts = sorted(|name| first_in_name(name).filter(|_| is_segment(name)));
    let lasts = sorted(position_in_name);
    let mut floor = 0;
    for (firsts, lasts) in firsts.windows(2).zip(lasts.windows(2)) {
        let ((first, id), (last, same_id)) = (&firsts[0], &lasts[0]);
        let is_alone = firsts[1] == (*last + 1, lasts[1].1.clone()) && lasts[1].0 > *last;
        if *first != floor + 1 || id != same_id || !is_alone || *last >= from {
            break;
        }
        floor = *last;
    }
    floor
}

/// Whether a file must be a manifest. Other files may be one.
fn is_manifest(name: &str) -> bool {
    position_in_name(name).is_some() && !name.starts_with('.')
}

fn list(store: &Store) -> io::Result<Listing> {
    store.list().map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => unreadable(&store.locate(""))(error),
        _ => error,
    })
}

/// Read files as manifests; `None` for those that are none, or are damaged. In a bucket, each takes a request.
fn read_manifests<'a>(
    store: &Store,
    files: &[(&'a String, &FileInfo)],
) -> io::Result<Vec<(&'a String, Option<Manifest>)>> {
    let read = |&(name, file): &(&'a String, &FileInfo)| {
        let manifest = match Manifest::read(store, name, file.bytes) {
            Err(error) if is_manifest(name) && error.kind() != ErrorKind::InvalidData => Err(error),
            result => Ok(result.ok().flatten()),
        };
        Ok((name, manifest?))
    };
    thread::scope(|scope| {
        let parts = files.chunks(files.len().div_ceil(READERS_MAX).max(READERS_MAX));
        let readers = parts.map(|part| {
            let read_part = move || part.iter().map(read).collect::<io::Result<Vec<_>>>();
            thread::Builder::new().spawn_scoped(scope, read_part)
        });
        let mut all = Vec::new();
        for reader in readers.collect::<io::Result<Vec<_>>>()? {
            let part = reader.join();
            all.extend(part.unwrap_or_else(|payload| panic::resume_unwind(payload))?);
        }
        Ok(all)
    })
}
