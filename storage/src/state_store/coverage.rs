//! Finds the files of the archive that have a node's events, and records them in its directory of dropped events.
//!
//! A file counts only after it was read back, and is proven to have this node's events. Events that no file has stop the
//! dropping, unless an operator has accepted their loss.

use std::cell::RefCell;
use std::io::{self, ErrorKind};

use rocksdb::WriteBatch;

use super::db::StateDb;
use super::dropped::{ANY_KEY, Directory, Span, files_key, recorded_url};
use super::{columns, events};
use crate::codec::segment_index::{DIRECTORY, MENTION, Outline, RemoteFiles, SHORT_HASH_BYTES};
use crate::codec::{self, keys};
use crate::file_store::{Listing, Store, is_outage};
use crate::segment::{Gap, IndexContent, IndexFile, IndexName, Loss, is_missing};

/// The files of a segment, and its part of the directory.
pub(super) struct Checked(pub RemoteFiles, Vec<u8>);

impl Checked {
    pub(super) fn of(name: &IndexName, file: IndexFile) -> io::Result<Self> {
        let directory = file.get(&[DIRECTORY])?;
        let files = RemoteFiles {
            index: name.name.clone(),
            segment_bytes: file.head.segment_bytes,
            outline: file.head.outline,
        };
        Ok(Self(files, directory))
    }

    /// A placeholder for lost events. Reads fail if they need it.
    fn lost(outline: Outline, directory: Vec<u8>) -> Self {
        let files = RemoteFiles {
            index: format!(
                "events-{}-lost.{}-0-lost.index",
                outline.first, outline.last
            ),
            segment_bytes: 0,
            outline,
        };
        Self(files, directory)
    }

    /// Like [`Self::lost`], for events that may have any key, so that no search silently misses one.
    pub(super) fn unknown(
        first: u64,
        (last, hash): (u64, [u8; 32]),
        (time_ms, raft_index): (u64, u64),
    ) -> Self {
        let outline = Outline {
            first,
            last,
            hash,
            time_ms,
            raft_index,
            calls_ms: Some((0, time_ms)),
            ..Outline::default()
        };
        Self::lost(outline, ANY_KEY.to_vec())
    }

    /// Use this segment for its events after `after`, instead of any others.
    pub(super) fn record(&self, db: &StateDb, after: u64) -> io::Result<()> {
        let (tree, last) = (db.column(columns::TREE)?, self.0.outline.last);
        let (mut batch, mut directory) = (WriteBatch::default(), Directory::of(db)?);
        let mut next = after + 1;
        while let Some(old) = directory.span_at(next)?
            && old.files.outline.last < last
        {
            batch.delete_cf(tree, files_key(old.files.outline.last));
            next = old.files.outline.last + 1;
        }
        batch.put_cf(tree, files_key(last), codec::encode(&self.0)?);
        for hash in self.1.chunks(SHORT_HASH_BYTES) {
            batch.put_cf(tree, [&[MENTION], hash, &keys::number(last)].concat(), []);
        }
        db.write(batch, true).map(drop)
    }
}

/// One listing of `archive.url`.
pub(super) struct Listed<'a> {
    db: &'a StateDb,
    store: Store,
    files: Listing,
    /// The index files of events that this node has applied.
    indexes: Vec<IndexName>,
    accepted: Vec<Gap>,
    lost: RefCell<Vec<Loss>>,
    is_stopped: &'a dyn Fn() -> bool,
}

impl<'a> Listed<'a> {
    /// List the archive for a node with `size` events.
    pub(super) fn read(
        db: &'a StateDb,
        url: &str,
        size: u64,
        is_stopped: &'a dyn Fn() -> bool,
    ) -> io::Result<Self> {
        let remote = db.segments().remote();
        let store = remote.store(url)?;
        let files = store.list().inspect_err(|_| remote.forget())?;
        let mut indexes = IndexName::all(&files);
        indexes.retain(|name| name.last <= size);
        let hash_at = |position| events::hash_at(db, position).map(Vec::from);
        Ok(Self {
            db,
            store,
            indexes,
            accepted: Gap::accepted(&files, size, hash_at)?,
            files,
            lost: RefCell::default(),
            is_stopped,
        })
    }

