//! The leader writes a base from a view of its rows. It is verified if a replay from the base before gives the same rows.
//! No replay can cross lost events, so the first base after them is only read back.

use std::collections::BTreeSet;
use std::io;

use super::{Base, Summed, create, finish};
use crate::codec::base::{Reader, Record};
use crate::codec::meta::ChainMeta;
use crate::file_store::{Listing, Store, is_outage};
use crate::segment::Gap;
use crate::state_store::events::{READ_BYTES, READ_EVENTS};
use crate::state_store::{ScratchRows, StateStore, is_unavailable};

/// Bases are at least this many bytes of stored events apart, or one segment if that is less.
const DISTANCE_BYTES: u64 = 4 << 20;
/// Maximum number of old bases that are deleted before a new one is made.
const DELETIONS_MAX: usize = 1_000;

/// Decides when a base is due.
#[derive(Debug, Default)]
pub struct BaseMaker {
    /// The last base of this history. Reading its event again might need the archive.
    last: Option<Base>,
}

/// A base that is due.
#[derive(Debug)]
pub struct BasePlan {
    store: Store,
    earlier: Vec<Base>,
    /// The last event of each gap.
    gap_ends: BTreeSet<u64>,
    /// The same for all histories in the folder. An abandoned one may need a base that it shares with this one.
    pub(crate) all_gap_ends: BTreeSet<u64>,
    /// Files of attempts that were interrupted long ago.
    leftovers: Vec<String>,
}

impl BaseMaker {
    /// A base is due when the uploaded events after the last one are as large as it. So bases at most double the size of
    /// the archive. One is also due if none follows the last gap, because a restore needs it.
    pub(crate) fn plan(
        &mut self,
        (store, files): (&Store, &Listing),
        bytes_after: impl Fn(u64) -> u64,
        mut gap_ends: BTreeSet<u64>,
        state: &StateStore,
        segment_bytes: u64,
    ) -> io::Result<Option<BasePlan>> {
        let mut earlier = Base::all(files);
        let marked: BTreeSet<_> = earlier.iter().map(|base| base.file.clone()).collect();
        earlier.retain(|base| base.is_whole(files));
        let hash_at = |position| state.chain_hash(position).map(Vec::from);
        let accepted = Gap::accepted(files, state.head().position, hash_at)?;
        gap_ends.extend(accepted.iter().map(|gap| gap.last));
        gap_ends.extend(state.lost_events().iter().map(|loss| loss.last));
        let lost = gap_ends.last().copied().unwrap_or(0);
        while let Some(base) = earlier.last().filter(|base| base.position > lost) {
            if self.last.as_ref() == Some(base) || state.has_base(base)? {
                break;
            }
            earlier.pop();
        }
        self.last = earlier.last().filter(|base| base.position > lost).cloned();
        let last = self.last.as_ref();
        let (after, bytes) = last.map_or((0, 0), |last| (last.position, last.bytes));
        if after >= lost && bytes_after(after) < bytes.max(DISTANCE_BYTES.min(segment_bytes)) {
            return Ok(None);
        }
        let is_leftover = |name: &&String| {
            let rest = name
                .strip_prefix("base-")
                .filter(|_| name.ends_with(".base"));
            let position = rest.and_then(|rest| rest.split('-').next()?.parse::<u64>().ok());
            position.is_some_and(|position| position < after) && !marked.contains(*name)
        };
        Ok(Some(BasePlan {
            store: store.clone(),
            earlier,
            all_gap_ends: gap_ends.clone(),
            gap_ends,
            leftovers: files.keys().filter(is_leftover).cloned().collect(),
        }))
    }
}

impl StateStore {
    /// Whether a base belongs to this log.
    pub fn has_base(&self, base: &Base) -> io::Result<bool> {
        Ok(base.position <= self.head().position && base.follows(&self.chain_hash(base.position)?))
    }
}

