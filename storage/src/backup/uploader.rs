//! Continuous backup. The leader adds a small file, a *tail*, for the latest events. From time to time it writes the
//! events of all tails as one segment instead, and then deletes them.
//!
//! There is no lock. Each round starts from a fresh listing, and these rules keep the latest backup complete:
//!
//! - A tail continues a segment, or a tail of the same history. A segment continues only a segment.
//! - A history deletes only its own tails, and only if a segment that was read back has their events.
//! - A node confirms that it leads after it has listed, and again before it deletes. So every later leader sees the
//!   segment and builds on it, and a late file of an earlier leader has neither a higher number nor more events.
//! - Only segments get index files, and neither is ever deleted. So nodes can drop their events.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use snakepit_proto::hex;

use super::{BackupRun, BackupWriter, Folder, Manifest, Original, Rereading, Run};
use crate::base::Base;
use crate::file_store::Store;
use crate::history::History;
use crate::identity::now_ms;
use crate::segment::{IndexContent, IndexName, Points};

/// The node that uploads.
pub trait Leader: Original {
    /// The position of the last acknowledged event. Fails unless a quorum confirms afterwards that this node still leads.
    fn confirmed_end(&self) -> io::Result<u64>;
    /// Whether the events after a position are a reason for an upload.
    fn has_news(&self, after: u64) -> io::Result<bool>;
    /// If a restore began this history: the position at which its source ended when the restore read it.
    fn source_end(&self) -> io::Result<Option<u64>>;
    /// The last event that it has dropped.
    fn dropped(&self) -> u64 {
        0
    }
    /// The stored points of a session, from one position to another.
    fn points(&self, _session_id: &str, _first: u64, _last: u64) -> io::Result<Points> {
        Ok(Points::new())
    }
}

/// Tails are merged when they reach one of these limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Merging {
    /// This also ends each file.
    pub bytes: u64,
    pub age_ms: u64,
    pub files: usize,
}

impl Default for Merging {
    fn default() -> Self {
        Self {
            bytes: 64 << 20,
            age_ms: 3_600_000,
            files: 256,
        }
    }
}

/// What a round has found and done. Each part is true as soon as it is set, even if the round fails later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// The last event that the folder holds.
    pub position: Option<u64>,
    /// See [`Folder::keys_copied_ms`].
    pub keys_copied_ms: u64,
    /// Whether a new segment ends at `position`, and no older events are left to upload.
    pub has_final_segment: bool,
    /// Whether the round failed while it was writing a file or reading it back.
    pub has_wasted_file: bool,
    /// Whether the file was too small for all new events, so that the next round should follow at once.
    pub is_behind: bool,
    /// The events up to this position are in segments that all have index files.
    pub indexed: u64,
}

/// Uploads the events of a cluster, one file in each round.
#[derive(Debug, Default)]
pub struct Uploader {
    /// The result of the last listing, so that each manifest is read only once.
    known: Option<Folder>,
    pub(super) merging: Merging,
}

impl Uploader {
    /// An uploader whose segments suit `archive.local_bytes_max`.
    pub fn new(local_bytes_max: u64) -> Self {
        let mut this = Self::default();
        this.merging.bytes = Self::segment_bytes(local_bytes_max);
        this
    }

    /// The folder as the last round has left it.
    pub fn folder(&self) -> Option<&Folder> {
        self.known.as_ref()
    }

    /// The size at which a segment ends. Nodes cannot drop the events of tails, so these must stay well below their limit.
    pub fn segment_bytes(local_bytes_max: u64) -> u64 {
        match (local_bytes_max, Merging::default().bytes) {
            (0, bytes) => bytes,
            (_, bytes) => (local_bytes_max / 16).clamp(1, bytes),
        }
    }