    /// Publish the losses that were found so far.
    pub(super) fn report_losses(&self) {
        self.db.segments().remote().set_lost(self.lost.take());
    }

    fn add_loss(&self, (first, last): (u64, u64), is_damaged: bool, is_accepted: bool) {
        let mut lost = self.lost.borrow_mut();
        match lost.last_mut() {
            Some(before) if before.last + 1 == first && before.is_accepted == is_accepted => {
                (before.last, before.is_damaged) = (last, before.is_damaged || is_damaged);
            }
            _ => lost.push(Loss {
                first,
                last,
                is_damaged,
                is_accepted,
            }),
        }
    }

    fn has(&self, span: &Span) -> bool {
        let has = |name, bytes| self.files.get(name).is_some_and(|file| file.bytes == bytes);
        let Ok(index) = span.name() else {
            return false;
        };
        has(&index.name, index.bytes) && has(&index.segment, span.files.segment_bytes)
    }

    /// Check and record segments with the events after `covered`, until they reach `target` or there are no more. Returns
    /// where they end, and the failure that has ended them.
    pub(super) fn cover(&self, mut covered: u64, target: u64) -> (u64, io::Result<()>) {
        // This node may lack the events of a segment. Then the hash at the end of a later one proves them.
        let mut unproven: Vec<Checked> = Vec::new();
        let mut extend = || {
            while covered < target && !(self.is_stopped)() {
                let before = unproven.last().map(|checked| &checked.0.outline);
                let (checked, is_proven) = match self.next(covered, before) {
                    Ok(Some(found)) => found,
                    Err(error) if error.kind() != ErrorKind::InvalidData => return Err(error),
                    result => match self.skip_accepted(covered)? {
                        Some(last) => {
                            (covered, unproven) = (last, Vec::new());
                            continue;
                        }
                        None => return result.map(drop),
                    },
                };
                unproven.push(checked);
                for checked in unproven.extract_if(.., |_| is_proven) {
                    checked.record(self.db, covered)?;
                    covered = checked.0.outline.last;
                }
            }
            Ok(())
        };
        let result = extend();
        (covered, result)
    }