impl BasePlan {
    /// Write and verify a base of the present state. This takes long, and no write waits for it. `proceed` can stop it.
    ///
    /// # Errors
    ///
    /// `StorageFull` if the disk has no room for a second copy of the rows, `InvalidData` if the replay gives other rows.
    pub fn make(
        self,
        state: &StateStore,
        proceed: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<Base> {
        if let Err(error) = self.thin_out(state, proceed) {
            tracing::warn!(%error, "old bases cannot be deleted");
        }
        let lost = self.gap_ends.last().copied().unwrap_or(0);
        let (mut scratch, start) = self.last_usable(state, lost, proceed)?;
        let mut stem = String::new();
        let file = state.write_base(None, |header| {
            let file;
            (stem, file) = create(&self.store, header)?;
            Ok(Summed::new(file, |_| {}))
        })?;
        let base = finish(&self.store, &stem, file, |content| {
            let (mut chain, end) = (start, &content.header.chain);
            let from = chain.position;
            if from < lost {
                return proceed();
            }
            while chain.position < end.position {
                proceed()?;
                let limit = (end.position - chain.position).min(READ_EVENTS as u64) as usize;
                let events = state.events(chain.position + 1, limit, READ_BYTES)?;
                if events.is_empty() {
                    break;
                }
                scratch.replay(&mut chain, &events)?;
            }
            if chain != *end || scratch.digest()? != content.rows {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!(
                        "the rows at event {} differ from a replay of the events after {from}; hint: run `snakepit log verify`",
                        end.position
                    ),
                ));
            }
            proceed()
        })?;
        Ok(base)
    }

    /// Delete bases until the distance between two is about half of their age, counted in events. So their number grows
    /// with the logarithm of the history. The first base after each gap stays, and so do those with which a backup
    /// begins, and those of other histories.
    fn thin_out(&self, state: &StateStore, proceed: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let newest = self.earlier.last().map_or(0, |base| base.position);
        let (mut kept, mut candidate, mut deleted) = (0, None::<&Base>, 0);
        for next in &self.earlier {
            proceed()?;
            match state.has_base(next) {
                Ok(true) if deleted < DELETIONS_MAX => {}
                Ok(true) => break,
                Err(error) if !is_unavailable(&error) => return Err(error),
                _ => continue,
            }
            let Some(base) = candidate.replace(next) else {
                continue;
            };
            let follows_gap = self
                .all_gap_ends
                .range(kept..base.position)
                .next()
                .is_some();
            if follows_gap
                || 2 * (next.position - kept) > newest - next.position
                || self.begins_backup(base)?
            {
                kept = base.position;
            } else {
                // Readers ignore a base without its marker, and it becomes a leftover.
                self.store.delete(&base.marker)?;
                self.store.delete(&base.file)?;
                deleted += 1;
            }
        }
        let mut leftovers = self.leftovers.iter();
        leftovers.try_for_each(|name| self.store.delete(name))
    }

    fn begins_backup(&self, base: &Base) -> io::Result<bool> {
        match Reader::new(base.open(&self.store)) {
            Err(error) if is_outage(&error) => Err(error),
            opened => Ok(opened.is_ok_and(|(_, header)| header.lost.is_some())),
        }
    }

    /// The rows and the chain of the last intact base after the event `lost`, or those before the first event.
    fn last_usable<'a>(
        &self,
        state: &'a StateStore,
        lost: u64,
        proceed: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<(ScratchRows<'a>, ChainMeta)> {
        for base in self.earlier.iter().rev() {
            if base.position <= lost || !state.has_base(base)? {
                continue;
            }
            let mut scratch = state.scratch_rows()?;
            let content = base.read(base.open(&self.store), &mut |_| {}, |record| match record {
                Record::Row(row) => proceed().and_then(|()| scratch.push(&row)),
                _ => Ok(()),
            });
            match content {
                Ok(content) => return Ok((scratch, content.header.chain)),
                Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
                Err(error) => {
                    tracing::warn!(%error, "the next base is verified from an earlier one")
                }
            }
        }
        Ok((state.scratch_rows()?, ChainMeta::default()))
    }
}
