//! The bases of a backup folder: when the next one is due, and which one replaces lost events.

use std::io::{self, ErrorKind};

use snakepit_proto::hex;

use super::{Folder, Manifest};
use crate::base::{Base, BaseMaker, BasePlan};
use crate::file_store::is_outage;
use crate::state_store::StateStore;

impl Folder {
    /// The next base of a cluster that owns the folder, if one is due.
    ///
    /// # Errors
    ///
    /// If an event cannot be read.
    pub fn plan_base(
        &self,
        maker: &mut BaseMaker,
        state: &StateStore,
        segment_bytes: u64,
    ) -> io::Result<Option<BasePlan>> {
        let bytes_after = |position| self.bytes_after(position);
        let mut plan = maker.plan(
            (&self.store, &self.files),
            bytes_after,
            self.gaps.keys().map(|end| end.0).collect(),
            state,
            segment_bytes,
        )?;
        if let Some(plan) = &mut plan {
            for file in self.manifests() {
                let ends = &mut plan.all_gap_ends;
                ends.extend(self.check_size(file).is_err().then_some(file.position));
                ends.extend(
                    (file.first > 1 && self.before(file).is_none()).then(|| file.first - 1),
                );
            }
        }
        Ok(plan)
    }

    /// About the size of the events of the latest backup after a position.
    fn bytes_after(&self, position: u64) -> u64 {
        let chain = self.latest().and_then(|last| self.chain(last).ok());
        let parts = chain.into_iter().flatten().map(|file| {
            let events = file.position + 1 - file.first;
            file.bytes
                .saturating_mul(file.position.saturating_sub(position).min(events))
                / events
        });
        parts.sum()
    }

    /// Skip the missing files of a backup, if a base follows them. Only readers of their events then fail.
    pub(super) fn skip_defects(&mut self, last: &Manifest) {
        if self.chain(last).is_ok() {
            return;
        }
        let bases = Base::all(&self.files).into_iter().map(|base| base.position);
        let base = bases.filter(|base| *base <= last.position).max();
        let floor = self.floor;
        let mut floors: Vec<_> = self.manifests().map(|file| file.first - 1).collect();
        floors.retain(|one| floor < *one && Some(*one) < base);
        floors.sort_unstable();
        let too_low = floors.partition_point(|one| {
            self.floor = *one;
            self.chain(last).is_err()
        });
        self.floor = floors.get(too_low).copied().unwrap_or(floor);
    }

    /// Read and check the base with which a backup begins; `None` if it begins with event 1.
    ///
    /// # Errors
    ///
    /// `InvalidData` if it is missing or damaged.
    pub fn first_base(&self, last: &Manifest) -> io::Result<Option<Base>> {
        let chain = self.chain(last).map_err(|defect| defect.error)?;
        let first = chain.first().filter(|first| first.first > self.floor + 1);
        let Some(start) = first.map(|first| first.start()) else {
            return Ok(None);
        };
        let mut bases = Base::all(&self.files);
        bases.retain(|base| (start.0 + 1..=last.position).contains(&base.position));
        for base in bases {
            let content = base.check(base.open(&self.store), &mut |_| {});
            match content.map(|content| content.header.lost) {
                Ok(Some((lost, hash))) if (lost, hex(&hash)) == start => return Ok(Some(base)),
                Err(error) if is_outage(&error) => return Err(error),
                _ => {}
            }
        }
        let message = format!(
            "{} lacks the events up to {}, and the base that replaces them is missing or damaged; hint: get these files from another copy, or back up to a new directory",
            self.store.locate(""),
            start.0
        );
        Err(io::Error::new(ErrorKind::InvalidData, message))
    }
}