    /// Copy missing files again, add a file with the new events, delete merged tails, and add missing index files.
    ///
    /// # Errors
    ///
    /// If the folder belongs to another cluster, a request fails, or the node no longer leads. The next round continues.
    pub fn upload(
        &mut self,
        store: &Store,
        leader: &dyn Leader,
        origin: BackupRun,
        round: &mut Round,
    ) -> io::Result<()> {
        let folder = Folder::read_again(store, self.known.as_ref())?;
        let (began_ms, end) = (now_ms(), leader.confirmed_end()?);
        let mut run = Run {
            original: leader,
            folder: self.known.insert(folder),
            origin,
            bytes: 0,
        };
        let (mut segment, mut last) = resume(&mut run, leader, end, round)?;
        let held = last.as_ref().map_or(0, |last| last.position);
        (round.position, round.keys_copied_ms) = (Some(held), run.folder.keys_copied_ms());
        let origin = BackupRun {
            time: leader.time(began_ms),
            sequence: run.folder.next_sequence(),
            reread: segment.as_ref().map_or(0, |segment| segment.reread),
            ..run.origin.clone()
        };
        // A base is of no use until its last event is here, which may be the record of a backup.
        let awaits = |base: &Base| (held + 1..=end).contains(&base.position);
        if held < end && (leader.has_news(held)? || Base::all(&run.folder.files).iter().any(awaits))
        {
            // A new archive can replace the old one only once segments have all dropped events.
            let merged = segment.as_ref().map_or(0, |segment| segment.position);
            let merges =
                merged < leader.dropped() || self.merging.is_due(run.folder, last.as_ref());
            let before = if merges { &segment } else { &last }.as_ref();
            let bytes_max = self.merging.bytes;
            let is_full =
                |writer: &BackupWriter<'_>| writer.position() > held && writer.bytes() >= bytes_max;
            round.has_wasted_file = true;
            let (writer, own) = run.fill(before, end, is_full)?;
            let is_behind = writer.position() < end;
            let is_tail = before.is_some_and(|before| before.is_tail) || !(merges || is_behind);
            let manifest = writer.finish(BackupRun {
                time: if is_behind { own.time } else { origin.time },
                checkpoint: own.checkpoint,
                is_tail,
                ..origin
            })?;
            round.has_wasted_file = false;
            run.folder.add_written(&manifest);
            round.position = Some(manifest.position);
            (round.has_final_segment, round.is_behind) = (!is_tail && !is_behind, is_behind);
            if !is_tail {
                segment = Some(manifest.clone());
            }
            last = Some(manifest);
        } else if let Some(last) = &last
            && run.folder.latest().map(Manifest::end) != Some(last.end())
        {
            // Somebody else's file has arrived late, and a restore would choose it.
            BackupWriter::repeat(store, last, origin)?;
        }
        let Some((segment, last)) = segment.zip(last) else {
            return Ok(());
        };
        // A key that may not delete must not keep the nodes from dropping events.
        let deleted = delete_merged(&run, leader, &segment, &last);
        write_indexes(&mut run, leader, &segment, round).and(deleted)
    }
}

/// Give an index to each file up to a segment. If that takes longer than the interval, the next round continues.
fn write_indexes(
    run: &mut Run<'_>,
    leader: &dyn Leader,
    segment: &Manifest,
    round: &mut Round,
) -> io::Result<()> {
    let end = Instant::now() + Duration::from_secs(run.origin.interval_s);
    let names = IndexName::all(&run.folder.files).into_iter();
    let indexed: BTreeSet<_> = names.map(|name| name.segment).collect();
    let chain = run.folder.chain(segment).map_err(|defect| defect.error)?;
    let (chain, mut before): (Vec<_>, _) = (chain.into_iter().cloned().collect(), None);
    let mut has_written = false;
    for file in chain {
        if has_written && Instant::now() > end {
            round.is_behind = true;
            break;
        }
        // The `snakepit backup` of earlier releases continues tails, but no node may depend on one.
        let is_lasting = |copy: &&Manifest| !copy.is_tail && copy.first == file.first;
        if !run.folder.by_end[&file.end()]
            .iter()
            .any(|copy| is_lasting(&copy))
        {
            run.copy(before.clone(), file.position, None, false)?;
        }
        // Only the nodes find out which copy is intact, if a file was repaired.
        let mut done = BTreeSet::new();
        for copy in run.folder.by_end[&file.end()].iter().filter(is_lasting) {
            let is_new = !indexed.contains(&copy.file) && done.insert(&copy.file);
            if is_new && run.folder.files.contains_key(&copy.file) {
                let (first, last) = (copy.first, copy.position);
                let previous = blake3::Hash::from_hex(&copy.previous_hash)
                    .map_err(io::Error::other)?
                    .into();
                let content = IndexContent::of(previous, leader.events(first, last))?;
                let points = |session_id: &str| leader.points(session_id, first, last);
                content.write(&run.folder.store, (&copy.file, copy.bytes), points)?;
                has_written = true;
            }
        }
        round.indexed = file.position;
        before = Some(file);
    }
    Ok(())
}

