//! Copies the events of missing and damaged files again. Events that the cluster can't read either become a gap, which
//! the rest of the run skips. Every run tries them again, so a gap closes as soon as its events are back.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use snakepit_machine::wording::without_hint;
use snakepit_proto::hex;

use super::file::open_checked;
use super::manifest::End;
use super::run::is_unreadable;
use super::{Manifest, Rereading, Run};
use crate::base::Base;
use crate::codec::stored_event::GENESIS;
use crate::segment::Gap;

impl Run<'_> {
    /// Repair the files of a backup. `repaired` is told about each.
    pub(super) fn repair(
        &mut self,
        last: &Manifest,
        rereading: &mut Rereading,
        mut repaired: impl FnMut(&str),
    ) -> io::Result<()> {
        self.folder.is_repairing = true;
        let mut tried = BTreeSet::new();
        while let Some(defect) = self.folder.defect(last, rereading) {
            if defect.error.kind() != ErrorKind::InvalidData {
                return Err(defect.error);
            }
            let problem = defect.error.to_string();
            let problem = without_hint(&problem);
            if !tried.insert((defect.last, defect.is_gap)) {
                let message =
                    format!("{problem}, and cannot be repaired; hint: use a new directory");
                return Err(io::Error::other(message));
            }
            let before = match defect.is_gap {
                true => self.last_segment(defect.last - 1)?,
                false => defect.before,
            };
            match self.copy(before, defect.last, None, defect.is_gap) {
                Ok(_) => repaired(&format!("{problem}; its events were copied again")),
                Err(error) if is_unreadable(&error) => self.skip((defect.last, defect.hash))?,
                Err(error) => {
                    let message = format!("{problem}, and cannot be repaired: {error}");
                    return Err(io::Error::new(error.kind(), message));
                }
            }
        }
        Ok(())
    }

    /// Copy the last of some unreadable events if the cluster still has them. Otherwise record them as a gap.
    fn skip(&mut self, end: End) -> io::Result<()> {
        // A damaged file may have the right size, and must not be chosen over one with its last events.
        let mut has_copy = false;
        for file in self.folder.by_end.get(&end).into_iter().flatten() {
            match open_checked(&self.folder.store, file) {
                Ok(_) => has_copy |= !file.previous_hash.is_empty(),
                Err(error) if error.kind() != ErrorKind::InvalidData => return Err(error),
                Err(_) => drop(self.folder.files.remove(&file.file)),
            }
        }
        if has_copy {
            return Ok(());
        }
        // A known loss is skipped at once, however many files it spans.
        let mut lost = self.original.lost().into_iter();
        let loss = lost.find(|loss| (loss.first..=loss.last).contains(&end.0));
        let before = self.last_segment(loss.map_or(end.0, |loss| loss.first) - 1)?;
        let start = before.map_or_else(|| (0, hex(&GENESIS)), |before| before.end());
        match self.copy_after_gap(start.0 + 1, end.0) {
            Ok(first) if first.position < end.0 => {
                match self.copy(Some(first), end.0, None, true) {
                    Err(error) if is_unreadable(&error) => self.skip(end),
                    copied => copied.map(drop),
                }
            }
            Err(error) if is_unreadable(&error) => {
                self.folder.gaps.insert(end, start);
                Ok(())
            }
            copied => copied.map(drop),
        }
    }

    /// The gaps after a position whose loss nobody has accepted.
    pub(super) fn open_gaps(&self, after: u64, last: &Manifest) -> io::Result<Vec<Gap>> {
        let mut gaps = self.folder.gaps();
        gaps.retain(|gap| gap.last > after);
        if !gaps.is_empty() {
            let hash_at = |position| self.original.hash_at(position);
            let accepted = Gap::accepted(&self.folder.files, last.position + 1, hash_at)?;
            gaps.retain(|gap| !gap.is_covered_by(&accepted));
        }
        Ok(gaps)
    }

    /// What an operator needs to know about the gaps of a backup after a position.
    pub(super) fn gap_problem(&self, after: u64, last: &Manifest) -> io::Result<Option<String>> {
        let Some(lost) = self.folder.gaps().pop().filter(|gap| gap.last > after) else {
            return Ok(None);
        };
        let (dir, mut has_base) = (self.folder.store.locate(""), false);
        for base in Base::all(&self.folder.files).iter().rev() {
            if (lost.last + 1..=last.position).contains(&base.position) && !has_base {
                has_base = base.is_whole(&self.folder.files)
                    && base.follows(&self.original.hash_at(base.position)?);
            }
        }
        let open = self.open_gaps(after, last)?;
        let ranges = open
            .iter()
            .map(|gap| format!("{} to {}", gap.first, gap.last));
        let ranges = Vec::from_iter(ranges).join(", ");
        let effect = match has_base {
            true => "a restore recovers all live data",
            false => "it cannot be restored until it has a later base",
        };
        Ok(match (open.is_empty(), has_base) {
            (true, true) => None,
            (true, false) => Some(format!(
                "{dir} lacks old events, so {effect}; hint: the leader adds one to its archive within minutes; for another backup, use a new directory"
            )),
            (false, _) => Some(format!(
                "{dir} lacks the events {ranges}, and the cluster cannot read them either; new events are still saved, and {effect}; hint: put the files back, or copy all files of another backup there; if they are gone for good, run `snakepit backup '{dir}' --accept-loss`"
            )),
        })
    }
}
