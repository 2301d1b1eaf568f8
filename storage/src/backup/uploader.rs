//! Continuous backup. The leader adds a small file, a *tail*, for the latest events. From time to time it writes the
//! events of all tails as one segment instead, and then deletes them.
//!
//! There is no lock. Each round starts from a fresh listing, and these rules keep the latest backup complete:
//!
//! - A tail continues a segment, or a tail of the same history. A segment continues only a segment.
//! - A history deletes only its own tails, if a segment that was read back has their events, and no other file needs them.
//! - After each listing, a node confirms that it leads and owns the folder. It lists again before it deletes. So every
//!   later leader sees the segment and builds on it, and a late file of an earlier leader has neither a higher number nor
//!   more events.
//! - Lost events never stop the uploads. They leave a gap, and a later base makes the backup restorable.
//! - Only segments get index files, and neither is ever deleted. So nodes can drop their events.

mod indexes;

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;

use super::run::is_unreadable;
use super::{
    BackupRun, BackupWriter, Folder, Manifest, Original, Points, Rereading, Run, Takeover,
};
use crate::base::Base;
use crate::file_store::Store;
use crate::identity::now_ms;

/// Uploads are numbered from here, so that the files of a nightly backup don't become the latest ones if they are copied
/// into the archive.
const FIRST_SEQUENCE: u64 = 1 << 32;

/// The node that uploads.
pub trait Leader: Original {
    /// The position of the last acknowledged event. Fails unless a quorum confirms afterwards that this node still leads.
    fn confirmed_end(&self) -> io::Result<u64>;
    /// Whether the events after a position are a reason for an upload.
    fn has_news(&self, after: u64) -> io::Result<bool>;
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    /// Whether the folder has all new events, so that a base may be added.
    pub allows_base: bool,
    /// What an operator needs to know about lost events.
    pub gap: Option<String>,
}

/// Uploads the events of a cluster, one file in each round.
#[derive(Debug, Default)]
pub struct Uploader {
    /// The result of the last listing, so that each manifest is read only once.
    known: Option<Folder>,
    pub(super) merging: Merging,
    is_stopping: bool,
}

impl Uploader {
    /// An uploader whose segments suit `archive.local_bytes_max`.
    pub fn new(local_bytes_max: u64) -> Self {
        let mut this = Self::default();
        this.merging.bytes = Self::segment_bytes(local_bytes_max);
        this
    }