    /// If the loss of the event after `covered` was accepted, make a span end within that gap, and return where.
    fn skip_accepted(&self, covered: u64) -> io::Result<Option<u64>> {
        let (db, first) = (self.db, covered + 1);
        let Some(gap) = self.accepted.iter().find(|gap| gap.contains(first)) else {
            return Ok(None);
        };
        let (mut directory, mut last) = (Directory::of(db)?, gap.last);
        match directory.span_at(first)? {
            Some(span) if *span.positions.end() <= last => last = *span.positions.end(),
            // The archive may have the rest of this span in another file.
            Some(span) => {
                let outline = Outline {
                    first,
                    last,
                    hash: gap.hash,
                    ..span.files.outline.clone()
                };
                Checked::lost(outline, directory.hashes_in(&span)?).record(db, covered)?;
            }
            None => {
                let own = (first..=last).map(|position| events::read_one(db, position));
                let checked = match IndexContent::of(gap.previous, own) {
                    // They were in a segment of `log archive`.
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        let next = super::past::decode(&events::read_one(db, last + 1)?)?;
                        Checked::unknown(first, (last, gap.hash), (next.time_ms, next.raft_index))
                    }
                    content => {
                        let (outline, directory) = content?.into_directory();
                        Checked::lost(outline, directory)
                    }
                };
                checked.record(db, covered)?;
            }
        }
        self.add_loss((first, last), false, true);
        Ok(Some(last))
    }

    /// An intact segment that continues `before`, or else has the event after `covered`. Also returns whether it is proven to
    /// have the events of this node.
    fn next(&self, covered: u64, before: Option<&Outline>) -> io::Result<Option<(Checked, bool)>> {
        let next = before.map_or(covered, |before| before.last) + 1;
        let check = |name: &IndexName, own_hash: Option<[u8; 32]>| {
            let file = IndexFile::open(&self.store, name)?;
            let outline = &file.head.outline;
            // The archive may also have the events of a cluster that this one has replaced.
            if own_hash.is_some_and(|hash| hash != outline.hash)
                || before.is_some_and(|before| before.hash != outline.previous)
            {
                return Ok(None);
            }
            file.check(&self.store)?;
            Ok(Some((Checked::of(name, file)?, own_hash.is_some())))
        };
        let earlier = self.indexes.partition_point(|name| name.last < next);
        let mut candidates = Vec::new();
        for name in self.indexes[earlier..].iter().filter(|it| it.first <= next) {
            let own_hash = match events::hash_at(self.db, name.last) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    let gap = self.accepted.iter().find(|gap| gap.first == name.last + 1);
                    gap.map(|gap| gap.previous)
                }
                hash => Some(hash?),
            };
            candidates.push((name, own_hash));
        }
        // An unproven segment may be a dead end.
        candidates.sort_by_key(|(_, own_hash)| own_hash.is_none());
        let mut result: io::Result<_> = Ok(None);
        for (name, own_hash) in candidates {
            match check(name, own_hash) {
                Ok(None) => {}
                Err(error) if !is_outage(&error) => result = Err(error),
                found => return found,
            }
        }
        result
    }

    /// Make sure that the archive has all dropped events. It may have them in other files than before: after a repair, or
    /// because the leader has filled a new archive from the old one. Returns where these files end.
    pub(super) fn check_dropped(&self, target: u64) -> io::Result<u64> {
        let (dropped, remote) = (self.db.dropped(), self.db.segments().remote());
        let (suspects, mut covered, mut failure) = (remote.suspects(), 0, None);
        let earlier_url = Some(recorded_url(self.db)?).filter(|url| *url != remote.url());
        // Names and sizes are enough only for files that were read in this archive.
        let read_back = earlier_url
            .as_ref()
            .map_or(u64::MAX, |_| remote.read_back());
        for span in Directory::of(self.db)?.spans(dropped)? {
            let last = *span.positions.end();
            let needed = last.min(dropped);
            // The rest of a partly dropped segment may have been damaged since.
            let loses_copy = last.min(target) > dropped;
            let is_trusted = last <= read_back && !suspects.contains(&span.files.index);
            if self.has(&span) && is_trusted && !loses_copy {
                covered = covered.max(last);
                continue;
            }
            let result;
            (covered, result) = self.cover(covered, needed);
            if failure.is_none() {
                remote.set_read_back(covered.max(remote.read_back()));
            }
            let is_damaged = match &result {
                Err(error) if error.kind() == ErrorKind::InvalidData => true,
                Ok(()) if covered >= needed => continue,
                Ok(()) if !(self.is_stopped)() => false,
                _ => return result.and(Err(ErrorKind::Interrupted.into())),
            };
            let (url, first) = (self.store.locate(""), covered + 1);
            let is_moving = earlier_url.is_some()
                && !events::read(self.db, first, 2, 0).is_err_and(|it| is_missing(&it));
            let hint = match &earlier_url {
                Some(old) if is_moving => format!(
                    "set archive.url to {old} again, or keep that readable until the leader has copied its events; if it is gone for good, create it again, empty"
                ),
                _ => format!(
                    "check that its share is mounted, put the files back, or copy all files of another backup there; if they are gone for good, run `snakepit backup '{url}' --accept-loss`"
                ),
            };
            let files = span.name()?.segment;
            failure.get_or_insert(result.err().unwrap_or_else(|| {
                io::Error::other(format!(
                    "{url} lacks dropped events from {first} on, in {files} or its index; hint: {hint}"
                ))
            }));
            if is_moving {
                break;
            }
            self.add_loss((first, needed), is_damaged, false);
            covered = needed;
        }
        if let Some(failure) = failure {
            self.report_losses();
            return Err(failure);
        }
        suspects.iter().for_each(|name| remote.clear_suspect(name));
        Ok(covered)
    }
}
