//! One run of `snakepit backup`: checks and repairs earlier files, and adds all new events.

use std::io;

use super::{BackupRun, BackupWriter, Manifest, Rereading, Run};
use crate::file_store::FileInfo;
use crate::segment::Gap;
use crate::tree::Hash;

/// Each run rereads at least this many bytes of old files, and enough to read all of them in this many runs.
const REREAD_BYTES: u64 = 1 << 30;
const REREAD_RUNS: u64 = 7;

/// What to back up.
#[derive(Clone, Debug, Default)]
pub struct BackupRequest {
    /// The last event to copy.
    pub size: u64,
    /// See [`Manifest::time`].
    pub time: String,
    /// Whether to read all old files again.
    pub rereads_all: bool,
    /// Accept the loss of the events up to here that can't be repaired.
    pub accepts_through: u64,
    /// If the backup starts over with a base: the position and the chain hash of the last lost event.
    pub lost: Option<(u64, Hash)>,
}

/// What a run has done.
#[derive(Debug, Default)]
pub struct BackupOutcome {
    /// Position of the first new event. It is above the last one if there were none.
    pub first: u64,
    /// The last manifest of the backup.
    pub last: Manifest,
    /// Number of old files that were read again.
    pub reread: usize,
    /// The last event before the base with which the backup begins; 0 if it begins with event 1.
    pub lost: u64,
    /// The gaps whose loss this run has accepted.
    pub accepted: Vec<Gap>,
    /// Why the backup is incomplete, although it has all new events.
    pub problem: Option<String>,
}

impl Run<'_> {
    /// Repair the folder, and copy the events that it lacks. [`Self::check_owner`] must have succeeded. Each complete file
    /// gets its manifest, so an interrupted run resumes there.
    ///
    /// # Errors
    ///
    /// `NotFound` if the cluster has lost some of the new events. Then the backup has to start over with a base.
    pub fn back_up(
        &mut self,
        request: &BackupRequest,
        mut repaired: impl FnMut(&str),
    ) -> io::Result<BackupOutcome> {
        let size = request.size;
        let latest = self.folder.latest().map(Manifest::end);
        let mut common = self.last_segment(size)?;
        let mut rereading = Rereading::default();
        if let Some(common) = &common {
            self.repair(common, &mut rereading, &mut repaired)?;
            let runs = if request.rereads_all { 1 } else { REREAD_RUNS };
            rereading = self.folder.plan_rereading(common, REREAD_BYTES, runs);
            rereading.add_lost(self.folder, &self.original.lost());
            self.repair(common, &mut rereading, &mut repaired)?;
        }
        let end = BackupRun {
            time: request.time.clone(),
            sequence: self.folder.next_sequence(),
            reread: rereading.next,
            ..self.origin.clone()
        };
        let mut first = common.as_ref().map_or(0, |common| common.position) + 1;
        if let Some(lost) = request.lost {
            (first, common) = (lost.0 + 1, Some(self.copy_after_loss(lost, size, "")?));
        }
        let last = match common {
            Some(common) if common.position == size && latest == Some(common.end()) => common,
            Some(common) if common.position == size => {
                BackupWriter::repeat(&self.folder.store, &common, end)?
            }
            common => self.copy(common, size, Some(&end), true)?,
        };
        let mut outcome = BackupOutcome {
            first,
            reread: rereading.files,
            ..BackupOutcome::default()
        };
        self.repair(&last, &mut Rereading::default(), &mut repaired)?;
        outcome.accepted = self.open_gaps(0, &last)?;
        outcome
            .accepted
            .retain(|gap| gap.last <= request.accepts_through);
        for gap in &outcome.accepted {
            gap.accept(&self.folder.store)?;
            self.folder.files.insert(gap.marker(), FileInfo::default());
        }
        // A backup that begins with a base doesn't need the events before it.
        let chain = self.folder.chain(&last).map_err(|defect| defect.error)?;
        let first_gap = self.folder.gaps.keys().next().map_or(u64::MAX, |end| end.0);
        let begins = |file: &&Manifest| file.previous.is_none() && file.first > first_gap;
        outcome.lost = chain.into_iter().rfind(begins).map_or(0, |it| it.first - 1);
        outcome.problem = self.gap_problem(outcome.lost, &last)?;
        if outcome.lost > 0 {
            self.folder.gaps.retain(|end, _| end.0 > outcome.lost);
            self.folder.is_repairing = false;
            self.folder.first_base(&last)?;
        }
        Ok(BackupOutcome { last, ..outcome })
    }
}