    /// From now on, only add tails. This is quick, and safe for a node that can't confirm that it leads.
    pub fn wind_down(&mut self) {
        self.is_stopping = true;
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
        let (mut segment, mut last) = resume(&mut run, end, !self.is_stopping, round)?;
        let held = last.as_ref().map_or(0, |last| last.position);
        (round.position, round.keys_copied_ms) = (Some(held), run.folder.keys_copied_ms());
        let origin = BackupRun {
            time: leader.time(began_ms),
            sequence: run.folder.next_sequence().max(FIRST_SEQUENCE),
            reread: segment.as_ref().map_or(0, |segment| segment.reread),
            ..run.origin.clone()
        };
        // A base is of no use until its last event is here, which may be the record of a backup.
        let awaits = |base: &Base| (held + 1..=end).contains(&base.position);
        if held < end && (leader.has_news(held)? || Base::all(&run.folder.files).iter().any(awaits))
        {
            // A new archive can replace the old one only once segments have all dropped events.
            let merged = segment.as_ref().map_or(0, |segment| segment.position);
            let is_due = !self.is_stopping && self.merging.is_due(run.folder, last.as_ref());
            let merges = is_due || merged < leader.dropped();
            let before = if merges { &segment } else { &last }.as_ref();
            let bytes_max = self.merging.bytes;
            let is_full =
                |writer: &BackupWriter<'_>| writer.position() > held && writer.bytes() >= bytes_max;
            round.has_wasted_file = true;
            let manifest = match run.fill(before, end, Some(is_full)) {
                Ok((writer, own)) => {
                    let is_behind = writer.position() < end;
                    writer.finish(BackupRun {
                        time: if is_behind { own.time } else { origin.time },
                        checkpoint: own.checkpoint,
                        is_tail: before.is_some_and(|it| it.is_tail) || !(merges || is_behind),
                        ..origin
                    })?
                }
                Err(error) if is_unreadable(&error) => {
                    let from = before.map_or(0, |before| before.position) + 1;
                    let first = run.copy_after_gap(from, end);
                    first.map_err(|own| if is_unreadable(&own) { error } else { own })?;
                    // The next round finds the gap, and makes this file part of the latest backup.
                    (round.has_wasted_file, round.is_behind) = (false, true);
                    return Ok(());
                }
                Err(error) => return Err(error),
            };
            let (is_tail, is_behind) = (manifest.is_tail, manifest.position < end);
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
        round.allows_base = !round.is_behind;
        let Some((segment, last)) = segment.zip(last).filter(|_| !self.is_stopping) else {
            return Ok(());
        };
        round.gap = run.gap_problem(0, &last)?;
        let indexed = indexes::write(&mut run, leader, &segment, round);
        let deleted = delete_merged(&run, leader, &segment);
        // A key that may not delete gets bases all the same.
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::AlreadyExists;
        round.allows_base &= !deleted.as_ref().is_err_and(is_refused);
        indexed.and(deleted)
    }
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
    end: u64,
    repairs: bool,
    round: &mut Round,
) -> io::Result<(Option<Manifest>, Option<Manifest>)> {
    run.check_owner(end, Takeover::Never)?;
    let segment = run.last_segment(end)?;
    if let Some(segment) = segment.as_ref().filter(|_| repairs) {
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

fn is_own_tail(run: &Run<'_>, file: &Manifest) -> bool {
    let both = file.history.as_ref().zip(run.origin.history.as_ref());
    file.is_tail && both.is_some_and(|(writer, own)| writer.id() == own.id())
}

/// Delete the tails whose events are in the segments up to `segment`.
fn delete_merged(run: &Run<'_>, leader: &dyn Leader, segment: &Manifest) -> io::Result<()> {
    // Tails may have the only copy of events that segments have lost.
    let gaps = run.folder.gaps.keys().map(|end| end.0);
    let lost = gaps.chain(leader.lost().iter().map(|loss| loss.last)).max();
    let covered = lost.unwrap_or(0) + 1..=segment.position;
    if merged_tails(run, &covered)?.is_empty() {
        return Ok(());
    }
    let run = Run {
        original: leader,
        folder: &mut Folder::read_again(&run.folder.store, Some(run.folder))?,
        origin: run.origin.clone(),
        bytes: 0,
    };
    run.check_owner(leader.confirmed_end()?, Takeover::Never)?;
    for tail in merged_tails(&run, &covered)? {
        // The manifest goes last, so that the next round finds what an interrupted one has left.
        run.folder.store.delete(&tail.file)?;
        run.folder.store.delete(&tail.name)?;
    }
    Ok(())
}

/// The own tails within a range that no other file continues, the latest first. Such a file may be a later tail, a segment
/// from the `snakepit backup` of an earlier release, or part of a history that was given up.
fn merged_tails<'a>(
    run: &'a Run<'_>,
    covered: &RangeInclusive<u64>,
) -> io::Result<Vec<&'a Manifest>> {
    let (mut merged, mut needed) = (Vec::new(), BTreeSet::new());
    for (end, files) in run.folder.by_end.iter().rev() {
        let is_lasting = |file: &Manifest| !file.is_tail && run.folder.check_size(file).is_ok();
        let is_free = !needed.contains(end) || files.iter().any(is_lasting);
        for file in files {
            let is_covered = covered.contains(&file.first) && covered.contains(&file.position);
            if is_free && is_covered && is_own_tail(run, file) && run.has(file)? == Some(true) {
                merged.push(file);
            } else {
                needed.insert(file.start());
            }
        }
    }
    Ok(merged)
}
