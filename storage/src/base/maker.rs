//! The leader writes a base from a view of its rows. It is verified if a replay from the base before gives the same rows.

use std::collections::BTreeSet;
use std::io;

use super::{Base, Summed, create, finish};
use crate::codec::base::Record;
use crate::codec::meta::ChainMeta;
use crate::file_store::{Listing, Store};
use crate::state_store::events::{READ_BYTES, READ_EVENTS};
use crate::state_store::{ScratchRows, StateStore};

/// Bases are at least this many bytes of stored events apart, or one segment if that is less.
const DISTANCE_BYTES: u64 = 4 << 20;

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
    /// Files of attempts that were interrupted long ago.
    leftovers: Vec<String>,
}

impl BaseMaker {
    /// A base is due when the uploaded events after the last one are as large as it. So bases at most double the size of
    /// the archive.
    pub(crate) fn plan(
        &mut self,
        (store, files): (&Store, &Listing),
        bytes_after: impl Fn(u64) -> u64,
        state: &StateStore,
        segment_bytes: u64,
    ) -> io::Result<Option<BasePlan>> {
        let mut earlier = Base::all(files);
        let marked: BTreeSet<_> = earlier.iter().map(|base| base.file.clone()).collect();
        while let Some(base) = earlier.last() {
            let is_whole = files
                .get(&base.file)
                .is_some_and(|file| file.bytes == base.bytes);
            if is_whole && (self.last.as_ref() == Some(base) || state.has_base(base)?) {
                break;
            }
            earlier.pop();
        }
        self.last = earlier.last().cloned();
        let (after, bytes) = earlier
            .last()
            .map_or((0, 0), |last| (last.position, last.bytes));
        if bytes_after(after) < bytes.max(DISTANCE_BYTES.min(segment_bytes)) {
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
        let (mut scratch, start) = self.last_usable(state, proceed)?;
        let mut stem = String::new();
        let file = state.write_base(None, |header| {
            let file;
            (stem, file) = create(&self.store, header)?;
            Ok(Summed::new(file, |_| {}))
        })?;
        let base = finish(&self.store, &stem, file, |content| {
            let (mut chain, end) = (start, &content.header.chain);
            let from = chain.position;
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
        for name in &self.leftovers {
            // The next base tries again.
            let _ = self.store.delete(name);
        }
        Ok(base)
    }

    /// The rows and the chain of the last intact base, or those before the first event.
    fn last_usable<'a>(
        &self,
        state: &'a StateStore,
        proceed: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<(ScratchRows<'a>, ChainMeta)> {
        for base in self.earlier.iter().rev() {
            if !state.has_base(base)? {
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