impl Merging {
    /// Whether the tails at the end of a backup have reached a limit.
    fn is_due(self, folder: &Folder, last: Option<&Manifest>) -> bool {
        let chain = last.and_then(|last| folder.chain(last).ok());
        let newest_first = chain.into_iter().flatten().rev();
        let tails: Vec<_> = newest_first.take_while(|file| file.is_tail).collect();
        let is_old = |tail: &&Manifest| now_ms().saturating_sub(tail.last_event_ms) >= self.age_ms;
        tails.len() >= self.files
            || tails.iter().map(|tail| tail.bytes).sum::<u64>() >= self.bytes
            || tails.last().is_some_and(is_old)
    }
}

/// Check and repair the folder. Returns its last segment with events of the cluster, and the file to continue.
fn resume(
    run: &mut Run<'_>,
    leader: &dyn Leader,
    end: u64,
    round: &mut Round,
) -> io::Result<(Option<Manifest>, Option<Manifest>)> {
    run.check_owner(end)?;
    if run.has_rival() {
        return Err(io::Error::other(format!(
            "the latest backup in {} is of another history, which this cluster has not replaced; hint: give this cluster its own archive.url, or take over this one with `snakepit backup URL`",
            run.folder.store.locate("")
        )));
    }
    check_takeover(run, leader)?;
    let segment = run.last_segment(end)?;
    if let Some(segment) = &segment {
        let report = |problem: &str| tracing::warn!(problem, "the archive was repaired");
        let repaired = run.repair(segment, &mut Rereading::default(), report);
        round.has_wasted_file = repaired.is_err();
        repaired?;
    }
    let merged = segment.as_ref().map_or(0, |segment| segment.position);
    let whole = run.folder.whole();
    let tail = run.last_common(end, |file| {
        file.position > merged && is_own_tail(run, file) && whole.contains_key(&file.end())
    })?;
    Ok((segment.clone(), tail.or(segment)))
}

/// Refuse the first upload of a restored cluster if the folder has later events than the restore saw. Then the old cluster
/// may still run, and a file of this history would lock it out.
fn check_takeover(run: &Run<'_>, leader: &dyn Leader) -> io::Result<()> {
    let own = run.origin.history.as_ref().map(History::id);
    if run.folder.histories().any(|other| Some(other.id()) == own) {
        return Ok(());
    }
    let Some(latest) = run.folder.latest() else {
        return Ok(());
    };
    match leader.source_end()? {
        Some(seen) if seen < latest.position => Err(io::Error::other(format!(
            "{} has events up to {}, but this cluster was restored from a source that ended with event {seen}, so the old cluster may still be running; hint: give this cluster its own archive.url, or, if the old cluster is gone, take over this one with `snakepit backup URL`",
            run.folder.store.locate(""),
            latest.position
        ))),
        _ => Ok(()),
    }
}

fn is_own_tail(run: &Run<'_>, file: &Manifest) -> bool {
    let both = file.history.as_ref().zip(run.origin.history.as_ref());
    file.is_tail && both.is_some_and(|(writer, own)| writer.id() == own.id())
}

/// Delete the tails whose events are in the segments up to `segment`, unless `last` still needs them.
fn delete_merged(
    run: &Run<'_>,
    leader: &dyn Leader,
    segment: &Manifest,
    last: &Manifest,
) -> io::Result<()> {
    let mut tails: Vec<_> = run.folder.manifests().collect();
    tails.retain(|file| file.position <= segment.position && is_own_tail(run, file));
    if tails.is_empty() {
        return Ok(());
    }
    // The `snakepit backup` of earlier releases continues tails, so even a segment may need some.
    let mut needed = BTreeSet::new();
    for end in [segment, last] {
        let chain = run.folder.chain(end).map_err(|defect| defect.error)?;
        needed.extend(chain.into_iter().map(|manifest| &manifest.file));
    }
    leader.confirmed_end()?;
    for tail in tails {
        if !needed.contains(&tail.file) && hex(&leader.hash_at(tail.position)?) == tail.chain_hash {
            // The manifest goes last, so that the next round finds what an interrupted one has left.
            run.folder.store.delete(&tail.file)?;
            run.folder.store.delete(&tail.name)?;
        }
    }
    Ok(())
}
